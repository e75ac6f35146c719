//! Conversion between Docker's JSON and the model.

mod acme_settings;
mod alert_settings;
mod allow_from;
mod backup_settings;
mod cluster;
mod container_in;
mod diagnosis;
mod dry_run;
mod labels;
mod mount;
mod network;
mod node;
mod placement;
mod plugin;
mod policy;
mod ports;
mod privileges;
mod secret;
mod service_in;
mod service_out;
mod standby;
mod task;
mod templates;
mod versions;
mod volume;
mod watch;

pub(crate) use acme_settings::{check_acme_secret, check_acme_settings};
pub(crate) use alert_settings::{check_alert_secret, check_alert_settings};
pub(crate) use backup_settings::{check_backup_secret, check_swarm_settings};
pub(crate) use cluster::{apply_swarm_spec, cluster_info, swarm};
pub(crate) use diagnosis::{diagnosis, network_path};
pub(crate) use dry_run::dry_run_report;
pub(crate) use labels::check_update_label;
pub(crate) use network::{ignored_attachment_options, ignored_options, network, network_spec, predefined};
pub(crate) use node::{availability, node, node_in, node_spec};
pub(crate) use plugin::matches_runtime;
pub(crate) use ports::{port, port_exposure_warning, reconcile_update};
pub(crate) use secret::{dependency, templating};
pub(crate) use service_in::service_spec;
pub(crate) use service_out::{insert_defaults, service};
pub(crate) use standby::DesiredStates;
pub(crate) use task::task;
pub(crate) use versions::adjust_for_version;
pub(crate) use volume::{
    CopySizes, newest_first, node_with_hostname, operation_node, outcome, recorded_nodes, swarm_volume, volume_backup,
    volume_operation,
};
pub(crate) use watch::{ChangeSet, watch_update};

use docker_api::{GoTime, ObjectVersion};
use model::Timestamp;

pub(crate) fn time(t: Timestamp) -> GoTime {
    GoTime::from_unix_ns(t.0)
}

fn version(index: u64) -> ObjectVersion {
    ObjectVersion { index }
}
