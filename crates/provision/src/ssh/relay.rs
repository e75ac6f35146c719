//! The remote end of a tunnel, which `swarmlite dial-stdio` runs. Its exit codes and protocol must stay compatible.

use super::channel::{
    FRAME_BYTES, MAX_STREAMS, Reader, STREAM_WINDOW_BYTES, TUNNEL_WINDOW_BYTES, Writer, enlarge_pipe,
};
use bytes::Bytes;
use deploy::CommandError;
use docker_api::client::ClientError;
use seams::{BoxStream, Stream, Tasks};
use std::future::poll_fn;
use std::io;
use std::os::fd::AsFd as _;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader};
use tokio::net::unix::pipe;

/// The exit code if the user may not use the socket (`EX_NOPERM`).
pub const EXIT_DENIED: u8 = 77;
/// The exit code if the daemon cannot serve requests (`EX_UNAVAILABLE`). The last line of the output says why.
pub const EXIT_UNAVAILABLE: u8 = 69;
/// The exit code if the daemon is a manager that cannot reach a leader (`EX_TEMPFAIL`).
pub const EXIT_NO_LEADER: u8 = 75;
const CHUNK_BYTES: usize = FRAME_BYTES as usize;

/// Returns standard input and output as one stream. The pipes of `sshd` are used directly, because tokio's standard
/// streams copy the data, pass each call to another thread, and split the output at line breaks.
pub fn stdio() -> impl Stream {
    enlarge_pipe(io::stdin());
    enlarge_pipe(io::stdout());
    let input: Box<dyn AsyncRead + Send + Unpin> =
        match io::stdin().as_fd().try_clone_to_owned().and_then(pipe::Receiver::from_owned_fd) {
            Ok(pipe) => Box::new(pipe),
            Err(_) => Box::new(tokio::io::stdin()),
        };
    let output: Box<dyn AsyncWrite + Send + Unpin> =
        match io::stdout().as_fd().try_clone_to_owned().and_then(pipe::Sender::from_owned_fd) {
            Ok(pipe) => Box::new(pipe),
            Err(_) => Box::new(tokio::io::stdout()),
        };
    tokio::io::join(input, output)
}

/// Connects each stream of the tunnel to the daemon. Closes the tunnel if the daemon is unreachable, so that the CLI
/// fails over to another manager for its next request.
///
/// When `leader_lost` resolves, the tunnel accepts no new streams, with the same effect. Open streams continue, because
/// a terminal session or a followed log needs no leader.
pub async fn serve<F: Future<Output = Result<BoxStream, ClientError>>>(
    tunnel: impl Stream,
    connect: impl Fn() -> F,
    tasks: &Tasks,
    leader_lost: impl Future<Output = ()>,
) -> Result<(), CommandError> {
    let broken = |error: h2::Error| CommandError::text(format!("the tunnel failed: {error}"));
    let mut builder = h2::server::Builder::new();
    // A browser that leaves a dashboard page cancels many requests at once, which must not end the tunnel.
    builder.max_concurrent_streams(MAX_STREAMS).max_pending_accept_reset_streams(MAX_STREAMS as usize);
    builder.initial_window_size(STREAM_WINDOW_BYTES).initial_connection_window_size(TUNNEL_WINDOW_BYTES);
    builder.max_frame_size(FRAME_BYTES);
    let mut connection = builder.handshake::<_, Bytes>(tunnel).await.map_err(broken)?;
    let mut leader_lost = std::pin::pin!(futures::FutureExt::fuse(leader_lost));
    loop {
        let accepted = tokio::select! {
            biased;
            () = &mut leader_lost => {
                connection.graceful_shutdown();
                continue;
            }
            accepted = connection.accept() => accepted,
        };
        let Some(accepted) = accepted else { return Ok(()) };
        let (request, mut respond) = accepted.map_err(broken)?;
        let daemon = connect().await?;
        // This fails if the CLI has already canceled the stream.
        let Ok(body) = respond.send_response(http::Response::new(()), false) else { continue };
        tasks
            .spawn("tunneled connection", relay(Reader::Open(request.into_body(), Bytes::new()), Writer(body), daemon));
    }
}

/// Copies both directions independently, until both have ended or the CLI cancels the stream.
async fn relay(from_cli: Reader, mut to_cli: Writer, daemon: BoxStream) {
    let mut from_cli = BufReader::with_capacity(CHUNK_BYTES, from_cli);
    let (mut from_daemon, mut to_daemon) = tokio::io::split(daemon);
    let input = async {
        if tokio::io::copy_buf(&mut from_cli, &mut to_daemon).await.is_err() {
            // The daemon may stop reading before it has sent all of its output. Discard the remaining input instead of
            // failing, so that the output still reaches the CLI.
            tokio::io::copy(&mut from_cli, &mut tokio::io::sink()).await?;
        }
        let _ = to_daemon.shutdown().await;
        Ok::<(), io::Error>(())
    };
    let output = async {
        let mut chunk = vec![0; CHUNK_BYTES];
        loop {
            let count = tokio::select! {
                biased;
                _ = poll_fn(|cx| to_cli.0.poll_reset(cx)) => return Err(io::ErrorKind::ConnectionReset.into()),
                // Treat an error as EOF. If the daemon closes its socket without reading all input, its output ends
                // with a read error.
                read = from_daemon.read(&mut chunk) => read.unwrap_or(0),
            };
            if count == 0 {
                return to_cli.shutdown().await;
            }
            to_cli.write_all(&chunk[..count]).await?;
        }
    };
    // An error means that the CLI has closed the connection.
    let _ = futures::future::try_join(input, output).await;
}
