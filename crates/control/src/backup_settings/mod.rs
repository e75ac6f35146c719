//! The backup settings of services and of the swarm, and the credentials for the backup repository.
//!
//! The settings are stored only in labels, because an older manager that rewrites an object keeps its labels but drops
//! unknown fields. The API validates the labels with the same functions that the leader uses to read them.

mod credentials;
pub(crate) mod env_file;
mod labels;
mod location;
mod recovery_file;
mod schedule;

pub use credentials::{Credentials, credentials, require_writable, secret_version};
pub use labels::{
    BackupSchedule, CHECK_LABEL, COMMAND_LABEL, DEFAULT_RETENTION, KEEP_LABEL, METHOD_LABEL, REPOSITORY_LABEL,
    RESTORE_AFTER_DEFAULT, RESTORE_AFTER_LABEL, SCHEDULE_LABEL, SECRET_LABEL, SERVICE_LABELS, STATE_KEEP_LABEL,
    STATE_SCHEDULE_LABEL, SWARM_LABELS, ServiceBackup, SwarmBackup, TIMEZONE_LABEL,
};
pub use labels::{DRILL_LABELS, DrillSettings, VERIFY_COMMAND_LABEL, VERIFY_LABEL, VERIFY_TIMEOUT_LABEL};

pub(crate) use labels::parse_duration;
pub use labels::{EXCLUDE_LABEL, HOST_PATHS_LABEL, MethodChoice, REPOSITORY_REMEDY, VOLUMES_LABEL};
pub use recovery_file::{RecoveryFile, assignment};
pub use schedule::{schedule_of, schedules_of, schedules_of_volume};
