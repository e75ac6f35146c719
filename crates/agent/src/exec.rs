//! Serves the calls that managers send to this node: container inspect, stats and exec, network probes, host facts,
//! volume operations and access log queries. Volume operations are passed to `volumes`, and access log queries to the
//! HTTP proxy. Managers can reach only the containers of this node's tasks. Any other container is reported as not
//! found, even if the engine has it.
//!
//! Forwarded connections and copied files are served by `transfers`.
//!
//! Commands and their input and output are never logged.

mod transfers;

use crate::calls::{self, AgentRequest, HostFactsRequest};
use crate::requests::{RequestContext, RequestLimiter};
use crate::{AgentContext, names, volumes};
use engine::{ContainerPhase, ContainerState, EngineError, ExecIo, ExecStart, ExecState, exec_output};
use futures::{StreamExt as _, TryStreamExt as _};
use model::{
    HostFacts, ImageAccess, ImageQuery, NodeTls, ProbeReport, ProbeRequest, RegistryAnswer, RouteAnswer, RouteProbe,
    RouteProbeRequest, VolumeCall, VolumeFailure, VolumeMessage, persisted,
};
use parking_lot::Mutex;
use proxy::{AccessLogPage, AccessLogQuery};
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

/// Maximum number of concurrent calls. Forwarded connections and copies have a separate limit of the same size.
const MAX_CALLS: usize = 64;
/// Calls beyond `MAX_CALLS` are rejected with an error response. At most this many such responses are sent
/// concurrently. Any further call gets no response.
const MAX_REJECTIONS: usize = 16;
/// Messages buffered between the engine and the manager. A slow manager applies backpressure to the engine's stream.
const MESSAGE_BUFFER: usize = 4;
/// A command's streams are closed after this long without traffic. Docker needs no such limit, but here an abandoned
/// terminal would hold cluster resources.
const IDLE_TIMEOUT: Duration = Duration::from_secs(12 * 3600);
/// How long to wait for the engine to record a command's exit after its output ends.
const EXIT_WAIT_TIMEOUT: Duration = Duration::from_secs(1);
/// Poll interval while waiting for the exit.
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Size limit for a container description. Real ones are tens of kilobytes.
const MAX_DESCRIPTION_BYTES: usize = 1 << 20;

/// The error of a failed call, as shown to the user.
struct CallError(proto::Failure);

type MessageSender = mpsc::Sender<proto::AgentMessage>;

/// Creates a limiter for calls. The agent keeps the same limiter when it starts a new session with a manager.
pub(crate) fn new_limiter() -> RequestLimiter {
    RequestLimiter::new(MAX_CALLS, MAX_REJECTIONS)
}

/// Serves calls for as long as the manager sends them.
///
/// A call runs for as long as its connection stays open, even if the agent's session with the manager ends. A user's
/// terminal therefore stays open if the agent reconnects with a renewed certificate. Rotating the root CA does end all
/// running calls, because the rotation must lock out a compromised manager.
pub(crate) async fn listen(node: &RequestContext, session_id: &str, group: &Tasks) -> Result<(), tonic::Status> {
    let mut client = rpc::exec_client(node.channel.clone());
    let calls = client.listen(proto::ListenRequest { session_id: session_id.to_owned() }).await?.into_inner();
    let calls = calls.map_ok(|call| (call.id.clone(), Some(call)));
    let serve = |call, over_limit| serve_call(node.clone(), call, over_limit);
    let limiter_for = |call: &proto::Call| match call.what {
        Some(What::Volume(_)) => &node.context.volume_calls.limiter,
        _ if call.is_transfer() => &node.context.transfer_limiter,
        _ => &node.context.exec_limiter,
    };
    RequestLimiter::serve(limiter_for, calls, group, "agent exec", serve).await
}

