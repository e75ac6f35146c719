//! Implements the test scenario commands that have no Docker Swarm equivalent: `plan`, `simulate`, `why`, `rebalance`,
//! `policy` and `autopilot`.

use super::flags::{format_duration, parse_flags};
use super::show::table;
use super::{Script, duration, number};
use diagnostics::dry_run::{DryRun, DryRunOptions, DryRunStep, simulate, what_if};
use diagnostics::why;
use model::{Autopilot, NodeState, Rebalance, RebalancePolicy, Role};
use std::collections::BTreeMap;
use store::Transaction;
use swarmlite_control::autopilot;

impl Script {
    /// `plan COMMAND`: shows what the command would do, without doing it.
    pub(super) fn plan(&mut self, command: &str) -> Result<String, String> {
        self.world.planned = Some(Vec::new());
        let outcome = self.command(command);
        let planned = self.world.planned.take().unwrap_or_default();
        outcome?;
        self.dry_run(&planned, &DryRunOptions::default())
    }

    /// `simulate --kill NODE --drain NODE --scale SERVICE=N`: shows the resulting placement.
    pub(super) fn simulate(&mut self, flags: &[&str]) -> Result<String, String> {
        let (mut kill, mut drain, mut scale) = (Vec::new(), Vec::new(), BTreeMap::new());
        parse_flags(flags, |flag, value| {
            match flag {
                "--kill" => kill.push(self.node_id(value)?),
                "--drain" => drain.push(self.node_id(value)?),
                "--scale" => {
                    let (name, n) = value.split_once('=').ok_or("NAME=NUMBER is needed")?;
                    scale.insert(self.service_id(name)?, number(n)?);
                }
                _ => return Err(format!("unknown flag {flag}")),
            }
            Ok(())
        })?;
        let transaction = what_if(&self.world.snapshot(), &kill, &drain, &scale, self.world.now);
        let transaction = transaction.map_err(|e| e.to_string())?;
        self.dry_run(&[transaction], &DryRunOptions { show_all_placements: true, ..DryRunOptions::default() })
    }

    fn dry_run(&self, changes: &[Transaction], options: &DryRunOptions) -> Result<String, String> {
        let snapshot = self.world.snapshot();
        let report = simulate(&snapshot, changes, self.world.now, options).map_err(|e| e.to_string())?;
        let again = simulate(&snapshot, changes, self.world.now, options).map_err(|e| e.to_string())?;
        assert_eq!(report, again, "a dry run is deterministic");
        let mut text = if report.changes { String::new() } else { "no change\n".into() };
        report.objects.iter().for_each(|o| text.push_str(&format!("{o}\n")));
        text.push_str(&steps(&report));
        for s in report.services.iter().filter(|s| !s.degraded_for.is_zero()) {
            let (service, least, desired, dip) =
                (&s.service, s.min_running, s.desired_after, format_duration(s.degraded_for));
            text.push_str(&format!("{service}: at least {least} of {desired} running, degraded for {dip}\n"));
        }
        for u in &report.unplaced {
            text.push_str(&format!("{}.{} is unschedulable: {}\n", u.service, u.slot, u.reason));
        }
        for landing in report.placement.iter().filter(|_| options.show_all_placements) {
            let tasks = landing.tasks.iter().map(|(service, n)| format!("{service}={n}")).collect::<Vec<_>>();
            text.push_str(&format!("{} would run {}\n", landing.hostname, tasks.join(" ")));
        }
        Ok(format!("{text}{}\n", report.outcome))
    }

