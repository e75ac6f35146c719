//! The swarm's HTTP reverse proxy. It accepts requests on any node that runs it, and forwards each to a task of the
//! service whose route matches.
//!
//! **Owns** everything between the client and the task: load balancing, forwarding headers, middlewares and error
//! responses. [`process`] adds the control protocol and the handover of ports between proxy processes.
//!
//! **Must never** query other components for backends. The node's daemon pushes the configuration, and the proxy keeps
//! using the last one that it received.

#![forbid(unsafe_code)]

mod access;
mod access_log;
mod affinity;
mod backend;
mod backend_connection;
mod backend_stream;
mod basic_auth;
mod certificates;
mod client_activity;
mod client_body;
mod client_stream;
mod compress;
mod config;
mod connector;
mod executor;
mod failover;
mod forward;
mod forward_auth;
mod headers;
mod http2_pool;
mod keep_alive;
mod metrics;
mod middleware;
mod outcome;
mod password;
mod pool;
mod probe;
pub mod process;
mod proxy_protocol;
mod rate_limit;
mod reachability;
mod record;
mod request_scanner;
mod resolver;
mod response;
mod response_steps;
mod retry;
mod sent_head;
mod server;
mod snapshot;
mod sticky;
mod target;
mod tcp;
mod tls;
mod upload;
mod upload_budget;

pub use access_log::{AccessLogCursor, AccessLogEntry, AccessLogPage, AccessLogQuery};
pub use config::{Config, Pem, Service, ServiceDetails, TaskAddress, TaskDetails, UsersFile};
pub use probe::probe_route;
pub use server::{EntryPoint, Proxy};
