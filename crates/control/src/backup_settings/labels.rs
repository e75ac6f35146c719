//! Parses the backup labels of services and of the swarm.

use super::location::check_location;
use model::{BackupRetention, ClusterSpec, DependencyName, Schedule, ServiceSpec, TimeZoneName, Timestamp};
use model::{DataSource, Service};
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;
use store::Snapshot;

/// The service label with the cron schedule of the backups.
pub const SCHEDULE_LABEL: &str = labels::BACKUP_SCHEDULE;
/// The service label with the time zone of the schedule.
pub const TIMEZONE_LABEL: &str = labels::BACKUP_TIMEZONE;
/// The service label with the retention policy.
pub const KEEP_LABEL: &str = labels::BACKUP_KEEP;
/// The service label with the backup method: `freeze`, `stop`, `command` or `live`.
pub const METHOD_LABEL: &str = labels::BACKUP_METHOD;
/// The service label with the command that runs before each backup.
pub const COMMAND_LABEL: &str = labels::BACKUP_COMMAND;
/// The service label with the mounts that need no backup.
pub const EXCLUDE_LABEL: &str = labels::BACKUP_EXCLUDE;
/// The service label with the cron schedule of the restore drills.
pub const VERIFY_LABEL: &str = labels::BACKUP_VERIFY;
/// The service label with the command that replaces the health check in a restore drill.
pub const VERIFY_COMMAND_LABEL: &str = labels::BACKUP_VERIFY_COMMAND;
/// The service label with the time that the container of a restore drill has to pass its test.
pub const VERIFY_TIMEOUT_LABEL: &str = labels::BACKUP_VERIFY_TIMEOUT;
/// The labels of restore drills.
pub const DRILL_LABELS: [&str; 3] = [VERIFY_LABEL, VERIFY_COMMAND_LABEL, VERIFY_TIMEOUT_LABEL];
/// The service label that sets how long a node must be lost before its volumes are restored elsewhere.
pub const RESTORE_AFTER_LABEL: &str = labels::VOLUME_RESTORE_AFTER;
/// The labels that [`ServiceBackup::from_labels`] reads.
pub const SERVICE_LABELS: [&str; 10] = [
    SCHEDULE_LABEL,
    EXCLUDE_LABEL,
    TIMEZONE_LABEL,
    KEEP_LABEL,
    METHOD_LABEL,
    COMMAND_LABEL,
    VERIFY_LABEL,
    VERIFY_COMMAND_LABEL,
    VERIFY_TIMEOUT_LABEL,
    RESTORE_AFTER_LABEL,
];

/// The swarm label with the location of the repository.
pub const REPOSITORY_LABEL: &str = labels::POLICY_BACKUP_REPOSITORY;
/// The swarm label with the name of the secret that holds the repository's credentials.
pub const SECRET_LABEL: &str = labels::POLICY_BACKUP_SECRET;
/// The swarm label with the cron schedule, in UTC, for backing up the swarm's state.
pub const STATE_SCHEDULE_LABEL: &str = labels::POLICY_BACKUP_SCHEDULE;
/// The swarm label with the retention policy for the backups of the swarm's state.
pub const STATE_KEEP_LABEL: &str = labels::POLICY_BACKUP_KEEP;
/// The swarm label with the cron schedule, in UTC, for checking the repository.
pub const CHECK_LABEL: &str = labels::POLICY_BACKUP_CHECK;
/// The swarm label with the cron schedule, in UTC, for the volumes of services without their own.
pub const VOLUMES_LABEL: &str = labels::POLICY_BACKUP_VOLUMES;
/// The swarm label that includes the host paths of Compose services in backups.
pub const HOST_PATHS_LABEL: &str = labels::POLICY_BACKUP_HOST_PATHS;
/// The labels that [`SwarmBackup::from_labels`] reads.
pub const SWARM_LABELS: [&str; 7] = [
    REPOSITORY_LABEL,
    SECRET_LABEL,
    STATE_SCHEDULE_LABEL,
    STATE_KEEP_LABEL,
    CHECK_LABEL,
    VOLUMES_LABEL,
    HOST_PATHS_LABEL,
];
/// The value of [`SCHEDULE_LABEL`] that opts out of the swarm's default schedule.
const NO_SCHEDULE: &str = "off";

/// The retention policy that applies if no label sets one.
pub const DEFAULT_RETENTION: BackupRetention =
    BackupRetention { last: 3, hourly: 0, daily: 7, weekly: 4, monthly: 6, yearly: 0 };
