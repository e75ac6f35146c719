//! The gRPC service that agents call on a manager. An agent opens a session and keeps it alive with heartbeats. Within
//! the session, the agent receives its assigned tasks and reports their statuses.

use crate::assign::Assignments;
use crate::attachments::AttachmentHandler;
use crate::encoder::Encoder;
use crate::leases::LeaseHandler;
use crate::liveness::heartbeat_period;
use crate::notifier::ChangeNotifier;
use crate::peer::{Caller, node_address};
use crate::report::{StatusQueue, send_sessions};
use crate::sessions::{Disconnect, OpenSessionError, Sessions};
use crate::status::{InvalidStatus, ReportedStatus};
use crate::{
    BATCH_CHANGES, BATCH_INTERVAL, CATCH_UP_TIMEOUT, DispatcherBugs, GRACE_PERIODS, LeaderClient, MAX_DESCRIPTION_BYTES,
};
use crate::{positions, session_update};
use bytes::Bytes;
use futures::stream::BoxStream;
use model::{NodeDescription, NodeId, ServiceId};
use parking_lot::Mutex;
use rpc::proto::dispatcher::dispatcher_server::Dispatcher as Service;
use rpc::proto::dispatcher::session_request::Body;
use rpc::proto::dispatcher::{
    AssignmentsMessage, AssignmentsRequest, CheckImagesRequest, CheckImagesResponse, GiveAddressRequest,
    GiveAddressResponse, ListDataRequest, ListDataResponse, Position, RenewLeaseRequest, RenewLeaseResponse,
    ReportPlacesRequest, ReportPlacesResponse, SessionMessage, SessionRequest, UpdateTaskStatusRequest,
    UpdateTaskStatusResponse, WatchServicesRequest, WatchServicesResponse,
};
use seams::{Clock, Rand, RandExt as _, Tasks};
use std::sync::Arc;
use std::time::Duration;
use store::{Snapshot, StoreClient};
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};

/// The number of messages that each stream buffers for a slow agent. When the buffer is full, sending waits.
const STREAM_BUFFER: usize = 16;
/// How long an agent may take to send its description after opening a session.
const DESCRIPTION_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for a linearizable read, such as the one that checks whether an unknown caller is a member.
const READ_TIMEOUT: Duration = Duration::from_secs(3);
/// The number of services that one request can watch. A node has saved logs for at most this many.
const WATCHED_SERVICES_MAX: usize = 2048;

/// A stream of responses that may end with an error.
pub(crate) type ResponseStream<T> = BoxStream<'static, Result<T, Status>>;
type Sender<T> = mpsc::Sender<Result<T, Status>>;

/// Serves the agents that have their session with this manager. Clones are cheap and share their state.
#[derive(Clone)]
pub struct Dispatcher {
    shared: Arc<Shared>,
}

/// The dependencies of a [`Dispatcher`].
pub struct DispatcherParts {
    /// The replicated state. Assignments are served from [`StoreClient::local`].
    pub store: Arc<dyn StoreClient>,
    /// The client for reports to the leader.
    pub leader: Arc<dyn LeaderClient>,
    /// The Raft term of the newest known leader, used in [`Position`]s. It never decreases. A change also means that
    /// all sessions must be reported to the new leader.
    pub term: watch::Receiver<u64>,
    /// Finds the managers of another branch of the swarm's history.
    pub search: Arc<dyn positions::HistorySearch>,
    /// Generates session IDs.
    pub rand: Arc<dyn Rand>,
    /// Provides the timestamps of transactions.
    pub clock: Arc<dyn Clock>,
    /// Deliberate bugs that tests can enable.
    pub injected_bugs: DispatcherBugs,
}

pub(crate) struct Shared {
    store: Arc<dyn StoreClient>,
    term: watch::Receiver<u64>,
    search: Arc<dyn positions::HistorySearch>,
    rand: Arc<dyn Rand>,
    clock: Arc<dyn Clock>,
    injected_bugs: DispatcherBugs,
    pub(crate) sessions: Arc<Mutex<Sessions>>,
    /// Notified when a session opens, closes or changes.
    sessions_changed: Arc<Notify>,
    notifier: Arc<ChangeNotifier>,
    encoder: Encoder,
    statuses: StatusQueue,
    leases: LeaseHandler,
    pub(crate) tasks: Tasks,
}

