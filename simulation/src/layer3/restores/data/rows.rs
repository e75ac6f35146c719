//! Writes rows on behalf of the database's containers, and checks that none of them lacks an acknowledged row. The
//! expected rows follow from these writes and from the user's consent alone, never from the swarm's records.

use crate::event;
use crate::layer3::restores::machine::Machine;
use std::collections::{BTreeMap, BTreeSet};

/// A volume, and its path in the container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Mount {
    pub volume: String,
    pub target: String,
}

/// What the user knows about one volume.
#[derive(Default)]
pub(super) struct Table {
    /// The acknowledged rows that the user has not given up.
    pub rows: BTreeSet<String>,
    /// The rows that the newest backup must have.
    pub backup: Option<BTreeSet<String>>,
    /// The host that has acknowledged the last row.
    pub host: usize,
    /// The number of the newest row at the volume's last task start or backup. The managers know of both.
    pub witnessed: u64,
    /// Whether its disk was restored since a task last started with it.
    pub is_restored: bool,
}

#[derive(Default)]
pub(super) struct Ledger {
    /// By the name of the volume.
    pub tables: BTreeMap<String, Table>,
    /// The mount that a new container must have.
    pub required: Option<Mount>,
    /// Whether the last command was a rollback, which may drop that mount.
    pub is_rollback: bool,
    /// During an update, the mount of the previous version. A replica that has not been updated yet restarts with it.
    pub previous: Option<Option<Mount>>,
    /// The containers whose data the user is replacing. They are neither checked nor written to.
    pub outgoing: BTreeSet<String>,
    /// The containers that have been seen.
    pub started: BTreeSet<String>,
    last_row: u64,
}

// === impl Mount ===

impl Mount {
    /// Returns the only mount of a container, if it has one.
    pub(super) fn of(mounts: &[model::Mount]) -> Option<Mount> {
        mounts.first().map(|mount| Mount { volume: mount.source.clone(), target: mount.target.clone() })
    }
}

// === impl Ledger ===

impl Ledger {
    /// Checks each running container, and lets it write one row.
    // Promise: data-gate, data-record, data-replicas, data-prune, data-retired, data-marks
    pub(super) fn step(&mut self, machines: &[Machine]) -> Result<(), String> {
        for (host, machine) in machines.iter().enumerate() {
            let engine = &machine.host.engine;
            for container in machine.running().filter(|container| !self.outgoing.contains(&container.id)) {
                let name = format!("{} on n{host}", container.name);
                let mount = engine.created(&container.id).and_then(|created| Mount::of(&created.spec.mounts));
                let is_start = self.started.insert(container.id.clone());
                if is_start {
                    event!("world", "{name} starts with {mount:?}");
                }
                if is_start && self.previous.as_ref() != Some(&mount) {
                    if self.required.is_some() && mount != self.required && !(self.is_rollback && mount.is_none()) {
                        let required = &self.required;
                        return Err(format!("data-rows: {name} has {mount:?}, but nobody released {required:?}"));
                    }
                    self.required.clone_from(&mount);
                }
                let Some(Mount { volume, .. }) = mount else { continue };
                let content = BTreeSet::from_iter(engine.volume_content(&volume).unwrap_or_default());
                let table = self.tables.entry(volume.clone()).or_default();
                if let lost @ 1.. = table.rows.difference(&content).count() {
                    let all = table.rows.len();
                    return Err(format!("data-rows: {name} lacks {lost} of the {all} acknowledged rows in {volume}"));
                }
                self.last_row += 1;
                if engine.write_volume(&container.id, &volume, &self.last_row.to_string()) {
                    table.rows.insert(self.last_row.to_string());
                    table.host = host;
                }
                if is_start {
                    (table.witnessed, table.is_restored) = (self.last_row, false);
                }
            }
        }
        Ok(())
    }

    /// Checks the mount on which the stack has converged, which ends the update.
    pub(super) fn converge(&mut self, mount: Option<&Mount>) -> Result<(), String> {
        if let Some(required) = self.required.as_ref().filter(|required| Some(*required) != mount) {
            return Err(format!("data-rows: the stack has converged on {mount:?}, but nobody released {required:?}"));
        }
        (self.required, self.previous, self.is_rollback) = (mount.cloned(), None, false);
        Ok(())
    }

    pub(super) fn table(&mut self, volume: &str) -> &mut Table {
        self.tables.entry(volume.to_owned()).or_default()
    }

    /// Records a successful backup, which began when the volume had `rows`.
    pub(super) fn record_backup(&mut self, volume: &str, rows: BTreeSet<String>) {
        self.last_row += 1;
        let table = self.tables.entry(volume.to_owned()).or_default();
        (table.backup, table.witnessed) = (Some(rows), self.last_row);
    }

    /// Returns [`Table::witnessed`] of each volume.
    pub(super) fn witnesses(&self) -> BTreeMap<String, u64> {
        self.tables.iter().map(|(volume, table)| (volume.clone(), table.witnessed)).collect()
    }

    /// Follows the restore of a host's disk to a moment with these `witnesses`. If the managers know of no task or
    /// backup of a volume since then, nothing can reveal the loss of its later rows.
    pub(super) fn rewind(&mut self, host: usize, machine: &Machine, witnesses: &BTreeMap<String, u64>) {
        for (volume, table) in self.tables.iter_mut().filter(|(_, table)| table.host == host) {
            table.is_restored = true;
            if witnesses.get(volume) == Some(&table.witnessed) {
                event!("world", "nothing reveals that {volume} has gone back in time");
                table.keep_only(machine, volume);
            }
        }
    }
}

// === impl Table ===

impl Table {
    /// Gives up the rows that the machine's copy of the volume lacks.
    pub(super) fn keep_only(&mut self, machine: &Machine, volume: &str) {
        self.rows = &self.rows & &BTreeSet::from_iter(machine.host.engine.volume_content(volume).unwrap_or_default());
    }
}
