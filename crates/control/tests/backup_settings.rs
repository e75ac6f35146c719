//! Tests the parsing of backup labels and of the backup secret.
use model::BackupRetention;
use std::collections::BTreeMap;
use std::time::Duration;
use swarmlite_control::backup_settings::*;

fn labels(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs.iter().map(|(label, value)| ((*label).to_owned(), (*value).to_owned())).collect()
}

#[test]
fn service_labels_are_parsed() {
    let default = ServiceBackup::from_labels(&labels(&[("team", "core")])).unwrap();
    assert_eq!((default.schedule, default.retention, default.method), (None, DEFAULT_RETENTION, MethodChoice::Default));
    let settings = ServiceBackup::from_labels(&labels(&[
        (SCHEDULE_LABEL, "0 3 * * *"),
        (TIMEZONE_LABEL, "Europe/Zurich"),
        (KEEP_LABEL, "last=2, yearly=1"),
        (COMMAND_LABEL, "pg_dump -f /data/dump"),
        (RESTORE_AFTER_LABEL, "1h30m"),
    ]))
    .unwrap();
    assert_eq!(settings.schedule.unwrap().key(), "0 3 * * * Europe/Zurich");
    assert_eq!(settings.retention, BackupRetention { last: 2, yearly: 1, ..BackupRetention::default() });
    assert_eq!(settings.command.as_deref(), Some("pg_dump -f /data/dump"));
    assert_eq!(settings.restore_after, Duration::from_secs(5400));
}

#[test]
fn invalid_stored_settings_are_requested_but_not_in_effect() {
    let mut spec = model::testing::service("db").spec;
    spec.labels = labels(&[(SCHEDULE_LABEL, " 0 3 * * * ")]);
    assert!(ServiceBackup::of(&spec).is_some());
    spec.labels.insert(KEEP_LABEL.into(), "some".into());
    assert_eq!(ServiceBackup::of(&spec), None);
    assert_eq!(ServiceBackup::requested_schedule(&spec), Some("0 3 * * *"));
}

#[test]
fn invalid_service_labels_are_rejected() {
    for (label, value, error) in [
        ("swarmlite.backup.scedule", "@daily", "did you mean swarmlite.backup.schedule?"),
        ("swarmlite.backup.é", "", "unknown service label"),
        (SCHEDULE_LABEL, "often", "invalid service label"),
        (TIMEZONE_LABEL, "UTC", "requires a schedule"),
        (KEEP_LABEL, "last=0", "at least one backup"),
        (KEEP_LABEL, "last=1,last=2", "expected all"),
        (METHOD_LABEL, "command", "requires a command"),
        (METHOD_LABEL, "pause", "freeze, stop, command or live"),
        (COMMAND_LABEL, " ", "a shell command"),
        (RESTORE_AFTER_LABEL, "5", "a duration"),
        (RESTORE_AFTER_LABEL, "99999999999999999999999h", "a duration"),
    ] {
        let message = ServiceBackup::from_labels(&labels(&[(label, value)])).unwrap_err();
        assert!(message.contains(error), "{label}={value}: {message}");
    }
}

#[test]
fn repository_locations_are_validated() {
    let read = |location| SwarmBackup::from_labels(&labels(&[(REPOSITORY_LABEL, location), (SECRET_LABEL, "backup")]));
    for location in ["/mnt/backups", "s3:https://s3.example:9000/b", "sftp:me@host:/b", "sftp://me@[::1]:2222//b"] {
        assert_eq!(read(location).unwrap().unwrap().location, location);
    }
    for location in ["", "/", "backups", "rclone:x:y", "s3:host", "sftp:-F:/b", "sftp:host", "/a\nb"] {
        assert!(read(location).is_err(), "{location}");
    }
    for location in ["s3:https://key:hun/ter2@host/b", "sftp://me:hunter2@host/b"] {
        let message = read(location).unwrap_err();
        assert!(message.contains("must not contain credentials") && !message.contains("ter2"), "{message}");
    }
    assert_eq!(SwarmBackup::from_labels(&labels(&[])), Ok(None));
    assert!(SwarmBackup::from_labels(&labels(&[(REPOSITORY_LABEL, "/b")])).unwrap_err().contains("backup-secret"));
}

#[test]
fn secret_is_parsed_as_an_env_file() {
    let data = "\u{feff}# S3\r\nexport RESTIC_PASSWORD = a#b$c= \r\nAWS_ACCESS_KEY_ID='id' # comment\r\n\r\n\
                SSH_PRIVATE_KEY=\"one\r\ntwo\"\r\nSWARM_BACKUP_KEY=SWMBAK-1-x";
    let credentials = Credentials::parse("/b", data.as_bytes()).unwrap();
    assert!(!format!("{credentials:?}").contains("SWMBAK"));
    let Credentials { repository, state_key } = credentials;
    assert_eq!((repository.password.as_str(), repository.ssh_key.as_deref()), ("a#b$c=", Some("one\ntwo\n")));
    assert_eq!(repository.environment, labels(&[("AWS_ACCESS_KEY_ID", "id")]));
    assert_eq!(state_key.as_deref(), Some("SWMBAK-1-x"));
}

#[test]
fn errors_never_repeat_the_secret() {
    let too_long = format!("RESTIC_PASSWORD=x\nAWS_SESSION_TOKEN={}", "hunter2".repeat(10_000));
    for (data, error) in [
        (too_long.as_str(), "is longer than 65536 bytes"),
        ("hunter2", "line 1 is not of the form KEY=VALUE"),
        ("RESTIC_PASSWORD=x\nhunter2==", "line 2 has an unknown key"),
        ("RESTIC_PASSWORD=\"hunter2", "no closing quote"),
        ("RESTIC_PASSWORD='x'hunter2", "after its closing quote"),
        ("RESTIC_PASSWORD=x\nRESTIC_PASSWORD=hunter2", "a second time"),
        ("RESTIC_PASSWORD=\nAWS_SESSION_TOKEN=hunter2", "has no RESTIC_PASSWORD"),
        ("RESTIC_PASSWORD=x\nSWARM_BACKUP_KEY=hunter2", "must be a backup key"),
    ] {
        let message = Credentials::parse("/b", data.as_bytes()).unwrap_err();
        assert!(message.contains(error) && !message.contains("hunter2"), "{message}");
    }
}

/// The API rejects a label in these lists while a manager runs a release that would ignore it.
#[test]
fn lists_of_backup_and_alert_labels_have_every_declared_label() {
    use swarmlite_control::{alert_settings, backup_settings};
    for (prefix, list) in [
        (::labels::BACKUP_PREFIX, backup_settings::SERVICE_LABELS.as_slice()),
        (::labels::BACKUP_VERIFY, &backup_settings::DRILL_LABELS),
        ("swarmlite.policy.backup-", &backup_settings::SWARM_LABELS),
        ("swarmlite.alert.", &alert_settings::LABELS),
    ] {
        let declared: Vec<&str> =
            ::labels::all().map(|label| label.name).filter(|name| name.starts_with(prefix)).collect();
        assert!(!declared.is_empty() && declared.iter().all(|name| list.contains(name)), "{declared:?} in {list:?}");
    }
}
