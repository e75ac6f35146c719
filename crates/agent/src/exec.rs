//! What managers want of the containers of this node's own tasks: a look at one, or a command run in it. Containers that do not
//! belong to a task that this node has are not there, whatever the engine knows.
//!
//! Neither commands nor what goes in and out of them is ever written to the log.

use crate::requests::{RequestContext, RequestLimiter};
use crate::{AgentContext, names};
use engine::{ContainerState, EngineError, ExecIo, ExecStart, ExecState, NewExec, TerminalSize};
use futures::{StreamExt as _, TryStreamExt as _};
use model::{NodeTls, ProbeRequest, persisted};
use parking_lot::Mutex;
use rpc::proto::exec as proto;
use rpc::proto::exec::agent_message::Body;
use rpc::proto::exec::call::What;
use rpc::proto::exec::manager_message;
use seams::Tasks;
use std::time::Duration;
use tokio::io::AsyncWriteExt as _;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

/// Calls answered at once.
const MAX_CALLS: usize = 64;
/// Calls refused at once because there are so many.
const MAX_REJECTIONS: usize = 16;
/// Messages between the engine and the manager: a manager that reads slowly slows the engine's stream.
const MESSAGE_BUFFER: usize = 4;
/// A command's streams are closed when nothing has gone through them for so long. (Docker has no such bound; there, a terminal
/// that somebody has forgotten holds nothing of a cluster.)
const IDLE_TIMEOUT: Duration = Duration::from_secs(12 * 3600);
/// How long the engine may take to learn that a command has ended whose output has.
const EXIT_WAIT_TIMEOUT: Duration = Duration::from_secs(1);
/// Between two looks.
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Bytes of a container's description; those of real containers have some ten thousand.
const MAX_DESCRIPTION_BYTES: usize = 1 << 20;

/// Why a call came to nothing, for the user.
struct CallError(proto::Failure);

type MessageSender = mpsc::Sender<proto::AgentMessage>;

/// For the calls of all sessions, one after the other.
pub(crate) fn new_limiter() -> RequestLimiter {
    RequestLimiter::new(MAX_CALLS, MAX_REJECTIONS)
}

/// Answers calls for as long as the manager hands them out.
///
/// What runs when the session is replaced by the next goes on, for as long as its connection is good: a user's terminal should
/// not end because a certificate was renewed. It ends when another root signs certificates: that is how a manager that fell into
/// wrong hands is shut out, and it would never end a terminal of its own accord.
pub(crate) async fn listen(node: &RequestContext, session_id: &str, group: &Tasks) -> Result<(), tonic::Status> {
    let mut client = rpc::exec_client(node.channel.clone());
    let calls = client.listen(proto::ListenRequest { session_id: session_id.to_owned() }).await?.into_inner();
    let calls = calls.map_ok(|call| (call.id.clone(), Some(call)));
    let serve = |call, over_limit| serve_call(node.clone(), call, over_limit);
    node.context.exec_limiter.serve(calls, group, "agent exec", serve).await
}

/// Answers one call, to its end.
async fn serve_call(node: RequestContext, call: proto::Call, over_limit: bool) {
    let (messages, message_rx) = mpsc::channel(MESSAGE_BUFFER);
    // At once: an engine that takes its time must not look like an agent that does not answer.
    let _ = messages.try_send(message(Body::CallId(call.id.clone())));
    let mut client = rpc::exec_client(node.channel.clone());
    let mut from_manager = match client.answer(ReceiverStream::new(message_rx)).await {
        Ok(from_manager) => from_manager.into_inner(),
        Err(status) => return tracing::debug!(call = call.id, "the caller is gone: {status}"),
    };
    let done = if over_limit {
        Err(call_error(503, &format!("this node runs {MAX_CALLS} commands for managers already; try again later")))
    } else {
        tokio::select! {
            biased;
            () = root_ca_changed(&node.context) => Err(call_error(503, "another root signs the swarm's certificates now: begin anew")),
            done = execute(&node, call.what, &mut from_manager, &messages) => done,
        }
    };
    if let Err(CallError(failure)) = done {
        // When nobody listens any more, nobody needs to know.
        let _ = messages.send(message(Body::Failure(failure))).await;
    }
    drop(messages);
    // To end the call now would take back what is still on its way; the manager ends it when it has read everything.
    let read = async { while let Ok(Some(_)) = from_manager.message().await {} };
    let _ = tokio::time::timeout(IDLE_TIMEOUT, read).await;
}