/// Serves one call to completion.
async fn serve_call(node: RequestContext, call: proto::Call, over_limit: bool) {
    let (messages, message_rx) = mpsc::channel(MESSAGE_BUFFER);
    // Acknowledge immediately, so that a slow engine is not mistaken for an unresponsive agent.
    let _ = messages.try_send(message(Body::CallId(call.id.clone())));
    let mut client = rpc::exec_client(node.channel.clone());
    let mut from_manager = match client.answer(ReceiverStream::new(message_rx)).await {
        Ok(from_manager) => from_manager.into_inner(),
        Err(status) => {
            let reason = rpc::describe(&status);
            return tracing::debug!(call = call.id, "failed to answer a manager's exec or volume request: {reason}");
        }
    };
    let done = if let Some(What::Volume(request)) = &call.what {
        serve_volume_call(&node, request, over_limit, &mut from_manager, &messages).await;
        Ok(())
    } else if over_limit {
        let kind = if call.is_transfer() { "forwarded connections or copies" } else { "exec or other requests" };
        let reason = format!("the target node is busy with {MAX_CALLS} {kind}; try again later");
        Err(call_error(503, &reason))
    } else {
        tokio::select! {
            biased;
            () = root_ca_changed(&node.context) => Err(call_error(503, "the session was closed because the swarm's root CA was rotated: run the command again")),
            done = execute(&node, call.what, &mut from_manager, &messages) => done,
        }
    };
    if let Err(CallError(failure)) = done {
        // If the manager has disconnected, there is no one to notify.
        let _ = messages.send(message(Body::Failure(failure))).await;
    }
    drop(messages);
    // Ending the call now would discard messages in flight. The manager ends it after reading everything.
    let read = async { while let Ok(Some(_)) = from_manager.message().await {} };
    let _ = tokio::time::timeout(IDLE_TIMEOUT, read).await;
}

/// Serves a volume call until it ends or the manager disconnects.
async fn serve_volume_call(
    node: &RequestContext,
    request: &[u8],
    over_limit: bool,
    from_manager: &mut Streaming<proto::ManagerMessage>,
    messages: &MessageSender,
) {
    // Drop a progress message if the buffer is full. The next progress message supersedes it anyway.
    let report = |progress| {
        let _ = messages.try_send(message(Body::VolumeProgress(calls::to_bytes(&VolumeMessage::Progress(progress)))));
    };
    let result = if over_limit {
        Err(volumes::too_many_calls())
    } else {
        let disconnected = async { while let Ok(Some(_)) = from_manager.message().await {} };
        tokio::select! {
            biased;
            () = disconnected => return,
            () = root_ca_changed(&node.context) => Err(VolumeFailure::transient("the swarm's root CA was rotated")),
            result = volumes::serve(node, request, report) => result,
        }
    };
    let _disconnected = messages.send(message(VolumeCall::encode_response(&VolumeMessage::Result(result)))).await;
}

