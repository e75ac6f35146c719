//! Operations tests: usage metrics, autoscaling, deployments, canaries, alerts and recovery, on hosts with their own
//! engines.

#![allow(clippy::disallowed_methods)] // uses real processes and time

#[path = "operations/alerts.rs"]
mod alerts;
#[path = "operations/autoscale.rs"]
mod autoscale;
#[path = "operations/canary.rs"]
mod canary;
#[path = "operations/compose/mod.rs"]
mod compose;
#[path = "operations/deploy.rs"]
mod deploy;
#[path = "operations/deploy_servers.rs"]
mod deploy_servers;
#[path = "operations/maintenance.rs"]
mod maintenance;
#[path = "operations/reboot.rs"]
mod reboot;
#[path = "operations/recover.rs"]
mod recover;
#[path = "operations/support.rs"]
mod support;
#[path = "operations/usage.rs"]
mod usage;
