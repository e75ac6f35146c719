//! `docker exec` in a container on any node, through any manager. The local engine handles the containers that it
//! knows. A task container on another node is looked up in the store, and the request is relayed to that node's agent.
//!
//! For a container on another node, the client's exec ID is the hex-encoded node ID followed by the engine's exec ID.
//! Managers therefore need no state to route later requests.

mod id;
mod local;
mod sessions;
pub(super) mod tunnel;

pub(crate) use sessions::Sessions;

use crate::Api;
use crate::engine_proxy::attachable::SHORT_ID_LEN;
use crate::engine_proxy::proxy::{engine_knows, is_upgrade};
use crate::swarm::exec::{ExecCall, ExecError, ExecRequest, ExecResponse};
use crate::transport::reply::{Reply, empty, failure, full, json, json_bytes, json_with};
use crate::transport::request::{ApiVersion, Path, Request};
use docker_api::{ExecCreateRequest, ExecCreateResponse, ExecInspect, ExecProcess, ExecStartRequest, Failure};
use engine::{ExecStart, NewExec, TerminalSize};
use features::access::{Denial, Purpose, Scope};
use features::audit::Subject;
use http::{HeaderValue, StatusCode, header};
use hyper::upgrade::OnUpgrade;
use id::ExecId;
use model::{NodeId, STACK_LABEL, Task};
use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use store::Snapshot;

/// The first API version with an initial terminal size and a separate content type for multiplexed streams.
const CONSOLE_SIZE_SINCE: ApiVersion = ApiVersion(1, 42);
/// The maximum total size of a command, its environment and its other strings.
const EXEC_BYTES_MAX: usize = 256 << 10;

/// `GET /containers/{id}/json`: tries the local engine, then the node that runs the container.
pub(crate) async fn inspect(api: &Api, request: Request, target: &str) -> Result<Reply, Failure> {
    let reply = inspect_anywhere(api, request, target).await?;
    if api.is_admin() {
        return Ok(reply);
    }
    super::secret_variables::mask(api, super::secret_variables::redact(reply).await?).await
}

async fn inspect_anywhere(api: &Api, mut request: Request, target: &str) -> Result<Reply, Failure> {
    let local = ask_engine(api, &mut request, target).await;
    if engine_knows(&local) {
        return api.with_swarm_ids(local?).await;
    }
    let Some((node, container)) = find_remote_container(api, target).await? else { return local };
    if request.query.is_on("size") {
        let node = match api.store() {
            Ok(store) => convert::node_with_hostname(&store.local(), &node, "").hostname,
            Err(_) => node.to_string(),
        };
        return Err(Failure::bad_request(format_args!(
            "the size of container {target} is not available, because it runs on node {node}: remove --size, or inspect it on that node"
        )));
    }
    match api.exec(node, ExecCall::Inspect { container }).await? {
        ExecResponse::Container(inspect_json) => {
            Ok(json_bytes(StatusCode::OK, api.with_swarm_ids_of_task(inspect_json)))
        }
        _ => Err(unexpected_response()),
    }
}

/// `POST /containers/{id}/exec`: tries the local engine, then the node that runs the container.
pub(crate) async fn create(api: &Api, mut request: Request, target: &str) -> Result<Reply, Failure> {
    let bytes = request.bytes().await?;
    request.body = full(bytes.clone());
    describe_for_audit(api, target, &bytes);
    let local = ask_engine(api, &mut request, target).await;
    if engine_knows(&local) {
        return local;
    }
    let Some((node, container)) = find_remote_container(api, target).await? else { return local };
    request.body = full(bytes);
    let sent: ExecCreateRequest = request.json().await?;
    let exec = new_exec(sent, &container, &request.path)?;
    authorize(api, &node, &container, exec.privileged).await?;
    if exec.privileged && !may_be_privileged(api) {
        return Err(Failure::new(
            403,
            "the swarm's policy does not allow `exec --privileged` in containers on other nodes: remove --privileged, or set the swarm label swarmlite.policy.privileged=allow",
        ));
    }
    match api.exec(node.clone(), ExecCall::Create { container, exec }).await? {
        ExecResponse::Created(exec) => {
            let id = ExecId::new(node, exec).ok_or_else(unexpected_response)?;
            Ok(json_with(StatusCode::CREATED, &ExecCreateResponse { id: id.to_string() }))
        }
        _ => Err(unexpected_response()),
    }
}