/// Returns a future that resolves when this node has a certificate from another root CA than it has now.
pub(crate) fn root_ca_changed(context: &AgentContext) -> impl Future<Output = ()> + use<> {
    let root = |tls: &Option<NodeTls>| tls.as_ref().map(|t| t.issuer_public_key_der.clone());
    let tls = context.connector.tls();
    let mut now = tls.as_ref().and_then(|tls| root(&tls.borrow()));
    async move {
        let Some(mut tls) = tls else { return std::future::pending().await };
        if now.is_none() {
            now = tls.wait_for(Option::is_some).await.ok().and_then(|tls| root(&tls));
        }
        if now.is_none() || tls.wait_for(|tls| root(tls) != now).await.is_err() {
            // The certificate channel closed, so the node is stopping.
            std::future::pending().await
        }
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
        // `serve_call` handles volume calls itself.
        None | Some(What::Volume(_)) => {
            return Err(call_error(501, "the target node does not support the request: upgrade the node"));
        }
        Some(What::Inspect(request)) => {
            let container = own_container(node, &request.container_id).await?;
            let json = engine.describe_container(&container.id, MAX_DESCRIPTION_BYTES).await?;
            Body::Container(json.ok_or_else(|| no_such_container(&request.container_id))?.into())
        }
        Some(What::Stats(request)) => {
            let container = own_container(node, &request.container_id).await?;
            Body::Container(engine.container_stats(&container.id).await?.into())
        }
        Some(What::Create(request)) => {
            let container = own_container(node, &request.container_id).await?;
            tracing::info!(
                container = container.name,
                "running an exec command in the container at a manager's request"
            );
            Body::Created(engine.exec_create(&container.id, &calls::create_from_proto(request)).await?)
        }
        Some(What::Look(request)) => Body::State(calls::state_to_proto(own_exec(node, &request.exec_id).await?)),
        Some(What::Resize(request)) => {
            own_exec(node, &request.exec_id).await?;
            engine.exec_resize(&request.exec_id, request.size.map(calls::size_from_proto).unwrap_or_default()).await?;
            Body::Resized(proto::Resized {})
        }
        Some(What::Probe(bytes)) => respond("request", &bytes, |request| probe(node, request)).await?,
        Some(What::DescribeHost(bytes)) => respond("request", &bytes, |_: HostFactsRequest| host_facts(node)).await?,
        Some(What::ProbeProxies(bytes)) => respond("request", &bytes, |probe| probe_proxies(node, probe)).await?,
        Some(What::ProbeRoutes(bytes)) => respond("request", &bytes, |request| probe_routes(node, request)).await?,
        Some(What::FindDataChange(bytes)) => respond("query", &bytes, |query| find_data_change(node, query)).await?,
        Some(What::LookUpImages(bytes)) => respond("query", &bytes, |query| look_up_images(node, query)).await?,
        Some(What::SavedLogs(bytes)) => respond("query", &bytes, |query| list_saved_logs(node, query)).await?,
        Some(What::AccessLog(bytes)) => respond("query", &bytes, |query| read_access_log(node, query)).await?,
        Some(What::Connect(request)) => {
            let container = own_container(node, &request.container_id).await?;
            let port = u16::try_from(request.port).map_err(|_| call_error(400, "the port is above 65535"))?;
            let connection = engine.connect_to_port(&container.id, port).await?;
            transfers::forward_connection(connection, from_manager, messages).await?;
            Body::End(proto::End {})
        }
        Some(What::Archive(request)) => {
            let container = own_container(node, &request.container_id).await?;
            if !request.is_stat_only {
                tracing::info!(
                    container = container.name,
                    "copying files from or to the container at a manager's request"
                );
            }
            transfers::copy_files(&**engine, &container.id, request, from_manager, messages).await?;
            Body::End(proto::End {})
        }
        Some(What::Attach(request)) => {
            let id = own_container(node, &request.container_id).await?.id;
            let io = engine.attach_streams(&id).await?;
            let _disconnected = messages.send(message(Body::Started(proto::Started {}))).await;
            let runs = || container_runs(&node.context, &id);
            forward_io(io, || async { runs().await.unwrap_or(false) }, from_manager, messages).await?;
            // The streams also end if the engine stops, and the container can outlive that.
            if !wait_for_exit(runs).await? {
                return Err(call_error(502, "the container engine closed the streams of the running command"));
            }
            Body::End(proto::End {})
        }
        Some(What::ResizeContainer(request)) => {
            let container = own_container(node, &request.container_id).await?;
            engine.resize_terminal(&container.id, request.size.map(calls::size_from_proto).unwrap_or_default()).await?;
            Body::Resized(proto::Resized {})
        }
        Some(What::Start(request)) => {
            own_exec(node, &request.exec_id).await?;
            let size = request.size.map(calls::size_from_proto);
            let start = ExecStart { detach: request.detach, tty: request.tty, size };
            let io = engine.exec_start(&request.exec_id, start).await?;
            let _disconnected = messages.send(message(Body::Started(proto::Started {}))).await;
            if let Some(io) = io {
                let runs = || exec_runs(&node.context, &request.exec_id);
                forward_io(io, || async { runs().await.unwrap_or(false) }, from_manager, messages).await?;
                wait_for_exit(runs).await?;
            }
            Body::End(proto::End {})
        }
    };
    let _disconnected = messages.send(message(body)).await;
    Ok(())
}

