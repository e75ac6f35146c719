//! Starts a command on this node's engine. Its streams pass through the same relay as those from another node.

use super::tunnel::Relay;
use crate::Api;
use crate::swarm::exec::{ExecError, ExecInput, ExecTunnel};
use crate::transport::reply::{Reply, full, with_permit};
use crate::transport::request::Request;
use docker_api::{ExecStartRequest, Failure};
use engine::exec_output;
use futures::{StreamExt as _, stream};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use std::sync::Arc;
use tokio::io::AsyncWriteExt as _;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;

/// The number of output chunks between the engine's connection and the client's.
const BACKLOG: usize = 4;

/// `POST /exec/{id}/start`, for an ID of the local engine.
pub(super) async fn start(api: &Api, mut request: Request, id: &str) -> Result<Reply, Failure> {
    // The proxy rejects a limited user.
    if api.grant().is_some() {
        return api.proxy(&mut request).await;
    }
    let body = request.bytes().await?;
    request.body = full(body.clone());
    // The engine judges an invalid request.
    let sent: ExecStartRequest = request.json().await.unwrap_or_default();
    request.body = full(body);
    let (reply, upgrades) = api.forward_to_engine(&mut request).await?;
    if reply.status().is_success() || upgrades.is_some() {
        api.shared.exec_sessions.record(id, None);
    }
    let Some((client, engine)) = upgrades else { return Ok(with_permit(reply, request.stream_permit.take())) };
    let tunnel = tunnel(api, id.to_owned(), engine.await.map_err(broken)?);
    Ok(Relay::new(api, &mut request, Some(id.to_owned()), sent.tty).hijacked(client, tunnel, reply))
}

fn tunnel(api: &Api, id: String, connection: Upgraded) -> ExecTunnel {
    let (reader, writer) = tokio::io::split(TokioIo::new(connection));
    let input = futures::sink::unfold(writer, |mut writer, input: ExecInput| async move {
        let written = match input {
            ExecInput::Bytes(bytes) => writer.write_all(&bytes).await,
            ExecInput::End => writer.shutdown().await,
        };
        written.map(|()| writer).map_err(broken)
    });
    let ((chunks, output), (report, outcome)) = (mpsc::channel(BACKLOG), oneshot::channel());
    let engine = Arc::clone(&api.deps().engine);
    api.deps().tasks.spawn("local exec output", async move {
        let is_running = || async { matches!(engine.exec_inspect(&id).await, Ok(Some(exec)) if exec.running) };
        tokio::select! {
            biased;
            () = chunks.closed() => {}
            result = exec_output::forward(exec_output::chunks(reader), &chunks, Ok, is_running) => {
                let _the_client_is_gone = report.send(result.map_err(broken));
            }
        }
    });
    let failure = stream::once(async { outcome.await.map_err(broken).flatten().err().map(Err) });
    let output = ReceiverStream::new(output).chain(failure.filter_map(std::future::ready)).boxed();
    ExecTunnel { input: Box::pin(input), output }
}

fn broken(error: impl std::fmt::Display) -> ExecError {
    ExecError { status: 502, message: format!("the connection to the container engine failed: {error}") }
}
