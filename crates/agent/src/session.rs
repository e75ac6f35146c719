//! The agent's session with a manager: heartbeats, the assignment stream and status reports. If any part fails, the
//! whole session is reopened with the next manager. The node's tasks keep running meanwhile.

use crate::assignment_set::{ApplyOutcome, AssignmentUpdate, UpdateAssembler};
use crate::handle::{WorkerHandle, WorkerMessage};
use crate::outbox::MAX_BATCH;
use crate::requests::RequestContext;
use crate::standalone::ManagerSession;
use crate::{AgentContext, RoutedService, Routing, SessionInfo, exec, images, logs, usage};
use futures::future::join;
use model::{Availability, NodeDescription, NodeTls, RaftTicks, Role, SharedKey};
use parking_lot::Mutex;
use rpc::proto::dispatcher as proto;
use rpc::proto::dispatcher::dispatcher_client::DispatcherClient;
use rpc::proto::dispatcher::session_request::Body;
use seams::{Backoff, RetryLog, Tasks, restart_on_panic};
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout, timeout_at};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Code;
use tonic::transport::Channel;

/// Timeout for connecting and for the first response of every call (SwarmKit's dispatcher RPC timeout).
const RPC_TIMEOUT: Duration = Duration::from_secs(5);
/// Backoff before trying another manager. SwarmKit's backoff grows to 8 s; the lower maximum here lets a node reconnect
/// sooner.
const BACKOFF: Backoff = Backoff { initial: Duration::from_millis(100), max: Duration::from_secs(2) };
/// A session that stays open this long resets the backoff. Time spent connecting does not count: a slow connection
/// attempt may mean that the managers are overloaded, and retrying sooner would add to their load.
const STABLE_SESSION_AGE: Duration = Duration::from_secs(5);
/// How often the node description is checked for changes (as in SwarmKit).
const DESCRIBE_INTERVAL: Duration = Duration::from_secs(20);
/// How long a session waits for the engine's description before it starts without one.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a manager may offer stale assignments before the agent tries another.
const MAX_TIME_BEHIND: Duration = Duration::from_secs(3);
/// Delay before reopening the assignment stream after a gap (a missed update).
const GAP_RETRY_DELAY: Duration = Duration::from_millis(50);
/// Bounds for the heartbeat period that a manager requests.
const MIN_HEARTBEAT_PERIOD: Duration = Duration::from_millis(50);
const MAX_HEARTBEAT_PERIOD: Duration = Duration::from_secs(60);
/// Delay before reopening the streams of log subscriptions and exec calls.
const LISTEN_RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long the calls of a session that has ended are still served. It covers a round trip to the manager.
const CALL_DRAIN_TIME: Duration = Duration::from_secs(1);
/// Timeout for delivering the goodbye message, which notifies the manager that the agent is stopping.
const GOODBYE_TIMEOUT: Duration = Duration::from_millis(500);

