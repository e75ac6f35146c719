//! Turns the nodes' answers into records, warnings and refusals.

mod parted;
mod paths;
mod project;
mod similar;
mod takeover;
mod volumes;

pub use parted::ChangeQuestion;

use super::mounts::ServiceMounts;
use super::{Adoption, Findings, Refusal, Search};
use crate::data_gate::release_advice;
use control::volume_location::{Evidence, node_name, observe};
use model::{ComposeMember, CopyOrigin, ForeignContainer, FoundData, NodeId, Service, Timestamp, Volume, VolumeName};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of nodes or projects that a message names.
const NAMES_MAX: usize = 5;

/// The remedy for data on several nodes.
const CHOOSE_NODE: &str = "choose one with the placement constraint `node.hostname==NAME`";

/// A node's data for a volume or path.
struct Candidate<'a> {
    node: &'a NodeId,
    found: &'a FoundData,
    origin: CopyOrigin,
}

/// The decisions for one change. Each sees the records of those before it.
struct Decision<'a> {
    search: &'a Search<'a>,
    findings: &'a Findings,
    now: Timestamp,
    volumes: BTreeMap<VolumeName, Volume>,
    /// The first service that starts with a volume or directory in which no node has reported data.
    starts_empty: Option<&'a Service>,
    /// The commands that a refusal has already given. One of them stops the writers of many mounts.
    stop_commands: BTreeSet<(&'a NodeId, String)>,
    /// The volumes whose two copies were compared after a return to Compose.
    compared: BTreeSet<VolumeName>,
    result: Adoption,
}

/// Returns true if the nodes see the same files.
fn is_shared(candidates: &[Candidate<'_>]) -> bool {
    let with_data: Vec<&Candidate<'_>> = candidates.iter().filter(|one| one.found.has_data).collect();
    let all = if with_data.is_empty() { candidates.iter().collect() } else { with_data };
    let Some(first) = all.first() else { return false };
    all.iter().all(|one| one.found.is_shared)
        || all.len() > 1
            && first.found.identity.is_some()
            && all.iter().all(|one| one.found.identity == first.found.identity)
}

fn is_of_compose(found: &FoundData) -> bool {
    found.labels.contains_key(ComposeMember::PROJECT_LABEL)
}

impl Search<'_> {
    /// Decides about the data that the nodes have reported. `unchanged` are those of [`Search::change_questions`] that a
    /// node has answered with no.
    pub fn decide(&self, findings: &Findings, unchanged: &[ChangeQuestion], now: Timestamp) -> Adoption {
        let mut decision = Decision::new(self, findings, now);
        decision.choose_parted(unchanged);
        // A service with constraints chooses the node for the others that share its data.
        let mut services: Vec<&ServiceMounts<'_>> = self.services.iter().collect();
        services.sort_by_key(|own| own.service.spec.task.placement.as_ref().is_none_or(|p| p.constraints.is_empty()));
        services.into_iter().for_each(|own| decision.decide_service(own));
        decision.check_silent_nodes();
        decision.check_missing_services();
        decision.check_taken_ports();
        decision.check_similar_projects();
        decision.check_other_projects();
        decision.check_other_stacks();
        decision.check_limited_user();
        Adoption { volumes: decision.volumes.into_values().collect(), ..decision.result }
    }
}

impl<'a> Decision<'a> {
    fn new(search: &'a Search<'a>, findings: &'a Findings, now: Timestamp) -> Decision<'a> {
        let (volumes, starts_empty, stop_commands, compared, result) = Default::default();
        Decision { search, findings, now, volumes, starts_empty, stop_commands, compared, result }
    }

    fn refuses_hazards(&self) -> bool {
        self.search.deployment.is_some_and(|deployment| deployment.policy.refuses_hazards)
    }

    fn is_allowed(&self, service: &Service, node: &NodeId) -> bool {
        let placement = service.spec.task.placement.as_ref();
        self.search.before.node(node).is_some_and(|node| placement.is_none_or(|placement| placement.is_met_by(node)))
    }

    /// Returns a phrase such as "nodes a, b".
    fn names<'n>(&self, nodes: impl IntoIterator<Item = &'n NodeId>) -> String {
        let names: BTreeSet<String> =
            nodes.into_iter().map(|id| node_name(self.search.before, id).to_owned()).collect();
        let (noun, more) =
            (if names.len() == 1 { "node" } else { "nodes" }, if names.len() > NAMES_MAX { " and others" } else { "" });
        format!("{noun} {}{more}", Vec::from_iter(names.into_iter().take(NAMES_MAX)).join(", "))
    }

    /// Rejects the change if `refuses` is set, and otherwise warns.
    fn report(&mut self, service: &Service, refuses: bool, message: String) {
        match refuses {
            true => self.result.refusals.push((service.spec.name.clone(), Refusal::Unsafe(message))),
            false => self.result.warnings.push(format!("service {}: {message}", service.spec.name)),
        }
    }

    /// Rejects the change, unless the user has released the data with this name.
    fn withhold(&mut self, service: &Service, name: &str, message: &str) {
        let consent = self.search.deployment.map(|deployment| deployment.consent).unwrap_or_default();
        if !self.search.changed.iter().any(|other| consent.covers(other, name)) {
            self.report(service, true, format!("{message}; or, {}", release_advice(name)));
        }
    }

    fn record(&self, name: &VolumeName) -> Volume {
        self.volumes.get(name).cloned().unwrap_or_else(|| observe(self.search.before, name, Evidence::Started))
    }

