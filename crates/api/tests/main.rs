//! All integration tests of this crate, in one program: one for each file takes minutes to link.

mod attachable;
mod attacks;
mod autopilot;
mod backup;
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
mod networks;
mod noise;
mod outcomes;
mod plan;
mod plugins;
mod secrets;
mod services;
mod streams;
mod support;
mod swarm_ca;
mod volumes;
mod watch;
mod why;
