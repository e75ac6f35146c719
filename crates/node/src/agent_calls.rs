//! Sends the requests of `agent::calls` to a node's agent, through whichever manager has its session.

use agent::calls::{AgentRequest, create_to_proto, size_to_proto, state_from_proto};
use api::{ArchiveAction, ExecCall, ExecError, ExecInput, ExecRequest, ExecResponse, ExecTunnel};
use bytes::Bytes;
use control_drivers::rollouts::TaskObserver;
use dispatcher::{ExecCalls, Relay, RelayError, RelayedRequest};
use futures::StreamExt as _;
use futures::stream::BoxStream;
use model::{NodeId, RouteAnswer, RouteProbeRequest, VolumeCall, VolumeFailure, VolumeMessage, VolumeResponse};
use rpc::proto::exec as pb;
use rpc::proto::exec::agent_message::Body;
use rpc::proto::exec::{AgentMessage, call::What, manager_message};
use std::time::Duration;
use tokio::sync::mpsc;
use tonic::Status;

/// How long an agent may be silent during a volume request. It reports progress every second. The timeout is short
/// because the tasks that use the volume may have to stay stopped until the request ends.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(10);

type Output = BoxStream<'static, Result<AgentMessage, Status>>;

/// The reason why a call has no response.
enum CallError {
    /// The call did not reach the agent.
    NotSent(RelayError),
    /// The connection failed, for the given reason.
    Broken(String),
    /// The connection closed early.
    Lost,
    /// The agent, or the manager that it is connected to, reported a failure.
    Failed(pb::Failure),
    /// The response is malformed or unexpected.
    Invalid,
}

/// Asks the agents about their tasks.
pub(crate) struct RelayedObserver(pub(crate) Relay<ExecCalls>);

#[async_trait::async_trait]
impl TaskObserver for RelayedObserver {
    async fn probe_routes(&self, node: &NodeId, request: &RouteProbeRequest) -> Option<Vec<RouteAnswer>> {
        call(&self.0, node, request).await.ok()
    }

    async fn has_data_changed(&self, node: &NodeId, query: &model::DataChangeQuery) -> Option<bool> {
        call(&self.0, node, query).await.ok()
    }
}

/// Makes a call that has a single response.
pub(crate) async fn call<R: AgentRequest>(
    relay: &Relay<ExecCalls>,
    node: &NodeId,
    request: &R,
) -> Result<R::Response, ExecError> {
    let RelayedRequest { input: _open, mut output } = send(relay, node, request.encode()).await?;
    let body = next_message(&mut output).await?;
    R::decode_response(&body).ok_or_else(|| CallError::Invalid.into())
}

/// Makes a call about a container. A command that starts attached keeps the call open for its input and output.
pub(crate) async fn call_container(relay: &Relay<ExecCalls>, request: ExecRequest) -> Result<ExecResponse, ExecError> {
    let detached = matches!(&request.call, ExecCall::Start { start, .. } if start.detach);
    let what = call_to_proto(request.call);
    let RelayedRequest { input, mut output } = send(relay, &request.node, what).await?;
    match next_message(&mut output).await? {
        Body::Container(json) => Ok(ExecResponse::Container(json.into())),
        Body::Created(id) => Ok(ExecResponse::Created(id)),
        Body::State(reported) => Ok(ExecResponse::State(state_from_proto(reported))),
        Body::Resized(_) => Ok(ExecResponse::Resized),
        Body::PathStat(stat) => Ok(ExecResponse::Archive { stat, tunnel: tunnel(input, output) }),
        Body::Started(_) if detached => Ok(ExecResponse::Started(None)),
        Body::Started(_) => Ok(ExecResponse::Started(Some(tunnel(input, output)))),
        _ => Err(CallError::Invalid.into()),
    }
}

/// Runs a volume request on a node and returns its result. Dropping the future abandons the request.
pub(crate) async fn call_volume(
    relay: &Relay<ExecCalls>,
    node: &NodeId,
    request: &VolumeCall,
) -> Result<VolumeResponse, VolumeFailure> {
    // Keep `input` open until the result arrives. Closing it makes the agent abandon the request.
    let RelayedRequest { input: _open, output } = send(relay, node, request.encode()).await?;
    read_result(output).await
}

