//! Sends API requests to a node's agent over gRPC: container exec, inspect and stats, connectivity probes, host facts,
//! and reads of the proxy's access log.

use crate::manager::Manager;
use api::{ExecCall, ExecError, ExecInput, ExecRequest, ExecResponse, ExecTunnel};
use bytes::Bytes;
use dispatcher::{RelayError, RelayedRequest};
use engine::{ExecState, NewExec, TerminalSize};
use futures::StreamExt as _;
use futures::stream::BoxStream;
use model::{HostFacts, NodeId, ProbeReport, ProbeRequest, persisted};
use proxy::{AccessLogPage, AccessLogQuery};
use rpc::proto::exec as pb;
use rpc::proto::exec::agent_message::Body;
use rpc::proto::exec::{AgentMessage, call::What, manager_message};
use tokio::sync::mpsc;
use tonic::Status;

type Output = BoxStream<'static, Result<AgentMessage, Status>>;

/// Sends a request to the node's agent, through whichever manager has its session.
pub(crate) async fn call_agent(manager: &Manager, request: ExecRequest) -> Result<ExecResponse, ExecError> {
    let detached = matches!(&request.call, ExecCall::Start { start, .. } if start.detach);
    let call = pb::Call { id: String::new(), what: Some(call_to_proto(request.call)) };
    let unavailable = |e: RelayError| ExecError { status: 503, message: e.to_string() };
    let RelayedRequest { input, mut output } = manager.calls.call(&request.node, call).await.map_err(unavailable)?;
    match next_message(&mut output).await? {
        Body::Container(json) => Ok(ExecResponse::Container(json.into())),
        Body::Created(id) => Ok(ExecResponse::Created(id)),
        Body::State(reported) => Ok(ExecResponse::State(state_from_proto(reported))),
        Body::Resized(_) => Ok(ExecResponse::Resized),
        Body::Started(_) if detached => Ok(ExecResponse::Started(None)),
        Body::Started(_) => Ok(ExecResponse::Started(Some(tunnel(input, output)))),
        Body::CallId(_)
        | Body::Failure(_)
        | Body::Output(_)
        | Body::End(_)
        | Body::Probed(_)
        | Body::HostFacts(_)
        | Body::AccessLogPage(_)
        | Body::VolumeProgress(_)
        | Body::VolumeResult(_) => Err(invalid_response()),
    }
}

/// Asks the node's agent to probe its connectivity to other nodes.
pub(crate) async fn probe(manager: &Manager, node: &NodeId, request: &ProbeRequest) -> Result<ProbeReport, ExecError> {
    // Serializing a `ProbeRequest` cannot fail.
    match call_once(manager, node, What::Probe(rmp_serde::to_vec_named(request).unwrap_or_default())).await? {
        Body::Probed(report) => persisted::decode(&report).map_err(|_| invalid_response()),
        _ => Err(invalid_response()),
    }
}

/// Asks the node's agent for the facts about its host.
pub(crate) async fn host_facts(manager: &Manager, node: &NodeId) -> Result<HostFacts, ExecError> {
    match call_once(manager, node, What::DescribeHost(pb::DescribeHost {})).await? {
        Body::HostFacts(facts) => persisted::decode(&facts).map_err(|_| invalid_response()),
        _ => Err(invalid_response()),
    }
}

/// Reads one page of the access log of the node's proxy.
pub(crate) async fn access_log(
    manager: &Manager,
    node: &NodeId,
    query: &AccessLogQuery,
) -> Result<AccessLogPage, ExecError> {
    match call_once(manager, node, What::AccessLog(rmp_serde::to_vec_named(query).unwrap_or_default())).await? {
        Body::AccessLogPage(page) => persisted::decode(&page).map_err(|_| invalid_response()),
        _ => Err(invalid_response()),
    }
}

/// Makes a call that has a single response.
async fn call_once(manager: &Manager, node: &NodeId, what: What) -> Result<Body, ExecError> {
    let unavailable = |e: RelayError| ExecError { status: 503, message: e.to_string() };
    let call = pb::Call { id: String::new(), what: Some(what) };
    let RelayedRequest { input: _open, mut output } = manager.calls.call(node, call).await.map_err(unavailable)?;
    next_message(&mut output).await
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
            Ok(_) => Some((Err(invalid_response()), None)),
            Err(e) => Some((Err(e), None)),
        }
    });
    ExecTunnel { input: Box::pin(input), output: chunks.boxed() }
}

/// Returns the agent's next message, or the reason why there is none.
async fn next_message(output: &mut Output) -> Result<Body, ExecError> {
    match output.next().await {
        Some(Ok(AgentMessage { body: Some(Body::Failure(failure)) })) => {
            let status = u16::try_from(failure.status).ok().filter(|s| (400..600).contains(s)).unwrap_or(500);
            Err(ExecError { status, message: failure.message })
        }
        Some(Ok(AgentMessage { body: Some(body) })) => Ok(body),
        Some(Ok(AgentMessage { body: None })) => Err(invalid_response()),
        Some(Err(status)) => Err(ExecError { status: 503, message: rpc::describe(&status) }),
        None => Err(ExecError { status: 503, message: "the connection to the task's node was lost".into() }),
    }
}

fn invalid_response() -> ExecError {
    ExecError { status: 500, message: "invalid response from the node; it may be running a different release".into() }
}

fn call_to_proto(call: ExecCall) -> What {
    match call {
        ExecCall::Inspect { container } => What::Inspect(pb::Inspect { container_id: container }),
        ExecCall::Stats { container } => What::Stats(pb::Inspect { container_id: container }),
        ExecCall::Create { container, exec } => What::Create(pb::Create {
            container_id: container,
            command: exec.command,
            env: exec.env,
            dir: exec.dir,
            user: exec.user,
            tty: exec.tty,
            attach_stdin: exec.attach_stdin,
            attach_stdout: exec.attach_stdout,
            attach_stderr: exec.attach_stderr,
            privileged: exec.privileged,
            detach_keys: exec.detach_keys,
            size: exec.size.map(size_to_proto),
        }),
        ExecCall::Start { exec, start } => What::Start(pb::Start {
            exec_id: exec,
            detach: start.detach,
            tty: start.tty,
            size: start.size.map(size_to_proto),
        }),
        ExecCall::InspectExec { exec } => What::Look(pb::Look { exec_id: exec }),
        ExecCall::Resize { exec, size: new_size } => {
            What::Resize(pb::Resize { exec_id: exec, size: Some(size_to_proto(new_size)) })
        }
    }
}

fn size_to_proto(size: TerminalSize) -> pb::Size {
    pb::Size { height: size.height.into(), width: size.width.into() }
}

fn state_from_proto(reported: pb::State) -> ExecState {
    let made = reported.made.unwrap_or_default();
    ExecState {
        container: reported.container_id,
        running: reported.running,
        exit_code: reported.exit_code,
        pid: reported.pid,
        config: NewExec {
            command: made.command,
            user: made.user,
            tty: made.tty,
            attach_stdin: made.attach_stdin,
            attach_stdout: made.attach_stdout,
            attach_stderr: made.attach_stderr,
            privileged: made.privileged,
            ..NewExec::default()
        },
    }
}
