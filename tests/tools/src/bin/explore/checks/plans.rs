//! Plans are true: a command has the outcome that its `--plan` printed.

use crate::checks::commands::Goal;
use crate::checks::progress::is_complete;
use crate::finding::{Checked, fail_finally};
use crate::shell::Output;
use crate::snapshot::{Service, Snapshot};
use std::collections::BTreeSet;

/// Compares a plan with what happened between two quiet states. A plan assumes that tasks start.
pub(crate) fn check(plan: &Output, goal: &Goal, output: &Output, before: &Snapshot, after: &Snapshot) -> Checked {
    let wrong = |check, outcome: String| fail_finally(check, format!("{outcome}, although {}", plan.describe()));
    if plan.code == Some(1) {
        return wrong("plans/refusal", format!("`{}` succeeded", output.line));
    }
    let has_no_effect = before.activity() == after.activity() && super::commands::changes(before, after).is_empty();
    let unplaced = table(&plan.text, "NO PLACE FOR");
    // A copy's volume is filled on the node of its task, so the plan predicts this failure with that task.
    let is_predicted = unplaced.iter().filter_map(|row| row.first()?.split('.').next()).any(|service| {
        output.text.contains("failed to fill volume") && output.text.contains(&format!("service {service} cannot run"))
    });
    if plan.code == Some(2) && output.code != Some(0) && has_no_effect && !is_predicted {
        return check_refusal(plan, output);
    }
    if plan.code == Some(0) {
        let changed = super::commands::changes(before, after);
        if !changed.is_empty() {
            return wrong("plans/nothing", format!("the command changed {changed:?}"));
        }
    }
    let steps = table(&plan.text, "AT ");
    let is_in =
        |cell: Option<&&str>, service: &Service| cell.and_then(|task| task.split('.').next()) == Some(&service.name);
    // A plan for canaries ends at their promotion.
    let is_predictable = |service: &&Service| {
        let has_canaries = !service.label("swarmlite.update.canary").is_empty();
        !(service.is_autoscaled() || service.is_job() || has_canaries)
    };
    // A release that fails also affects the services that depend on it or compete with it. After a rollback, only the
    // submitted file shows that it was broken.
    let is_broken = |service: &&Service| service.has_broken_release() || goal.submits_broken_release(service);
    let broken = || before.services.iter().chain(&after.services).filter(is_broken);
    let is_unaffected =
        |service: &&Service| !broken().any(|other| other.stack == service.stack || other.reservation() > 0);
    // A plan cannot know that the autoscaler will free a reservation.
    let has_shrunk = |old: &Service| after.service(&old.name).is_some_and(|new| new.replicas() < old.replicas());
    let has_more_room =
        before.services.iter().any(|old| old.is_autoscaled() && old.reservation() > 0 && has_shrunk(old));
    for service in after.services.iter().filter(is_predictable).filter(is_unaffected) {
        let (name, old) = (&service.name, before.service(&service.name).filter(|old| old.id == service.id));
        if old.is_some_and(|old| !is_complete(before, old)) {
            continue;
        }
        let waiting: Vec<String> = service.waiting().map(|task| task.describe(service)).collect();
        if plan.text.contains("The swarm would converge") && !is_complete(after, service) {
            return wrong("plans/converges", format!("{name} did not converge ({waiting:?})"));
        }
        let is_unplaced = unplaced.iter().any(|row| is_in(row.first(), service));
        if is_unplaced && !has_more_room && after.services.iter().all(|service| is_complete(after, service)) {
            return wrong("plans/no-place", format!("all tasks of {name} run"));
        }
        let running: BTreeSet<&str> = service.running().map(|task| task.id.as_str()).collect();
        let has_stopped = old.is_some_and(|old| old.running().any(|task| !running.contains(task.id.as_str())));
        let stops =
            |row: &&Vec<&str>| row.get(1).is_some_and(|step| ["restart", "move", "stop", "remove"].contains(step));
        let is_announced = steps.iter().filter(stops).any(|row| is_in(row.get(2), service))
            || table(&plan.text, "VOLUME ").iter().flatten().any(|word| word.trim_end_matches(',') == name)
            || plan
                .text
                .lines()
                .any(|line| line.starts_with("Warning:") && line.contains(" stops ") && line.contains(name));
        // Whether a copy has to give way depends on which task the scheduler places first.
        if has_stopped != is_announced && waiting.is_empty() && is_complete(after, service) && !service.is_in_copy {
            let outcome = if has_stopped { "was stopped" } else { "was not stopped" };
            return wrong("plans/restarts", format!("a task of {name} {outcome}"));
        }
    }
    Ok(())
}

/// Checks that the plan predicted a command's refusal.
pub(crate) fn check_refusal(plan: &Output, refused: &Output) -> Checked {
    if plan.code == Some(1) {
        return Ok(());
    }
    fail_finally("plans/refusal", format!("{}\nalthough {}", refused.describe(), plan.describe()))
}

/// Returns the words in each row of the table with this header.
fn table<'a>(text: &'a str, header: &str) -> Vec<Vec<&'a str>> {
    let rows = text.lines().skip_while(|line| !line.starts_with(header)).skip(1).take_while(|line| !line.is_empty());
    rows.map(|row| row.split_whitespace().collect()).collect()
}