/// The reason why a session ended.
#[derive(Debug, thiserror::Error)]
enum SessionEnd {
    #[error("{0}")]
    Connect(#[from] crate::ManagerUnreachable),
    #[error("the manager did not {0} within {RPC_TIMEOUT:?}")]
    Timeout(&'static str),
    #[error("the request for the manager to {0} failed: {reason}", reason = rpc::describe(.1))]
    Rpc(&'static str, #[source] Box<tonic::Status>),
    #[error("the manager closed the {0} stream")]
    Closed(&'static str),
    #[error("{0}")]
    InvalidUpdate(#[from] crate::assignment::InvalidUpdate),
    #[error("the manager is behind: it sent outdated task assignments; trying the next manager")]
    Behind,
    #[error("reconnecting to use a renewed certificate, or this node's own manager")]
    Outdated,
    #[error(
        "the container engine has not responded for a minute: until it does, this node has no session with the managers and is marked down; is the engine running?"
    )]
    EngineUnavailable,
    #[error("the agent is stopping")]
    Stopping,
}

struct Session {
    context: Arc<AgentContext>,
    worker: WorkerHandle,
    info: watch::Sender<SessionInfo>,
    /// The node description that was last sent to a manager.
    description: Mutex<NodeDescription>,
    /// The failures since a session last delivered assignments.
    retry_log: Mutex<RetryLog>,
}

/// Reopens an optional stream whenever it ends. A failure does not end the session, because a manager that does not
/// offer logs or exec is still usable.
async fn keep_listening<F>(name: &str, mut listen: impl FnMut() -> F) -> Infallible
where
    F: Future<Output = Result<(), tonic::Status>>,
{
    loop {
        if let Err(status) = listen().await {
            tracing::debug!("the manager's stream of {name} failed, reopening it: {}", rpc::describe(&status));
        }
        tokio::time::sleep(LISTEN_RETRY_DELAY).await;
    }
}

/// Serves a manager's calls until shortly after the `session` has ended. The manager announces calls until it learns of
/// the end, and would wait in vain for the answers to those that are in flight.
async fn serve_calls(
    node: RequestContext,
    session_id: String,
    session: Tasks,
    group: Tasks,
    root_ca_changed: impl Future<Output = ()>,
) {
    let calls = keep_listening("exec and volume requests", || exec::listen(&node, &session_id, &group));
    let drained = async {
        session.stopped().await;
        tokio::time::sleep(CALL_DRAIN_TIME).await;
    };
    tokio::select! {
        biased;
        // A rotation of the root CA must lock the old session's manager out at once.
        _ = join(root_ca_changed, session.stopped()) => {}
        () = drained => {}
        never = calls => match never {},
    }
}

fn rpc_error(operation: &'static str) -> impl Fn(tonic::Status) -> SessionEnd {
    move |status| SessionEnd::Rpc(operation, Box::new(status))
}

/// Maintains a session until the agent stops.
pub(crate) async fn run(
    context: Arc<AgentContext>,
    worker: WorkerHandle,
    info: watch::Sender<SessionInfo>,
    group: Tasks,
) {
    let mut failures = 0;
    let session = Session { context, worker, info, description: Mutex::default(), retry_log: Mutex::default() };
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
            // This is not the manager's fault, so do not report a failure.
            tracing::warn!("{ended}");
            continue;
        }
        let conflict = match &ended {
            SessionEnd::Rpc(_, status) if status.code() == Code::AlreadyExists => Some(status.message().to_owned()),
            _ => None,
        };
        let mut has_conflict = conflict.is_some();
        if let SessionEnd::Rpc(_, status) = &ended
            && status.code() == Code::OutOfRange
        {
            has_conflict = true;
            session.info.send_modify(|info| info.outdated_state = Some(status.message().to_owned()));
        }
        session
            .info
            .send_if_modified(|info| std::mem::replace(&mut info.address_conflict, conflict) != info.address_conflict);
        let cause = session.retry_log.lock().failed(&ended);
        match cause {
            None => {}
            // Reconnecting may not help, for example if the assignments exceed a limit.
            Some(cause) if has_conflict || matches!(ended, SessionEnd::InvalidUpdate(_)) => {
                tracing::warn!("no session with a manager, reconnecting: {cause}");
            }
            Some(cause) => tracing::info!("no session with a manager, reconnecting: {cause}"),
        }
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
    /// Runs one session from connecting to its end. Returns `Ok` if the agent is stopping. Sets `open_since` when the
    /// first session message arrives.
    async fn run_once(&self, group: &Tasks, open_since: &mut Option<Instant>) -> Result<(), SessionEnd> {
        // The root can change while the session connects with the old certificate.
        let root_ca_changed = exec::root_ca_changed(&self.context);
        let connecting = async {
            self.context.connector.on_history(self.worker.position().and_then(|position| position.history));
            let channel = timeout(RPC_TIMEOUT, self.context.connector.channel())
                .await
                .map_err(|_| SessionEnd::Timeout("accept a connection"))??;
            let (requests, request_rx) = mpsc::channel(16);
            let mut description = self.description.lock().clone();
            // Reuse the last description, so that a hung engine does not delay later sessions.
            if has_engine_info(&description) {
                description.tls = self.context.connector.tls().and_then(|tls| tls.borrow().clone());
                description.encryption = self.context.networks.node.encryption();
            } else {
                description = self.describe().await;
            }
            self.description.lock().clone_from(&description);
            // The channel is new, so it has capacity.
            let first = proto::SessionRequest {
                have: self.worker.position().map(Into::into),
                tasks: model::persisted::encode(&self.worker.task_summaries()).unwrap_or_default(),
                addr: self.context.connector.addr(),
                claim: model::persisted::encode(&self.context.connector.claim()).unwrap_or_default(),
                ..describe_request(&description)
            };
            let _ = requests.try_send(first);
            let mut client = client(&channel);
            let opened = timeout(RPC_TIMEOUT, client.session(ReceiverStream::new(request_rx))).await;
            let mut messages = opened
                .map_err(|_| SessionEnd::Timeout("open a session"))?
                .map_err(rpc_error("open a session"))?
                .into_inner();
            let first = timeout(RPC_TIMEOUT, messages.message()).await;
            let first = first
                .map_err(|_| SessionEnd::Timeout("send the first session message"))?
                .map_err(rpc_error("open a session"))?;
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
        let have = self.worker.position().filter(|_| !first.forget_position).map(Into::into);
        if first.forget_position {
            self.worker.send(WorkerMessage::ForgetPosition).await;
        }
        self.apply_session_message(first);
        let standalone = &self.context.networks.node.standalone;
        let _session_guard =
            standalone.register_session(ManagerSession { client: client(&channel), session_id: session_id.clone() });
        // Async tasks that belong to this session stop with it.
        let session_tasks = group.child();
        let (context, worker) = (Arc::clone(&self.context), self.worker.clone());
        let node = RequestContext { context, worker, channel: channel.clone() };
        let logs = keep_listening("log subscriptions", || logs::listen(&node, &session_id, &session_tasks));
        group.spawn(
            "agent calls",
            serve_calls(node.clone(), session_id.clone(), session_tasks.clone(), group.clone(), root_ca_changed),
        );
        let cleanup = restart_on_panic("image cleanup", || {
            images::clean_up(&self.context, &self.worker, client(&channel), &session_id)
        });
        let log_cleanup = restart_on_panic("log cleanup", || {
            logs::saved::forget_removed_services(&self.context, client(&channel), &session_id)
        });
        let ended = tokio::select! {
            biased;
            () = group.stopped() => SessionEnd::Stopping,
            () = self.wait_for_engine_state(true) => SessionEnd::EngineUnavailable,
            ended = self.listen(&mut messages) => ended,
            ended = self.send_heartbeats(&requests) => ended,
            ended = self.send_description_changes(&requests) => ended,
            ended = self.follow_assignments(&channel, &session_id, have) => ended,
            ended = self.report_statuses(&channel, &session_id) => ended,
            () = self.context.connector.outdated() => SessionEnd::Outdated,
            never = logs => match never {},
            never = cleanup => match never {},
            never = log_cleanup => match never {},
            never = restart_on_panic("usage reports", || usage::report(&node)) => match never {},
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

    /// Waits until `engine_unavailable` equals `unavailable`. The `watcher` module sets that flag while the engine has
    /// been unreachable for a long time.
    async fn wait_for_engine_state(&self, unavailable: bool) {
        // The context owns the sender, so this cannot fail.
        let _ = self.context.engine_unavailable.subscribe().wait_for(|current| *current == unavailable).await;
    }

    /// Builds the node description. If the engine fails or is slow, the last known engine information is used, so that
    /// the node can still open a session.
    async fn describe(&self) -> NodeDescription {
        let (node, deadline) = (&self.context.networks.node, Instant::now() + DESCRIBE_TIMEOUT);
        let engine = match timeout_at(deadline, self.context.engine.describe()).await {
            Ok(Ok(description)) => {
                // Without this wait, the managers would forget the node's Compose projects at each start of the daemon.
                let _ = timeout_at(deadline, node.foreign_use.subscribe().wait_for(Option::is_some)).await;
                description
            }
            _ => self.description.lock().clone(),
        };
        let engine = self.with_foreign_use(engine, node.foreign_use.borrow().as_ref());
        let tls = self.context.connector.tls().and_then(|tls| tls.borrow().clone());
        self.context.networks.node.set_hosts_dir(self.context.engine.hosts_dir());
        let routes = self.context.networks.node.routes().await;
        let proxy_error = self.context.networks.node.proxy_error.borrow().clone();
        let is_proxy_port_published = proxy_error.as_ref().is_some_and(|error| error.is_port_published);
        let proxy_error = proxy_error.map(|error| error.message);
        let is_disk_full = *self.context.disk_full.borrow();
        let is_disk_exhausted = *self.context.disk_exhausted.borrow();
        let no_networks = self.context.networks.node.unavailable.borrow().clone();
        let start_failures = self.context.start_faults.report.borrow().clone();
        let last_fault = self.context.networks.node.last_fault.borrow().clone();
        let described = self.context.config.describe(engine, tls);
        NodeDescription {
            routes,
            encryption: self.context.networks.node.encryption(),
            no_networks,
            proxy_error,
            is_proxy_port_published,
            is_disk_full,
            is_disk_exhausted,
            start_failures,
            last_fault,
            ..described
        }
    }

    fn with_foreign_use(&self, mut node: NodeDescription, found: Option<&model::ForeignUse>) -> NodeDescription {
        if let Some(found) = found {
            node.set_foreign_use(found, &self.context.networks.node.proxy_ports.get().copied().unwrap_or_default());
        }
        node
    }

    fn apply_session_message(&self, message: proto::SessionMessage) {
        let subnets = |values: &[String]| values.iter().filter_map(|subnet| subnet.parse().ok()).collect();
        let routing = message.routing.map_or(Routing::Off, |routing| Routing::On {
            // Each entry is the ID of a secret. Skip an invalid ID, because it cannot match any secret.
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
            is_unreachable: message.unreachable,
            ended: None,
            address_conflict: None,
            outdated_state: None,
            is_from_other_history: message.forget_position,
        };
        self.context.connector.on_session_info(&info);
        seams::send_if_changed(&self.context.networks.node.routing, routing);
        seams::send_if_changed(&self.info, info);
    }

    /// Applies session messages until the session ends.
    async fn listen(&self, messages: &mut tonic::Streaming<proto::SessionMessage>) -> SessionEnd {
        loop {
            match messages.message().await {
                Ok(Some(message)) => self.apply_session_message(message),
                Ok(None) => return SessionEnd::Closed("session"),
                Err(status) => return rpc_error("continue the session")(status),
            }
        }
    }

    /// Sends heartbeats, the first one immediately (as in SwarmKit).
    async fn send_heartbeats(&self, requests: &mpsc::Sender<proto::SessionRequest>) -> SessionEnd {
        let mut info = self.info.subscribe();
        loop {
            // Sending blocks if the manager stops reading. In that case no heartbeat reaches the manager, so end the
            // session after a timeout.
            match timeout(RPC_TIMEOUT, requests.send(request(Body::Heartbeat(proto::Heartbeat {})))).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) => return SessionEnd::Closed("session"),
                Err(_) => return SessionEnd::Timeout("accept a heartbeat"),
            }
            let period = info.borrow_and_update().heartbeat_period;
            tokio::time::sleep(period).await;
        }
    }

    /// Resends the node description whenever it changes.
    async fn send_description_changes(&self, requests: &mpsc::Sender<proto::SessionRequest>) -> SessionEnd {
        let mut tls = self.context.connector.tls();
        let mut proxy_error = self.context.networks.node.proxy_error.subscribe();
        let mut no_networks = self.context.networks.node.unavailable.subscribe();
        let mut disk_full = self.context.disk_full.subscribe();
        let mut disk_exhausted = self.context.disk_exhausted.subscribe();
        let mut start_failures = self.context.start_faults.report.subscribe();
        let mut last_fault = self.context.networks.node.last_fault.subscribe();
        let mut foreign_use = self.context.networks.node.foreign_use.subscribe();
        loop {
            let sent = self.description.lock().clone();
            let sent_error = sent.proxy_error.as_ref();
            let mut is_foreign_change = false;
            // The TLS information may have changed before this function subscribed to it. In that case, skip the wait
            // and send the change immediately.
            if tls.as_mut().is_none_or(|t| *t.borrow_and_update() == sent.tls) {
                // If the engine's information is still missing from the description, retry soon.
                let wait =
                    tokio::time::sleep(if has_engine_info(&sent) { DESCRIBE_INTERVAL } else { DESCRIBE_TIMEOUT });
                tokio::select! {
                    biased;
                    () = tls_changed(&mut tls) => {}
                    _ = proxy_error.wait_for(|error| error.as_ref().map(|e| &e.message) != sent_error) => {}
                    _ = no_networks.wait_for(|reason| *reason != sent.no_networks) => {}
                    () = self.context.networks.node.encryption_changed(sent.encryption) => {}
                    _ = disk_full.wait_for(|is_full| *is_full != sent.is_disk_full) => {}
                    _ = disk_exhausted.wait_for(|is_exhausted| *is_exhausted != sent.is_disk_exhausted) => {}
                    _ = start_failures.wait_for(|report| *report != sent.start_failures) => {}
                    _ = last_fault.wait_for(|fault| *fault != sent.last_fault) => {}
                    _ = foreign_use.wait_for(|found| self.with_foreign_use(sent.clone(), found.as_ref()) != sent) => {
                        is_foreign_change = true;
                    }
                    () = wait => {}
                }
            }
            // A deployment may follow `docker compose stop` at once, so that change does not wait for the engine.
            if is_foreign_change {
                let now = self.with_foreign_use(sent.clone(), foreign_use.borrow().as_ref());
                self.description.lock().clone_from(&now);
                // The session ends on its own if the stream is closed.
                let _ = requests.send(describe_request(&now)).await;
            }
            let now = self.describe().await;
            if now != *self.description.lock() {
                self.description.lock().clone_from(&now);
                if requests.send(describe_request(&now)).await.is_err() {
                    return SessionEnd::Closed("session");
                }
            }
        }
    }

    async fn follow_assignments(
        &self,
        channel: &Channel,
        session_id: &str,
        have: Option<proto::Position>,
    ) -> SessionEnd {
        match self.try_follow_assignments(channel, session_id, have).await {
            Ok(()) => SessionEnd::Stopping,
            Err(ended) => ended,
        }
    }

    /// Applies the assignment stream. Returns `Ok` only if the worker (the agent's central loop) has stopped.
    async fn try_follow_assignments(
        &self,
        channel: &Channel,
        session_id: &str,
        mut have: Option<proto::Position>,
    ) -> Result<(), SessionEnd> {
        let mut client = client(channel);
        let mut behind_until = None;
        loop {
            // Encoding plain data cannot fail.
            let payload_ids =
                self.worker.payload_ids().iter().map(|id| model::persisted::encode(id).unwrap_or_default()).collect();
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
                    Some(until) => timeout_at(until, stream.message()).await.map_err(|_| SessionEnd::Behind)?,
                };
                let message =
                    message.map_err(rpc_error("send assignments"))?.ok_or(SessionEnd::Closed("assignments"))?;
                let Some(update) = parts.add(AssignmentUpdate::parse(message)?)? else { continue };
                match self.worker.update(update).await {
                    None => return Ok(()),
                    Some(ApplyOutcome::Applied { .. }) => {
                        behind_until = None;
                        let outage = self.retry_log.lock().succeeded();
                        if let Some(outage) = outage {
                            tracing::info!("reconnected to a manager {outage}");
                        }
                    }
                    Some(ApplyOutcome::Stale) => {
                        behind_until.get_or_insert_with(|| Instant::now() + MAX_TIME_BEHIND);
                    }
                    Some(ApplyOutcome::Gap) => {
                        behind_until.get_or_insert_with(|| Instant::now() + MAX_TIME_BEHIND);
                        break;
                    }
                }
            }
            // After a gap, request the complete set.
            have = None;
            tokio::time::sleep(GAP_RETRY_DELAY).await;
        }
    }

    /// Sends task statuses until the session becomes invalid.
    async fn report_statuses(&self, channel: &Channel, session_id: &str) -> SessionEnd {
        let mut client = client(channel);
        let (mut failures, mut limit) = (0, MAX_BATCH);
        loop {
            let batch = self.worker.outbox.next(limit).await;
            let updates = batch.statuses.iter().map(|(task, status)| proto::TaskStatusUpdate {
                task_id: task.to_string(),
                // Encoding plain data cannot fail.
                status: model::persisted::encode(status).unwrap_or_default(),
            });
            let report =
                proto::UpdateTaskStatusRequest { session_id: session_id.to_owned(), updates: updates.collect() };
            match timeout(RPC_TIMEOUT, client.update_task_status(report)).await {
                Ok(Ok(_)) => {
                    self.worker.outbox.acknowledge(&batch);
                    (failures, limit) = (0, (limit * 2).clamp(1, MAX_BATCH));
                    continue;
                }
                // A permanently rejected status must not block the others. Halve the batch until it contains only that
                // status, then drop the status.
                Ok(Err(status)) if matches!(status.code(), Code::InvalidArgument | Code::PermissionDenied) => {
                    limit = batch.statuses.len() / 2;
                    if let [(task, _)] = &batch.statuses[..] {
                        let reason = rpc::describe(&status);
                        tracing::warn!(
                            %task,
                            "dropping a task status that the manager rejected: {reason}; the task keeps its previous \
                             status"
                        );
                        self.worker.outbox.acknowledge(&batch);
                    }
                }
                Ok(Err(status)) if ends_session(status.code()) => return rpc_error("accept task statuses")(status),
                // The leader is missing or slow, but the session is still valid.
                Ok(Err(status)) => {
                    tracing::debug!("failed to send task statuses, retrying: {}", rpc::describe(&status))
                }
                Err(_) => tracing::debug!("failed to send task statuses, retrying: no response within {RPC_TIMEOUT:?}"),
            }
            failures += 1;
            tokio::time::sleep(BACKOFF.delay(failures)).await;
        }
    }
}

/// Resolves when the node's TLS information changes.
async fn tls_changed(tls: &mut Option<watch::Receiver<Option<NodeTls>>>) {
    let changed = match tls {
        Some(tls) => tls.changed().await.is_ok(),
        None => false,
    };
    if !changed {
        std::future::pending().await
    }
}

/// Returns whether the description includes the engine's information.
fn has_engine_info(description: &NodeDescription) -> bool {
    !description.engine.version.is_empty()
}

/// Returns whether the status code means that the manager does not know or accept this session.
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
    // Encoding plain data cannot fail.
    request(Body::Description(model::persisted::encode(description).unwrap_or_default()))
}

fn routed_service(service: proto::RoutedService) -> Option<RoutedService> {
    let labels = service.labels.into_iter().collect::<BTreeMap<_, _>>();
    let canary_tasks = service.canary_tasks.iter().filter_map(|id| id.parse().ok()).collect::<BTreeSet<_>>();
    let canary_percent = u8::try_from(service.canary_percent).unwrap_or(100);
    let id = service.service_id.parse().ok()?;
    Some(RoutedService { id, name: service.name, labels, canary_tasks, canary_percent })
}
