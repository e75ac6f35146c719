//! Stacks are independent: a step on one stack changes no task, backup or traffic of another, unless they share
//! something by request. The checks of names and of data cover the rest of this promise.

use crate::checks::commands::has_lost_task;
use crate::checks::status::start_visitors;
use crate::finding::{Checked, fail_finally};
use crate::snapshot::{Service, Snapshot, items, text};
use crate::swarm::Swarm;
use crate::visitors::Visitors;
use std::collections::BTreeSet;

/// The stacks that a step concerns.
pub(crate) struct Subject {
    pub(crate) stacks: Vec<String>,
    /// Whether the step's user may change the settings of volumes that the stacks share with others.
    pub(crate) is_administrator: bool,
}

/// Returns the services that the step must not disturb. A copy may expire, or give up its reservation.
fn bystanders<'a>(subject: &Subject, before: &'a Snapshot) -> Vec<&'a Service> {
    let (own, others): (Vec<_>, Vec<_>) = before.services.iter().partition(|s| subject.stacks.contains(&s.stack));
    // An operation on a volume stops all services that are linked to it by volumes.
    let mut volumes: BTreeSet<String> = own.iter().flat_map(|service| service.volumes(1)).collect();
    let shares = |service: &Service, volumes: &BTreeSet<String>| service.volumes(1).iter().any(|v| volumes.contains(v));
    let linked: Vec<_> = others.iter().filter(|service| shares(service, &volumes)).collect();
    volumes.extend(linked.into_iter().flat_map(|service| service.volumes(1)));
    let may_yield =
        |service: &Service| service.is_in_copy && (service.reservation() > 0 || before.expires_soon(&service.stack));
    let is_steady = |service: &Service| super::progress::is_complete(before, service) && !service.is_autoscaled();
    others
        .into_iter()
        .filter(|service| !may_yield(service) && !shares(service, &volumes) && is_steady(service))
        .collect()
}

pub(crate) fn check(subject: &Subject, before: &Snapshot, after: &Snapshot) -> Checked {
    let broken = |check, change: String| fail_finally(check, format!("a step on {:?} {change}", subject.stacks));
    let (old, new) = (before.configuration(), after.configuration());
    for service in bystanders(subject, before) {
        let keys = [format!("service {}", service.name), format!("the stop of {}", service.name)];
        if has_lost_task(service, before, after) || keys.iter().any(|key| old.get(key) != new.get(key)) {
            return broken("independence/tasks", format!("changed {} or stopped its task", service.name));
        }
    }
    for volume in &before.volumes {
        let name = text(&volume["Name"]);
        let owners = || before.services.iter().filter(|service| service.volumes(1).first().is_some_and(|v| v == name));
        let mut owners = owners().filter(|service| name.starts_with(&service.stack)).peekable();
        let is_foreign = owners.peek().is_some() && owners.all(|s| !subject.stacks.contains(&s.stack) && !s.is_in_copy);
        let is_shared = |now: &Snapshot| {
            let users = now.volume(name).into_iter().flat_map(|volume| items(&volume["Services"]));
            users.filter_map(|user| now.service(text(user))).any(|user| subject.stacks.contains(&user.stack))
        };
        if !is_foreign || (subject.is_administrator && (is_shared(before) || is_shared(after))) {
            continue;
        }
        let (old, new) =
            (&volume["Backup"]["Schedule"], after.volume(name).map(|volume| &volume["Backup"]["Schedule"]));
        if new != Some(old) {
            return broken("independence/backups", format!("changed the schedule of {name} from {old} to {new:?}"));
        }
    }
    Ok(())
}

/// Starts visitors of the other stacks.
pub(crate) fn visitors(subject: &Subject, before: &Snapshot, swarm: &Swarm) -> Visitors {
    start_visitors(bystanders(subject, before), None, before, swarm)
}
