//! Data stays: an acknowledged write survives, unless the user asked for its loss or a command warned about it.
//!
//! After each step, every container with a mount for data gets one more row, and must still have the earlier ones.

use crate::compose::DATA_PATH;
use crate::finding::{Checked, fail_finally, unresponsive};
use crate::snapshot::{Container, Service, Snapshot, Task, items, text};
use crate::swarm::Swarm;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// The acknowledged rows, by the name of their volume, or by the slot if it has an anonymous volume or a bind mount.
#[derive(Default)]
pub(crate) struct Ledger {
    stores: BTreeMap<String, Store>,
    /// The rows that each volume's last backup must have.
    backups: BTreeMap<String, BTreeSet<String>>,
    /// Whether each known operation had finished when it was last seen.
    operations: BTreeMap<String, bool>,
    /// The name and the creation time of each copy.
    copies: BTreeSet<(String, String)>,
    rows_written: usize,
}

#[derive(Default)]
struct Store {
    stack: String,
    service: String,
    is_named: bool,
    rows: BTreeSet<String>,
    /// The task that acknowledged the last row.
    task: String,
    /// The ID of that task's node.
    node: String,
    /// The rows that a restore has undone.
    undone: BTreeSet<String>,
    /// The warning, if any, that the next task starts without the data.
    warning: Option<Warning>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Warning {
    OnAnotherNode,
    Always,
}

/// Returns the key of a container's data, and whether that is the name of a volume. Replicas that share a volume's name
/// have no promise to get the same copy again.
fn locate(service: &Service, task: &Task, container: &Container) -> Option<(String, bool)> {
    let mount = items(&container.json["Mounts"]).find(|mount| mount["Destination"] == DATA_PATH)?;
    let declared = items(&task.json["Spec"]["ContainerSpec"]["Mounts"]).find(|mount| mount["Target"] == DATA_PATH);
    match declared.filter(|declared| declared["Type"] == "volume") {
        Some(declared) => {
            let is_pinned = service.replicas() == Some(1) || text(&declared["Source"]).contains("Slot");
            is_pinned.then(|| (text(&mount["Name"]).to_owned(), true))
        }
        None => {
            let slot = if task.slot == 0 { text(&task.json["NodeID"]).to_owned() } else { task.slot.to_string() };
            Some((format!("the {} of {}.{slot} ({})", text(&mount["Type"]), service.name, service.id), false))
        }
    }
}

// === impl Ledger ===

impl Ledger {
    pub(crate) async fn check_and_write(&mut self, now: &Snapshot, swarm: &Swarm) -> Checked {
        self.observe(now);
        for service in now.services.iter().filter(|service| !service.is_job()) {
            let is_spread = service.replicas().is_none_or(|replicas| replicas > 1);
            let mut mounts = items(&service.template()["ContainerSpec"]["Mounts"]);
            let source = mounts.find(|mount| mount["Target"] == DATA_PATH).map(|mount| text(&mount["Source"]));
            self.forget(|name, _| is_spread && source == Some(name));
            for (task, container) in now.instances(service).filter(|(_, found)| !swarm.is_faulty(found.node)) {
                let has_twin =
                    service.running().any(|other| other.id != task.id && other.slot == task.slot && task.slot > 0);
                if let Some((key, is_named)) = locate(service, task, container).filter(|_| !has_twin) {
                    self.rows_written += 1;
                    let row = format!("{}-{}", service.name, self.rows_written);
                    let rows = container.request(swarm, &format!("/add/{row}")).await.map_err(unresponsive)?;
                    let found = Store {
                        stack: service.stack.clone(),
                        service: service.name.clone(),
                        is_named,
                        task: task.id.clone(),
                        rows: rows.lines().map(String::from).collect(),
                        node: text(&task.json["NodeID"]).into(),
                        ..Store::default()
                    };
                    self.compare(key, found, &swarm.name(container.node))?;
                }
            }
        }
        Ok(())
    }

    fn compare(&mut self, key: String, mut found: Store, node: &str) -> Checked {
        if let Some(known) = self.stores.get(&key) {
            if known.stack != found.stack {
                let message = format!("{} writes to {key}, which has the data of {}", found.service, known.service);
                return fail_finally("independence/data", message);
            }
            let lost: Vec<_> = known.rows.difference(&found.rows).collect();
            let is_warned = known.warning.is_some_and(|warning| warning == Warning::Always || known.node != found.node);
            if !lost.is_empty() && !is_warned {
                return fail_finally(
                    "data/lost",
                    format!("{key} lacks the rows {lost:?} on {node}, without a warning"),
                );
            }
            if let Some(row) = known.undone.intersection(&found.rows).next() {
                return fail_finally(
                    "data/restored",
                    format!("{key} still has the row {row}, which is newer than its backup"),
                );
            }
            found.warning = known.warning.filter(|_| known.task == found.task);
        }
        self.stores.insert(key, found);
        Ok(())
    }

