//! `POST /swarmlite/services/{id}/port-forward`: one TCP connection to a port of one of a service's tasks.
//!
//! The task is chosen from this manager's own state, so an administrator needs no leader. Status 503 means that a
//! later attempt may succeed, 409 that no task will start, and 502 that the task's port cannot be reached.

use crate::Api;
use crate::engine_proxy::exec::tunnel::switching_protocols;
use crate::engine_proxy::exec::{authorize, unexpected_response, with_upgrade_advice};
use crate::engine_proxy::proxy::is_upgrade;
use crate::swarm::exec::{ExecCall, ExecInput, ExecResponse, ExecTunnel};
use crate::transport::reply::{Reply, empty};
use crate::transport::request::Request;
use control::inactivity::Inactivity;
use convert::lookup;
use docker_api::Failure;
use docker_api::port_forward::{HEADER_BYTES, Header, PAYLOAD_BYTES_MAX, PortForwardRequest};
use features::access::Purpose;
use features::audit::Subject;
use futures::{SinkExt as _, StreamExt as _};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use model::{NodeId, NodeState, STACK_LABEL, Service, TaskState};
use std::io;
use std::time::Duration;
use store::Snapshot;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

/// The number of tasks that one request tries.
const ATTEMPTS_MAX: usize = 3;
/// How long to wait for the last frames to reach the client.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// A task whose container runs. The order of the fields is the order of preference.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    /// Whether its health check has not passed yet.
    is_starting: bool,
    slot: u64,
    node: NodeId,
    name: String,
    container: String,
}

/// Connects the client to a task. A request without an upgrade only checks that the client could connect.
pub(crate) async fn connect(api: &Api, mut request: Request, target: &str) -> Result<Reply, Failure> {
    let upgrade = is_upgrade(&request.headers).then(|| request.extensions.remove::<OnUpgrade>()).flatten();
    let PortForwardRequest { port, slot } = request.json().await?;
    if port == 0 {
        return Err(Failure::bad_request("invalid Port: use a number from 1 to 65535"));
    }
    let (name, stack, candidates) = {
        let state = api.local_view(Purpose::Listing).await?;
        let service = lookup::service(&state, target)?;
        if let Some(failure) = runs_no_task(&state, service) {
            return Err(failure);
        }
        let stack = service.spec.labels.get(STACK_LABEL).cloned().unwrap_or_default();
        (service.spec.name.to_string(), stack, candidates(&state, service, &slot))
    };
    let which = if slot.is_empty() { String::new() } else { format!(" named {name}.{slot:.64}") };
    let mut unavailable =
        format!("service {name} has no running task{which}; run `swarmlite service why {name}` for the reason");
    for Candidate { node, name, container, .. } in candidates {
        api.set_audit_subject(Subject { object: name, stack: stack.clone(), detail: format!("port {port}") });
        authorize(api, &node, &container, false).await?;
        if upgrade.is_none() {
            return Ok(empty());
        }
        let error = match api.exec(node.clone(), ExecCall::Connect { container, port }).await {
            Ok(response) => {
                let (ExecResponse::Started(Some(tunnel)), Some(client)) = (response, upgrade) else {
                    return Err(unexpected_response());
                };
                api.record_repeated_request();
                let permit = request.stream_permit.take();
                api.deps().tasks.spawn("forwarded connection", async move {
                    match client.await {
                        Ok(client) => relay(TokioIo::new(client), tunnel).await,
                        Err(e) => tracing::debug!(error = %e, "connection upgrade failed"),
                    }
                    drop(permit);
                });
                return Ok(switching_protocols());
            }
            Err(error) => error,
        };
        match error.status {
            // The container has just ended, or its node is busy or unreachable.
            404 | 409 | 503 => unavailable = error.message,
            501 => return Err(with_upgrade_advice(api, &node, "forward ports", error)),
            _ => {
                api.record_request(502, None);
                return Err(Failure::new(502, error.message));
            }
        }
    }
    Err(Failure::new(503, unavailable))
}