/// `POST /exec/{id}/start`
pub(crate) async fn start(api: &Api, mut request: Request, id: &str) -> Result<Reply, Failure> {
    let Ok(id) = id.parse::<ExecId>() else { return local::start(api, request, id).await };
    authorize_exec(api, &id).await?;
    let upgrade = is_upgrade(&request.headers).then(|| request.extensions.remove::<OnUpgrade>()).flatten();
    let sized = request.path.version.is_none_or(|v| v >= CONSOLE_SIZE_SINCE);
    let sent: ExecStartRequest = request.json().await?;
    let size = size_of(&sent.console_size, sized && sent.tty)?;
    let start = ExecStart { detach: sent.detach, tty: sent.tty, size };
    let call = ExecCall::Start { exec: id.exec.clone(), start };
    let tunnel = match api.exec(id.node.clone(), call).await.map_err(|e| with_swarm_exec_id(e, &id))? {
        ExecResponse::Started(tunnel) => tunnel,
        _ => return Err(unexpected_response()),
    };
    api.shared.exec_sessions.record(&id.to_string(), None);
    let Some(tunnel) = tunnel else { return Ok(empty()) };
    let relay = tunnel::Relay::new(api, &mut request, Some(id.to_string()), sent.tty);
    let mut reply = match upgrade {
        Some(client) => relay.hijacked(client, tunnel, tunnel::switching_protocols()),
        None => relay.output_only(tunnel),
    };
    let content_type = if sized && !sent.tty {
        "application/vnd.docker.multiplexed-stream"
    } else {
        "application/vnd.docker.raw-stream"
    };
    reply.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    Ok(reply)
}

/// `GET /exec/{id}/json`
pub(crate) async fn inspect_exec(api: &Api, request: Request, id: &str) -> Result<Reply, Failure> {
    api.shared.exec_sessions.check(id, inspect_exec_anywhere(api, request, id).await?).await
}

async fn inspect_exec_anywhere(api: &Api, mut request: Request, id: &str) -> Result<Reply, Failure> {
    let Ok(id) = id.parse::<ExecId>() else { return api.proxy(&mut request).await };
    authorize_exec(api, &id).await?;
    let call = ExecCall::InspectExec { exec: id.exec.clone() };
    let state = match api.exec(id.node.clone(), call).await.map_err(|e| with_swarm_exec_id(e, &id))? {
        ExecResponse::State(state) => state,
        _ => return Err(unexpected_response()),
    };
    let mut command = state.config.command.into_iter();
    Ok(json(&ExecInspect {
        id: id.to_string(),
        running: state.running,
        exit_code: state.exit_code,
        process: ExecProcess {
            tty: state.config.tty,
            entrypoint: command.next().unwrap_or_default(),
            arguments: command.collect(),
            privileged: state.config.privileged,
            user: state.config.user,
        },
        open_stdin: state.config.attach_stdin,
        open_stderr: state.config.attach_stderr,
        open_stdout: state.config.attach_stdout,
        can_remove: false,
        container_id: state.container,
        detach_keys: String::new(),
        pid: state.pid,
    }))
}

