//! `docker cp` for a task container on any node: `HEAD`, `GET` and `PUT` of `/containers/{id}/archive`.

use crate::Api;
use crate::engine_proxy::attachable::TASK_LABEL;
use crate::engine_proxy::exec::{
    find_remote_container, name_container_for_audit, try_locally, unexpected_response, with_upgrade_advice,
};
use crate::engine_proxy::proxy::engine_knows;
use crate::swarm::exec::{ArchiveAction, ExecCall, ExecError, ExecInput, ExecResponse, ExecTunnel};
use crate::transport::reply::{Body, Reply, empty, full};
use crate::transport::request::Request;
use docker_api::client::escape;
use docker_api::{Failure, PATH_STAT_HEADER};
use engine::{Archive, EngineError, ExtractOptions};
use futures::{SinkExt as _, StreamExt as _, TryStreamExt as _, stream};
use http::{HeaderValue, Method, header};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use model::NodeId;
use std::io;
use std::sync::Arc;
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

/// Where the container of a task is.
enum Location {
    Local,
    Node(NodeId),
}

/// Copies the files of a task on this node or another. Requests for other containers go to the local engine unchanged.
pub(crate) async fn archive(api: &Api, mut request: Request, target: &str) -> Result<Reply, Failure> {
    let path = request.query.get("path").to_owned();
    name_container_for_audit(api, target, &path);
    let Some((location, container)) = find_task_container(api, target).await? else {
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
    let (stat, tunnel, stall_timeout) = match location {
        Location::Local => open_locally(api, container, path, action).await.map_err(exec_error)?,
        Location::Node(node) => {
            let response = api.exec(node.clone(), ExecCall::Archive { container, path, action }).await;
            let response = response.map_err(|error| with_upgrade_advice(api, &node, "copy files", error))?;
            let ExecResponse::Archive { stat, tunnel } = response else { return Err(unexpected_response()) };
            // The node enforces the timeout.
            (stat, tunnel, Duration::MAX)
        }
    };
    let mut reply = match action {
        ArchiveAction::Extract(_) => return upload(api, request.body, tunnel).await,
        ArchiveAction::Stat => empty(),
        ArchiveAction::Read => download(api, tunnel, stall_timeout),
    };
    reply.headers_mut().insert(PATH_STAT_HEADER, HeaderValue::from_str(&stat).map_err(|_| unexpected_response())?);
    Ok(reply)
}

/// Returns the location and ID of a task's container. The local engine's containers take precedence.
async fn find_task_container(api: &Api, target: &str) -> Result<Option<(Location, String)>, Failure> {
    if is_local(api, target).await {
        let found = api.deps().engine.inspect(target).await.map_err(exec_error)?;
        return Ok(found
            .filter(|found| found.labels.contains_key(TASK_LABEL))
            .map(|found| (Location::Local, found.id)));
    }
    Ok(find_remote_container(api, target).await?.map(|(node, container)| (Location::Node(node), container)))
}

/// Starts a copy on this node, which needs neither a manager nor the agent. Returns what an agent would, and
/// [`Archive::stall_timeout`].
async fn open_locally(
    api: &Api,
    container: String,
    path: String,
    action: ArchiveAction,
) -> Result<(String, ExecTunnel, Duration), EngineError> {
    let engine = Arc::clone(&api.deps().engine);
    let (input, inputs) = futures::channel::mpsc::channel(BACKLOG);
    let input = Box::pin(input.sink_map_err(|error| ExecError { status: 410, message: error.to_string() }));
    let (stat, output, stall_timeout) = match action {
        ArchiveAction::Stat => (engine.stat_path(&container, &path).await?, stream::empty().boxed(), Duration::MAX),
        ArchiveAction::Read => {
            let Archive { stat, content, stall_timeout } = engine.read_archive(&container, &path).await?;
            (stat, content, stall_timeout)
        }
        ArchiveAction::Extract(options) => {
            // Only `End` is the end of the archive.
            let content = tokio_stream::StreamExt::map_while(inputs.chain(stream::pending()), |input| match input {
                ExecInput::Bytes(bytes) => Some(bytes),
                ExecInput::End => None,
            });
            let extracted = async move { engine.extract_archive(&container, &path, options, content.boxed()).await };
            let failure = stream::once(extracted).filter_map(|result| std::future::ready(result.err().map(Err)));
            (String::new(), failure.boxed(), Duration::MAX)
        }
    };
    Ok((stat, ExecTunnel { input, output: output.map_err(exec_error).boxed() }, stall_timeout))
}

fn exec_error(error: EngineError) -> ExecError {
    ExecError { status: error.http_status(), message: error.to_string() }
}

/// Returns whether the local engine knows the container. The archive request cannot find that out, because its body
/// can be sent only once, and because its status is also 404 for a missing file.
async fn is_local(api: &Api, target: &str) -> bool {
    let Ok(inspect) = http::Request::get(format!("/containers/{}/json", escape(target))).body(full("")) else {
        return false;
    };
    let call = async { api.send_to_engine(inspect).await.map(|response| response.map(|_| full(""))) };
    engine_knows(&try_locally(api, target, call).await)
}

/// Streams an archive. An error aborts the response, so that the client notices that the archive is incomplete.
fn download(api: &Api, tunnel: ExecTunnel, stall_timeout: Duration) -> Reply {
    let (frames, body) = mpsc::channel(BACKLOG);
    let ExecTunnel { input, mut output } = tunnel;
    api.deps().tasks.spawn("archive download", async move {
        let forward = async {
            while let Some(chunk) = output.next().await {
                let sent = frames.send(Some(chunk.map(Frame::data).map_err(io::Error::other)));
                if !matches!(tokio::time::timeout(stall_timeout, sent).await, Ok(Ok(()))) {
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
    // Only `None` is the end of the archive. The channel also closes when the client stalls or the daemon stops.
    let stopped = stream::iter([Some(Err(io::Error::other("the copy was canceled")))]);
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
