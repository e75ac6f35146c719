//! Merges the reports of dry runs, and formats them as text.

use docker_api::{
    DryRunNode, DryRunPendingTask, DryRunReport, DryRunReportStep, DryRunService, GoDuration, PlanEnd, VolumeMovePlan,
};
use text::{size, table};

/// Merges the plan of another change into `merged`. The daemon computes each plan independently, so no plan shows the
/// task placement after all changes. The result therefore omits the placement.
pub(crate) fn merge(merged: &mut DryRunReport, other: DryRunReport) {
    for note in other.notes {
        if !merged.notes.contains(&note) {
            merged.notes.push(note);
        }
    }
    for warning in other.warnings {
        if !merged.warnings.contains(&warning) {
            merged.warnings.push(warning);
        }
    }
    merged.volume_moves.extend(other.volume_moves);
    merged.changes |= other.changes;
    merged.objects.extend(other.objects);
    for step in other.steps {
        // Two changes can affect the same service.
        if !merged.steps.contains(&step) {
            merged.steps.push(step);
        }
    }
    merged.steps.sort_by_key(|step| step.at_ms);
    for service in other.services {
        match merged.services.iter_mut().find(|known| known.service == service.service) {
            Some(known) if (known.dip_lasts, known.dip_ms) < (service.dip_lasts, service.dip_ms) => *known = service,
            Some(_) => {}
            None => merged.services.push(service),
        }
    }
    merged.unplaced.extend(other.unplaced);
    if matches!(merged.end(), PlanEnd::Unknown | PlanEnd::Settled) {
        merged.ends = other.ends;
        merged.limit = other.limit;
    }
}

/// Formats a plan with plain tables.
pub fn format_plan(dry_run: &DryRunReport) -> String {
    format_plan_with(dry_run, &|rows| table::align(rows, table::MIN_WIDTH, table::PADDING))
}

/// Formats a plan. `align` lays out the tab-separated lines of each table.
pub fn format_plan_with(dry_run: &DryRunReport, align: &dyn Fn(&str) -> String) -> String {
    let mut parts = Vec::new();
    if !dry_run.changes {
        parts.push("Nothing would change.\n".to_owned());
    }
    if !dry_run.objects.is_empty() {
        parts.push(dry_run.objects.iter().map(|o| format!("{o}\n")).collect());
    }
    let tables = [
        volume_moves_table(&dry_run.volume_moves),
        steps_table(&dry_run.steps),
        services_table(&dry_run.services),
        unplaced_table(&dry_run.unplaced),
        placement_table(&dry_run.landing),
    ];
    parts.extend(tables.iter().flatten().map(|rows| align(rows)));
    if dry_run.changes {
        parts.push(format_outcome(dry_run));
    }
    if !dry_run.notes.is_empty() {
        parts.push(dry_run.notes.iter().map(|n| format!("Note: {n}\n")).collect());
    }
    let problems = dry_run.volume_moves.iter().flat_map(|planned| &planned.problems);
    let warnings: Vec<&String> =
        dry_run.warnings.iter().chain(problems.filter(|p| !dry_run.warnings.contains(p))).collect();
    if !warnings.is_empty() {
        parts.push(warnings.iter().map(|w| format!("Warning: {w}\n")).collect());
    }
    parts.join("\n")
}

/// Puts a header above the rows, if there are any.
fn with_header(header: &str, rows: impl Iterator<Item = String>) -> Option<String> {
    let rows: String = rows.collect();
    (!rows.is_empty()).then(|| format!("{header}\n{rows}"))
}

fn volume_moves_table(moves: &[VolumeMovePlan]) -> Option<String> {
    let bytes = |bytes: Option<u64>| bytes.map_or("unknown".to_owned(), size::unsigned);
    let rows = moves.iter().map(|planned| {
        let downtime = match planned.downtime.and_then(GoDuration::to_std) {
            _ if planned.services.is_empty() => "none".to_owned(),
            Some(downtime) => {
                let seconds = i64::try_from(downtime.as_millis().div_ceil(1000)).unwrap_or(i64::MAX);
                format!("about {} for {}", GoDuration::from_secs(seconds), planned.services.join(", "))
            }
            None => "unknown".to_owned(),
        };
        format!(
            "{}\t{} -> {}\t{}\t{}\t{downtime}\n",
            planned.volumes.join(", "),
            planned.source.hostname,
            planned.target.hostname,
            bytes(planned.bytes),
            bytes(planned.free_bytes)
        )
    });
    with_header("VOLUME\tNODE\tTO COPY\tFREE ON TARGET\tDOWNTIME", rows)
}