/// Until this node has a certificate of another root than now.
async fn root_ca_changed(context: &AgentContext) {
    let Some(mut tls) = context.connector.tls() else { return std::future::pending().await };
    let root = |tls: &Option<NodeTls>| tls.as_ref().map(|t| t.issuer_public_key_der.clone());
    let now = tls.wait_for(Option::is_some).await.ok().and_then(|tls| root(&tls));
    if now.is_none() || tls.wait_for(|tls| root(tls) != now).await.is_err() {
        // Nothing tells of certificates any more: the node is stopping.
        std::future::pending().await
    }
}

async fn execute(
    node: &RequestContext,
    operation: Option<What>,
    from_manager: &mut Streaming<proto::ManagerMessage>,
    messages: &MessageSender,
) -> Result<(), CallError> {
    let engine = &node.context.engine;
    let body = match operation {
        None => return Err(call_error(501, "this node does not know such a call: upgrade it")),
        Some(What::Inspect(request)) => {
            let container = own_container(node, &request.container_id).await?;
            let json = engine.describe_container(&container.id, MAX_DESCRIPTION_BYTES).await?;
            Body::Container(json.ok_or_else(|| no_such_container(&request.container_id))?.into())
        }
        Some(What::Create(request)) => {
            let container = own_container(node, &request.container_id).await?;
            tracing::info!(container = container.name, "a manager runs a command in it");
            Body::Created(engine.exec_create(&container.id, &new_exec(request)).await?)
        }
        Some(What::Look(request)) => Body::State(state_to_proto(own_exec(node, &request.exec_id).await?)),
        Some(What::Resize(request)) => {
            own_exec(node, &request.exec_id).await?;
            engine.exec_resize(&request.exec_id, size(request.size).unwrap_or_default()).await?;
            Body::Resized(proto::Resized {})
        }
        Some(What::Probe(request)) => Body::Probed(probe(node, &request).await?),
        Some(What::Start(request)) => {
            own_exec(node, &request.exec_id).await?;
            let start = ExecStart { detach: request.detach, tty: request.tty, size: size(request.size) };
            let io = engine.exec_start(&request.exec_id, start).await?;
            let _disconnected = messages.send(message(Body::Started(proto::Started {}))).await;
            if let Some(io) = io {
                forward_io(io, from_manager, messages).await?;
                wait_for_exit(&node.context, &request.exec_id).await;
            }
            Body::End(proto::End {})
        }
    };
    let _disconnected = messages.send(message(body)).await;
    Ok(())
}

/// Tries the ways to other nodes.
async fn probe(node: &RequestContext, request: &[u8]) -> Result<Vec<u8>, CallError> {
    let probe_request: ProbeRequest = persisted::decode(request)
        .map_err(|error| call_error(400, &format!("this node cannot read what it is to try: {error}")))?;
    if probe_request.peers.len() > ProbeRequest::PEERS_MAX {
        return Err(call_error(400, &format!("a node tries the ways to {} others at most", ProbeRequest::PEERS_MAX)));
    }
    let found = node
        .context
        .connector
        .probe(probe_request)
        .await
        .ok_or_else(|| call_error(501, "this node cannot try ways to others"))?;
    rmp_serde::to_vec_named(&found).map_err(|error| call_error(500, &error.to_string()))
}

/// A container of this node's, of a task that it has.
async fn own_container(node: &RequestContext, id: &str) -> Result<ContainerState, CallError> {
    let found = node.context.engine.inspect(id).await?.filter(|c| {
        let task = names::task_of(&c.name, &c.labels, &node.context.config.node_id);
        task.is_some_and(|task| node.worker.task(&task).is_some())
    });
    found.ok_or_else(|| no_such_container(id))
}

/// A command in such a container.
async fn own_exec(node: &RequestContext, id: &str) -> Result<ExecState, CallError> {
    let none = || call_error(404, &format!("No such exec instance: {id}"));
    let state = node.context.engine.exec_inspect(id).await?.ok_or_else(none)?;
    own_container(node, &state.container).await.map_err(|CallError(failure)| match failure.status {
        404 => none(),
        _ => CallError(failure),
    })?;
    Ok(state)
}