/// `POST /exec/{id}/resize`
pub(crate) async fn resize(api: &Api, mut request: Request, id: &str) -> Result<Reply, Failure> {
    let Ok(id) = id.parse::<ExecId>() else { return api.proxy(&mut request).await };
    authorize_exec(api, &id).await?;
    let size = requested_size(&request)?;
    let call = ExecCall::Resize { exec: id.exec.clone(), size };
    match api.exec(id.node.clone(), call).await.map_err(|e| with_swarm_exec_id(e, &id))? {
        ExecResponse::Resized => Ok(empty()),
        _ => Err(unexpected_response()),
    }
}

// --- access ---

/// Sends a request for a container to the local engine. For a limited user, acts as if the engine did not know the
/// container, so that only the swarm's tasks are searched.
async fn ask_engine(api: &Api, request: &mut Request, target: &str) -> Result<Reply, Failure> {
    match api.grant() {
        None => try_locally(api, target, api.proxy(request)).await,
        Some(_) => Ok(failure(&Failure::new(404, format_args!("No such container: {target:.128}")))),
    }
}

/// Checks that a limited user may run a command in a container. Its ports reveal no more than a command does.
pub(super) async fn authorize(api: &Api, node: &NodeId, container: &str, is_privileged: bool) -> Result<(), Failure> {
    let Some(grant) = api.grant() else { return Ok(()) };
    if is_privileged {
        return Err(api.denied(&Denial::needs_admin("run a privileged command")));
    }
    let state = api.current_fail_fast().await?;
    let task =
        task_of(&state, node, container).ok_or_else(|| Failure::new(404, "No such container or exec instance"))?;
    Scope::new(&api.store()?.local(), grant).check_exec(task).map_err(|denial| api.denied(&denial))
}

/// Checks that a limited user could have created an exec instance.
async fn authorize_exec(api: &Api, id: &ExecId) -> Result<(), Failure> {
    if api.grant().is_none() {
        return Ok(());
    }
    let call = ExecCall::InspectExec { exec: id.exec.clone() };
    match api.exec(id.node.clone(), call).await.map_err(|e| with_swarm_exec_id(e, id))? {
        ExecResponse::State(state) => authorize(api, &id.node, &state.container, state.config.privileged).await,
        _ => Err(unexpected_response()),
    }
}

/// Names the task and the program in the audit log. The arguments are left out, because they can contain passwords.
fn describe_for_audit(api: &Api, target: &str, body: &[u8]) {
    let sent: ExecCreateRequest = serde_json::from_slice(body).unwrap_or_default();
    let program = sent.cmd.first().and_then(|first| first.split([' ', '=']).next()).unwrap_or_default();
    name_container_for_audit(api, target, program);
}

/// Names a container in the audit log, by its task if it has one.
pub(super) fn name_container_for_audit(api: &Api, target: &str, detail: &str) {
    let mut subject = Subject { object: target.to_owned(), stack: String::new(), detail: detail.to_owned() };
    let state = api.store().map(|store| store.local()).unwrap_or_default();
    if let Ok(Some((node, id))) = find(&state, target)
        && let Some(task) = task_of(&state, &node, &id)
    {
        let stack = state.service(&task.service_id).and_then(|service| service.spec.labels.get(STACK_LABEL));
        (subject.object, subject.stack) = (task.name(), stack.cloned().unwrap_or_default());
    }
    api.set_audit_subject(subject);
}

// --- container lookup ---

/// Runs a call to the local engine for the container `target`. Waits for a hung engine, as Docker does, unless the
/// container belongs to a task on another node.
pub(super) async fn try_locally(
    api: &Api,
    target: &str,
    call: impl Future<Output = Result<Reply, Failure>>,
) -> Result<Reply, Failure> {
    let mut call = pin!(call);
    let completed = api.unless_engine_hangs(async { Ok(call.as_mut().await) }).await;
    match completed {
        Ok(result) => result,
        Err(hang) if is_remote_task(api, target) => Err(hang),
        Err(_) => call.await,
    }
}