/// Reads the agent's messages up to the result of a volume request.
async fn read_result(mut output: Output) -> Result<VolumeResponse, VolumeFailure> {
    loop {
        let Ok(next) = tokio::time::timeout(SILENCE_TIMEOUT, next_message(&mut output)).await else {
            let seconds = SILENCE_TIMEOUT.as_secs();
            return Err(VolumeFailure::transient(format!("the node has not responded for {seconds} s")));
        };
        let body = next?;
        match VolumeCall::decode_response(&body) {
            Some(VolumeMessage::Result(result)) => return result,
            _ if matches!(body, Body::VolumeProgress(_)) => {}
            _ => return Err(CallError::Invalid.into()),
        }
    }
}

async fn send(relay: &Relay<ExecCalls>, node: &NodeId, what: What) -> Result<RelayedRequest<ExecCalls>, CallError> {
    relay.call(node, pb::Call { id: String::new(), what: Some(what) }).await.map_err(CallError::NotSent)
}

/// Returns the agent's next message, or the reason why there is none.
async fn next_message(output: &mut Output) -> Result<Body, CallError> {
    let message = output.next().await.ok_or(CallError::Lost)?;
    match message.map_err(|status| CallError::Broken(rpc::describe(&status)))?.body {
        Some(Body::Failure(failure)) => Err(CallError::Failed(failure)),
        body => body.ok_or(CallError::Invalid),
    }
}

fn tunnel(input: mpsc::Sender<pb::ManagerMessage>, output: Output) -> ExecTunnel {
    let input = futures::sink::unfold(input, |input, what: ExecInput| async move {
        let body = match what {
            ExecInput::Bytes(bytes) => manager_message::Body::Input(bytes.into()),
            ExecInput::End => manager_message::Body::InputEnd(pb::InputEnd {}),
        };
        let gone = |_| ExecError {
            status: 410,
            message: "cannot send input to the command: its exec session has ended".into(),
        };
        input.send(pb::ManagerMessage { body: Some(body) }).await.map_err(gone)?;
        Ok(input)
    });
    let chunks = futures::stream::unfold(Some(output), |output| async move {
        let mut output = output?;
        match next_message(&mut output).await {
            Ok(Body::Output(bytes)) => Some((Ok(Bytes::from(bytes)), Some(output))),
            Ok(Body::End(_)) => None,
            Ok(_) => Some((Err(ExecError::from(CallError::Invalid)), None)),
            Err(CallError::Broken(reason)) => {
                tracing::debug!("a stream from a task's node broke: {reason}");
                Some((Err(ExecError::from(CallError::Lost)), None))
            }
            Err(e) => Some((Err(ExecError::from(e)), None)),
        }
    });
    ExecTunnel { input: Box::pin(input), output: chunks.boxed() }
}

fn call_to_proto(call: ExecCall) -> What {
    match call {
        ExecCall::Inspect { container } => What::Inspect(pb::Inspect { container_id: container }),
        ExecCall::Stats { container } => What::Stats(pb::Inspect { container_id: container }),
        ExecCall::Create { container, exec } => What::Create(create_to_proto(container, exec)),
        ExecCall::Start { exec, start } => What::Start(pb::Start {
            exec_id: exec,
            detach: start.detach,
            tty: start.tty,
            size: start.size.map(size_to_proto),
        }),
        ExecCall::Connect { container, port } => {
            What::Connect(pb::Connect { container_id: container, port: port.into() })
        }
        ExecCall::Archive { container, path, action } => What::Archive(pb::Archive {
            container_id: container,
            path,
            is_stat_only: action == ArchiveAction::Stat,
            extract: match action {
                ArchiveAction::Stat | ArchiveAction::Read => None,
                ArchiveAction::Extract(options) => Some(pb::Extract {
                    keeps_file_types: options.keeps_file_types,
                    uses_container_user: options.uses_container_user,
                }),
            },
        }),
        ExecCall::Attach { container } => What::Attach(pb::Inspect { container_id: container }),
        ExecCall::ResizeContainer { container, size } => {
            What::ResizeContainer(pb::ResizeContainer { container_id: container, size: Some(size_to_proto(size)) })
        }
        ExecCall::InspectExec { exec } => What::Look(pb::Look { exec_id: exec }),
        ExecCall::Resize { exec, size: new_size } => {
            What::Resize(pb::Resize { exec_id: exec, size: Some(size_to_proto(new_size)) })
        }
    }
}

