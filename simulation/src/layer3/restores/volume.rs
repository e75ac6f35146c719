//! Writes to the database's volume on behalf of its containers, and checks that none runs on an older copy unreported.
//! The age of a copy follows from these writes alone, never from the swarm's record.

use super::machine::{Machine, VOLUME};
use crate::event;
use engine::ContainerState;
use std::collections::BTreeSet;
use std::time::Duration;

#[derive(Default)]
pub(super) struct VolumeOracle {
    /// The number of the last write to any copy.
    writes: u64,
    /// The host whose copy has the newest data that still exists, and the last write of that data.
    pub newest: Option<(usize, u64)>,
    /// The hosts to which the volume had moved, as a surviving disk knows, and whose copies a restore has rewound. That
    /// loss cannot be detected.
    rewound: BTreeSet<usize>,
    /// The containers that have been seen.
    started: BTreeSet<String>,
    /// The hosts that now run the database on an older copy.
    on_older: Vec<usize>,
}

// === impl VolumeOracle ===

impl VolumeOracle {
    /// Lets each running database write once. `reachable_since` tells since when two hosts have been able to talk.
    // Promise: history-volume
    pub(super) fn step(
        &mut self,
        machines: &[Machine],
        reachable_since: impl Fn(usize, usize) -> Option<Duration>,
    ) -> Result<(), String> {
        self.on_older.clear();
        for (host, machine) in machines.iter().enumerate() {
            let Some(container) = machine.database() else { continue };
            let content = machine.host.engine.volume_content(VOLUME).unwrap_or_default();
            let newer = self.newest.filter(|(_, write)| !content.contains(&write.to_string())).map(|(newer, _)| newer);
            self.writes += 1;
            machine.host.engine.write_volume(&container.id, VOLUME, &self.writes.to_string());
            let is_start = self.started.insert(container.id.clone());
            if is_start {
                let age = newer.map_or("the newest copy".into(), |newer| format!("an older copy than n{newer}'s"));
                event!(machine.host.name, "starts {} on {age}", container.name);
            }
            match newer {
                None => self.newest = Some((host, self.writes)),
                Some(_) if self.rewound.contains(&host) => {}
                Some(newer) if is_start && could_ask(machines, &container, |leader| reachable_since(leader, newer)) => {
                    return Err(format!(
                        "history-volume: n{host} started {} on an older copy, although n{newer}, which has the newer \
                         one, was up and reachable when the swarm continued",
                        container.name
                    ));
                }
                Some(_) => self.on_older.push(host),
            }
        }
        Ok(())
    }

    /// Finds the newest data after a restore. `remembered` has the value of `newest` at each surviving disk's moment.
    pub(super) fn rewind(&mut self, machines: &[Machine], remembered: impl Iterator<Item = (usize, u64)>) {
        let last_write = |machine: &Machine| machine.host.engine.volume_content(VOLUME)?.last()?.parse::<u64>().ok();
        let copies = machines.iter().enumerate().filter_map(|(host, machine)| Some((host, last_write(machine)?)));
        self.newest = copies.max_by_key(|(_, write)| *write);
        let is_lost = |write: u64| self.newest.is_some_and(|(_, newest)| write > newest);
        self.rewound = remembered.filter(|(_, write)| is_lost(*write)).map(|(host, _)| host).collect();
        event!("world", "the newest copy and its last write: {:?}; rewound copies: {:?}", self.newest, self.rewound);
    }

    /// Describes a database that runs on an older copy, unless the swarm is paused or lists the newer copy.
    pub(super) fn unreported(&self, machines: &[Machine]) -> Option<String> {
        let (older, (newer, _)) = (self.on_older.first()?, self.newest?);
        let is_newer = |copy: model::UnusedCopy<'_>| {
            copy.host == machines[newer].host.name && copy.staleness.is_some_and(|facts| facts.has_unique_writes)
        };
        let reports = |state: store::Snapshot| {
            control::outdated_state::is_paused(&state) || state.volumes().any(|v| v.unused_copies().any(is_newer))
        };
        let is_stopped = |machine: &Machine| machine.may_be_manager() && machine.refuses_writes;
        let is_reported = machines.iter().any(|machine| is_stopped(machine) || machine.state().is_some_and(reports));
        (!is_reported).then(|| format!("n{older} runs the database on an older copy than n{newer}'s, unreported"))
    }
}

/// Returns whether a leader that knows the container's task could reach the newer copy when it began to lead.
fn could_ask(
    machines: &[Machine],
    container: &ContainerState,
    reachable_since: impl Fn(usize) -> Option<Duration>,
) -> bool {
    machines.iter().enumerate().any(|(leader, machine)| {
        machine.task_of(container).is_some_and(|task| task.should_run())
            && machine.leadership.zip(reachable_since(leader)).is_some_and(|((_, leads), reachable)| reachable <= leads)
    })
}
