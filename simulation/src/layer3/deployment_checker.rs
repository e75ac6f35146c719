//! Checks in every committed state that the deployed stack is on one release, and that its outcomes are true.

use super::deployment_user::{
    CRASHING_IMAGE, DATABASE, FAILING_SITE_IMAGE, OBJECTS, RELEASE_PREFIX, STACK, UNHEALTHY_IMAGE, WEB,
};
use super::workload_coverage::WorkloadEvent;
use crate::event;
use control::change::stop::services_of;
use invariants::Violation;
use model::{PayloadId, RolloutState, StackRollouts, TaskSpec, TaskState};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use store::{Kind, Snapshot};

const INVARIANT: &str = "one-version";

#[derive(Default)]
pub(super) struct DeploymentChecker {
    /// The log index of the last checked state.
    index: u64,
    previous: Arc<StackRollouts>,
    /// The release that each version deployed.
    releases: BTreeMap<u64, u64>,
    /// The versions that cannot work.
    bad_versions: BTreeSet<u64>,
    /// The objects that outcomes have named as kept since the last success, each with its release at that time. A later
    /// rollback returns to a state that includes them.
    kept: BTreeSet<(&'static str, u64)>,
    /// The same since the start. A user's rollback can return to such a state at any time.
    ever_kept: BTreeSet<(&'static str, u64)>,
    /// The versions that are a user's rollbacks.
    manual_rollbacks: BTreeSet<u64>,
    /// The database's release in the last checked state.
    database: Option<u64>,
}

// === impl DeploymentChecker ===

impl DeploymentChecker {
    /// Returns the state of the latest deployment.
    pub(super) fn latest(&self) -> Option<RolloutState> {
        self.previous.versions.get(&self.previous.latest.version)?.state
    }

    /// Checks the state after a commit, and adds its events to `events`.
    // Promise: one-version
    pub(super) fn observe(&mut self, state: &Snapshot, events: &mut Vec<WorkloadEvent>) -> Option<Violation> {
        if std::mem::replace(&mut self.index, state.index()) == state.index() {
            return None;
        }
        let Some(all) = control::stack_record(state, STACK).and_then(|record| record.rollouts.clone()) else {
            return services_of(state, STACK).next().map(|_| Violation::new(INVARIANT, "the stack has no outcomes"));
        };
        let result = self.check_release(state, &all).and(self.check_outcomes(&all, events));
        let route_fault = self.check_route(state, &all, events).err();
        self.previous = all;
        let violation = result.err().map(|message| Violation::new(INVARIANT, message));
        violation.or(route_fault.map(|message| Violation::new("route-answers", message)))
    }

    /// Checks that a site that gets errors never succeeds one that has answered.
    // Promise: route-answers
    fn check_route(
        &self,
        state: &Snapshot,
        all: &StackRollouts,
        events: &mut Vec<WorkloadEvent>,
    ) -> Result<(), String> {
        let (version, web) = (all.latest.version, services_of(state, STACK).find(|own| own.spec.name.as_str() == WEB));
        let is_failing = web.is_some_and(|web| web.spec.task.image_reference() == FAILING_SITE_IMAGE);
        if !is_failing || all.latest.answered.is_empty() {
            return Ok(());
        }
        events.extend((self.previous.latest.version != version).then_some(WorkloadEvent::FailingSiteDeployed));
        match all.versions.get(&version).and_then(|outcome| outcome.state) {
            Some(RolloutState::Succeeded) => Err(format!("version {version} has succeeded, but its route gets errors")),
            _ => Ok(()),
        }
    }

    fn check_release(&mut self, state: &Snapshot, all: &StackRollouts) -> Result<(), String> {
        let version = all.latest.version;
        let outcome = all.versions.get(&version).ok_or_else(|| format!("version {version} has no outcome"))?;
        if let Some(name) = bad_service(state) {
            if outcome.restored.is_some() {
                return Err(format!("the rollback of version {version} left {name} on a bad release"));
            }
            self.bad_versions.insert(version);
        }
        if outcome.state == Some(RolloutState::Succeeded) {
            self.kept.clear();
        }
        self.manual_rollbacks.extend(all.latest.is_manual_rollback.then_some(version));
        let current = outcome.restored.unwrap_or(version);
        for name in OBJECTS {
            let release = release_of_object(state, name).ok_or_else(|| format!("{name} is missing"))?;
            if outcome.kept.iter().any(|(kept, _)| kept == name) {
                self.kept.insert((name, release));
                self.ever_kept.insert((name, release));
            }
            // A user's rollback leaves a working database as it is, instead of giving it an earlier image.
            if name == DATABASE && self.database.replace(release) == Some(release) && all.latest.is_manual_rollback {
                self.ever_kept.insert((name, release));
            }
            if outcome.restored.is_some() && self.kept.contains(&(name, release))
                || self.manual_rollbacks.contains(&current) && self.ever_kept.contains(&(name, release))
            {
                continue;
            }
            let expected = *self.releases.entry(current).or_insert(release);
            if release != expected {
                return Err(format!("{name} has release {release}, but version {current} is release {expected}"));
            }
        }
        Ok(())
    }

    fn check_outcomes(&self, all: &StackRollouts, events: &mut Vec<WorkloadEvent>) -> Result<(), String> {
        for (version, outcome) in &all.versions {
            let Some(state) = outcome.state else { continue };
            let before = self.previous.versions.get(version).and_then(|outcome| outcome.state);
            let is_latest = *version == all.latest.version;
            if before != Some(state) {
                let causes = Vec::from_iter(outcome.failures.iter().map(|failure| &failure.cause));
                let (restored, kept) = (outcome.restored, &outcome.kept);
                event!("stack", "version {version} is {state:?}: restored {restored:?}, kept {kept:?}, {causes:?}");
                // The first version is deployed before the faults.
                events.extend((*version > 1).then_some(WorkloadEvent::of_rollout(state)).flatten());
                events.extend((state.is_active() && !kept.is_empty()).then_some(WorkloadEvent::KeptByRollback));
                // A user who deploys the current version again has it judged again.
                let is_repeated = is_latest && restored.is_none() && all.latest.index != self.previous.latest.index;
                if let Some(before) = before.filter(|before| !before.is_active() && !is_repeated) {
                    return Err(format!("the outcome of version {version} changed from {before:?} to {state:?}"));
                }
            }
            if state.is_active() && !is_latest {
                return Err(format!("version {version} is {state:?}, although another deployment has begun"));
            }
            if self.bad_versions.contains(version) && (state == RolloutState::Succeeded || outcome.has_worked) {
                return Err(format!("version {version} is a bad release, but is recorded as having worked"));
            }
        }
        Ok(())
    }

    /// Returns what keeps the stack from having a final outcome and running a good release.
    pub(super) fn unmet_conditions(&self, state: &Snapshot) -> Vec<String> {
        let mut unmet = Vec::from_iter(self.previous.active_state().map(|state| format!("the stack is {state:?}")));
        unmet.extend(bad_service(state).map(|name| format!("{name} is on a bad release")));
        for service in services_of(state, STACK) {
            let (name, release) = (&service.spec.name, release_of_spec(&service.spec.task));
            unmet.extend(service.progress.rollout.as_ref().map(|_| format!("{name} is still being judged")));
            for task in state.tasks_of_service(&service.id).filter(|task| task.status.state == TaskState::Running) {
                let data = task.spec.payloads().map(|id| release_of_data(state, &id));
                let found = Vec::from_iter(data.chain([release_of_spec(&task.spec)]));
                if found.iter().any(|found| *found != release) {
                    unmet.push(format!("task {} of {name} has the releases {found:?}, not {release:?}", task.id));
                }
            }
        }
        unmet.into_iter().map(|message| format!("{INVARIANT}: {message}")).collect()
    }
}

fn bad_service(state: &Snapshot) -> Option<&str> {
    let is_bad = |spec: &TaskSpec| [CRASHING_IMAGE, UNHEALTHY_IMAGE].contains(&spec.image_reference());
    services_of(state, STACK).find(|service| is_bad(&service.spec.task)).map(|service| service.spec.name.as_str())
}

fn release_of_object(state: &Snapshot, name: &str) -> Option<u64> {
    match state.named(Kind::Config, name) {
        Some(config) => release_of_data(state, &config.dependency()?.payload_id()),
        None => release_of_spec(&state.service_named(&name.parse().ok()?)?.spec.task),
    }
}

fn release_of_spec(spec: &TaskSpec) -> Option<u64> {
    spec.container()?.env.iter().find_map(|variable| variable.strip_prefix(RELEASE_PREFIX)?.parse().ok())
}

fn release_of_data(state: &Snapshot, id: &PayloadId) -> Option<u64> {
    std::str::from_utf8(state.payload(id)?.data.expose()).ok()?.strip_prefix(RELEASE_PREFIX)?.parse().ok()
}
