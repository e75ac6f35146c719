//! The Docker Engine HTTP API of one node.
//!
//! This crate contains the routes, the proxy to the local engine (including upgraded connections), events and logs. A
//! route is an entry in [`routes::TABLE`] and the handler that it names.
//!
//! The crate must never make decisions about the swarm. A handler reads a snapshot, calls [`control::change`] to turn
//! the request into a transaction, proposes the transaction, and reports the outcome. The crate knows nothing of Raft,
//! certificates or the dispatcher; [`Swarm`] defines everything that it needs from the node.
//!
//! Reads are linearizable on every manager, unless the client sends `?stale=true` or `X-Swarmlite-Read: stale`.

#![forbid(unsafe_code)]

mod access;
mod engine_proxy;
mod extensions;
mod handlers;
pub mod routes;
mod server;
mod state;
mod swarm;
mod transport;

pub use access::rights::Permission;
pub use control::change::cluster::NewRoot;
pub use convert::secrets::certificate_scope;
pub use convert::{ManagerView, RaftView, Reachability};
pub use engine_proxy::proxy::{EngineDial, UnixEngine};
pub use extensions::stack_deploy::DeploymentLimit;
pub use extensions::volumes::stack_restore::pending_rollback;
pub use server::connections::Authenticator;
pub use swarm::exec::{ArchiveAction, ExecCall, ExecError, ExecInput, ExecRequest, ExecResponse, ExecTunnel};
pub use swarm::networks::NetworkView;
pub use swarm::{
    GossipView, InitOptions, JoinOptions, LocalState, LocalView, LogError, LogLine, LogRequest, NotManager, Swarm,
    SwarmError, TlsInfo,
};
pub use transport::caller::{AccessLevel, Caller, Credential};
pub use transport::response_counts::ResponseCounts;

use seams::{Env, Tasks};
use std::sync::Arc;

/// The dependencies of an [`Api`].
#[derive(Clone)]
pub struct ApiDeps {
    /// The node's swarm membership.
    pub swarm: Arc<dyn Swarm>,
    /// The I/O traits. Only the clock and the random number generator are used.
    pub env: Env,
    /// The local container engine. The API asks it for its system information and its list of networks.
    pub engine: Arc<dyn engine::Engine>,
    /// Connects to the local engine's API, which receives all requests that the swarm does not handle. `None` for the
    /// embedded engine, which has no API.
    pub engine_api: Option<Arc<dyn EngineDial>>,
    /// The version that the server reports.
    pub version: ServerVersion,
    /// The response counters, shared by all APIs of the node.
    pub counts: Arc<ResponseCounts>,
    /// The limit on stack deployments, shared by all APIs of the node.
    pub deployments: DeploymentLimit,
    /// Owns the async tasks of all connections and requests.
    pub tasks: Tasks,
}

/// The version information that the server reports.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ServerVersion {
    /// Release, such as `0.1.0`.
    pub version: String,
    /// The source revision, or empty if unknown.
    pub git_commit: String,
    /// The build time, or empty if unknown.
    pub build_time: String,
}

/// The API of one node. Cloning is cheap. The handle that a handler receives also holds the request's client, whose
/// rights restrict what the handle reads and changes.
#[derive(Clone)]
pub struct Api {
    shared: Arc<Inner>,
    client: Arc<state::client::Client>,
}

struct Inner {
    deps: ApiDeps,
    json_cache: state::json_cache::JsonCache,
    long_lists: Arc<tokio::sync::Semaphore>,
    engine_info: engine_proxy::engine_info::EngineInfoCache,
    latest_ping: Arc<engine_proxy::hang::LatestPing>,
    exec_sessions: Arc<engine_proxy::exec::Sessions>,
    connections: Arc<tokio::sync::Semaphore>,
    streams: Arc<tokio::sync::Semaphore>,
    computations: Arc<tokio::sync::Semaphore>,
    network_checks: Arc<tokio::sync::Semaphore>,
    /// In a dry run, collects the changes instead of proposing them.
    dry_run: Option<Arc<extensions::dry_run::ChangeRecorder>>,
    /// The recent swarm events.
    event_history: handlers::events::EventHistory,
    audit_queue: access::audit::AuditQueue,
}

// === impl Api ===

impl Api {
    /// Creates an API. It serves nothing until it is given connections with [`Api::serve`],
    /// [`Api::serve_authenticated`] or [`Api::serve_connection`].
    pub fn new(deps: ApiDeps) -> Api {
        let event_history = handlers::events::EventHistory::default();
        deps.tasks.spawn("event history", event_history.clone().run(deps.swarm.clone()));
        let audit_queue = access::audit::AuditQueue::start(deps.swarm.clone(), &deps.tasks);
        Api::assemble(ApiDeps { tasks: deps.tasks.isolated(), ..deps }, event_history, audit_queue)
    }

    /// Returns an API for another listener. Its clients have their own limits, and share the events and the audit queue.
    #[must_use]
    pub fn for_another_listener(&self) -> Api {
        Api::assemble(self.shared.deps.clone(), self.shared.event_history.clone(), self.shared.audit_queue.clone())
    }

    fn assemble(
        deps: ApiDeps,
        event_history: handlers::events::EventHistory,
        audit_queue: access::audit::AuditQueue,
    ) -> Api {
        let inner = Inner {
            audit_queue,
            deps,
            json_cache: state::json_cache::JsonCache::default(),
            long_lists: server::connections::semaphore(handlers::tasks::MAX_CONCURRENT_LONG_LISTS),
            engine_info: engine_proxy::engine_info::EngineInfoCache::default(),
            latest_ping: Arc::default(),
            exec_sessions: Arc::default(),
            connections: server::connections::semaphore(server::connections::CONNECTIONS_MAX),
            streams: server::connections::semaphore(server::connections::STREAMS_MAX),
            computations: server::connections::semaphore(state::compute::COMPUTATIONS_MAX),
            network_checks: server::connections::semaphore(extensions::network_check::MAX_CONCURRENT_CHECKS),
            dry_run: None,
            event_history,
        };
        Api { shared: Arc::new(inner), client: Arc::new(state::client::Client::nobody()) }
    }

    /// Returns a copy of this API that records its changes in `dry_run` instead of applying them.
    fn with_dry_run(&self, dry_run: Arc<extensions::dry_run::ChangeRecorder>) -> Api {
        let inner = Inner {
            deps: self.shared.deps.clone(),
            json_cache: state::json_cache::JsonCache::default(),
            long_lists: self.shared.long_lists.clone(),
            engine_info: engine_proxy::engine_info::EngineInfoCache::default(),
            latest_ping: self.shared.latest_ping.clone(),
            exec_sessions: self.shared.exec_sessions.clone(),
            connections: self.shared.connections.clone(),
            streams: self.shared.streams.clone(),
            computations: self.shared.computations.clone(),
            network_checks: self.shared.network_checks.clone(),
            dry_run: Some(dry_run),
            event_history: self.shared.event_history.clone(),
            audit_queue: self.shared.audit_queue.clone(),
        };
        Api { shared: Arc::new(inner), client: self.client.clone() }
    }

    fn deps(&self) -> &ApiDeps {
        &self.shared.deps
    }

    fn now(&self) -> model::Timestamp {
        model::Timestamp::from_unix(self.deps().env.clock.unix_now())
    }
}
