//! Conversion between Docker's JSON and the model, and the validation of requests.
//!
//! **Owns** the checks that the API applies to a request, and Docker's messages for them. The CLI runs the same checks
//! without a daemon ([`validate`], [`import`]), and reads Traefik's certificates with [`traefik`].
//!
//! **Must never** do I/O, or depend on a crate that only the daemon needs.

#![forbid(unsafe_code)]

pub mod access;
mod acme_settings;
mod alert_settings;
mod allow_from;

mod backup_settings;
pub mod backup_setup;
pub mod body_size;
mod cluster;
mod container_in;
mod diagnosis;
mod dry_run;
pub mod import;
mod labels;
pub mod lookup;
pub mod mask;
mod mount;
mod network;
mod node;
mod placement;
mod plugin;
mod policy;
mod ports;
mod privileges;
mod raft_view;
pub mod registry_auth;
pub mod rejection;
pub mod rollout;
mod route_dns;
mod secret;
pub mod secrets;
mod service_in;
mod service_out;
mod stack_copy;
mod standby;
pub mod status;
mod task;
mod templates;
pub mod traefik;
pub mod validate;
mod volume;
mod watch;

pub use acme_settings::{check_acme_secret, check_acme_settings};
pub use alert_settings::{check_alert_secret, check_alert_settings};
pub use backup_settings::{check_backup_secret, check_swarm_settings};
pub use cluster::{addr_pools, apply_swarm_spec, cluster_info, subnet_size, swarm};
pub use diagnosis::{diagnosis, network_path};
pub use dry_run::dry_run_report;
pub use labels::check_update_label;
pub use network::{ignored_attachment_options, ignored_options, network, network_spec, predefined};
pub use node::{availability, node, node_in, node_spec};
pub use plugin::matches_runtime;
pub use ports::{port, port_exposure_warning, reconcile_update};
pub use raft_view::{ManagerView, RaftView, Reachability};
pub use route_dns::{check_public_addresses, check_route_dns_settings};
pub use secret::{dependency, templating};
pub use service_in::{asks_for_separate_copies, service_spec};
pub use service_out::{insert_defaults, service};
pub use stack_copy::{stack_copy, stack_copy_request};
pub use standby::DesiredStates;
pub use task::task;
pub use volume::{
    CopySizes, backup_point, drill_summary, newest_first, node_with_hostname, operation_node, outcome, recorded_nodes,
    swarm_volume, volume_backup, volume_operation,
};
pub use watch::{ChangeSet, ReportedHealth, watch_update};

use docker_api::{GoTime, ObjectVersion};
use model::Timestamp;

/// Converts a timestamp.
pub fn time(t: Timestamp) -> GoTime {
    GoTime::from_unix_ns(t.0)
}

fn version(index: u64) -> ObjectVersion {
    ObjectVersion { index }
}
