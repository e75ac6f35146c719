//! Talks to a manager: session and heartbeats, assignments down, statuses up. When any part of it breaks, all of it starts
//! again with the next manager; tasks do not notice.

use crate::assignment_set::{ApplyOutcome, AssignmentUpdate, UpdateAssembler};
use crate::handle::WorkerHandle;
use crate::outbox::MAX_BATCH;
use crate::requests::RequestContext;
use crate::standalone::ManagerSession;
use crate::{AgentContext, RoutedService, Routing, SessionInfo, exec, logs};
use model::{Availability, NodeDescription, NodeTls, RaftTicks, Role, SharedKey};
use parking_lot::Mutex;
use rpc::proto::dispatcher as proto;
use rpc::proto::dispatcher::dispatcher_client::DispatcherClient;
use rpc::proto::dispatcher::session_request::Body;
use seams::{Backoff, Tasks};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Code;
use tonic::transport::Channel;

/// For a connection and for the first answer of every call (SwarmKit's dispatcher RPC timeout).
const RPC_TIMEOUT: Duration = Duration::from_secs(5);
/// Before another manager is tried (SwarmKit goes on to 8 s; a node that finds a manager sooner is down for less long).
const BACKOFF: Backoff = Backoff { initial: Duration::from_millis(100), max: Duration::from_secs(2) };
/// A session that was open for so long starts the pauses anew. The wait for it does not count: managers that are too busy to answer
/// are those that need the pauses.
const STABLE_SESSION_AGE: Duration = Duration::from_secs(5);
/// How often the description is compared with what the manager knows (SwarmKit).
const DESCRIBE_INTERVAL: Duration = Duration::from_secs(20);
/// How long a session waits for the engine to describe itself before it starts without.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a manager may offer older assignments than the agent has, before another manager is asked.
const MAX_TIME_BEHIND: Duration = Duration::from_secs(3);
/// Pause before the stream is asked for again after a gap.
const GAP_RETRY_DELAY: Duration = Duration::from_millis(50);
/// Limits of the period that a manager may ask heartbeats for.
const MIN_HEARTBEAT_PERIOD: Duration = Duration::from_millis(50);
const MAX_HEARTBEAT_PERIOD: Duration = Duration::from_secs(60);
/// Pause before log subscriptions and calls are asked for again.
const LISTEN_RETRY_DELAY: Duration = Duration::from_secs(1);
/// For a goodbye to be heard.
const GOODBYE_TIMEOUT: Duration = Duration::from_millis(500);

