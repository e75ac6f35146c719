//! The swarm's HTTP proxy: requests come in on any node that has one, and go to a task of the service whose route they are for.
//!
//! **Owns** what happens to a request between its client and a task: which task gets it, what is said of the client, what is answered
//! when nobody can take it.
//!
//! **Must never** ask anybody who is there: it is told by the node's daemon, and goes on with what it was told last.

#![forbid(unsafe_code)]

mod access;
mod access_log;
mod affinity;
mod backend;
mod backend_connection;
mod backend_stream;
mod basic_auth;
mod certificates;
mod client_stream;
mod config;
mod connector;
mod executor;
mod forward;
mod forward_auth;
mod headers;
mod http2_pool;
mod middleware;
mod password;
mod proxy_protocol;
mod rate_limit;
mod request_scanner;
mod resolver;
mod response;
mod server;
mod snapshot;
mod target;
mod upload;

pub use config::{Config, Pem, Service, TaskAddress};
pub use server::{EntryPoint, Proxy};
