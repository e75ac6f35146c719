//! Chooses the nodes for the source of a bind mount.

use super::{CHOOSE_NODE, Candidate, Decision, is_shared};
use crate::existing_data::mounts::PathMount;
use crate::host_paths::content;
use control::volume_location::known_presence;
use control::volumes::recorded_mounts;
use model::{CopyOrigin, DataSource, Node, NodeId, PathLocation, PathPresence, RecordedMount, Service};
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

impl<'a> Decision<'a> {
    /// Like [`Decision::decide_volume`], for the source of a bind mount.
    pub(super) fn decide_path(
        &mut self,
        service: &mut Service,
        &PathMount { path, is_written, is_new }: &PathMount<'_>,
    ) -> bool {
        let candidate = |(node, all): (&'a NodeId, &'a model::DataFindings)| {
            Some(Candidate { node, found: all.paths.get(path)?, origin: CopyOrigin::Volume })
        };
        let mut all: Vec<Candidate<'a>> = self.findings.iter().filter_map(candidate).collect();
        let (is_shared, home) = (is_shared(&all), self.pinned_node(service));
        if is_written && is_new {
            let reached = all.iter().filter(|one| is_shared || home.as_ref().is_none_or(|home| home == one.node));
            self.check_writers(service, path, reached, is_shared);
        }
        let known = service.progress.data.paths.get(path).filter(|_| !is_new);
        let findings = self.findings;
        let has_answered = |node: &NodeId| findings.get(node).is_some_and(|all| !all.unanswered.contains(path));
        let is_silent = known.is_some_and(|known| !known.with_data.iter().all(has_answered));
        if service.spec.mode.is_global() || is_silent && is_written && !is_shared {
            return true;
        }
        let everywhere = Vec::from_iter(all.iter().filter(|one| one.found.has_data).map(|one| one.node));
        if is_new && is_written && !everywhere.iter().any(|node| self.is_allowed(service, node)) {
            self.report_excluded(service, path, everywhere);
        }
        if is_new && !is_written && all.is_empty() && service.progress.data.is_compose {
            let advice = "to send a file from this machine, write its path relative to the Compose file";
            self.report(
                service,
                false,
                format!("{path} was found on no node, so it becomes an empty directory; {advice}"),
            );
        }
        all.retain(|one| self.is_allowed(service, one.node));
        let mut with_data: BTreeSet<NodeId> =
            all.iter().filter(|one| one.found.has_data).map(|one| one.node.clone()).collect();
        // An empty directory is no substitute for files that the service only reads, or for shared storage.
        let has_path: BTreeSet<&NodeId> = match !with_data.is_empty() && (is_shared || !is_written) {
            true => with_data.iter().collect::<BTreeSet<_>>(),
            false => all.iter().map(|one| one.node).collect::<BTreeSet<_>>(),
        };
        // An empty directory may be one that a task has created, and is no reason to keep a service from its volumes.
        let is_prepared = (is_new || known.is_some_and(|known| known.presence.is_some()))
            && home.as_ref().is_none_or(|home| has_path.contains(home));
        let is_created = service.progress.data.is_compose && with_data.is_empty() && !is_shared && !is_prepared;
        let presence = self.presence(service, path, if is_created { &[] } else { &all }, is_shared);
        let lacks = |node: &&NodeId| {
            !has_path.is_empty() && !is_created && !has_path.contains(node) && self.is_allowed(service, node)
        };
        let lacking: BTreeSet<NodeId> =
            findings.keys().filter(|node| has_answered(node)).filter(lacks).cloned().collect();
        // A network file system that only one node mounts is that node's.
        let is_shared = is_shared && (has_path.len() > 1 || lacking.is_empty());
        let chooses = is_written && !is_shared && service.spec.mode.has_single_slot();
        if chooses && !is_new {
            with_data = service.progress.data.paths.get(path).map(|known| known.with_data.clone()).unwrap_or_default();
        } else if chooses
            && let Some(node) = self
                .node_of_writers(service, path)
                .or_else(|| self.recorded_node(service, path))
                .or(home.filter(|home| with_data.contains(home)))
        {
            with_data = BTreeSet::from([node]);
        } else if chooses && with_data.len() > 1 && !all.iter().all(|one| one.found.is_file) {
            self.report(
                service,
                self.refuses_hazards(),
                format!("{path} has data on {}: {CHOOSE_NODE}", self.names(&with_data)),
            );
        } else if !chooses && !is_shared && lacking.is_empty() {
            with_data.clear();
        }
        let has_data = !(chooses && is_new && with_data.is_empty());
        service.progress.data.paths.insert(
            path.to_owned(),
            PathLocation { with_data, lacking, is_shared, presence, ..PathLocation::default() },
        );
        has_data
    }

    /// Returns the nodes that have the path, given the findings of the suitable ones. A node that has not answered keeps
    /// its earlier result.
    fn presence(
        &self,
        service: &Service,
        path: &str,
        found: &[Candidate<'_>],
        is_shared: bool,
    ) -> Option<Arc<PathPresence>> {
        let (before, spec) = (self.search.before, &service.spec.task);
        let answer = |node: &Node| self.findings.get(&node.id).filter(|all| !all.unanswered.contains(path));
        let earlier = known_presence(before, service, spec, path);
        let is_kept = |node: &Node| answer(node).is_none() && earlier.is_some_and(|known| known.includes(node));
        let nodes = Vec::from_iter(before.nodes().map(AsRef::as_ref));
        let content = match earlier {
            Some(known) if nodes.iter().any(|node| is_kept(node) && spec.is_allowed_on(node)) => known.content,
            _ if found.is_empty() => return None,
            _ => content(spec, path, &Vec::from_iter(found.iter().map(|one| one.found)), is_shared),
        };
        let has_path = |node: &Node| answer(node).and_then(|all| all.paths.get(path)).is_some_and(|f| content.is_in(f));
        Some(Arc::new(PathPresence::new(content, &nodes, |node| is_kept(node) || has_path(node))))
    }

    /// Returns the node on which an earlier service of this name wrote to the path, even if that node is silent.
    fn recorded_node(&self, service: &Service, path: &str) -> Option<NodeId> {
        let is_path =
            |mount: &RecordedMount| matches!(&mount.source, DataSource::Bind(own) if Path::new(own) == Path::new(path));
        let node = recorded_mounts(self.search.before, &service.spec).into_values().find(is_path)?.node?;
        self.is_allowed(service, &node).then_some(node)
    }

    /// Returns the only suitable node on which other single replicas write to the path.
    fn node_of_writers(&self, service: &Service, path: &str) -> Option<NodeId> {
        let (before, is_same) = (self.search.before, |other: &str| Path::new(other) == Path::new(path));
        let writes = |other: &&Service| {
            other.id != service.id && other.spec.mode.has_single_slot() && other.spec.task.data_binds().any(is_same)
        };
        let node_of = |other: &Service| {
            let started = before.tasks_of_service(&other.id).filter(|task| task.has_started());
            let found =
                other.progress.data.paths.get(path).map(|known| &known.with_data).filter(|nodes| nodes.len() == 1);
            started
                .max_by_key(|task| task.meta.created_at)
                .and_then(|task| task.node_id.clone())
                .or_else(|| found?.first().cloned())
        };
        let writers = before.services().map(AsRef::as_ref).chain(&self.result.services).filter(writes);
        let mut nodes =
            writers.filter_map(node_of).filter(|node| self.is_allowed(service, node)).collect::<BTreeSet<_>>();
        nodes.pop_first().filter(|_| nodes.is_empty())
    }
}