/// Why a session ended.
#[derive(Debug, thiserror::Error)]
enum SessionEnd {
    #[error("{0}")]
    Connect(#[from] crate::ManagerUnreachable),
    #[error("the manager did not {0} within {RPC_TIMEOUT:?}")]
    Timeout(&'static str),
    #[error("the manager refused to {0}: {1}")]
    Rpc(&'static str, #[source] Box<tonic::Status>),
    #[error("the manager ended the {0}")]
    Closed(&'static str),
    #[error("{0}")]
    InvalidUpdate(#[from] crate::assignment::InvalidUpdate),
    #[error("the manager is behind: what it assigns is older than what this node already has")]
    Behind,
    #[error("the connection is replaced: its certificate was renewed")]
    Outdated,
    #[error(
        "the container engine has not answered for a minute: until it does, this node has no session with the managers and \
         counts as down; is the engine running?"
    )]
    EngineUnavailable,
    #[error("the agent stops")]
    Stopping,
}

struct Session {
    context: Arc<AgentContext>,
    worker: WorkerHandle,
    info: watch::Sender<SessionInfo>,
    /// What the managers were last told of this node.
    description: Mutex<NodeDescription>,
}

/// Listens to what a manager may not offer: one without logs or exec is still a manager, and is asked again.
async fn keep_listening<F>(name: &str, mut listen: impl FnMut() -> F) -> Infallible
where
    F: Future<Output = Result<(), tonic::Status>>,
{
    loop {
        if let Err(status) = listen().await {
            tracing::debug!("no {name}: {status}");
        }
        tokio::time::sleep(LISTEN_RETRY_DELAY).await;
    }
}

fn rpc_error(operation: &'static str) -> impl Fn(tonic::Status) -> SessionEnd {
    move |status| SessionEnd::Rpc(operation, Box::new(status))
}

/// Until the agent stops.
pub(crate) async fn run(
    context: Arc<AgentContext>,
    worker: WorkerHandle,
    info: watch::Sender<SessionInfo>,
    group: Tasks,
) {
    let mut failures = 0;
    let session = Session { context, worker, info, description: Mutex::default() };
    while !group.is_stopped() {
        tokio::select! {
            biased;
            () = group.stopped() => return,
            () = session.wait_for_engine_state(false) => {}
        }
        let mut open_since = None;
        let ended = session.run_once(&group, &mut open_since).await;
        if let Err(SessionEnd::Outdated) = ended {
            tracing::debug!("{}", SessionEnd::Outdated);
            continue;
        }
        session.info.send_if_modified(SessionInfo::end);
        let Err(ended) = ended else { return };
        if let SessionEnd::EngineUnavailable = ended {
            // No manager's fault.
            tracing::warn!("{ended}");
            continue;
        }
        tracing::info!("no session with a manager: {ended}");
        session.context.connector.failed(&ended.to_string());
        if open_since.is_some_and(|since| since.elapsed() > STABLE_SESSION_AGE) {
            failures = 0;
        }
        failures += 1;
        let delay = BACKOFF.jittered_delay(failures, &*session.context.env.rand);
        tokio::select! {
            biased;
            () = group.stopped() => return,
            () = tokio::time::sleep(delay) => {}
        }
    }
}

// === impl Session ===

impl Session {
    /// One session, from the connection to its end. `Ok` when the agent stops. Notes when the manager has greeted.
    async fn run_once(&self, group: &Tasks, open_since: &mut Option<Instant>) -> Result<(), SessionEnd> {
        let connecting = async {
            let channel = timeout(RPC_TIMEOUT, self.context.connector.channel())
                .await
                .map_err(|_| SessionEnd::Timeout("connect"))??;
            let (requests, request_rx) = mpsc::channel(16);
            let mut description = self.description.lock().clone();
            // An engine that hangs must not delay the second session: it begins with what is known.
            if has_engine_info(&description) {
                description.tls = self.context.connector.tls().and_then(|tls| tls.borrow().clone());
            } else {
                description = self.describe().await;
            }
            self.description.lock().clone_from(&description);
            // The channel is new and has room.
            let first = proto::SessionRequest { addr: self.context.connector.addr(), ..describe_request(&description) };
            let _ = requests.try_send(first);
            let mut client = client(&channel);
            let opened = timeout(RPC_TIMEOUT, client.session(ReceiverStream::new(request_rx))).await;
            let mut messages = opened
                .map_err(|_| SessionEnd::Timeout("open a session"))?
                .map_err(rpc_error("open a session"))?
                .into_inner();
            let first = timeout(RPC_TIMEOUT, messages.message()).await;
            let first = first.map_err(|_| SessionEnd::Timeout("greet"))?.map_err(rpc_error("open a session"))?;
            let first = first.ok_or(SessionEnd::Closed("session"))?;
            Ok::<_, SessionEnd>((channel, requests, messages, first))
        };
        let (channel, requests, mut messages, first) = tokio::select! {
            biased;
            () = group.stopped() => return Ok(()),
            () = self.wait_for_engine_state(true) => return Err(SessionEnd::EngineUnavailable),
            connected = connecting => connected?,
        };
        *open_since = Some(Instant::now());
        let session_id = first.session_id.clone();
        self.apply_session_message(first);
        let standalone = &self.context.networks.node.standalone;
        let _session_guard =
            standalone.register_session(ManagerSession { client: client(&channel), session_id: session_id.clone() });
        // What only this session needs stops with it.
        let session_tasks = group.child();
        let (context, worker) = (Arc::clone(&self.context), self.worker.clone());
        let node = RequestContext { context, worker, channel: channel.clone() };
        let logs = keep_listening("log subscriptions", || logs::listen(&node, &session_id, &session_tasks));
        let calls = keep_listening("calls", || exec::listen(&node, &session_id, group));
        let ended = tokio::select! {
            biased;
            () = group.stopped() => SessionEnd::Stopping,
            () = self.wait_for_engine_state(true) => SessionEnd::EngineUnavailable,
            ended = self.listen(&mut messages) => ended,
            ended = self.send_heartbeats(&requests) => ended,
            ended = self.send_description_changes(&requests) => ended,
            ended = self.follow_assignments(&channel, &session_id) => ended,
            ended = self.report_statuses(&channel, &session_id) => ended,
            () = self.context.connector.outdated() => SessionEnd::Outdated,
            never = logs => match never {},
            never = calls => match never {},
        };
        session_tasks.stop();
        if let SessionEnd::Stopping = ended {
            let goodbye = async {
                let _ = requests.send(request(Body::Goodbye(proto::Goodbye {}))).await;
                drop(requests);
                // The manager closes its side once it has read the goodbye.
                while let Ok(Some(_)) = messages.message().await {}
            };
            let _ = timeout(GOODBYE_TIMEOUT, goodbye).await;
            return Ok(());
        }
        Err(ended)
    }

    /// Resolves when the engine is away for long, or is not.
    async fn wait_for_engine_state(&self, unavailable: bool) {
        // The context keeps the sender.
        let _ = self.context.engine_unavailable.subscribe().wait_for(|current| *current == unavailable).await;
    }

    /// What this node is. An engine that does not answer yet must not keep the node out of the cluster.
    async fn describe(&self) -> NodeDescription {
        let engine = match timeout(DESCRIBE_TIMEOUT, self.context.engine.describe()).await {
            Ok(Ok(description)) => description,
            _ => self.description.lock().clone(),
        };
        let tls = self.context.connector.tls().and_then(|tls| tls.borrow().clone());
        self.context.networks.node.set_mapped_hosts_dir(self.context.engine.mapped_hosts_dir());
        let routes = self.context.networks.node.routes().await;
        let proxy_error = self.context.networks.node.proxy_error.borrow().clone();
        NodeDescription { routes, proxy_error, ..self.context.config.describe(engine, tls) }
    }

    fn apply_session_message(&self, message: proto::SessionMessage) {
        let subnets = |values: &[String]| values.iter().filter_map(|subnet| subnet.parse().ok()).collect();
        let routing = message.routing.map_or(Routing::Off, |routing| Routing::On {
            // What is no id names nothing that is here.
            certificates: routing.certificates.iter().filter_map(|id| id.parse().ok()).collect(),
            acme_challenges: routing.answers.into_iter().collect(),
            services: routing.services.into_iter().filter_map(routed_service).collect(),
            access_log: routing.is_logged,
            load_balancers: subnets(&routing.balancers),
            trusted_proxies: subnets(&routing.trusted_proxies),
        });
        let period =
            Duration::from_millis(message.heartbeat_period_ms).clamp(MIN_HEARTBEAT_PERIOD, MAX_HEARTBEAT_PERIOD);
        let keys =
            message.gossip_keys.into_iter().filter_map(|k| Some(SharedKey { id: k.id, key: k.key.try_into().ok()? }));
        let info = SessionInfo {
            connected: true,
            session_id: message.session_id,
            managers: message.managers.into_iter().map(|m| (m.node_id, m.addr)).collect(),
            heartbeat_period: period,
            desired_role: Role::parse(&message.desired_role),
            gossip_keys: keys.collect(),
            root_certificate_pem: message.root_certificate_pem,
            node_cert_expiry: Duration::from_secs(message.node_cert_expiry_s),
            certificate_after: message.certificate_after,
            cluster_version: message.cluster_version,
            certificate_attested: message.certificate_marked,
            raft_ticks: (message.raft_heartbeat_tick > 0)
                .then(|| RaftTicks::clamped(message.raft_heartbeat_tick, message.raft_election_tick)),
            gossips: !message.gossip_off,
            availability: Availability::parse(&message.availability).unwrap_or_default(),
            ended: None,
        };
        self.context.connector.on_session_info(&info);
        self.context.networks.node.routing.send_if_modified(|old| std::mem::replace(old, routing.clone()) != routing);
        self.info.send_if_modified(|old| std::mem::replace(old, info.clone()) != info);
    }

    /// Takes what the manager says of the cluster, until the session ends.
    async fn listen(&self, messages: &mut tonic::Streaming<proto::SessionMessage>) -> SessionEnd {
        loop {
            match messages.message().await {
                Ok(Some(message)) => self.apply_session_message(message),
                Ok(None) => return SessionEnd::Closed("session"),
                Err(status) => return rpc_error("go on with the session")(status),
            }
        }
    }

    /// Sends heartbeats, the first at once (SwarmKit).
    async fn send_heartbeats(&self, requests: &mpsc::Sender<proto::SessionRequest>) -> SessionEnd {
        let mut info = self.info.subscribe();
        loop {
            // A manager that does not read them would not notice one that waits here either.
            match timeout(RPC_TIMEOUT, requests.send(request(Body::Heartbeat(proto::Heartbeat {})))).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) => return SessionEnd::Closed("session"),
                Err(_) => return SessionEnd::Timeout("take a heartbeat"),
            }
            let period = info.borrow_and_update().heartbeat_period;
            tokio::time::sleep(period).await;
        }
    }

    /// Sends the description again when it changed.
    async fn send_description_changes(&self, requests: &mpsc::Sender<proto::SessionRequest>) -> SessionEnd {
        let mut tls = self.context.connector.tls();
        let mut proxy_error = self.context.networks.node.proxy_error.subscribe();
        loop {
            let sent = self.description.lock().clone();
            // What changed before this loop listened is sent at once.
            if tls.as_mut().is_none_or(|t| *t.borrow_and_update() == sent.tls) {
                // Without an engine there was nothing to say yet: ask again soon.
                let wait =
                    tokio::time::sleep(if has_engine_info(&sent) { DESCRIBE_INTERVAL } else { DESCRIBE_TIMEOUT });
                tokio::select! {
                    biased;
                    () = tls_changed(&mut tls) => {}
                    _ = proxy_error.wait_for(|error| *error != sent.proxy_error) => {}
                    () = wait => {}
                }
            }
            let now = self.describe().await;
            if now != sent {
                self.description.lock().clone_from(&now);
                if requests.send(describe_request(&now)).await.is_err() {
                    return SessionEnd::Closed("session");
                }
            }
        }
    }

    async fn follow_assignments(&self, channel: &Channel, session_id: &str) -> SessionEnd {
        match self.try_follow_assignments(channel, session_id).await {
            Ok(()) => SessionEnd::Stopping,
            Err(ended) => ended,
        }
    }

    /// `Ok` only when the worker is gone.
    async fn try_follow_assignments(&self, channel: &Channel, session_id: &str) -> Result<(), SessionEnd> {
        let mut client = client(channel);
        let mut have = self.worker.position().map(Into::into);
        let mut behind_until = None;
        loop {
            // Plain data always encodes.
            let payload_ids =
                self.worker.payload_ids().iter().map(|id| rmp_serde::to_vec_named(id).unwrap_or_default()).collect();
            let networks = self.context.config.data_path.map(|_| self.worker.known_networks());
            let assignments_request =
                proto::AssignmentsRequest { session_id: session_id.to_owned(), have, granted: payload_ids, networks };
            let stream = timeout(RPC_TIMEOUT, client.assignments(assignments_request)).await;
            let stream =
                stream.map_err(|_| SessionEnd::Timeout("send assignments"))?.map_err(rpc_error("send assignments"))?;
            let mut stream = stream.into_inner();
            let mut parts = UpdateAssembler::default();
            loop {
                let message = match behind_until {
                    None => stream.message().await,
                    Some(until) => {
                        tokio::time::timeout_at(until, stream.message()).await.map_err(|_| SessionEnd::Behind)?
                    }
                };
                let message =
                    message.map_err(rpc_error("send assignments"))?.ok_or(SessionEnd::Closed("assignments"))?;
                let Some(update) = parts.add(AssignmentUpdate::parse(message)?)? else { continue };
                match self.worker.update(update).await {
                    None => return Ok(()),
                    Some(ApplyOutcome::Applied { .. }) => behind_until = None,
                    Some(ApplyOutcome::Stale) => {
                        behind_until.get_or_insert_with(|| Instant::now() + MAX_TIME_BEHIND);
                    }
                    Some(ApplyOutcome::Gap) => {
                        behind_until.get_or_insert_with(|| Instant::now() + MAX_TIME_BEHIND);
                        break;
                    }
                }
            }
            // After a gap the manager has to send everything.
            have = None;
            tokio::time::sleep(GAP_RETRY_DELAY).await;
        }
    }

    /// Sends statuses until the session is no good any more.
    async fn report_statuses(&self, channel: &Channel, session_id: &str) -> SessionEnd {
        let mut client = client(channel);
        let (mut failures, mut limit) = (0, MAX_BATCH);
        loop {
            let batch = self.worker.outbox.next(limit).await;
            let updates = batch.statuses.iter().map(|(task, status)| proto::TaskStatusUpdate {
                task_id: task.to_string(),
                // Plain data always encodes.
                status: rmp_serde::to_vec_named(status).unwrap_or_default(),
            });
            let report =
                proto::UpdateTaskStatusRequest { session_id: session_id.to_owned(), updates: updates.collect() };
            match timeout(RPC_TIMEOUT, client.update_task_status(report)).await {
                Ok(Ok(_)) => {
                    self.worker.outbox.acknowledge(&batch);
                    (failures, limit) = (0, (limit * 2).clamp(1, MAX_BATCH));
                    continue;
                }
                // One status that will never be taken must not hold up the others: it is found, and left out.
                Ok(Err(status)) if matches!(status.code(), Code::InvalidArgument | Code::PermissionDenied) => {
                    limit = batch.statuses.len() / 2;
                    if let [(task, _)] = &batch.statuses[..] {
                        tracing::warn!(%task, "the manager will never take this task's status: {status}");
                        self.worker.outbox.acknowledge(&batch);
                    }
                }
                Ok(Err(status)) if ends_session(status.code()) => return rpc_error("take task statuses")(status),
                // No leader at the moment, or a slow one: the session is still good.
                Ok(Err(status)) => tracing::debug!("task statuses are sent again: {status}"),
                Err(_) => tracing::debug!("task statuses are sent again: no answer within {RPC_TIMEOUT:?}"),
            }
            failures += 1;
            tokio::time::sleep(BACKOFF.delay(failures)).await;
        }
    }
}

/// Resolves when what the node says of its certificate changes.
async fn tls_changed(tls: &mut Option<watch::Receiver<Option<NodeTls>>>) {
    let changed = match tls {
        Some(tls) => tls.changed().await.is_ok(),
        None => false,
    };
    if !changed {
        std::future::pending().await
    }
}

/// True once an engine described itself.
fn has_engine_info(description: &NodeDescription) -> bool {
    !description.engine.version.is_empty()
}

/// Codes that say that the manager does not know, or does not want, this session.
fn ends_session(code: Code) -> bool {
    matches!(code, Code::NotFound | Code::FailedPrecondition | Code::Unauthenticated | Code::Unimplemented)
}

fn client(channel: &Channel) -> DispatcherClient<Channel> {
    DispatcherClient::new(channel.clone()).max_decoding_message_size(model::limits::SESSION_MESSAGE_BYTES_MAX)
}

fn request(body: Body) -> proto::SessionRequest {
    proto::SessionRequest { body: Some(body), ..Default::default() }
}

fn describe_request(description: &NodeDescription) -> proto::SessionRequest {
    // Plain data always encodes.
    request(Body::Description(rmp_serde::to_vec_named(description).unwrap_or_default()))
}

fn routed_service(service: proto::RoutedService) -> Option<RoutedService> {
    let labels = service.labels.into_iter().collect();
    Some(RoutedService { id: service.service_id.parse().ok()?, name: service.name, labels })
}