// === impl Dispatcher ===

impl Dispatcher {
    /// Starts a dispatcher whose loops and streams stop with `tasks`.
    pub fn start(parts: DispatcherParts, tasks: &Tasks) -> Dispatcher {
        let DispatcherParts { store, leader, term, search, rand, clock, injected_bugs } = parts;
        let tasks = tasks.child();
        let (notifier, changes) = ChangeNotifier::new(store.clone(), injected_bugs);
        tasks.spawn("dispatcher changes", notifier.clone().run(changes));
        let (statuses, send_statuses) = StatusQueue::new(leader.clone());
        tasks.spawn("dispatcher statuses", send_statuses);
        let leases =
            LeaseHandler { store: store.clone(), leader: leader.clone(), rand: rand.clone(), clock: clock.clone() };
        let sessions: Arc<Mutex<Sessions>> = Arc::default();
        let sessions_changed: Arc<Notify> = Arc::default();
        tasks.spawn(
            "dispatcher sessions",
            send_sessions(leader, sessions.clone(), sessions_changed.clone(), term.clone(), store.clone()),
        );
        let encoder = Encoder::default();
        let shared = Shared {
            store,
            term,
            search,
            rand,
            clock,
            injected_bugs,
            sessions,
            sessions_changed,
            notifier,
            encoder,
            statuses,
            leases,
            tasks: tasks.isolated(),
        };
        Dispatcher { shared: Arc::new(shared) }
    }

    /// Describes the daemon that has a session here under a node's ID.
    pub fn instance(&self, node: &NodeId) -> Option<rpc::proto::cluster::Instance> {
        self.shared.sessions.lock().instance(node, Instant::now())
    }

    /// Adds a node that the state lacks, if its mark proves that it has joined in a history which the swarm has lost.
    pub fn readmit(&self, node: NodeId, mark: model::HistoryMark) {
        let shared = self.shared.clone();
        self.shared.tasks.spawn("readmission", async move {
            if let Err(status) = shared.positions().readmit(&node, mark).await {
                tracing::debug!(%node, "failed to add a node from a lost history: {}", status.message());
            }
        });
    }

    pub(crate) fn shared(&self) -> &Arc<Shared> {
        &self.shared
    }
}

fn not_a_member(node: &NodeId) -> Status {
    Status::permission_denied(format!("node {node} is not (or no longer) a member of this swarm"))
}

pub(crate) fn session_invalid() -> Status {
    Status::failed_precondition("session invalid: the node will reconnect to a manager")
}

#[tonic::async_trait]
impl Service for Dispatcher {
    type SessionStream = ResponseStream<SessionMessage>;
    type AssignmentsStream = ResponseStream<AssignmentsMessage>;
    type WatchServicesStream = ResponseStream<WatchServicesResponse>;