/// Decodes a request, passes it to `handler` and encodes the response. An error message calls the request `noun`.
async fn respond<R, F>(noun: &str, encoded: &[u8], handler: impl FnOnce(R) -> F) -> Result<Body, CallError>
where
    R: AgentRequest,
    F: Future<Output = Result<R::Response, CallError>>,
{
    let advice = "check that it runs the managers' release";
    let request: R = persisted::decode(encoded)
        .map_err(|error| call_error(400, &format!("the node cannot decode the {noun}: {error}; {advice}")))?;
    Ok(R::encode_response(&handler(request).await?))
}

/// Probes the connectivity to other nodes.
async fn probe(node: &RequestContext, request: ProbeRequest) -> Result<ProbeReport, CallError> {
    if request.peers.len() > ProbeRequest::PEERS_MAX {
        return Err(call_error(400, &format!("internal error: asked to probe over {} nodes", ProbeRequest::PEERS_MAX)));
    }
    let report = node.context.connector.probe(request).await;
    report.ok_or_else(|| call_error(501, "internal error: the node cannot run network checks"))
}

/// Probes the proxies of other nodes, and tasks.
async fn probe_proxies(node: &RequestContext, probe: model::ProxyProbe) -> Result<model::ProxyProbeReport, CallError> {
    if probe.proxies.len() + probe.tasks.len() > model::ProxyProbe::TARGETS_MAX {
        return Err(call_error(400, "internal error: asked to probe too many addresses"));
    }
    let report = node.context.connector.probe_proxies(probe).await;
    report.ok_or_else(|| call_error(501, "the node's embedded engine cannot probe proxies"))
}

/// Asks one of this node's tasks for its routes.
async fn probe_routes(node: &RequestContext, request: RouteProbeRequest) -> Result<Vec<RouteAnswer>, CallError> {
    if request.probes.len() > RouteProbe::PER_SERVICE_MAX {
        return Err(call_error(400, "internal error: asked to probe too many routes"));
    }
    let (container, timeout) =
        (own_container(node, &request.container).await?, request.timeout.min(RouteProbe::TIMEOUT));
    let answers = crate::route_probes::send(&node.context, &container, &request.probes, timeout).await;
    answers.ok_or_else(|| call_error(409, "the node cannot connect to the task's container"))
}

/// Returns false only if all of the data is known to be unchanged.
async fn find_data_change(node: &RequestContext, query: model::DataChangeQuery) -> Result<bool, CallError> {
    let (engine, mut paths) = (&node.context.engine, query.paths);
    for volume in &query.volumes {
        let place = engine.volume_place(volume).await.ok().flatten().filter(|place| !place.is_shared);
        let Some(directory) = place.and_then(|place| place.directory) else { return Ok(true) };
        paths.insert(directory);
    }
    Ok(!engine.are_unchanged_since(&paths, query.since).await)
}

/// Looks up images with this node's own logins, which are not part of the response.
async fn look_up_images(node: &RequestContext, query: ImageQuery) -> Result<Vec<ImageAccess>, CallError> {
    if query.images.len() > ImageQuery::IMAGES_MAX {
        return Err(call_error(400, "internal error: asked to look up too many images"));
    }
    let unknown = RegistryAnswer::Unknown("the node could not complete the lookup".into());
    let mut results = vec![ImageAccess { registry: Some(unknown), is_missing: false }; query.images.len()];
    let (mut lookups, known) = (Vec::new(), &query.known);
    for (image, result) in query.images.iter().zip(&mut results) {
        lookups.push(async move {
            match node.context.engine.image_access(image, known).await {
                Ok(access) => *result = access,
                Err(error) => tracing::debug!(image, "failed to look up the image for a manager: {error}"),
            }
        });
    }
    let all = futures::stream::iter(lookups).buffer_unordered(ImageQuery::CONCURRENT_LOOKUPS).collect::<()>();
    let _timed_out = tokio::time::timeout(ImageQuery::TIMEOUT, all).await;
    Ok(results)
}

/// Lists the saved logs of removed tasks.
async fn list_saved_logs(
    node: &RequestContext,
    query: model::SavedLogsQuery,
) -> Result<Vec<model::SavedLog>, CallError> {
    Ok(crate::logs::saved::list(&node.context, &query).await)
}

/// Collects the facts about this node's host.
async fn host_facts(node: &RequestContext) -> Result<HostFacts, CallError> {
    let facts = node.context.connector.host_facts().await;
    facts.ok_or_else(|| call_error(501, "internal error: the node cannot describe its host"))
}

