//! `docker cp` for a task container on any node: `HEAD`, `GET` and `PUT` of `/containers/{id}/archive`.

use crate::Api;
use crate::engine_proxy::exec::{
    find_remote_container, name_container_for_audit, unexpected_response, with_upgrade_advice,
};
use crate::engine_proxy::proxy::engine_knows;
use crate::swarm::exec::{ArchiveAction, ExecCall, ExecInput, ExecResponse, ExecTunnel};
use crate::transport::reply::{Body, Reply, empty, full};
use crate::transport::request::Request;
use docker_api::client::escape;
use docker_api::{Failure, PATH_STAT_HEADER};
use engine::ExtractOptions;
use futures::{SinkExt as _, StreamExt as _};
use http::{HeaderValue, Method, header};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use std::io;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

/// The maximum length of a path, as in Linux.
const PATH_BYTES_MAX: usize = 4096;
/// The maximum size of one chunk of an upload.
const CHUNK_BYTES: usize = 64 << 10;
/// The number of chunks buffered for a slow client before backpressure reaches the node.
const BACKLOG: usize = 4;
/// How long the rest of a failed upload is discarded. A client that cannot write may miss the error response.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Uses the local engine if it knows the container, and otherwise the node that runs the container.
pub(crate) async fn archive(api: &Api, mut request: Request, target: &str) -> Result<Reply, Failure> {
    let path = request.query.get("path").to_owned();
    name_container_for_audit(api, target, &path);
    if api.store().is_err() || is_local(api, target).await {
        return api.proxy(&mut request).await;
    }
    let Some((node, container)) = find_remote_container(api, target).await? else {
        return api.proxy(&mut request).await;
    };
    if path.is_empty() {
        return Err(Failure::bad_request("bad parameter: path cannot be empty"));
    }
    if path.len() > PATH_BYTES_MAX {
        return Err(Failure::bad_request(format_args!("the path is longer than {PATH_BYTES_MAX} bytes")));
    }
    let action = if request.method == Method::PUT {
        ArchiveAction::Extract(ExtractOptions {
            keeps_file_types: request.query.is_on("noOverwriteDirNonDir"),
            uses_container_user: request.query.is_on("copyUIDGID"),
        })
    } else if request.method == Method::HEAD {
        ArchiveAction::Stat
    } else {
        ArchiveAction::Read
    };
    let response = api.exec(node.clone(), ExecCall::Archive { container, path, action }).await;
    let response = response.map_err(|error| with_upgrade_advice(api, &node, "copy files", error))?;
    let ExecResponse::Archive { stat, tunnel } = response else { return Err(unexpected_response()) };
    let mut reply = match action {
        ArchiveAction::Extract(_) => return upload(api, request.body, tunnel).await,
        ArchiveAction::Stat => empty(),
        ArchiveAction::Read => download(api, tunnel),
    };
    reply.headers_mut().insert(PATH_STAT_HEADER, HeaderValue::from_str(&stat).map_err(|_| unexpected_response())?);
    Ok(reply)
}

/// Returns whether the local engine knows the container. The archive request cannot find that out, because its body
/// can be sent only once, and because its status is also 404 for a missing file.
async fn is_local(api: &Api, target: &str) -> bool {
    let Ok(inspect) = http::Request::get(format!("/containers/{}/json", escape(target))).body(full("")) else {
        return false;
    };
    engine_knows(&api.send_to_engine(inspect).await.map(|response| response.map(|_| full(""))))
}

/// Streams an archive. An error aborts the response, so that the client notices that the archive is incomplete.
fn download(api: &Api, tunnel: ExecTunnel) -> Reply {
    let (frames, body) = mpsc::channel(BACKLOG);
    let ExecTunnel { input, mut output } = tunnel;
    api.deps().tasks.spawn("archive download", async move {
        let forward = async {
            while let Some(chunk) = output.next().await {
                if frames.send(Some(chunk.map(Frame::data).map_err(io::Error::other))).await.is_err() {
                    return;
                }
            }
            let _the_client_is_gone = frames.send(None).await;
        };
        tokio::select! {
            biased;
            () = frames.closed() => {}
            () = forward => {}
        }
        // Dropping the input earlier would cancel the call.
        drop(input);
    });
    // Only `None` is the end of the archive. The channel also closes when the daemon stops.
    let stopped = futures::stream::iter([Some(Err(io::Error::other("the daemon is stopping")))]);
    let frames = tokio_stream::StreamExt::map_while(ReceiverStream::new(body).chain(stopped), std::convert::identity);
    let mut reply = Reply::new(Body::new(StreamBody::new(frames)));
    reply.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/x-tar"));
    reply
}

/// Sends an archive to the node, and waits until its engine has extracted it.
async fn upload(api: &Api, mut body: Body, tunnel: ExecTunnel) -> Result<Reply, Failure> {
    let ExecTunnel { mut input, mut output } = tunnel;
    let send = async {
        while let Some(frame) = body.frame().await {
            let mut data = match frame {
                Ok(frame) => frame.into_data().unwrap_or_default(),
                Err(e) => return Failure::bad_request(format_args!("cannot read the request body: {e}")),
            };
            while !data.is_empty() {
                let chunk = data.split_to(data.len().min(CHUNK_BYTES));
                if input.send(ExecInput::Bytes(chunk)).await.is_err() {
                    // The call has ended, and its output has the reason.
                    return std::future::pending().await;
                }
            }
        }
        let _the_call_has_ended = input.send(ExecInput::End).await;
        std::future::pending().await
    };
    let result = tokio::select! {
        biased;
        last = output.next() => match last {
            None => Ok(empty()),
            Some(Ok(_)) => Err(unexpected_response()),
            Some(Err(error)) => Err(Failure::from(error)),
        },
        failure = send => return Err(failure),
    };
    api.deps().tasks.spawn("archive upload", async move {
        let drain = async { while let Some(Ok(_)) = body.frame().await {} };
        let _ = tokio::time::timeout(DRAIN_TIMEOUT, drain).await;
    });
    result
}