    async fn session(
        &self,
        request: Request<Streaming<SessionRequest>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let caller = Caller::from_request(&request)?;
        self.shared.check_member(&caller.node).await?;
        let (sender, receiver) = mpsc::channel(STREAM_BUFFER);
        let shared = self.shared.clone();
        self.shared.tasks.spawn("session", async move {
            if let Err(status) = shared.serve_session(caller, request.into_inner(), &sender).await {
                let _agent_disconnected = sender.try_send(Err(status));
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }

    async fn assignments(
        &self,
        request: Request<AssignmentsRequest>,
    ) -> Result<Response<Self::AssignmentsStream>, Status> {
        let node = Caller::from_request(&request)?.node;
        self.shared.check_member(&node).await?;
        let request = request.into_inner();
        let ended = self.shared.sessions.lock().end_token(&node, &request.session_id).ok_or_else(session_invalid)?;
        let (sender, receiver) = mpsc::channel(STREAM_BUFFER);
        let shared = self.shared.clone();
        self.shared.tasks.spawn("assignments", async move {
            let status = shared.serve_assignments(node, request, ended, &sender).await;
            let _agent_disconnected = sender.try_send(Err(status));
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }

    async fn update_task_status(
        &self,
        request: Request<UpdateTaskStatusRequest>,
    ) -> Result<Response<UpdateTaskStatusResponse>, Status> {
        let node = Caller::from_request(&request)?.node;
        let request = request.into_inner();
        self.shared.check_session(&node, &request.session_id).await?;
        let local = self.shared.store.local();
        let reports: Result<Vec<ReportedStatus>, InvalidStatus> =
            request.updates.iter().map(|u| ReportedStatus::from_agent(u, &node, &local)).collect();
        let reports = reports.map_err(|refused| match refused {
            InvalidStatus::Foreign { .. } => Status::permission_denied(refused.to_string()),
            _ => Status::invalid_argument(refused.to_string()),
        })?;
        if !reports.is_empty() {
            self.shared.statuses.commit(reports).await?;
        }
        Ok(Response::new(UpdateTaskStatusResponse {}))
    }

    async fn give_address(
        &self,
        request: Request<GiveAddressRequest>,
    ) -> Result<Response<GiveAddressResponse>, Status> {
        let node = Caller::from_request(&request)?.node;
        let request = request.into_inner();
        self.shared.check_session(&node, &request.session_id).await?;
        self.shared.attachments().allocate(&node, &request).await.map(Response::new)
    }

    async fn report_places(
        &self,
        request: Request<ReportPlacesRequest>,
    ) -> Result<Response<ReportPlacesResponse>, Status> {
        let node = Caller::from_request(&request)?.node;
        let request = request.into_inner();
        self.shared.check_session(&node, &request.session_id).await?;
        self.shared.attachments().report(&node, &request).await.map(Response::new)
    }

    async fn check_images(
        &self,
        request: Request<CheckImagesRequest>,
    ) -> Result<Response<CheckImagesResponse>, Status> {
        let node = Caller::from_request(&request)?.node;
        let CheckImagesRequest { session_id, keys } = request.into_inner();
        self.shared.check_session(&node, &session_id).await?;
        // The node deletes images based on this response, so it must not come from stale state.
        let snapshot = tokio::time::timeout(READ_TIMEOUT, self.shared.store.current())
            .await
            .map_err(|_| Status::unavailable("cannot check which images to prune: the leader is not responding"))?
            .map_err(|error| Status::unavailable(error.to_string()))?;
        let Some(grace) = snapshot.cluster().and_then(|cluster| cluster.spec.image_grace_period()) else {
            return Ok(Response::new(CheckImagesResponse::default()));
        };
        let needed = control::needed_images(&snapshot, &node);
        let (needed, mut unknown): (Vec<String>, Vec<String>) = keys.into_iter().partition(|key| needed.contains(key));
        unknown.retain(|key| key.parse::<model::Digest>().is_ok_and(|id| snapshot.image(&id).is_none()));
        let grace_period_ms = u64::try_from(grace.as_millis()).unwrap_or(u64::MAX).max(1);
        Ok(Response::new(CheckImagesResponse { grace_period_ms, needed, unknown }))
    }

    async fn list_data(&self, request: Request<ListDataRequest>) -> Result<Response<ListDataResponse>, Status> {
        let node = Caller::from_request(&request)?.node;
        self.shared.check_session(&node, &request.get_ref().session_id).await?;
        // The local state is recent enough for a warning, and is available without a quorum.
        Ok(Response::new(ListDataResponse { lines: control::node_data::of_node(&self.shared.store.local(), &node) }))
    }

    async fn renew_lease(&self, request: Request<RenewLeaseRequest>) -> Result<Response<RenewLeaseResponse>, Status> {
        let node = Caller::from_request(&request)?.node;
        self.shared.check_session(&node, &request.get_ref().session_id).await?;
        self.shared.leases.answer(&node, request.get_ref()).await.map(Response::new)
    }

    async fn watch_services(
        &self,
        request: Request<WatchServicesRequest>,
    ) -> Result<Response<Self::WatchServicesStream>, Status> {
        let node = Caller::from_request(&request)?.node;
        self.shared.check_member(&node).await?;
        let WatchServicesRequest { session_id, service_ids } = request.into_inner();
        let ended = self.shared.sessions.lock().end_token(&node, &session_id).ok_or_else(session_invalid)?;
        let services: Vec<ServiceId> =
            service_ids.iter().take(WATCHED_SERVICES_MAX).filter_map(|id| id.parse().ok()).collect();
        let (sender, receiver) = mpsc::channel(1);
        let shared = self.shared.clone();
        self.shared.tasks.spawn("service watch", async move {
            let response = tokio::select! {
                biased;
                () = ended.cancelled() => Err(session_invalid()),
                () = sender.closed() => return,
                response = shared.wait_for_removal(&services) => response,
            };
            let _agent_disconnected = sender.try_send(response);
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }
}

// === impl Shared ===

impl Shared {
    /// Checks that a node is a member of the swarm. The local state may lack a node that has just joined, so the node's
    /// absence is confirmed with a linearizable read.
    pub(crate) async fn check_member(&self, node: &NodeId) -> Result<(), Status> {
        if self.store.local().node(node).is_some() {
            return Ok(());
        }
        match tokio::time::timeout(READ_TIMEOUT, self.store.current()).await {
            Ok(Ok(snapshot)) if snapshot.node(node).is_some() => Ok(()),
            Ok(Ok(_)) => Err(not_a_member(node)),
            Ok(Err(error)) => Err(Status::unavailable(error.to_string())),
            Err(_elapsed) => {
                Err(Status::unavailable("cannot verify the node's swarm membership: the leader is not responding"))
            }
        }
    }

    /// Rejects a node that is not a member or has no session here.
    async fn check_session(&self, node: &NodeId, session: &str) -> Result<(), Status> {
        self.check_member(node).await?;
        let is_open = self.sessions.lock().heartbeat(node, session, Instant::now());
        if is_open { Ok(()) } else { Err(session_invalid()) }
    }

    /// Waits until one of the services is missing from the local state, and returns those that do not exist.
    async fn wait_for_removal(&self, services: &[ServiceId]) -> Result<WatchServicesResponse, Status> {
        let missing = |snapshot: &Snapshot| -> Vec<String> {
            services.iter().filter(|id| snapshot.service(id).is_none()).map(ToString::to_string).collect()
        };
        let mut removals = self.notifier.service_removals();
        while missing(&self.store.local()).is_empty() {
            removals.changed().await.map_err(|_| Status::unavailable("the manager is stopping"))?;
        }
        // The node deletes logs based on this response, and the local state may lack a new service.
        let current = tokio::time::timeout(READ_TIMEOUT, self.store.current())
            .await
            .map_err(|_| Status::unavailable("cannot check which services exist: the leader is not responding"))?
            .map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(WatchServicesResponse { removed: missing(&current) })
    }

    fn positions(&self) -> positions::PositionCheck<'_> {
        let (term, now) = (&self.term, model::Timestamp::from_unix(self.clock.unix_now()));
        let (store, search, injected_bugs) = (&*self.store, &*self.search, self.injected_bugs);
        positions::PositionCheck { store, search, term, now, description: None, injected_bugs }
    }

    fn attachments(&self) -> AttachmentHandler<'_> {
        AttachmentHandler { store: &*self.store, rand: &*self.rand, clock: &*self.clock }
    }

    // --- sessions ---

    async fn serve_session(
        &self,
        caller: Caller,
        mut requests: Streaming<SessionRequest>,
        sender: &Sender<SessionMessage>,
    ) -> Result<(), Status> {
        let first = tokio::time::timeout(DESCRIPTION_TIMEOUT, requests.message()).await;
        let first = first
            .map_err(|_| Status::deadline_exceeded("the manager timed out waiting for the node to register"))??;
        let SessionRequest { body, addr: advertised, claim, have, tasks } = first.unwrap_or_default();
        let Some(Body::Description(bytes)) = body else {
            return Err(Status::invalid_argument("protocol error: the node connected without sending host details"));
        };
        let description = decode_description(&bytes, &caller.node, &self.store.local())?;
        let id = self.rand.id25();
        let node = caller.node;
        // An outdated session would change the node's role and routes, and let it delete images and logs.
        let forgets = match have.filter(|_| !self.injected_bugs.serve_from_behind.is_on()) {
            Some(have) => {
                let check = positions::PositionCheck { description: Some(&description), ..self.positions() };
                check.run(&node, have, &tasks).await?
            }
            None => false,
        };
        let addr = node_address(&self.store.local(), &node, caller.addr.clone(), &advertised);
        crate::data_path_address::check_unique(&self.store.local(), &node, &addr, &description)?;
        let ended = self.sessions.lock().open(&node, id.clone(), addr, description, Instant::now());
        let ended = ended.map_err(|e| match e {
            OpenSessionError::RateLimited(_) => Status::resource_exhausted(e.to_string()),
            OpenSessionError::CutOff => Status::unavailable(e.to_string()),
        })?;
        self.sessions.lock().set_claimant(
            &node,
            &id,
            model::persisted::decode(&claim).unwrap_or_default(),
            caller.addr,
        );
        self.sessions_changed.notify_one();
        let mut disconnect = None;
        let outcome = self.run_session((&node, &id), forgets, &mut requests, sender, &ended, &mut disconnect).await;
        self.sessions.lock().close(&node, &id, disconnect, Instant::now());
        if disconnect.is_some() {
            self.sessions_changed.notify_one();
        }
        outcome
    }

    async fn run_session(
        &self,
        (node, id): (&NodeId, &str),
        forget_position: bool,
        requests: &mut Streaming<SessionRequest>,
        sender: &Sender<SessionMessage>,
        ended: &CancellationToken,
        disconnect: &mut Option<Disconnect>,
    ) -> Result<(), Status> {
        let mut wake = self.notifier.session(node);
        let mut last_sent = None;
        let mut is_woken = true;
        let mut extended_until = Instant::now();
        loop {
            let snapshot = self.store.local();
            let period = heartbeat_period(&snapshot);
            // Do not rebuild the session message for every heartbeat, because heartbeats do not change it.
            if std::mem::take(&mut is_woken) || snapshot.node(node).is_none() {
                let message = match session_update::for_member(&snapshot, node, id) {
                    Some(message) => message,
                    // This manager has not applied the node's join yet, but `check_member` confirmed it with the
                    // leader.
                    None if last_sent.is_none() => session_update::common_message(&snapshot, node, id),
                    None => return Err(not_a_member(node)),
                };
                let message = SessionMessage { forget_position, ..message };
                if last_sent.as_ref() != Some(&message) {
                    sender.send(Ok(message.clone())).await.map_err(|_| Status::cancelled("the agent disconnected"))?;
                    last_sent = Some(message);
                }
            }
            let last = self.sessions.lock().last_heartbeat(node, id).ok_or_else(session_invalid)?;
            let deadline = extended_until.max(last + period * GRACE_PERIODS);
            // `Abort` means that the agent's side closed the connection. It is reported only while heartbeats are on
            // time. Once a heartbeat is overdue, this manager's keepalive may have closed the connection instead.
            let abort = || (last.elapsed() <= period * 5 / 4).then_some(Disconnect::Abort);
            tokio::select! {
                biased;
                () = ended.cancelled() => return Err(Status::aborted(
                    "either the node opened a newer session, or the manager lost contact with the leader",
                )),
                // Read before checking for a closed stream, because an unread `Goodbye` message would make a clean
                // shutdown look like a crash.
                request = requests.message() => match request {
                    Ok(Some(request)) => if self.handle_request(node, id, request)? {
                        *disconnect = Some(Disconnect::Goodbye);
                        return Ok(());
                    },
                    end => {
                        *disconnect = abort();
                        return end.map(drop);
                    }
                },
                () = sender.closed() => {
                    *disconnect = abort();
                    return Ok(());
                }
                changed = wake.changed() => match changed {
                    Ok(()) => is_woken = true,
                    Err(_) => return Err(Status::unavailable("the manager is stopping")),
                },
                () = tokio::time::sleep_until(deadline) => {
                    if deadline.elapsed() > period / 4 && deadline != extended_until {
                        // The timer fired late because this manager is stalled or overloaded, so the heartbeat may
                        // still be unread. Extend the deadline once. Ending the session would make the agent reconnect,
                        // and its TLS handshake would add to the load.
                        extended_until = Instant::now() + period * GRACE_PERIODS;
                    } else if self.sessions.lock().last_heartbeat(node, id) == Some(last) {
                        return Err(Status::aborted("heartbeat failure"));
                    }
                }
            }
        }
    }

    /// Handles one message from the agent. Returns `true` for `Goodbye`, which ends the session.
    fn handle_request(&self, node: &NodeId, id: &str, request: SessionRequest) -> Result<bool, Status> {
        let now = Instant::now();
        match request.body {
            Some(Body::Heartbeat(_)) => {
                self.sessions.lock().heartbeat(node, id, now);
            }
            Some(Body::Description(bytes)) => {
                let description = decode_description(&bytes, node, &self.store.local())?;
                let mut sessions = self.sessions.lock();
                sessions.describe(node, id, description, now);
                if sessions.has_urgent_changes() {
                    self.sessions_changed.notify_one();
                }
            }
            Some(Body::Goodbye(_)) => return Ok(true),
            // An unknown message from a newer agent.
            None => {}
        }
        Ok(false)
    }

    // --- assignments ---

    async fn serve_assignments(
        &self,
        node: NodeId,
        request: AssignmentsRequest,
        ended: CancellationToken,
        sender: &Sender<AssignmentsMessage>,
    ) -> Status {
        let have = request.have.filter(|_| !self.injected_bugs.serve_from_behind.is_on());
        // The agents of releases up to 0.4.0 send their position only here.
        if have.is_none_or(|have| have.history.is_none())
            && let Err(status) = self.positions().run(&node, have.unwrap_or_default(), &[]).await
        {
            return status;
        }
        if let Some(have) = &have
            && let Err(status) = self.catch_up(have).await
        {
            return status;
        }
        let mut wake = self.notifier.assignments(&node);
        let mut assignments = Assignments::new(node.clone(), have, &request, self.injected_bugs);
        // The end of the interval in which changes are batched. Only its timer ends it: if the clock were read instead,
        // the interval could end between deferring a batch and setting the timer, and the batch would never be sent.
        let mut batch_until: Option<Instant> = None;
        loop {
            wake.borrow_and_update();
            match self.send_changes(&node, &mut assignments, batch_until.is_some(), sender).await {
                Some(Ok(sent_at)) => batch_until = Some(sent_at + BATCH_INTERVAL),
                Some(Err(status)) => return status,
                None => {}
            }
            tokio::select! {
                biased;
                () = ended.cancelled() => return session_invalid(),
                () = sender.closed() => return Status::cancelled("the agent disconnected"),
                () = sleep_until(batch_until) => batch_until = None,
                changed = wake.changed() => if changed.is_err() {
                    return Status::unavailable("the manager is stopping");
                },
            }
        }
    }

    /// Sends the agent's pending changes, unless they can wait to be batched. Returns the time of sending.
    async fn send_changes(
        &self,
        node: &NodeId,
        assignments: &mut Assignments,
        is_batching: bool,
        sender: &Sender<AssignmentsMessage>,
    ) -> Option<Result<Instant, Status>> {
        // A returning manager replays the stages that it missed, which could turn the node's encryption off. Without a
        // leader, the local stage is the best one known.
        if assignments.lacks_stage(&self.store.local()) {
            let _caught_up = tokio::time::timeout(READ_TIMEOUT, self.store.current()).await;
            // A node that was removed meanwhile must not get the new keys.
            if self.store.local().node(node).is_none() {
                return Some(Err(session_invalid()));
            }
        }
        // Read the position, then the removals, then the snapshot. Each is then at least as new as the one before, so
        // the position sent to the agent is never ahead of the data sent with it.
        let (term, index) = (*self.term.borrow(), *self.notifier.processed_index().borrow());
        let position = positions::issue(&*self.store, term, index);
        let removals = self.notifier.removals(node, assignments.since());
        let snapshot = self.store.local();
        let batch = assignments.diff(&snapshot, removals, &self.notifier.networks(), position)?;
        if is_batching && !batch.is_complete() && batch.changes() < BATCH_CHANGES {
            return None;
        }
        for message in assignments.send(batch, &self.encoder) {
            let bytes: usize = message.put.iter().chain(&message.grant).map(Bytes::len).sum();
            if bytes > model::limits::RPC_MESSAGE_BYTES_MAX {
                return Some(Err(Status::resource_exhausted(format!(
                    "cannot send node {node} its tasks: their specs, secrets and configs total {bytes} bytes, which \
                     exceeds the message size limit; run fewer tasks on the node"
                ))));
            }
            if sender.send(Ok(message)).await.is_err() {
                return Some(Err(Status::cancelled("the agent disconnected")));
            }
        }
        Some(Ok(Instant::now()))
    }

    /// Waits until this manager has applied the Raft log up to `have`, the position that the agent has already seen.
    /// Fails if that takes too long, so that the agent tries another manager.
    async fn catch_up(&self, have: &Position) -> Result<(), Status> {
        let mut processed = self.notifier.processed_index();
        let mut term = self.term.clone();
        let caught_up = async {
            while *processed.borrow_and_update() < have.index || *term.borrow_and_update() < have.term {
                self.notifier.request_catch_up();
                tokio::select! {
                    biased;
                    changed = processed.changed() => if changed.is_err() { return },
                    changed = term.changed() => if changed.is_err() { return },
                    () = tokio::time::sleep(BATCH_INTERVAL) => {}
                }
            }
        };
        if tokio::time::timeout(CATCH_UP_TIMEOUT, caught_up).await.is_ok()
            && *self.notifier.processed_index().borrow() >= have.index
        {
            return Ok(());
        }
        Err(Status::unavailable(format!(
            "this manager is behind: it has applied the Raft log up to index {}, but the connecting node has already \
             seen index {}",
            *self.notifier.processed_index().borrow(),
            have.index
        )))
    }
}

async fn sleep_until(at: Option<Instant>) {
    match at {
        Some(at) => tokio::time::sleep_until(at).await,
        None => std::future::pending().await,
    }
}

/// Decodes and cleans the description of a node. Fails if the swarm refuses the node's release.
fn decode_description(bytes: &[u8], node: &NodeId, snapshot: &Snapshot) -> Result<NodeDescription, Status> {
    if bytes.len() > MAX_DESCRIPTION_BYTES {
        return Err(Status::invalid_argument(format!(
            "the node description (engine labels, plugins, resources and other host details) is too large: {} bytes, \
             and the limit is {MAX_DESCRIPTION_BYTES}",
            bytes.len()
        )));
    }
    let mut description: NodeDescription = model::persisted::decode(bytes)
        .map_err(|e| Status::invalid_argument(format!("protocol error: cannot decode the node description: {e}")))?;
    description.is_disk_exhausted &= snapshot.is_upgraded();
    // Strip control characters, which an operator's terminal could interpret as commands.
    description.hostname.retain(|c| !c.is_control());
    for error in description.proxy_error.iter_mut().chain(&mut description.last_fault) {
        error.retain(|c| !c.is_control());
    }
    let format = description.reads_format;
    match snapshot.node(node) {
        Some(stored) => stored.check_format(format),
        None => model::OutdatedRelease::check(node.as_str(), format, 0),
    }
    .map_err(|refusal| Status::failed_precondition(refusal.to_string()))?;
    description.limit_foreign_use();
    Ok(description)
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::testing::{self, id};
    use model::{ManagerStatus, Node, Timestamp};
    use store::{Store, Transaction};

    // Promise: join-address
    #[test]
    fn node_address_is_the_reachable_one() {
        let store = Store::new();
        let mut tx = Transaction::new(Timestamp(1));
        let manager = Some(ManagerStatus { raft_id: 1, addr: "203.0.113.9:2377".into() });
        for (n, manager) in [(1, manager), (2, None)] {
            tx.create(Node { id: id(n), manager, ..testing::node("h1") });
        }
        store.apply(1, &tx).unwrap();
        for (case, node, source, advertised, expected) in [
            ("a manager behind NAT that connects to itself", 1, "127.0.0.1", "10.0.0.5", "203.0.113.9"),
            ("a manager with a new address", 1, "10.0.0.6", "10.0.0.6", "10.0.0.6"),
            ("a worker", 2, "10.0.0.2", "", "10.0.0.2"),
            ("a worker that advertises another node's address", 2, "10.0.0.2", "10.0.0.3", "10.0.0.2"),
            ("a worker on the manager's host", 2, "127.0.0.1", "127.0.0.2", "127.0.0.2"),
            ("a worker on the manager's host, over IPv6", 2, "::1", "fd00::2", "fd00::2"),
            ("a worker with no usable advertised address", 2, "127.0.0.1", "0.0.0.0", "127.0.0.1"),
            ("a node that is not in the local store yet", 3, "127.0.0.1", "10.0.0.4", "10.0.0.4"),
        ] {
            assert_eq!(node_address(&store.snapshot(), &id(node), source.into(), advertised), expected, "{case}");
        }
    }
}