/// The default of [`RESTORE_AFTER_LABEL`].
pub const RESTORE_AFTER_DEFAULT: Duration = Duration::from_secs(300);

/// The prefix of the service labels that configure backups.
const SERVICE_PREFIX: &str = labels::BACKUP_PREFIX;
/// The command that configures a repository, for messages.
pub const REPOSITORY_REMEDY: &str = "run `swarmlite backup setup REPOSITORY`";

/// The maximum length of a backup command. Each backup operation stores a copy of it.
const COMMAND_BYTES_MAX: usize = 4096;
/// The default of [`VERIFY_TIMEOUT_LABEL`].
const VERIFY_TIMEOUT_DEFAULT: Duration = Duration::from_mins(5);
/// The maximum of [`VERIFY_TIMEOUT_LABEL`]. Other drills wait meanwhile.
const VERIFY_TIMEOUT_MAX: Duration = Duration::from_hours(1);
/// Error messages quote at most this many characters of an invalid label.
const SHOWN_CHARS_MAX: usize = 64;

type Labels = BTreeMap<String, String>;

/// The times at which backups start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupSchedule {
    /// The cron expression.
    pub schedule: Schedule,
    /// The time zone in which the expression is evaluated.
    pub timezone: TimeZoneName,
}

/// The value of [`METHOD_LABEL`] for a service without a backup command. If services share a volume, the last of these
/// that one of them has applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum MethodChoice {
    /// The swarm's default.
    Default,
    /// [`model::BackupMethod::Freeze`].
    Freeze,
    /// [`model::BackupMethod::Stop`].
    Stop,
    /// [`model::BackupMethod::Live`].
    Live,
}

/// The backup settings of a service. They apply to all its pinned volumes (local volumes that tie a task to a node).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceBackup {
    /// The service's own schedule. [`super::schedule_of`] returns the one in effect.
    pub schedule: Option<BackupSchedule>,
    /// The backups to keep.
    pub retention: BackupRetention,
    /// The command to run in the task's container before the volume is copied. The task keeps running.
    pub command: Option<String>,
    /// The method, if there is no command.
    pub method: MethodChoice,
    /// How long a node must be lost before the policy [`model::OnNodeLoss::Restore`] restores the volumes elsewhere.
    pub restore_after: Duration,
    /// The settings of restore drills.
    pub drill: DrillSettings,
}

/// The settings of a service's restore drills.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DrillSettings {
    /// The schedule, or `None` if drills run only on request.
    pub schedule: Option<BackupSchedule>,
    /// The shell command that replaces the health check.
    pub command: Option<String>,
    /// The time that the container has to pass its test.
    pub timeout: Duration,
}

/// The backup settings of the swarm.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SwarmBackup {
    /// The location of the repository, in restic's syntax.
    pub location: String,
    /// The name of the secret with the credentials.
    pub secret: String,
    /// The schedule of the backups of the swarm's state.
    pub schedule: Option<BackupSchedule>,
    /// The default schedule of the volumes' backups.
    pub volumes: Option<BackupSchedule>,
    /// The schedule of the checks of the repository.
    pub check: Option<BackupSchedule>,
    /// Whether backups include the writable host paths of Compose services.
    pub includes_host_paths: bool,
    /// The retention policy for the backups of the swarm's state.
    pub retention: BackupRetention,
}

// === impl BackupSchedule ===

impl BackupSchedule {
    /// Returns the first scheduled time after `after`, or `None` if there is none.
    pub fn next_after(&self, after: Timestamp) -> Option<Timestamp> {
        self.schedule.next_after(after, &self.timezone)
    }

    /// Returns the text that identifies this schedule in [`model::BackupStatus::schedule`].
    pub fn key(&self) -> String {
        format!("{} {}", self.schedule, self.timezone)
    }
}

// === impl ServiceBackup ===

impl ServiceBackup {
    /// Returns the settings in effect, or `None` if they are invalid. No backup or restore then starts automatically.
    pub fn of(spec: &ServiceSpec) -> Option<ServiceBackup> {
        ServiceBackup::from_labels(&spec.labels).ok()
    }

    /// Returns the settings for an operation, which fails with the error if they are invalid.
    pub fn read(spec: &ServiceSpec) -> Result<ServiceBackup, String> {
        ServiceBackup::from_labels(&spec.labels).map_err(|error| format!("service {}: {error}", spec.name))
    }

