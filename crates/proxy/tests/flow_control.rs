//! Tests of HTTP/2 flow control in the proxy: a stalled stream must not block other streams.

use crate::{PORT, TestProxy};
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use std::net::IpAddr;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::time::timeout;

/// Only a deadlock takes this long.
const DEADLOCK_TIMEOUT: Duration = Duration::from_secs(60);
/// Concurrent streams that a backend allows on one connection.
const BACKEND_STREAMS: u32 = 16;
/// A body size that exceeds the buffers of one stream.
const LARGE: usize = 8 << 20;

/// Starts an HTTP/2 backend with hyper's default flow-control windows. `respond` receives each request and the index of
/// the connection that it arrived on.
pub(crate) async fn http2_backend<F: Future<Output = Bytes> + Send + 'static>(
    world: &TestProxy,
    host: u8,
    respond: impl Fn(Request<Incoming>, usize) -> F + Clone + Send + 'static,
) -> IpAddr {
    let address = IpAddr::from([127, 84, 1, host]);
    let (listener, tasks) = (TcpListener::bind((address, PORT)).await.unwrap(), world.tasks.clone());
    world.tasks.spawn("backend", async move {
        for connection in 0.. {
            let (stream, respond) = (TokioIo::new(listener.accept().await.unwrap().0), respond.clone());
            let service = hyper::service::service_fn(move |request| {
                let body = respond(request, connection);
                async move { Ok::<_, std::io::Error>(Response::new(Full::new(body.await))) }
            });
            let mut serving = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
            serving.max_concurrent_streams(BACKEND_STREAMS);
            tasks.spawn("connection", async move { drop(serving.serve_connection(stream, service).await) });
        }
    });
    address
}

/// Connects an HTTP/2 client. Its connection window is much larger than its stream window, so that a stalled stream
/// never blocks other streams on the client's side.
pub(crate) async fn http2_client(world: &TestProxy) -> SendRequest<Full<Bytes>> {
    let stream = TcpStream::connect(world.http_address).await.unwrap();
    stream.set_nodelay(true).unwrap();
    let mut builder = Builder::new(TokioExecutor::new());
    builder.initial_stream_window_size(64 << 10).initial_connection_window_size(1 << 30).max_header_list_size(1 << 20);
    let (client, connection) = builder.handshake(TokioIo::new(stream)).await.unwrap();
    world.tasks.spawn("client", async move { drop(connection.await) });
    client
}

fn call(path: &str, body_bytes: usize) -> Request<Full<Bytes>> {
    let request = Request::post(format!("http://a.org{path}")).header("content-type", "application/grpc");
    request.body(vec![0; body_bytes].into()).unwrap()
}

// Promise: proxy-flow-control
#[tokio::test]
async fn slow_readers_do_not_block_other_responses() {
    let world = TestProxy::new().await;
    let body = Bytes::from(vec![0; LARGE]);
    world.route(1, &[http2_backend(&world, 1, move |_, _| std::future::ready(body.clone())).await]);
    let (mut client, mut unread) = (http2_client(&world).await, Vec::new());
    let reading = async {
        for _ in 0..BACKEND_STREAMS {
            unread.push(client.send_request(call("/", 0)).await.unwrap());
        }
        client.send_request(call("/", 0)).await.unwrap().collect().await.unwrap().to_bytes().len()
    };
    assert_eq!(timeout(DEADLOCK_TIMEOUT, reading).await, Ok(LARGE));
}

/// Starts a backend that never reads the body of a request for `/stall`. It responds to any other request with the
/// length of the request body.
async fn upload_backend(world: &TestProxy, host: u8) -> (IpAddr, mpsc::UnboundedReceiver<Incoming>) {
    let (stalled, bodies) = mpsc::unbounded_channel();
    let respond = move |request: Request<Incoming>, _| {
        let stalled = stalled.clone();
        async move {
            if request.uri().path() == "/stall" {
                stalled.send(request.into_body()).unwrap();
                return std::future::pending().await;
            }
            request.collect().await.unwrap().to_bytes().len().to_string().into()
        }
    };
    (http2_backend(world, host, respond).await, bodies)
}

async fn assert_upload_completes(client: &mut SendRequest<Full<Bytes>>) {
    let request = call("/", LARGE);
    let uploading = async { client.send_request(request).await.unwrap().collect().await.unwrap().to_bytes() };
    assert_eq!(timeout(DEADLOCK_TIMEOUT, uploading).await, Ok(LARGE.to_string().into()));
}

// Promise: proxy-flow-control
#[tokio::test]
async fn unread_upload_does_not_block_other_clients() {
    let world = TestProxy::new().await;
    let (backend, mut bodies) = upload_backend(&world, 2).await;
    world.route(1, &[backend]);
    let mut stalled = Vec::new();
    // Stall one upload for each thread of the proxy, because each thread has its own backend connections.
    for _ in 0..std::thread::available_parallelism().unwrap().get() {
        let response = http2_client(&world).await.send_request(call("/stall", LARGE));
        stalled.push((response, bodies.recv().await.unwrap()));
    }
    assert_upload_completes(&mut http2_client(&world).await).await;
}

// Promise: proxy-flow-control
#[tokio::test]
async fn unread_upload_does_not_block_the_client_connection() {
    let world = TestProxy::new().await;
    let (stalling, mut bodies) = upload_backend(&world, 3).await;
    let (reading, _bodies) = upload_backend(&world, 5).await;
    world.route(1, &[stalling]);
    let mut client = http2_client(&world).await;
    let _stalled = (client.send_request(call("/stall", LARGE)), bodies.recv().await.unwrap());
    world.route(1, &[reading]);
    assert_upload_completes(&mut client).await;
}

// Promise: proxy-flow-control
#[tokio::test]
async fn client_connection_window_is_bounded() {
    const WINDOW_UPDATE: u8 = 8;
    const INITIAL_WINDOW: u32 = 65_535;
    let world = TestProxy::new().await;
    let mut stream = TcpStream::connect(world.http_address).await.unwrap();
    // The preface, and an empty SETTINGS frame.
    stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await.unwrap();
    let reading = async {
        loop {
            let mut head = [0; 9];
            stream.read_exact(&mut head).await.unwrap();
            let mut payload = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
            stream.read_exact(&mut payload).await.unwrap();
            if head[3] == WINDOW_UPDATE {
                return INITIAL_WINDOW + u32::from_be_bytes(payload.try_into().unwrap());
            }
        }
    };
    assert_eq!(timeout(DEADLOCK_TIMEOUT, reading).await, Ok(32 << 20));
}
