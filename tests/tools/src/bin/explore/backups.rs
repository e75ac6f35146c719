//! A backup schedule comes due. It does so only once, because a backup at an arbitrary time would stop tasks during
//! other steps. Later restores and copies check the content of the backup.

use crate::checks::progress::is_complete;
use crate::commands::Context;
use crate::finding::{Checked, fail_finally};
use crate::shell::Shell;
use crate::snapshot::{Node, Service, Snapshot, items};
use serde_json::Value;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use swarmlite_tests::cluster::update_service;
use swarmlite_tests::wait;

const SCHEDULE_LABEL: &str = "swarmlite.backup.schedule";
/// The least time for the swarm to learn of the schedule before it is due.
const NOTICE_SECONDS: u64 = 15;
const TIMEOUT: Duration = Duration::from_secs(120);

/// Schedules a backup, and waits for it. Returns whether the stack has a volume whose backup has no reason to fail.
pub(crate) async fn run(context: Context<'_>, shell: &mut Shell) -> Checked<bool> {
    let Context { now, swarm, .. } = context;
    let Some(service) = context.service(|service| qualifies(service, now)) else { return Ok(false) };
    let (name, volume) = (&service.name, &service.volumes(1)[0]);
    let clock = || SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let minute = (clock() + NOTICE_SECONDS).div_ceil(60);
    let schedule = format!("{} {} * * *", minute % 60, minute / 60 % 24);
    shell.record(format!("# Set {SCHEDULE_LABEL} of {name} to `{schedule}`, and wait for that backup"));
    let api = swarm.manager(0).api();
    update_service(&api, name, |spec| spec["Labels"][SCHEDULE_LABEL] = schedule.as_str().into()).await?;
    tokio::time::sleep(Duration::from_secs((minute * 60).saturating_sub(clock()))).await;
    let is_its_backup = |operation: &&Value| {
        operation["Trigger"] == "schedule"
            && items(&operation["Volumes"]).any(|covered| covered["Name"] == **volume)
            && now.operations.iter().all(|old| old["ID"] != operation["ID"])
    };
    let last = |now: &Snapshot| now.volume(volume).map(|volume| volume["Backup"]["Last"].clone());
    let taken = wait::until_command("the scheduled backup succeeds and is listed", TIMEOUT, || async {
        let later = Snapshot::take(swarm).await?;
        let operations: Value = later.operations.iter().filter(is_its_backup).cloned().collect();
        let status = later.volume(volume).map(|volume| volume["Backup"].clone()).unwrap_or_default();
        let has_succeeded = items(&operations).any(|operation| operation["Outcome"] == "succeeded");
        let is_listed = status["Health"] == "ok" && last(&later) != last(now);
        if has_succeeded && is_listed { Ok(true) } else { Err(format!("{volume} has {status}, after {operations}")) }
    });
    taken.await.or_else(|message| fail_finally("data/scheduled-backup", message))
}

/// Returns whether a service runs with one volume, for which no other service can set a schedule.
fn qualifies(service: &Service, now: &Snapshot) -> bool {
    let [volume] = &service.volumes(1)[..] else { return false };
    volume.starts_with(&service.stack)
        && now.services.iter().all(|other| other.id == service.id || !other.volumes(1).contains(volume))
        && now.nodes.iter().all(Node::is_available)
        && now.services_of(&service.stack).all(|other| is_complete(now, other) && !other.has_broken_release())
        && service.replicas() == Some(1)
        && !(service.is_stopped() || service.is_autoscaled() || service.is_in_copy)
}
