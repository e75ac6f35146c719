//! All integration tests of this crate, in one program: one for each file takes minutes to link.

mod attachable;
mod attacks;
mod autopilot;
mod backup;
mod certificates;
mod cluster;
mod connections;
mod credentials;
mod docker_cli;
mod engine;
mod exec;
mod extensions;
mod fields;
mod http;
mod lock;
#[path = "support/log.rs"]
mod log;
mod modes;
mod network_check;
mod network_inspect;
mod network_options;
mod networks;
mod noise;
mod outcomes;
mod plan;
mod plugins;
mod route_health;
mod secrets;
mod services;
mod streams;
mod strict_fields;
mod support;
mod swarm_ca;
mod validate;
mod watch;
mod why;
