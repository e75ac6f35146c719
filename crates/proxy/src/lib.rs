//! The swarm's HTTP proxy: requests come in on any node that has one, and go to a task of the service whose route they are for.
//!
//! **Owns** what happens to a request between its client and a task: which task gets it, what is said of the client, what is answered
//! when nobody can take it.
//!
//! **Must never** ask anybody who is there: it is told by the node's daemon, and goes on with what it was told last.

#![forbid(unsafe_code)]

mod affinity;
mod answer;
mod balancer;
mod certificates;
mod client_stream;
mod config;
mod door;
mod forward;
mod headers;
mod http2_pool;
mod judge;
mod log;
mod logins;
mod on_the_way;
mod password;
mod question;
mod rates;
mod request_target;
mod resolver;
mod server;
mod site;
mod spawn;
mod task;
mod upload;
mod ways;
mod while_there;

pub use config::{Config, Pem, Service, TaskAddress};
pub use server::{Door, Proxy};
