//! All integration tests of this crate in one binary, because linking a binary for each file takes minutes.

mod adoption;
mod agent;
mod attach;
mod collector;
mod common;
mod containers;
mod disks;
mod docker;
mod docker_networks;
mod docker_plugins;
mod docker_secrets;
mod exec;
mod existing_data;
mod faulty_engines;
mod kept_volumes;
mod logs;
mod plugins;
mod prune;
mod restarts;
mod secrets;
mod start_faults;
mod transfers;
mod volume_calls;
mod volumes;