    /// Accepts the loss of the data of each service that a warning about data names. Named volumes move or wait instead.
    pub(crate) fn read_warnings(&mut self, output: &str, warning: Warning) {
        let is_about_data = |line: &&str| ["anonymous volume", "bind mount"].iter().any(|words| line.contains(words));
        for line in output.lines().filter(is_about_data) {
            for store in self.stores.values_mut().filter(|store| !store.is_named && line.contains(&store.service)) {
                store.warning = store.warning.max(Some(warning));
            }
        }
    }

    /// Accepts the loss of data that a user has deleted. `is_deleted` gets the key and the stack of the data.
    pub(crate) fn forget(&mut self, is_deleted: impl Fn(&str, &str) -> bool) {
        self.stores.retain(|key, store| !is_deleted(key, &store.stack));
        self.backups.retain(|key, _| self.stores.contains_key(key));
    }

    /// Returns the number of rows in the first slot's named volume, if a running task has written the last one.
    pub(crate) fn count(&self, service: &Service) -> Option<usize> {
        let mut stores = service.volumes(1).into_iter().filter_map(|name| self.stores.get(&name));
        stores.find(|store| service.running().any(|task| task.id == store.task)).map(|store| store.rows.len())
    }

    /// Accepts the loss of the data that has no record and that no task uses, except that of sleeping services. A user
    /// has pruned a node.
    pub(crate) fn forget_unused(&mut self, now: &Snapshot) {
        let is_used = |store: &Store| {
            let service = now.service(&store.service);
            service.is_some_and(|service| service.can_sleep() || service.running().any(|task| task.id == store.task))
        };
        self.stores.retain(|_, store| store.is_named || is_used(store));
    }

    /// Follows the backups, restores and copies that have happened since the last rows were written.
    fn observe(&mut self, now: &Snapshot) {
        for operation in now.operations.iter().rev() {
            let id = text(&operation["ID"]).to_owned();
            let was_finished = self.operations.insert(id, operation["Phase"] == "finished");
            for volume in items(&operation["Volumes"]).map(|volume| text(&volume["Name"])) {
                let Some(store) = self.stores.get_mut(volume).filter(|_| was_finished != Some(true)) else { continue };
                // Rows may have been written during an operation that was seen twice. Linked volumes may be restored
                // from an older backup.
                let is_exact = was_finished.is_none() && operation["Outcome"] == "succeeded";
                match (text(&operation["Kind"]), text(&operation["Outcome"])) {
                    ("backup", _) if is_exact => drop(self.backups.insert(volume.into(), store.rows.clone())),
                    ("backup", _) => drop(self.backups.remove(volume)),
                    ("restore", "failed" | "canceled") => {}
                    ("restore", _) => {
                        let is_alone = items(&operation["Volumes"]).count() == 1;
                        let backup = self.backups.get(volume).filter(|_| is_exact && is_alone);
                        store.undone = backup.map(|rows| &store.rows - rows).unwrap_or_default();
                        store.rows = backup.cloned().unwrap_or_default();
                    }
                    _ => {}
                }
            }
        }
        let copies: BTreeSet<_> =
            now.copies.iter().map(|c| (text(&c["Name"]).into(), c["CreatedAt"].to_string())).collect();
        let known = std::mem::replace(&mut self.copies, copies.clone());
        self.forget(|_, stack| known.difference(&copies).any(|(removed, _)| removed == stack));
        let is_new = |copy: &&Value| !known.contains(&(text(&copy["Name"]).into(), copy["CreatedAt"].to_string()));
        for copy in now.copies.iter().filter(is_new) {
            for volume in items(&copy["Volumes"]).filter(|volume| volume["State"] == "ready") {
                let rows = self.backups.get(text(&volume["From"])).cloned().unwrap_or_default();
                let store = Store { stack: text(&copy["Name"]).into(), is_named: true, rows, ..Store::default() };
                self.stores.entry(text(&volume["Name"]).into()).or_insert(store);
            }
        }
    }
}