fn steps_table(steps: &[DryRunReportStep]) -> Option<String> {
    let rows = steps.iter().map(|s| {
        format!(
            "{}\t{}\t{}\t{}\t{}\n",
            format_offset(s.at_ms),
            s.action,
            task_name(&s.service, s.slot),
            format_nodes(s),
            one_line(&s.why)
        )
    });
    with_header("AT\tACTION\tTASK\tNODE\tWHY", rows)
}

fn format_offset(ms: u64) -> String {
    if ms == 0 { "now".to_owned() } else { format!("+{}", millis(ms)) }
}

fn millis(ms: u64) -> GoDuration {
    GoDuration(i64::try_from(ms).unwrap_or(i64::MAX).saturating_mul(1_000_000))
}

/// Returns `web.1`, or just `web` for a global service's task, which is identified by its node.
fn task_name(service: &str, slot: u64) -> String {
    if slot == 0 { service.to_owned() } else { format!("{service}.{slot}") }
}

fn format_nodes(step: &DryRunReportStep) -> String {
    match (step.from_node.as_str(), step.to_node.as_str()) {
        ("", "") => "-".to_owned(),
        (from, "") => from.to_owned(),
        ("", to) => to.to_owned(),
        (from, to) if from == to => to.to_owned(),
        (from, to) => format!("{from} -> {to}"),
    }
}

fn one_line(text: &str) -> String {
    text.replace(['\n', '\t'], " ")
}

fn services_table(services: &[DryRunService]) -> Option<String> {
    let rows = services.iter().map(|s| {
        let desired = match (s.wanted_before, s.wanted_after) {
            (before, after) if before == after => after.to_string(),
            (before, after) => format!("{before} -> {after}"),
        };
        // A dip is a period in which the number of running tasks is below both the old and the new desired count.
        let dip = match s.dip_ms {
            _ if s.dip_lasts => "indefinitely".to_owned(),
            0 => "none".to_owned(),
            ms => format!("for {}", millis(ms)),
        };
        format!("{}\t{desired}\t{}\t{dip}\n", s.service, s.least_running)
    });
    with_header("SERVICE\tTASKS WANTED\tLEAST RUNNING\tTOO FEW", rows)
}

fn unplaced_table(unplaced: &[DryRunPendingTask]) -> Option<String> {
    let rows = unplaced.iter().map(|u| format!("{}\t{}\n", task_name(&u.service, u.slot), one_line(&u.reason)));
    with_header("NO PLACE FOR\tWHY", rows)
}

fn placement_table(nodes: &[DryRunNode]) -> Option<String> {
    let rows = nodes.iter().map(|n| {
        let tasks: Vec<String> = n.tasks.iter().map(|(service, count)| format!("{count} {service}")).collect();
        let host = if n.hostname.is_empty() { &n.node } else { &n.hostname };
        let tasks = if tasks.is_empty() { "-".to_owned() } else { tasks.join(", ") };
        format!("{host}\t{tasks}\n")
    });
    with_header("NODE\tTASKS IN THE END", rows)
}

