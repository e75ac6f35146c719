//! Chooses between the two copies that a volume has after a return to Docker Compose.
//!
//! A move or a restore takes the services off the data that they took over. If Compose then runs on that original again,
//! the next takeover asks both nodes whether their copies have changed since they parted. All volumes of the project are
//! judged together, because an application needs them from the same moment.
//!
//! | An original has changed | A current copy has changed | Result |
//! |---|---|---|
//! | No | Either | The current copies continue |
//! | Yes | No | The originals continue, through a [`Revert`] |
//! | Yes | Yes | The takeover is refused |

use super::Decision;
use crate::existing_data::{Findings, Revert, Search};
use control::volume_location::{host, node_name};
use model::{CopyOrigin, DataChangeQuery, NodeId, Service, Timestamp, Volume, VolumeCopy};
use std::collections::BTreeSet;

/// A question for a node.
pub type ChangeQuestion = (NodeId, DataChangeQuery);

/// A volume whose original Compose has used since the services left it.
struct Parted<'a> {
    service: &'a Service,
    current: &'a VolumeCopy,
    original: Revert,
    directory: Option<&'a String>,
    since: Timestamp,
    /// Whether the original is a single file, whose last writes can be beside it in the container.
    is_file: bool,
}

/// Returns the original that Compose would use, and the time at which the record shows the services to have left it.
fn original_of<'v>(volume: &'v Volume, current: &VolumeCopy) -> Option<(Revert, &'v CopyOrigin, Timestamp)> {
    let revert = |node: &NodeId, copy| Revert { volume: volume.id.clone(), node: node.clone(), copy };
    let left = volume.copies.iter().find(|copy| copy.is_original() && volume.adopted_on.as_ref() == Some(&copy.node));
    let left = left.map(|copy| (revert(&copy.node, volume.id.clone()), &copy.origin, current.since));
    let released = volume.replaced.iter().rfind(|old| matches!(old.origin, CopyOrigin::Directory(_)));
    left.or(released.map(|old| (revert(&old.node, old.name.clone()), &old.origin, old.replaced_at)))
}

// === impl Parted ===

impl Parted<'_> {
    /// Returns the questions about the original and about the current copy.
    fn questions(&self) -> [ChangeQuestion; 2] {
        let volumes = BTreeSet::from([self.original.volume.clone()]);
        let of_volume = DataChangeQuery { volumes, paths: BTreeSet::new(), since: self.since };
        let of_directory = |path: &String| DataChangeQuery {
            paths: [path.clone()].into(),
            volumes: BTreeSet::new(),
            since: self.since,
        };
        let of_original = self.directory.map_or_else(|| of_volume.clone(), of_directory);
        [(self.original.node.clone(), of_original), (self.current.node.clone(), of_volume)]
    }
}

// === impl Search ===

impl Search<'_> {
    /// Returns the questions that the nodes must answer after their findings, before [`Search::decide`].
    pub fn change_questions(&self, findings: &Findings) -> Vec<ChangeQuestion> {
        Decision::new(self, findings, Timestamp::default()).parted().iter().flat_map(Parted::questions).collect()
    }
}

// === impl Decision ===

impl<'a> Decision<'a> {
    fn parted(&self) -> Vec<Parted<'a>> {
        let (search, mut all) = (self.search, Vec::<Parted<'a>>::new());
        for own in search.services.iter().filter(|own| own.takes_over && self.refuses_hazards()) {
            for volume in own.volumes.iter().filter_map(|mount| search.before.volume(&mount.name)) {
                let current = volume.copies.iter().rfind(|copy| !copy.services.is_empty());
                // Compose and the services share foreign data.
                let Some(current) = current.filter(|copy| !copy.is_foreign()) else { continue };
                let Some((original, origin, left_at)) = original_of(volume, current) else { continue };
                let is_listed = all.iter().any(|known| known.original == original);
                if !is_listed && self.last_user(own.service, &original.node).is_some() {
                    let directory = if let CopyOrigin::Directory(path) = origin { Some(path) } else { None };
                    let since = volume.parted_at.unwrap_or(left_at);
                    let found = directory.and_then(|path| self.findings.get(&original.node)?.paths.get(path));
                    let is_file = found.is_some_and(|found| found.is_file);
                    all.push(Parted { service: own.service, current, original, directory, since, is_file });
                }
            }
        }
        all
    }

    /// Applies the table of this module. A copy counts as changed unless its question is among `unchanged`.
    pub(super) fn choose_parted(&mut self, unchanged: &[ChangeQuestion]) {
        let all = self.parted();
        let has_changed = |side: usize| all.iter().any(|parted| !unchanged.contains(&parted.questions()[side]));
        let is_unused = |parted: &Parted<'_>| {
            !self.search.before.tasks_mounting(&parted.original.volume).any(|task| task.is_active())
        };
        let (has_original_changed, may_revert) =
            (has_changed(0) || all.iter().any(|parted| parted.is_file), !has_changed(1) && all.iter().all(is_unused));
        for Parted { service, current, original, directory, .. } in all {
            self.compared.insert(original.volume.clone());
            let (Revert { volume, copy, .. }, node) = (&original, node_name(self.search.before, &original.node));
            let place = directory.map_or(format!("on node {node}"), |path| format!("in {path} on node {node}"));
            if has_original_changed && may_revert {
                self.result.notes.push(format!(
                    "volume {volume} continues with Compose's data {place}, because only that has changed; the copy on \
                     node {} is kept",
                    host(current)
                ));
                self.result.reverts.push(original);
            } else if has_original_changed {
                let (select, remove) = match copy == volume {
                    true => (String::new(), format!("--node {node} {volume}")),
                    false => (format!(" --copy {copy}"), copy.to_string()),
                };
                let effect =
                    if directory.is_some() { "leaves the directory as it is" } else { "deletes Compose's data" };
                let message = format!(
                    "Compose's data {place} and the swarm's copy of volume {volume} on node {} may each have writes that \
                     the other lacks: to continue with Compose's, run `swarmlite volume revert --node {node}{select} \
                     {volume}`, which keeps both; for the swarm's, run `swarmlite volume rm {remove}`, which {effect}",
                    host(current)
                );
                self.report(service, true, message);
            }
        }
    }
}