/// Reads one page of the proxy's access log.
async fn read_access_log(node: &RequestContext, query: AccessLogQuery) -> Result<AccessLogPage, CallError> {
    let reader = node.context.networks.node.access_log.get();
    let reader = reader.ok_or_else(|| call_error(501, "the node's embedded engine cannot run the HTTP proxy"))?;
    reader.read(query).await.map_err(|e| call_error(503, &format!("the node's HTTP proxy does not respond: {e}")))
}

/// Inspects a container, provided that it belongs to one of this node's tasks.
async fn own_container(node: &RequestContext, id: &str) -> Result<ContainerState, CallError> {
    let found = node.context.engine.inspect(id).await?.filter(|c| {
        let task = names::task_of(&c.name, &c.labels, &node.context.config.node_id);
        task.is_some_and(|task| node.worker.owner(&c.id, &task).is_some())
    });
    found.ok_or_else(|| no_such_container(id))
}

/// Inspects an exec instance, provided that its container belongs to one of this node's tasks.
async fn own_exec(node: &RequestContext, id: &str) -> Result<ExecState, CallError> {
    let none = || call_error(404, &format!("No such exec instance: {id}"));
    let state = node.context.engine.exec_inspect(id).await?.ok_or_else(none)?;
    own_container(node, &state.container).await.map_err(|CallError(failure)| match failure.status {
        404 => none(),
        _ => CallError(failure),
    })?;
    Ok(state)
}

async fn container_runs(context: &AgentContext, id: &str) -> Result<bool, EngineError> {
    Ok(context.engine.inspect(id).await?.is_some_and(|container| container.phase == ContainerPhase::Running))
}

async fn exec_runs(context: &AgentContext, id: &str) -> Result<bool, EngineError> {
    Ok(context.engine.exec_inspect(id).await?.is_some_and(|exec| exec.running))
}

/// Forwards input and output until the output ends. Fails if the manager disconnects first.
async fn forward_io<F: Future<Output = bool>>(
    mut io: ExecIo,
    is_running: impl Fn() -> F,
    from_manager: &mut Streaming<proto::ManagerMessage>,
    messages: &MessageSender,
) -> Result<(), CallError> {
    let last = Mutex::new(Instant::now());
    let touch = || *last.lock() = Instant::now();
    let wrap = |chunk: bytes::Bytes| {
        touch();
        message(Body::Output(chunk.into()))
    };
    let outputs = exec_output::forward(io.output, messages, wrap, is_running);
    let unreadable = |e| call_error(500, &format!("failed to read the command's output on the task's node: {e}"));
    let disconnected = || call_error(503, "the task's node lost its connection to the manager");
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
            // A command that closed its input may still produce output.
            input_open &= written.is_ok();
        }
    };
    tokio::select! {
        biased;
        ended = outputs => ended.map_err(unreadable),
        () = inputs => Err(disconnected()),
        // Detects a disconnect even if the command neither reads nor writes.
        () = messages.closed() => Err(disconnected()),
        () = idle(&last, IDLE_TIMEOUT) => Err(call_error(408, &format!("the exec session was closed after {} h of inactivity", IDLE_TIMEOUT.as_secs() / 3600))),
    }
}

/// Waits briefly for the engine to record a command's exit, because clients request the exit code as soon as the output
/// ends. Returns false if the command keeps running, as it does after a user has detached from it.
async fn wait_for_exit<F>(runs: impl Fn() -> F) -> Result<bool, EngineError>
where
    F: Future<Output = Result<bool, EngineError>>,
{
    let deadline = Instant::now() + EXIT_WAIT_TIMEOUT;
    while runs().await? {
        if Instant::now() >= deadline {
            return Ok(false);
        }
        tokio::time::sleep(EXIT_POLL_INTERVAL).await;
    }
    Ok(true)
}

async fn idle(last: &Mutex<Instant>, timeout: Duration) {
    loop {
        let end = *last.lock() + timeout;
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
        call_error(error.http_status().into(), &error.to_string())
    }
}