    /// Returns the node to which the service's volumes pin it.
    fn pinned_node(&self, service: &Service) -> Option<NodeId> {
        service
            .local_mounts(1)
            .filter(|_| service.has_one_node())
            .find_map(|mount| self.volume_node(service, &mount.name))
    }

    /// Returns the node of the service's copy of a volume, or else that of a copy that it would join.
    fn volume_node(&self, service: &Service, name: &VolumeName) -> Option<NodeId> {
        let record = self.record(name);
        let joined =
            || record.copies.iter().rfind(|copy| !copy.services.is_empty() && self.is_allowed(service, &copy.node));
        record.copy_of(&service.spec.name).or_else(joined).map(|copy| copy.node.clone())
    }

    /// Warns that the service's constraints exclude all these nodes with its data.
    fn report_excluded(&mut self, service: &Service, subject: &str, nodes: Vec<&NodeId>) {
        if !nodes.is_empty() {
            let message = format!(
                "it starts without the data of {subject} on {}, because of its constraints; to use that data, allow the node",
                self.names(nodes)
            );
            self.report(service, false, message);
        }
    }

    /// Returns the containers of the Compose project that has the stack's name.
    fn containers(&self) -> impl Iterator<Item = (&'a NodeId, &'a ForeignContainer)> + use<'a> {
        self.findings.iter().flat_map(|(node, found)| found.containers.iter().map(move |container| (node, container)))
    }

    fn decide_service(&mut self, own: &'a ServiceMounts<'a>) {
        let (mut service, mut volumes) = (own.service.clone(), own.volumes.clone());
        if own.takes_over {
            let first = self.predecessors(&service).first().copied().or_else(|| self.containers().next());
            service.progress.data.project_node = first.map(|(node, _)| node.clone());
            volumes.extend(self.adopt_anonymous_volumes(&mut service));
        }
        let mut has_all_data = true;
        for mount in &volumes {
            has_all_data &= self.decide_volume(&service, mount);
            self.prefer_prepared_nodes(&mut service, mount);
        }
        for mount in &own.paths {
            has_all_data &= self.decide_path(&mut service, mount);
        }
        if own.is_compared {
            self.continue_container(&mut service);
        }
        self.starts_empty = self.starts_empty.or((!has_all_data).then_some(own.service));
        if own.volumes.iter().any(|mount| mount.is_pinned) || own.paths.iter().any(|mount| mount.is_new) {
            self.check_one_node(&service);
        }
        let used: BTreeSet<&str> =
            own.service.specs().flat_map(|spec| spec.task.mounts()).map(|mount| mount.source.as_str()).collect();
        service.progress.data.paths.retain(|path, _| used.contains(path.as_str()));
        // The data that an older service already shares with a container is shared on purpose.
        let is_new = self.search.before.service(&service.id).is_none();
        service.progress.data.is_exclusive |= is_new && !service.spec.mode.is_global();
        if service.progress.data != own.service.progress.data {
            self.result.services.push(service);
        }
    }

    /// Reports a foreign container that writes to the data on a node where the service would reach it.
    fn check_writers<'c>(
        &mut self,
        service: &Service,
        subject: &str,
        all: impl Iterator<Item = &'c Candidate<'a>>,
        is_shared: bool,
    ) where
        'a: 'c,
    {
        let reached = all.filter(|one| !service.shares_data() && (is_shared || self.is_allowed(service, one.node)));
        let writers = reached.flat_map(|one| one.found.writers.iter().map(|writer| (one.node, writer)));
        let Some((node, writer)) = writers.min_by_key(|(_, writer)| writer.compose.is_none()) else { return };
        let message = format!(
            "container {} on node {} writes to {subject}, and a second writer can corrupt it: run `{}` on that node \
             first; to share the data on purpose, mount it read-only, or set the service label {}=true",
            writer.name,
            node_name(self.search.before, node),
            writer.stop_command(),
            labels::VOLUME_SHARED
        );
        let refuses = self.refuses_hazards() || writer.compose.is_some() && !service.spec.mode.is_global();
        if !refuses || self.stop_commands.insert((node, writer.stop_command())) {
            self.report(service, refuses, message);
        }
    }

    /// Reports a single replica whose data and files no one node has.
    fn check_one_node(&mut self, service: &Service) {
        if !service.has_one_node() {
            return;
        }
        let (spec, paths) = (&service.spec.task, &service.progress.data.paths);
        let volumes = service.local_mounts(1).filter_map(|mount| {
            let node = self.volume_node(service, &mount.name)?;
            Some((format!("volume {}", mount.name), BTreeSet::from([node])))
        });
        let files = spec.bind_sources().filter_map(|path| Some((path, paths.get(path)?)));
        let files = files.filter(|(_, at)| !(at.with_data.is_empty() || at.is_shared && at.lacking.is_empty()));
        let all: Vec<(String, BTreeSet<NodeId>)> =
            volumes.chain(files.map(|(path, at)| (path.to_owned(), at.with_data.clone()))).collect();
        let Some((first, nodes)) = all.iter().min_by_key(|(_, nodes)| nodes.len()) else { return };
        if let Some((other, others)) = all.iter().find(|(_, others)| others.is_disjoint(nodes)) {
            let (here, there) = (self.names(nodes), self.names(others));
            let message = format!(
                "{first} is on {here}, but {other} is on {there}: copy the files to one node, and {CHOOSE_NODE}"
            );
            self.report(service, self.refuses_hazards(), message);
        }
    }
}