    /// Returns true if the service has backup settings, even invalid ones. The restore delay and exclusions do not count.
    pub fn is_requested(spec: &ServiceSpec) -> bool {
        spec.labels.keys().any(|label| label.starts_with(SERVICE_PREFIX) && label != EXCLUDE_LABEL)
    }

    /// Returns true if the service's label excludes this data. An entry is the source or the target of a mount, and can
    /// omit the stack's prefix from the name of a volume.
    pub fn excludes(service: &Service, data: &DataSource) -> bool {
        let Some(list) = get(&service.spec.labels, EXCLUDE_LABEL) else { return false };
        let stack = service.spec.labels.get(model::STACK_LABEL).map_or("", String::as_str);
        list.split(',').map(str::trim).any(|entry| {
            let is_entry = |path: &str| Path::new(path) == Path::new(entry);
            let mounted = service.spec.task.mounts().iter().find(|mount| is_entry(&mount.target));
            mounted.and_then(model::Mount::data_source).as_ref() == Some(data)
                || match data {
                    DataSource::Bind(path) | DataSource::Anonymous(path) => is_entry(path),
                    DataSource::Volume(name) => {
                        [entry, &format!("{stack}_{entry}")].contains(&name.as_str())
                            || service.kept_volumes().any(|(path, kept)| kept == name && is_entry(path))
                    }
                }
        })
    }

    /// Returns the schedule as the user wrote it, even an invalid one.
    pub fn requested_schedule(spec: &ServiceSpec) -> Option<&str> {
        own_schedule(&spec.labels)
    }

    /// Returns true if the service has opted out of the swarm's default schedule.
    pub fn is_opted_out(spec: &ServiceSpec) -> bool {
        get(&spec.labels, SCHEDULE_LABEL) == Some(NO_SCHEDULE)
    }

    /// Returns the restore delay as the user wrote it, or the default, for messages.
    pub fn restore_after_text(spec: &ServiceSpec) -> String {
        let default = || format!("{}m", RESTORE_AFTER_DEFAULT.as_secs() / 60);
        spec.labels.get(RESTORE_AFTER_LABEL).cloned().unwrap_or_else(default)
    }

    /// Reads the settings from a service's labels.
    ///
    /// # Errors
    /// Fails with a message for the user if a backup label is unknown, invalid, or contradicts another one.
    pub fn from_labels(labels: &BTreeMap<String, String>) -> Result<ServiceBackup, String> {
        check_known(labels)?;
        let schedule = own_schedule(labels);
        if !labels.contains_key(SCHEDULE_LABEL)
            && labels.contains_key(TIMEZONE_LABEL)
            && !labels.contains_key(VERIFY_LABEL)
        {
            return Err(format!(
                "the service label {TIMEZONE_LABEL} requires a schedule: also set {SCHEDULE_LABEL}, or remove the time zone label"
            ));
        }
        let timezone = get(labels, TIMEZONE_LABEL).unwrap_or("UTC");
        let schedule = schedule.map(|text| parse_schedule("service", SCHEDULE_LABEL, text, timezone)).transpose()?;
        let (command, method) = parse_method(labels)?;
        let restore_after = get(labels, RESTORE_AFTER_LABEL).map_or(Ok(RESTORE_AFTER_DEFAULT), |text| {
            parse_duration(text)
                .ok_or_else(|| invalid("service", RESTORE_AFTER_LABEL, text, "a duration such as 90s or 1h30m"))
        })?;
        Ok(ServiceBackup {
            schedule,
            retention: retention("service", KEEP_LABEL, labels)?,
            command,
            method,
            restore_after,
            drill: parse_drill(labels, timezone)?,
        })
    }
}

fn own_schedule(labels: &Labels) -> Option<&str> {
    get(labels, SCHEDULE_LABEL).filter(|text| *text != NO_SCHEDULE)
}

/// Rejects the first label that starts with [`SERVICE_PREFIX`] but is not a setting.
fn check_known(labels: &Labels) -> Result<(), String> {
    let names = labels.range(SERVICE_PREFIX.to_owned()..).map_while(|(label, _)| label.strip_prefix(SERVICE_PREFIX));
    let known = || SERVICE_LABELS.iter().filter_map(|label| label.strip_prefix(SERVICE_PREFIX));
    let Some(unknown) = names.into_iter().find(|name| !known().any(|known| known == *name)) else { return Ok(()) };
    let unknown: String = unknown.chars().take(SHOWN_CHARS_MAX).collect();
    let intended = match unknown.as_str() {
        "cron" => Some("schedule"),
        "retention" => Some("keep"),
        "mode" => Some("method"),
        other => known().find(|known| known.get(..2) == other.get(..2)),
    };
    let suggestion = intended.map(|name| format!(" (did you mean {SERVICE_PREFIX}{name}?)")).unwrap_or_default();
    Err(format!(
        "unknown service label {SERVICE_PREFIX}{unknown}{suggestion}: the supported names after {SERVICE_PREFIX} are {}",
        known().collect::<Vec<_>>().join(", ")
    ))
}