/// Returns whether `target` identifies a task's container on another node. A short ID prefix does not, because it can
/// also be the name of a local container.
fn is_remote_task(api: &Api, target: &str) -> bool {
    let Ok(store) = api.store() else { return false };
    let is_remote = |node: NodeId| Some(node) != api.deps().swarm.local().node_id;
    target.len() >= SHORT_ID_LEN && find(&store.local(), target).ok().flatten().is_some_and(|(node, _)| is_remote(node))
}

/// Returns the node and ID of a task container. Returns `None` if there is no match or this node is not a manager.
pub(super) async fn find_remote_container(api: &Api, target: &str) -> Result<Option<(NodeId, String)>, Failure> {
    let Ok(local) = api.local_view(Purpose::Listing).await else { return Ok(None) };
    // The local state almost always suffices, and puts no load on the leader.
    if let Some(found) = find(&local, target)? {
        return Ok(Some(found));
    }
    match api.current_fail_fast().await {
        Ok(snapshot) => find(&snapshot, target),
        Err(_) => Ok(None),
    }
}

/// Finds a task container by name, full ID or ID prefix.
fn find(snapshot: &Snapshot, target: &str) -> Result<Option<(NodeId, String)>, Failure> {
    let container = |task: &Arc<Task>| {
        let id = task.status.container.as_ref().map(|c| c.id.clone()).filter(|id| !id.is_empty())?;
        Some((task.node_id.clone()?, id))
    };
    // A container has its task's name, which ends with the task ID.
    let named = target.rsplit_once('.').and_then(|(_, id)| id.parse().ok()).and_then(|id| snapshot.task(&id));
    if let Some(found) = named.filter(|t| t.name() == target).and_then(container) {
        return Ok(Some(found));
    }
    // A `container_name` such as `db` goes before a prefix. Two stacks may use the same one on different nodes.
    let named = snapshot.tasks().filter(|task| task.is_active() && task.chosen_container_name() == Some(target));
    let named = Vec::from_iter(named.filter(|task| task.status.state == model::TaskState::Running));
    // A full ID has 64 digits, and no name may stand in for it.
    if let Some(first) = named.first().filter(|_| target.len() != 64) {
        return Ok(container(first).filter(|_| named.iter().all(|task| task.service_id == first.service_id)));
    }
    if target.is_empty() || !target.bytes().all(|b| b.is_ascii_hexdigit()) {
        return Ok(None);
    }
    let has_prefix = |task: &&Arc<Task>| task.status.container.as_ref().is_some_and(|c| c.id.starts_with(target));
    let by_prefix: BTreeSet<_> = snapshot.tasks().filter(has_prefix).filter_map(container).collect();
    // Container IDs are reported by nodes and are not trusted. A node could make a lookup ambiguous by reporting an ID
    // that starts with another container's full ID. Preferring an exact match prevents that.
    let exact: Vec<_> = by_prefix.iter().filter(|(_, id)| id == target).collect();
    let found = if exact.is_empty() { by_prefix.iter().collect() } else { exact };
    match found[..] {
        [] => Ok(None),
        [one] => Ok(Some(one.clone())),
        _ => {
            let shown: String = target.chars().take(128).collect();
            Err(Failure::bad_request(format_args!("multiple IDs found with provided prefix: {shown}")))
        }
    }
}

/// Returns the last task whose container on `node` has this full ID.
fn task_of<'a>(snapshot: &'a Snapshot, node: &'a NodeId, container: &str) -> Option<&'a Arc<Task>> {
    let users =
        snapshot.tasks_on_node(node).filter(|task| task.status.container.as_ref().is_some_and(|c| c.id == container));
    users.max_by_key(|task| (!task.status.state.is_terminal(), task.meta.created_at))
}

fn may_be_privileged(api: &Api) -> bool {
    let Ok(store) = api.store() else { return false };
    store.local().cluster().is_some_and(|c| c.spec.policy.host.privileged)
}

// --- requests ---

