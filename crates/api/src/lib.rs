//! The Docker Engine HTTP API of one node.
//!
//! **Owns** the routes, the translation between Docker's JSON and the model, the proxy to the local engine (upgrades
//! included), events and logs. A route is a row in [`routes::TABLE`], and the function that the row names.
//!
//! **Must never** decide anything: it reads a snapshot, asks [`control::change`] what a request means there, proposes that, and
//! says what became of it. It knows nothing of Raft, certificates or the dispatcher; what it needs of the node is in [`Swarm`].
//!
//! Reads are linearizable on every manager, unless the caller asks for `?stale=true` (or sends `X-Swarmlite-Read: stale`).

#![forbid(unsafe_code)]

mod access;
mod answer;
mod attachable;
mod backup;
mod caller;
mod change;
mod check;
mod cluster;
mod containers;
mod convert;
mod counts;
mod digests;
mod engine_facts;
mod events;
mod exec;
mod front;
mod head;
mod info;
mod lock;
mod logins;
mod logs;
mod lookup;
mod networks;
mod nodes;
mod plan;
mod proxy;
mod read;
mod rebalance;
mod refusal;
mod render;
mod reply;
mod request;
pub mod routes;
mod secrets;
mod server;
mod service_update;
mod services;
mod simulate;
mod stall;
mod swarm;
mod swarm_ca;
mod system;
mod tasks;
mod tokens;
pub mod validate;
mod watch;
mod why;

pub use caller::{Caller, Right};
pub use control::change::cluster::NewRoot;
pub use counts::Counts;
pub use proxy::{EngineDial, UnixEngine};
pub use server::Gate;
pub use swarm::exec::{ExecAnswer, ExecCall, ExecError, ExecInput, ExecRequest, ExecTunnel};
pub use swarm::networks::ToldNetwork;
pub use swarm::{
    GossipView, InitOptions, JoinOptions, LocalState, LocalView, LogError, LogLine, LogRequest, ManagerView,
    NotManager, RaftView, Reachability, Swarm, SwarmError, TlsInfo,
};

use seams::{Seams, Tasks};
use std::sync::Arc;

/// What an [`Api`] is made of.
#[derive(Clone)]
pub struct ApiDeps {
    /// The node's part in the swarm.
    pub swarm: Arc<dyn Swarm>,
    /// The world; only clock and randomness are used.
    pub seams: Seams,
    /// The local engine, for what it says of itself.
    pub engine: Arc<dyn engine::Engine>,
    /// The way to the local engine's API, to which everything goes that is not the swarm's; `None` for the embedded
    /// engine, which has none.
    pub engine_api: Option<Arc<dyn EngineDial>>,
    /// What the server says of itself.
    pub version: ServerVersion,
    /// Counts what it answers, with every other API of the node.
    pub counts: Arc<Counts>,
    /// Owns every connection and request.
    pub tasks: Tasks,
}

/// What the server says of itself.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ServerVersion {
    /// Release, such as `0.1.0`.
    pub version: String,
    /// Source revision; empty when not known.
    pub git_commit: String,
    /// When it was built; empty when not known.
    pub build_time: String,
}

/// The API of one node, and the name of whoever has it make changes; none is the socket's. Cloning is cheap.
#[derive(Clone)]
pub struct Api(Arc<Inner>, Arc<str>);

struct Inner {
    deps: ApiDeps,
    rendered: render::Rendered,
    long_lists: Arc<tokio::sync::Semaphore>,
    facts: engine_facts::EngineFactsCache,
    connections: Arc<tokio::sync::Semaphore>,
    streams: Arc<tokio::sync::Semaphore>,
    computations: Arc<tokio::sync::Semaphore>,
    checks: Arc<tokio::sync::Semaphore>,
    /// Where changes are kept instead of being made, for a plan.
    draft: Option<Arc<plan::Draft>>,
    /// What happened in the swarm lately.
    record: events::Record,
}

// === impl Api ===

impl Api {
    /// An API that serves nothing yet: hand it connections with [`Api::serve`], [`Api::serve_gated`] or
    /// [`Api::serve_connection`].
    pub fn new(deps: ApiDeps) -> Api {
        let record = events::Record::default();
        deps.tasks.spawn("event record", record.clone().keep(deps.swarm.clone()));
        let inner = Inner {
            deps,
            rendered: render::Rendered::default(),
            long_lists: server::room(tasks::LONG_LISTS_AT_ONCE),
            facts: engine_facts::EngineFactsCache::default(),
            connections: server::room(server::CONNECTIONS_MAX),
            streams: server::room(server::STREAMS_MAX),
            computations: server::room(plan::COMPUTATIONS_MAX),
            checks: server::room(check::AT_ONCE_MAX),
            draft: None,
            record,
        };
        Api(Arc::new(inner), Arc::default())
    }

    /// The same API, which changes nothing and keeps what it would change.
    fn drafting(&self, draft: Arc<plan::Draft>) -> Api {
        let inner = Inner {
            deps: self.0.deps.clone(),
            rendered: render::Rendered::default(),
            long_lists: self.0.long_lists.clone(),
            facts: engine_facts::EngineFactsCache::default(),
            connections: self.0.connections.clone(),
            streams: self.0.streams.clone(),
            computations: self.0.computations.clone(),
            checks: self.0.checks.clone(),
            draft: Some(draft),
            record: self.0.record.clone(),
        };
        Api(Arc::new(inner), self.1.clone())
    }

    /// The same API for what somebody changes.
    fn in_the_name_of(&self, caller: &Caller) -> Api {
        Api(self.0.clone(), caller.name.as_str().into())
    }

    fn deps(&self) -> &ApiDeps {
        &self.0.deps
    }

    fn now(&self) -> model::Timestamp {
        model::Timestamp::from_unix(self.deps().seams.clock.unix_now())
    }
}