fn parse_drill(labels: &Labels, timezone: &str) -> Result<DrillSettings, String> {
    let schedule = get(labels, VERIFY_LABEL).map(|text| parse_schedule("service", VERIFY_LABEL, text, timezone));
    let timeout = get(labels, VERIFY_TIMEOUT_LABEL).map_or(Ok(VERIFY_TIMEOUT_DEFAULT), |text| {
        let timeout = parse_duration(text).filter(|time| (Duration::from_secs(1)..=VERIFY_TIMEOUT_MAX).contains(time));
        timeout.ok_or_else(|| invalid("service", VERIFY_TIMEOUT_LABEL, text, "a duration from 1s to 1h"))
    })?;
    let command = shell_command(labels, VERIFY_COMMAND_LABEL)?.map(str::to_owned);
    Ok(DrillSettings { schedule: schedule.transpose()?, command, timeout })
}

fn shell_command<'a>(labels: &'a Labels, label: &str) -> Result<Option<&'a str>, String> {
    let command = get(labels, label);
    if command.is_some_and(|text| text.is_empty() || text.len() > COMMAND_BYTES_MAX || text.contains('\0')) {
        return Err(format!(
            "invalid service label {label}: expected a shell command of 1 to {COMMAND_BYTES_MAX} bytes"
        ));
    }
    Ok(command)
}

/// Returns the command and the method.
fn parse_method(labels: &Labels) -> Result<(Option<String>, MethodChoice), String> {
    match (get(labels, METHOD_LABEL), shell_command(labels, COMMAND_LABEL)?) {
        (None, None) => Ok((None, MethodChoice::Default)),
        (Some("freeze"), None) => Ok((None, MethodChoice::Freeze)),
        (Some("stop"), None) => Ok((None, MethodChoice::Stop)),
        (Some("live"), None) => Ok((None, MethodChoice::Live)),
        (None | Some("command"), Some(command)) => Ok((Some(command.to_owned()), MethodChoice::Default)),
        (Some("command"), None) => {
            Err(format!("the backup method `command` requires a command: also set the service label {COMMAND_LABEL}"))
        }
        (Some(method @ ("freeze" | "stop" | "live")), Some(_)) => Err(format!(
            "the backup method {method} runs no command: remove the service label {METHOD_LABEL} or {COMMAND_LABEL}"
        )),
        (Some(other), _) => Err(invalid("service", METHOD_LABEL, other, "freeze, stop, command or live")),
    }
}

// === impl SwarmBackup ===

impl SwarmBackup {
    /// Reads the settings from the swarm's labels. Returns `None` if the swarm has no repository.
    ///
    /// # Errors
    /// Fails with a message for the user if a label is invalid, or requires another one that is missing.
    pub fn from_labels(labels: &BTreeMap<String, String>) -> Result<Option<SwarmBackup>, String> {
        let Some(location) = get(labels, REPOSITORY_LABEL) else {
            // The choice for host paths causes nothing by itself, so it can outlast the repository.
            return match SWARM_LABELS
                .into_iter()
                .find(|label| *label != HOST_PATHS_LABEL && labels.contains_key(*label))
            {
                None => Ok(None),
                Some(label) => Err(format!(
                    "the swarm label {label} requires a repository: add `--policy backup-repository=LOCATION`, or \
                     remove the label with `--policy {}=`",
                    label.trim_start_matches(labels::POLICY_PREFIX)
                )),
            };
        };
        check_location(location).map_err(|reason| format!("invalid swarm label {REPOSITORY_LABEL}: {reason}"))?;
        let secret = get(labels, SECRET_LABEL).ok_or_else(|| {
            format!(
                "the backup repository requires credentials: create a secret with a line RESTIC_PASSWORD=…, and name it \
                 in the same command with `--policy backup-secret=SECRET` (the swarm label {SECRET_LABEL})"
            )
        })?;
        if secret.parse::<DependencyName>().is_err() {
            // Do not quote the value: the user may have entered the credentials instead of the secret's name.
            return Err(format!("invalid swarm label {SECRET_LABEL}: expected the name of a secret"));
        }
        let schedule = |label| get(labels, label).map(|text| parse_schedule("swarm", label, text, "UTC")).transpose();
        Ok(Some(SwarmBackup {
            location: location.to_owned(),
            secret: secret.to_owned(),
            schedule: schedule(STATE_SCHEDULE_LABEL)?,
            volumes: schedule(VOLUMES_LABEL)?,
            check: schedule(CHECK_LABEL)?,
            includes_host_paths: match get(labels, HOST_PATHS_LABEL) {
                None | Some("off") => false,
                Some("on") => true,
                Some(other) => return Err(invalid("swarm", HOST_PATHS_LABEL, other, "on or off")),
            },
            retention: retention("swarm", STATE_KEEP_LABEL, labels)?,
        }))
    }