/// Returns the error for a service that starts no task unless a user acts.
fn runs_no_task(state: &Snapshot, service: &Service) -> Option<Failure> {
    let name = &service.spec.name;
    let message = match Inactivity::of(state, service)? {
        Inactivity::Stopped => format!("service {name} is stopped; run `swarmlite service start {name}` first"),
        Inactivity::Asleep => format!(
            "service {name} is asleep, and a forwarded connection does not wake it; send a request to its route, or \
             raise its autoscaling `min` to 1"
        ),
        Inactivity::ScaledToZero => {
            format!("service {name} is scaled to 0; run `swarmlite service scale {name}=1` to start a task")
        }
        Inactivity::StartingAfterDependencies
        | Inactivity::WaitingForDependencies
        | Inactivity::BetweenRuns
        | Inactivity::VolumeOperation
        | Inactivity::CopyWithoutData
        | Inactivity::Preempted
        | Inactivity::CommandWithoutClient => return None,
    };
    Some(Failure::new(409, message))
}

/// Returns the tasks to try, in order. `slot` is empty, a slot number, or for a global service a node ID prefix.
fn candidates(state: &Snapshot, service: &Service, slot: &str) -> Vec<Candidate> {
    let tasks = state.tasks_of_service(&service.id);
    let running = tasks.filter(|task| task.should_run());
    let mut all: Vec<Candidate> = running
        .filter_map(|task| {
            let (node, container) = (task.node_id.clone()?, task.status.container.as_ref()?);
            let is_starting = task.status.state == TaskState::Starting && container.pid > 0;
            let has_process = is_starting || task.status.state == TaskState::Running;
            let is_selected = match task.slot {
                0 => node.as_str().starts_with(slot),
                number => slot.is_empty() || number.to_string() == slot,
            };
            let is_down = state.node(&node).is_some_and(|node| node.status.state == NodeState::Down);
            (has_process && is_selected && !is_down).then(|| Candidate {
                is_starting,
                slot: task.slot,
                node,
                name: task.name(),
                container: container.id.clone(),
            })
        })
        .collect();
    all.sort();
    all.truncate(ATTEMPTS_MAX);
    all
}

/// Relays frames until the node ends the call or the client disconnects.
async fn relay(client: impl AsyncRead + AsyncWrite + Send, tunnel: ExecTunnel) {
    let ExecTunnel { mut input, mut output } = tunnel;
    let (mut reader, mut writer) = tokio::io::split(client);
    let inputs = async {
        while let Some(next) = read_frame(&mut reader).await {
            if input.send(next).await.is_err() {
                // The node accepts no more input, but its output may still be in flight.
                std::future::pending::<()>().await;
            }
        }
    };
    let outputs = async {
        while let Some(chunk) = output.next().await {
            match chunk {
                Ok(data) if data.is_empty() => write_frame(&mut writer, Header::End, &[]).await?,
                Ok(data) => {
                    for part in data.chunks(PAYLOAD_BYTES_MAX) {
                        write_frame(&mut writer, Header::Data(part.len()), part).await?;
                    }
                }
                Err(error) => {
                    let text = format!("{:.1000}", error.message);
                    write_frame(&mut writer, Header::Error(text.len()), text.as_bytes()).await?;
                }
            }
        }
        let _the_client_is_gone = tokio::time::timeout(CLOSE_TIMEOUT, writer.shutdown()).await;
        Ok::<(), io::Error>(())
    };
    tokio::select! {
        biased;
        _ = outputs => {}
        () = inputs => {}
    }
}

/// Returns `None` if the client has disconnected or sent an invalid frame.
async fn read_frame(reader: &mut (impl AsyncRead + Unpin)) -> Option<ExecInput> {
    let mut header = [0; HEADER_BYTES];
    reader.read_exact(&mut header).await.ok()?;
    match Header::decode(header)? {
        Header::Data(length) => {
            let mut data = vec![0; length];
            reader.read_exact(&mut data).await.ok()?;
            Some(ExecInput::Bytes(data.into()))
        }
        Header::End => Some(ExecInput::End),
        Header::Error(_) => None,
    }
}

async fn write_frame(writer: &mut (impl AsyncWrite + Unpin), header: Header, payload: &[u8]) -> io::Result<()> {
    let header = header.encode();
    let mut frame = bytes::Buf::chain(header.as_slice(), payload);
    writer.write_all_buf(&mut frame).await?;
    writer.flush().await
}