/// Passes input and output on until the output ends, or the manager has gone.
async fn forward_io(
    mut io: ExecIo,
    from_manager: &mut Streaming<proto::ManagerMessage>,
    messages: &MessageSender,
) -> Result<(), CallError> {
    let last = Mutex::new(Instant::now());
    let touch = || *last.lock() = Instant::now();
    let outputs = async {
        while let Some(chunk) = io.output.next().await {
            let chunk = chunk.map_err(|e| call_error(500, &format!("the engine ended the command's output: {e}")))?;
            touch();
            if messages.send(message(Body::Output(chunk.into()))).await.is_err() {
                return Ok(());
            }
        }
        Ok(())
    };
    let inputs = async {
        let mut input_open = true;
        while let Ok(Some(from_manager)) = from_manager.message().await {
            touch();
            let written = match from_manager.body {
                Some(manager_message::Body::Input(bytes)) if input_open => match io.input.write_all(&bytes).await {
                    Ok(()) => io.input.flush().await,
                    failed => failed,
                },
                Some(manager_message::Body::InputEnd(_)) if input_open => io.input.shutdown().await,
                _ => Ok(()),
            };
            // A command that reads no more may still have something to say.
            input_open &= written.is_ok();
        }
    };
    tokio::select! {
        biased;
        ended = outputs => ended,
        () = inputs => Ok(()),
        // A command that neither reads nor prints would hide it that its user has gone.
        () = messages.closed() => Ok(()),
        () = idle(&last) => Err(call_error(408, &format!("nothing has come or gone for {} h: closed", IDLE_TIMEOUT.as_secs() / 3600))),
    }
}

/// Waits until the engine knows how a command ended whose output has: it may learn of it a moment later, and clients ask for the
/// exit code at once. One that runs on (it has closed its output, or its user has detached) is not waited for.
async fn wait_for_exit(context: &AgentContext, exec: &str) {
    let deadline = Instant::now() + EXIT_WAIT_TIMEOUT;
    while Instant::now() < deadline
        && context.engine.exec_inspect(exec).await.is_ok_and(|s| s.is_some_and(|s| s.running))
    {
        tokio::time::sleep(EXIT_POLL_INTERVAL).await;
    }
}

async fn idle(last: &Mutex<Instant>) {
    loop {
        let end = *last.lock() + IDLE_TIMEOUT;
        if Instant::now() >= end {
            return;
        }
        tokio::time::sleep_until(end).await;
    }
}

// --- messages ---

fn message(body: Body) -> proto::AgentMessage {
    proto::AgentMessage { body: Some(body) }
}

fn call_error(status: u32, message: &str) -> CallError {
    CallError(proto::Failure { status, message: message.to_owned() })
}

fn no_such_container(id: &str) -> CallError {
    call_error(404, &format!("No such container: {id}"))
}

impl From<EngineError> for CallError {
    fn from(error: EngineError) -> CallError {
        let status = match &error {
            EngineError::NotFound(_) => 404,
            EngineError::Conflict(_) | EngineError::Busy(_) => 409,
            EngineError::Rejected(_) => 400,
            EngineError::Failed(_) => 500,
            EngineError::Unreachable { .. } | EngineError::Timeout { .. } => 503,
        };
        call_error(status, &error.to_string())
    }
}

fn size(size: Option<proto::Size>) -> Option<TerminalSize> {
    let number = |n: u32| u16::try_from(n).unwrap_or(u16::MAX);
    size.map(|s| TerminalSize { height: number(s.height), width: number(s.width) })
}

fn new_exec(request: proto::Create) -> NewExec {
    NewExec {
        command: request.command,
        env: request.env,
        dir: request.dir,
        user: request.user,
        tty: request.tty,
        attach_stdin: request.attach_stdin,
        attach_stdout: request.attach_stdout,
        attach_stderr: request.attach_stderr,
        privileged: request.privileged,
        detach_keys: request.detach_keys,
        size: size(request.size),
    }
}

fn state_to_proto(state: ExecState) -> proto::State {
    let config = state.config;
    proto::State {
        container_id: state.container,
        running: state.running,
        exit_code: state.exit_code,
        pid: state.pid,
        made: Some(proto::Create {
            command: config.command,
            user: config.user,
            tty: config.tty,
            attach_stdin: config.attach_stdin,
            attach_stdout: config.attach_stdout,
            attach_stderr: config.attach_stderr,
            privileged: config.privileged,
            detach_keys: config.detach_keys,
            ..proto::Create::default()
        }),
    }
}