fn new_exec(sent: ExecCreateRequest, container: &str, path: &Path) -> Result<NewExec, Failure> {
    if sent.cmd.is_empty() {
        return Err(Failure::bad_request(format_args!("No exec command specified for container {container}")));
    }
    check_strings(sent.cmd.iter().chain(&sent.env).chain([&sent.working_dir, &sent.user, &sent.detach_keys]))?;
    let sized = path.version.is_none_or(|v| v >= CONSOLE_SIZE_SINCE);
    Ok(NewExec {
        size: size_of(&sent.console_size, sized && sent.tty)?,
        command: sent.cmd,
        env: sent.env,
        dir: sent.working_dir,
        user: sent.user,
        tty: sent.tty,
        attach_stdin: sent.attach_stdin,
        attach_stdout: sent.attach_stdout,
        attach_stderr: sent.attach_stderr,
        privileged: sent.privileged,
        detach_keys: sent.detach_keys,
    })
}

pub(super) fn check_strings<'a>(texts: impl Iterator<Item = &'a String> + Clone) -> Result<(), Failure> {
    let bytes: usize = texts.clone().map(|s| s.len() + 1).sum();
    if bytes > EXEC_BYTES_MAX {
        return Err(Failure::bad_request(format_args!(
            "the command and its environment are too large ({bytes} bytes): at most {EXEC_BYTES_MAX} are accepted; send large data through standard input"
        )));
    }
    if texts.clone().any(|s| s.contains('\0')) {
        return Err(Failure::bad_request("the command or its environment contains a NUL byte, which is not allowed"));
    }
    Ok(())
}

/// Reads the size in the query of a request to resize a terminal.
pub(super) fn requested_size(request: &Request) -> Result<TerminalSize, Failure> {
    let number = |name: &str| {
        request.query.get(name).parse::<u16>().map_err(|_| {
            let shown: String = request.query.get(name).chars().take(64).collect();
            Failure::bad_request(format_args!("invalid terminal size {name}={shown:?}: use a number up to 65535"))
        })
    };
    Ok(TerminalSize { height: number("h")?, width: number("w")? })
}

/// Parses Docker's `ConsoleSize`: rows, then columns.
fn size_of(size: &[u16], enabled: bool) -> Result<Option<TerminalSize>, Failure> {
    match size {
        _ if !enabled => Ok(None),
        [] | [0, 0] => Ok(None),
        [height, width] => Ok(Some(TerminalSize { height: *height, width: *width })),
        _ => Err(Failure::bad_request("invalid ConsoleSize: it must be two numbers, height and width")),
    }
}

/// Replaces the remote engine's exec ID in an error message with the ID that the client knows.
fn with_swarm_exec_id(mut e: ExecError, id: &ExecId) -> ExecError {
    e.message = e.message.replace(&id.exec, &id.to_string());
    e
}

/// Explains status 501. An agent responds with it if it does not know the call, or if a manager of an earlier release
/// has dropped the call's content. `act` completes the phrase `cannot …`.
pub(super) fn with_upgrade_advice(api: &Api, node: &NodeId, act: &str, error: ExecError) -> Failure {
    if error.status != 501 {
        return error.into();
    }
    let state = api.store().map(|store| store.local()).unwrap_or_default();
    let node = convert::node_with_hostname(&state, node, "").hostname;
    Failure::new(
        501,
        format_args!(
            "node {node}, or the manager that it is connected to, runs a release that cannot {act}; upgrade Swarmlite there"
        ),
    )
}

pub(super) fn unexpected_response() -> Failure {
    Failure::new(500, "unexpected response from the container's node: check that it runs the same Swarmlite release")
}

// === impl Api ===

impl Api {
    pub(super) async fn exec(&self, node: NodeId, call: ExecCall) -> Result<ExecResponse, ExecError> {
        self.deps().swarm.exec(ExecRequest { node, call }).await
    }
}
