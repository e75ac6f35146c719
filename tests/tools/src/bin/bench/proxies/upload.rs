//! Compares an HTTP/2 upload at a round trip of 100 ms with Caddy, and measures the proxy's memory while uploads are
//! stalled (row 36 of the results table).
//!
//! A relay adds the delay, because not every kernel has `netem`. The result therefore shows the limit of HTTP/2 flow
//! control, without TCP's slow start.

use super::{BACKEND_PORT, HOST, PROXY_PORT, RESPONSE_BYTES, backend, client, h2load, median, servers, to_message};
use crate::lines::Unit;
use crate::settle::settle;
use crate::table::{Measurement, Product, ResultTable};
use std::path::Path;
use std::time::Duration;
use swarmlite_tests::Outcome;
use swarmlite_tests::node::memory;
use tokio::io::{self, AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};

pub(crate) const ROW: u8 = 36;
const CADDY_PORT: u16 = 18_446;
const ONE_WAY_DELAY: Duration = Duration::from_millis(50);
const UPLOAD_BYTES: u64 = 64 << 20;
const ROUNDS: usize = 3;
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(60);
/// The windows of these 100 uploads add up to 400 MiB.
const STALLED_UPLOADS: [&str; 3] = ["--clients=25", "--max-concurrent-streams=4", "--requests=100"];
const STALL_TIME: Duration = Duration::from_secs(10);

pub(crate) async fn measure(table: &mut ResultTable) {
    if let Err(reason) = compare(table).await {
        table.mark_missing(Product::Lite, ROW, &reason);
    }
}

async fn compare(table: &mut ResultTable) -> Outcome<()> {
    eprintln!("swarmlite and caddy: row {ROW} …");
    let dir = tempfile::tempdir().map_err(to_message)?;
    let (dir, file) = (dir.path(), dir.path().join("upload"));
    std::fs::write(dir.join("both.pem"), servers::create_certificate(dir, HOST)?).map_err(to_message)?;
    std::fs::File::create(&file).and_then(|file| file.set_len(UPLOAD_BYTES)).map_err(to_message)?;
    let mut server = JoinSet::new();
    server.spawn(serve(TcpListener::bind(("127.0.0.1", BACKEND_PORT)).await.map_err(to_message)?));
    let (proxy, caddy) = (servers::start("swarmlite", dir).await?, servers::start_caddy(dir, CADDY_PORT)?);
    let tls = client::tls_client(dir)?;
    client::wait_responsive(&proxy, &tls, PROXY_PORT).await?;
    client::wait_responsive(&caddy, &tls, CADDY_PORT).await?;
    settle().await;
    let (mut ours, mut theirs) = (Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        ours.push(upload(PROXY_PORT, &file).await?);
        theirs.push(upload(CADDY_PORT, &file).await?);
    }
    let ratios = ours.iter().zip(&theirs).map(|(ours, theirs)| ours / theirs).collect();
    let detail = format!("Caddy {}", Unit::Gigabits.format(median(&theirs)));
    table.put(Product::Lite, "upload", Measurement::median_of(ours).detail(detail));
    table.put(Product::Lite, "upload-caddy", Measurement::median_of(ratios));
    let mut stalled = h2load::command(PROXY_PORT, "/stall")?;
    if let Ok(output) = timeout(STALL_TIME, stalled.args(STALLED_UPLOADS).arg("--data").arg(&file).output()).await {
        return Err(format!("the stalled uploads ended early: {output:?}"));
    }
    table.put(Product::Lite, "upload-memory", Measurement::new(memory(proxy.pid(), "VmHWM:")? as f64 / 1e6));
    server.shutdown().await;
    Ok(())
}

/// Uploads the file through the relay. Returns the rate in Gbit/s, including the handshake.
async fn upload(port: u16, file: &Path) -> Outcome<f64> {
    let listener = TcpListener::bind(("127.0.0.1", 0)).await.map_err(to_message)?;
    let mut command = h2load::command(listener.local_addr().map_err(to_message)?.port(), "/")?;
    let (mut relaying, started) = (JoinSet::new(), Instant::now());
    relaying.spawn(relay(listener, port));
    let output = timeout(UPLOAD_TIMEOUT, command.arg("--data").arg(file).output()).await;
    let output = output.map_err(|_| format!("the upload to port {port} timed out"))?.map_err(to_message)?;
    let printed = String::from_utf8_lossy(&output.stdout);
    if !printed.contains("Application protocol: h2") || !printed.contains("status codes: 1 2xx") {
        return Err(format!("the upload to port {port} failed: {output:?}"));
    }
    Ok(UPLOAD_BYTES as f64 * 8e-9 / started.elapsed().as_secs_f64())
}

async fn relay(listener: TcpListener, port: u16) -> io::Result<()> {
    let mut client = listener.accept().await?.0;
    let mut proxy = TcpStream::connect(("127.0.0.1", port)).await?;
    client.set_nodelay(true)?;
    proxy.set_nodelay(true)?;
    let ((from_client, to_client), (from_proxy, to_proxy)) = (client.split(), proxy.split());
    tokio::try_join!(copy_delayed(from_client, to_proxy), copy_delayed(from_proxy, to_client)).map(drop)
}

async fn copy_delayed(mut from: ReadHalf<'_>, mut to: WriteHalf<'_>) -> io::Result<()> {
    let (sender, mut in_transit) = mpsc::unbounded_channel::<(Instant, Vec<u8>)>();
    let reading = async move {
        let mut buffer = vec![0; 256 << 10];
        while let length @ 1.. = from.read(&mut buffer).await? {
            sender.send((Instant::now() + ONE_WAY_DELAY, buffer[..length].to_vec())).map_err(io::Error::other)?;
        }
        io::Result::Ok(())
    };
    let writing = async {
        while let Some((due, bytes)) = in_transit.recv().await {
            sleep_until(due).await;
            to.write_all(&bytes).await?;
        }
        to.shutdown().await
    };
    tokio::try_join!(reading, writing).map(drop)
}

async fn serve(listener: TcpListener) {
    let mut connections = JoinSet::new();
    while let Ok((stream, _)) = listener.accept().await {
        connections.spawn(receive(BufReader::with_capacity(256 << 10, stream)));
    }
}

/// Responds to each request after reading its body. Never reads the body of a request for `/stall`.
async fn receive(mut stream: BufReader<TcpStream>) -> io::Result<()> {
    loop {
        let mut head = String::new();
        while stream.read_line(&mut head).await? > 2 {}
        if head.is_empty() {
            return Ok(());
        } else if head.starts_with("POST /stall") {
            return std::future::pending().await;
        } else if head.starts_with("POST") {
            io::copy_buf(&mut (&mut stream).take(UPLOAD_BYTES), &mut io::sink()).await?;
        }
        stream.write_all(&backend::fixed_response(RESPONSE_BYTES)).await?;
    }
}