    /// Returns the settings in effect, or `None` if the swarm has no valid repository setting.
    pub fn of(snapshot: &Snapshot) -> Option<SwarmBackup> {
        SwarmBackup::read(snapshot).ok().flatten()
    }

    /// Returns the settings for an operation. A rehearsal has no schedules.
    ///
    /// # Errors
    /// Fails if they are invalid.
    pub fn read(snapshot: &Snapshot) -> Result<Option<SwarmBackup>, String> {
        let Some(cluster) = snapshot.cluster() else { return Ok(None) };
        let settings = SwarmBackup::from_labels(&cluster.spec.labels)?;
        Ok(settings.map(|own| match cluster.is_rehearsal {
            true => SwarmBackup { schedule: None, volumes: None, check: None, ..own },
            false => own,
        }))
    }

    /// Returns the repository's location as the user wrote it, even an invalid one.
    pub fn requested_location(spec: &ClusterSpec) -> Option<&str> {
        spec.labels.get(REPOSITORY_LABEL).map(String::as_str)
    }
}

// === Values ===

fn get<'a>(labels: &'a Labels, label: &str) -> Option<&'a str> {
    labels.get(label).map(|text| text.trim())
}

/// Returns the error for a label whose value is not as `expected`. `kind` is the kind of object that has the label.
fn invalid(kind: &str, label: &str, text: &str, expected: &str) -> String {
    let shown: String = text.chars().take(SHOWN_CHARS_MAX).collect();
    format!("invalid value {shown:?} for the {kind} label {label}: expected {expected}")
}

fn parse_schedule(kind: &str, label: &str, text: &str, timezone: &str) -> Result<BackupSchedule, String> {
    Ok(BackupSchedule {
        schedule: text.parse().map_err(|error| format!("invalid {kind} label {label}: {error}"))?,
        timezone: timezone.parse().map_err(|error| format!("invalid {kind} label {TIMEZONE_LABEL}: {error}"))?,
    })
}

fn retention(kind: &str, label: &str, labels: &Labels) -> Result<BackupRetention, String> {
    let expected = "all, or a list such as last=3,daily=7 that keeps at least one backup; the periods are last, hourly, \
                    daily, weekly, monthly and yearly";
    get(labels, label)
        .map_or(Ok(DEFAULT_RETENTION), |text| parse_retention(text).ok_or_else(|| invalid(kind, label, text, expected)))
}

fn parse_retention(text: &str) -> Option<BackupRetention> {
    let mut retention = BackupRetention::default();
    if text == "all" {
        return Some(retention);
    }
    for item in text.split(',') {
        let (period, count) = item.split_once('=')?;
        let field = match period.trim() {
            "last" => &mut retention.last,
            "hourly" => &mut retention.hourly,
            "daily" => &mut retention.daily,
            "weekly" => &mut retention.weekly,
            "monthly" => &mut retention.monthly,
            "yearly" => &mut retention.yearly,
            _ => return None,
        };
        if std::mem::replace(field, count.trim().parse().ok()?) != 0 {
            return None;
        }
    }
    // Internally, a policy of only zeros means "keep all". Reject input such as `last=0`, which looks like "keep none"
    // but would keep every backup.
    (retention != BackupRetention::default()).then_some(retention)
}

/// Parses a positive duration in Go's format, such as `90s`, `1.5h` or `1h30m`.
pub(crate) fn parse_duration(text: &str) -> Option<Duration> {
    text::parse_duration(text).filter(|duration| !duration.is_zero())
}