    /// `why SERVICE`: explains the service's state.
    pub(super) fn why(&self, name: &str) -> Result<String, String> {
        let service = self.world.service(&self.service_id(name)?);
        let why = why::explain_service(&self.world.snapshot(), &service, self.world.now);
        let mut lines = why.lines;
        if !why.update.is_empty() && !lines.contains(&why.update) {
            lines.push(why.update);
        }
        for task in &why.tasks {
            let slot = self.world.tasks(&service.id).into_iter().find(|t| t.id == task.id).map(|t| self.slot(&t));
            lines.push(format!("{name}.{}: {}", slot.unwrap_or_default(), task.line));
            lines.extend(
                task.rejected.iter().map(|r| format!("  {}: {} ({})", r.hostname, r.reason, r.filter.as_str())),
            );
        }
        let mut text = lines.iter().map(|l| format!("{l}\n")).collect::<String>();
        // Replace task IDs, which mean nothing to a reader, with slot names.
        for task in self.world.tasks(&service.id) {
            text = text.replace(&task.name(), &format!("{name}.{}", self.slot(&task)));
            text = text.replace(task.id.as_str(), &format!("{name}.{}", self.slot(&task)));
        }
        Ok(if text.is_empty() { "no problems\n".into() } else { text })
    }

    /// `rebalance SERVICE`: requests a rebalance, as `swarmlite node rebalance` does.
    pub(super) fn rebalance(&mut self, name: &str) -> Result<String, String> {
        let id = self.service_id(name)?;
        let asked_at = self.world.now;
        self.world.edit_service(&id, |s| s.progress.rebalance = Some(Rebalance { asked_at, ..Rebalance::default() }));
        Ok(String::new())
    }

    /// `policy rebalance=on-join`, `policy autopilot=10m`: sets one cluster policy.
    pub(super) fn policy(&mut self, word: &str) -> Result<String, String> {
        let (key, value) = word.split_once('=').ok_or("KEY=VALUE is needed")?;
        let mut cluster = self.world.snapshot().cluster().expect("the cluster exists").as_ref().clone();
        match (key, value) {
            ("rebalance", "on-join") => cluster.spec.policy.rebalance = RebalancePolicy::OnJoin,
            ("rebalance", "off") => cluster.spec.policy.rebalance = RebalancePolicy::Off,
            ("autopilot", "off") => cluster.spec.policy.autopilot.on = false,
            ("autopilot", after) => cluster.spec.policy.autopilot = Autopilot { on: true, after: duration(after)? },
            _ => return Err(format!("unknown policy {key}")),
        }
        self.world.commit(|t| _ = t.update(cluster));
        Ok(String::new())
    }

    /// `autopilot`: prints autopilot's advice and applies the advised action. Autopilot replaces failed managers. Every
    /// manager in the `Ready` state is treated as reachable.
    pub(super) fn autopilot(&mut self) -> Result<String, String> {
        let snapshot = self.world.snapshot();
        let managers = || snapshot.nodes().filter(|n| n.spec.role == Role::Manager);
        let reachable = managers().filter(|n| n.status.state == NodeState::Ready);
        let group = swarmlite_control::RaftGroup {
            health: Default::default(),
            voters: managers().map(|n| n.id.clone()).collect(),
            reachable: reachable.map(|n| n.id.clone()).collect(),
        };
        let advice = autopilot::advise(&snapshot, &group, self.world.now);
        let names =
            |line: &String| self.nodes.iter().fold(line.clone(), |line, (name, id)| line.replace(id.as_str(), name));
        let text: String = advice.lines.iter().map(|l| format!("{}\n", names(l))).collect();
        if let Some(step) = &advice.step
            && let Some(transaction) = autopilot::transaction(&snapshot, step, self.world.now)
        {
            self.world.apply(&transaction).map_err(|e| e.to_string())?;
        }
        Ok(if text.is_empty() { "nothing to do\n".into() } else { text })
    }
}

fn steps(report: &DryRun) -> String {
    let row = |s: &DryRunStep| {
        let nodes = match (&s.from_node, &s.to_node) {
            (Some(from), Some(to)) if from != to => format!("{from} -> {to}"),
            (_, Some(node)) | (Some(node), None) => node.clone(),
            (None, None) => String::new(),
        };
        vec![
            format!("+{}", format_duration(s.at)),
            s.action.to_string(),
            format!("{}.{}", s.service, s.slot),
            nodes,
            s.reason.clone(),
        ]
    };
    if report.steps.is_empty() { String::new() } else { table(report.steps.iter().map(row).collect()) }
}