// === impl CallError ===

impl From<CallError> for ExecError {
    fn from(error: CallError) -> ExecError {
        let (status, message) = match error {
            CallError::NotSent(error) => (503, error.to_string()),
            CallError::Broken(reason) => (503, reason),
            CallError::Lost => (503, "the connection to the task's node was lost".into()),
            CallError::Failed(pb::Failure { status, message }) => {
                (u16::try_from(status).ok().filter(|s| (400..600).contains(s)).unwrap_or(500), message)
            }
            CallError::Invalid => (500, "invalid response from the node; it may be running a different release".into()),
        };
        ExecError { status, message }
    }
}

impl From<CallError> for VolumeFailure {
    fn from(error: CallError) -> VolumeFailure {
        match error {
            CallError::NotSent(error) => Self::transient(error.to_string()),
            CallError::Broken(reason) => Self::transient(format!("the connection to the node failed: {reason}")),
            CallError::Lost => Self::transient("the connection to the node was lost"),
            // An agent responds with 501 if it is too old to support volume requests. A current agent also does so if
            // an old manager relayed the request, because that manager drops the request body.
            CallError::Failed(pb::Failure { status: 501, .. }) => Self::permanent(
                "the node, or the manager that it is connected to, runs a release that cannot move or back up volumes; upgrade Swarmlite there",
            ),
            CallError::Failed(pb::Failure { status: 429 | 500.., message }) => Self::transient(message),
            CallError::Failed(failure) => Self::permanent(failure.message),
            CallError::Invalid => {
                Self::permanent("invalid response from the node; check that all nodes run the same release")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::stream;
    use tokio::time::{Instant, sleep};

    /// Reads the result of an agent that sends one message per second and then stays silent.
    async fn result_of(bodies: Vec<Body>) -> Result<VolumeResponse, VolumeFailure> {
        let messages = stream::iter(bodies).then(|body| async move {
            sleep(Duration::from_secs(1)).await;
            Ok(AgentMessage { body: Some(body) })
        });
        read_result(messages.chain(stream::pending()).boxed()).await
    }

    #[tokio::test(start_paused = true)]
    async fn request_runs_for_as_long_as_the_agent_reports_progress() {
        let mut bodies = vec![Body::VolumeProgress(Vec::new()); 600];
        let began = Instant::now();
        assert!(result_of(bodies.clone()).await.unwrap_err().retryable);
        assert_eq!(began.elapsed(), Duration::from_secs(600) + SILENCE_TIMEOUT);

        let done = VolumeMessage::Result(Ok(VolumeResponse::Done));
        bodies.push(Body::VolumeResult(model::persisted::encode(&done).unwrap()));
        assert_eq!(result_of(bodies).await, Ok(VolumeResponse::Done));
    }

    #[tokio::test(start_paused = true)]
    async fn only_connection_problems_are_retryable() {
        let failure = |status| vec![Body::Failure(pb::Failure { status, message: "busy".into() })];
        let outdated = result_of(failure(501)).await.unwrap_err();
        assert!(!outdated.retryable && outdated.message.contains("upgrade"), "{outdated}");
        assert_eq!(result_of(failure(503)).await, Err(VolumeFailure::transient("busy")));
        assert_eq!(result_of(vec![Body::VolumeResult(vec![0xc1])]).await, Err(VolumeFailure::from(CallError::Invalid)));
        assert!(read_result(stream::empty().boxed()).await.unwrap_err().retryable);
    }

    #[test]
    fn http_status_is_always_that_of_an_error() {
        let failed = |status| CallError::Failed(pb::Failure { status, message: "no".into() });
        assert_eq!(ExecError::from(failed(501)), ExecError { status: 501, message: "no".into() });
        let errors = [failed(200), failed(70_000), CallError::Invalid, CallError::Lost];
        assert_eq!(errors.map(|error| ExecError::from(error).status), [500, 500, 500, 503]);
    }
}
