//! Decides whether a standby would take over from a lost node without a command.

use super::lease;
use super::needs::Need;
use control::change::stop::services_of;
use control::eligibility::{down_since, is_down};
use control::setup_service::has_finished;
use model::{LeaseState, Round, Service, Standby, Task, TaskState, Timestamp};
use std::time::Duration;

/// A standby of this age has stopped following its source.
pub const AGE_MAX: Duration = Duration::from_mins(5);

struct Case<'a> {
    need: &'a Need<'a>,
    standby: &'a Standby,
    round: &'a Round,
    now: Timestamp,
}

/// A reason to wait for a user, and the test for it.
type Rule = (&'static str, fn(&Case<'_>) -> bool);

const RULES: [Rule; 6] = [
    ("the swarm has fewer than three managers", has_few_managers),
    ("a move or a restore began after the standby's last round", |case| case.standby.is_closed),
    ("the standby is more than 5 minutes behind", is_too_old),
    ("a migration or another job finished after the standby's last round", precedes_migration),
    ("the swarm had no manager to spare", lacks_spare_manager),
    ("the node holds no lease", |case| !has_lease(case)),
];

impl Need<'_> {
    /// Returns the reason why only a user may start the stack from its [best](Need::best) standby.
    pub fn needs_command(&self, now: Timestamp) -> Option<&'static str> {
        let (standby, round) = self.best()?;
        let case = Case { need: self, standby, round, now };
        RULES.iter().find(|(_, applies)| applies(&case)).map(|(reason, _)| *reason)
    }

    /// Returns the state of the source's lease on all of the data.
    pub(crate) fn lease(&self) -> Option<LeaseState> {
        lease::state_for(self.snapshot, &self.source, self.group.volumes.iter())
    }
}

fn has_lease(case: &Case<'_>) -> bool {
    matches!(case.need.lease(), Some(LeaseState::Held | LeaseState::Expired))
}

fn has_few_managers(case: &Case<'_>) -> bool {
    !has_lease(case) && case.need.snapshot.managers().count() < 3
}

fn lacks_spare_manager(case: &Case<'_>) -> bool {
    !has_lease(case) && !lease::can_lose_a_manager(case.need.snapshot, &case.need.source, &|_| None)
}

/// A lost node has stopped writing, so the time since its loss does not count.
fn is_too_old(case: &Case<'_>) -> bool {
    let lost = case.need.snapshot.node(&case.need.source).filter(|node| is_down(Some(node)));
    lost.map_or(case.now, |node| down_since(node)).since(case.round.time) > AGE_MAX
}

/// A finished job does not run again, so the stack's code would meet data without its changes. A scheduled job does.
fn precedes_migration(case: &Case<'_>) -> bool {
    let snapshot = case.need.snapshot;
    let is_later_migration = |service: &Service, task: &Task| {
        let is_done_job =
            service.spec.mode.is_job() && service.spec.cron.is_none() && task.status.state == TaskState::Complete;
        task.status.at > case.round.time && (is_done_job || has_finished(service, task))
    };
    services_of(snapshot, case.need.stack)
        .any(|service| snapshot.tasks_of_service(&service.id).any(|task| is_later_migration(service, task)))
}