fn format_outcome(dry_run: &DryRunReport) -> String {
    match dry_run.end() {
        PlanEnd::Unknown => "This is a plan; nothing was changed.\n".to_owned(),
        PlanEnd::Settled => "The swarm would converge. This is a plan; nothing was changed.\n".to_owned(),
        PlanEnd::Waiting if !dry_run.unplaced.is_empty() => {
            "Some tasks would still be waiting for a suitable node. This is a plan; nothing was changed.\n".to_owned()
        }
        PlanEnd::Waiting => "The swarm would not converge: an update would be paused or waiting (such as for a canary \
             promotion), or some tasks are already unschedulable. This is a plan; nothing was changed.\n"
            .to_owned(),
        PlanEnd::Limited(limit) => format!(
            "The simulation stopped at its limit of {limit}, before the swarm converged. This is a plan; nothing was \
             changed.\n"
        ),
        PlanEnd::Failed(reason) => format!("Outcome: {reason}. This is a plan; nothing was changed.\n"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn render(dry_run: serde_json::Value) -> String {
        format_plan(&serde_json::from_value(dry_run).unwrap())
    }

    #[test]
    fn plan_prints_all_sections_in_order() {
        let got = render(json!({
            "Changes": true, "Objects": ["node host1: availability active -> drain"],
            "Steps": [
                {"AtMs": 0, "Action": "move", "Service": "web", "Slot": 1, "Task": "t1", "FromNode": "host1", "ToNode": "host2", "Why": "the node is drained"},
                {"AtMs": 1500, "Action": "stop", "Service": "agent", "Slot": 0, "Task": "t2", "FromNode": "host1", "ToNode": "", "Why": "the node is\ndrained"},
                {"AtMs": 65000, "Action": "update-status", "Service": "web", "Slot": 0, "Task": "", "FromNode": "", "ToNode": "", "Why": "update completed"},
            ],
            "Services": [
                {"Service": "web", "WantedBefore": 3, "WantedAfter": 3, "LeastRunning": 2, "DipMs": 2500},
                {"Service": "agent", "WantedBefore": 2, "WantedAfter": 1, "LeastRunning": 1, "DipMs": 0},
                {"Service": "db", "WantedBefore": 1, "WantedAfter": 1, "LeastRunning": 0, "DipLasts": true},
            ],
            "Unplaced": [{"Service": "db", "Slot": 1, "Reason": "no suitable node"}],
            "Landing": [{"Node": "n1", "Hostname": "host1", "Tasks": {}}, {"Node": "n2", "Hostname": "host2", "Tasks": {"agent": 1, "web": 3}}],
            "Ends": "waiting", "Notes": ["health checks are taken to pass"],
        }));
        let want = "\
node host1: availability active -> drain

AT        ACTION          TASK      NODE             WHY
now       move            web.1     host1 -> host2   the node is drained
+1.5s     stop            agent     host1            the node is drained
+1m5s     update-status   web       -                update completed

SERVICE   TASKS WANTED   LEAST RUNNING   TOO FEW
web       3              2               for 2.5s
agent     2 -> 1         1               none
db        1              0               indefinitely

NO PLACE FOR   WHY
db.1           no suitable node

NODE      TASKS IN THE END
host1     -
host2     1 agent, 3 web

Some tasks would still be waiting for a suitable node. \
This is a plan; nothing was changed.

Note: health checks are taken to pass
";
        assert_eq!(got, want);
    }

    #[test]
    fn plans_of_several_changes_are_merged() {
        let dry_run = |service: &str, dip_ms: u64, note: &str| -> DryRunReport {
            serde_json::from_value(json!({
                "Changes": dip_ms > 0, "Steps": [{"AtMs": 9, "Action": "create", "Service": service, "Slot": 1}],
                "Services": [{"Service": service, "DipMs": dip_ms}], "Ends": "settled", "Notes": ["all", note],
            }))
            .unwrap()
        };
        let mut merged = DryRunReport { objects: vec!["network front: new".into()], ..DryRunReport::default() };
        for other in [dry_run("web", 0, "a"), dry_run("web", 5, "b"), dry_run("db", 0, "b")] {
            merge(&mut merged, other);
        }
        let services: Vec<(&str, u64)> = merged.services.iter().map(|s| (s.service.as_str(), s.dip_ms)).collect();
        assert_eq!((services, merged.steps.len(), merged.changes), (vec![("web", 5), ("db", 0)], 2, true));
        assert_eq!(merged.notes, ["all", "a", "b"]);
        assert_eq!(merged.ends, "settled");
    }

    #[test]
    fn empty_plan_reports_no_changes() {
        assert_eq!(render(json!({"Changes": false, "Ends": "settled"})), "Nothing would change.\n");
        assert!(
            render(json!({"Changes": true, "Ends": "failed to settle", "Limit": "10m of simulated time"}))
                .contains("stopped at its limit of 10m of simulated time,")
        );
    }
}
