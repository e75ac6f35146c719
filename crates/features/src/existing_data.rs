//! Looks before creating: decides what a change does about the data that the nodes already have.
//!
//! When a service first uses a volume or a host path, the API sends [`Search::query`] to all nodes, and commits the
//! [`Adoption`] together with the change. The control loops then find the data through the records of volumes and
//! [`model::ServiceData`]. Recorded locations and constraints take precedence over what the nodes report.

mod decision;
mod mounts;
#[cfg(test)]
mod tests;

pub use decision::ChangeQuestion;

use crate::access::Denial;
use crate::data_gate::Consent;
use control::change::stop::services_of;
use control::volumes::has_had_data;
use model::{DataFindings, DataQuery, Grant, Node, NodeId, STACK_LABEL, Service, ServiceName, Volume, VolumeName};
use mounts::ServiceMounts;
use std::collections::{BTreeMap, BTreeSet};
use store::{Change, Object, Snapshot, Transaction};

/// The answers of the nodes. A node that did not answer is missing.
pub type Findings = BTreeMap<NodeId, DataFindings>;

/// The deployment that a change belongs to.
#[derive(Clone, Copy)]
pub struct Deployment<'a> {
    /// The stack, and so the name of the Compose project that it may take over.
    pub stack: &'a str,
    /// The policy of the command.
    pub policy: model::DeploymentPolicy,
    /// Whether the client learns from the route table which routes other stacks hold. It does if it sends `Accepted`.
    pub checks_held_routes: bool,
    /// The directories in which a node may have the data of each volume.
    pub directories: &'a BTreeMap<String, Vec<String>>,
    /// The volumes that the Compose file declares as external.
    pub external_volumes: &'a [String],
    /// Whether the client asks its user about a volume that starts without another swarm's backup.
    pub offers_restore: bool,
    /// What the request says about data.
    pub consent: Consent<'a>,
}

/// The search for one change.
pub struct Search<'a> {
    /// The state before the change.
    before: &'a Snapshot,
    /// The services that the change stores, including those without data.
    changed: Vec<&'a Service>,
    services: Vec<ServiceMounts<'a>>,
    deployment: Option<Deployment<'a>>,
    /// The grant of a limited user.
    grant: Option<&'a Grant>,
}

/// The result of a search.
#[derive(Debug, Default)]
pub struct Adoption {
    /// The services whose [`model::ServiceData`] changes.
    pub services: Vec<Service>,
    /// The new and changed records of volumes.
    pub volumes: Vec<Volume>,
    /// The warnings for the user.
    pub warnings: Vec<String>,
    /// The foreign data that services continue with.
    pub notes: Vec<String>,
    /// The pinned volumes that start empty, each with its first service.
    pub empty_volumes: BTreeMap<VolumeName, ServiceName>,
    /// The Compose projects that a new stack without data may have been meant to take over, and the remedy.
    pub other_projects: Option<String>,
    /// The reasons to reject the change.
    pub refusals: Vec<(ServiceName, Refusal)>,
    /// The reverts that must succeed before the change is committed. The search is then repeated.
    pub reverts: Vec<Revert>,
}

/// The return of a volume to the original on which Docker Compose has carried on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Revert {
    /// The volume.
    pub volume: VolumeName,
    /// The original's node.
    pub node: NodeId,
    /// The original's name in the volume's record.
    pub copy: VolumeName,
}

/// A reason to reject a change.
#[derive(Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The change would endanger data, as the message explains.
    Unsafe(String),
    /// The user may not use the data.
    Denied(Denial),
}

impl<'a> Search<'a> {
    /// Prepares the search for a change that stores these services. Returns `None` if it needs none.
    pub fn new(
        before: &'a Snapshot,
        services: impl IntoIterator<Item = &'a Service>,
        deployment: Option<Deployment<'a>>,
        grant: Option<&'a Grant>,
    ) -> Option<Search<'a>> {
        // A stack copy has its own check that no node has its volumes.
        let changed = Vec::from_iter(services.into_iter().filter(|service| !before.is_of_stack_copy(service)));
        let directories = deployment.map(|deployment| deployment.directories);
        let services =
            changed.iter().filter_map(|service| ServiceMounts::of(before, service, directories, grant.is_none()));
        let search = Search { before, services: services.collect(), changed, deployment, grant };
        (!search.services.is_empty()).then_some(search)
    }

    /// Returns the question for the nodes.
    pub fn query(&self) -> DataQuery {
        let project = self.stack().filter(|_| self.grant.is_none()).map(str::to_owned);
        let similar_projects =
            self.before.nodes().flat_map(|node| self.similar_projects(node)).cloned().collect::<BTreeSet<_>>();
        let mut query = DataQuery { project, similar_projects, ..DataQuery::default() };
        for own in &self.services {
            query.volumes.extend(own.volumes.iter().map(|volume| volume.name.clone()));
            query.paths.extend(own.volumes.iter().flat_map(|volume| &volume.directories).cloned());
            query.paths.extend(own.paths.iter().map(|mount| mount.path.to_owned()));
        }
        query
    }

    /// Returns the stack whose Compose project the change may continue. Docker's clients create a stack's services one by
    /// one, so only their label names it.
    fn stack(&self) -> Option<&'a str> {
        let of_service = || self.services.iter().find(|own| own.is_compared)?.service.spec.labels.get(STACK_LABEL);
        self.deployment.map(|deployment| deployment.stack).or_else(|| of_service().map(String::as_str))
    }

    /// Returns the name of the stack if the swarm has never had its data.
    fn new_stack(&self) -> Option<&'a str> {
        let mut volumes = self.services.iter().flat_map(|own| &own.volumes);
        let is_new = |stack: &&str| {
            (self.deployment.is_none() || services_of(self.before, stack).next().is_none())
                && volumes.all(|mount| self.before.volume(&mount.name).is_none())
                && !self.changed.iter().any(|service| has_had_data(self.before, &service.spec))
        };
        self.stack().filter(is_new)
    }

    /// Returns the services of the change that Compose would keep a container for, each with its key in the file.
    fn long_running(&self, stack: &str) -> Vec<(&'a str, &'a Service)> {
        let key = |service: &'a Service| service.spec.name.as_str().strip_prefix(stack)?.strip_prefix('_');
        let services = self.changed.iter().filter(|service| !service.spec.mode.is_job());
        services.filter_map(|service| Some((key(service)?, *service))).collect()
    }

    /// Returns the node's Compose projects that have another name than a new stack, but all of its services.
    fn similar_projects<'n>(&self, node: &'n Node) -> Vec<&'n String> {
        let projects = node.description.iter().flat_map(|own| &own.compose_services);
        let applies = self.deployment.is_some() && self.grant.is_none() && projects.clone().next().is_some();
        let Some(stack) = applies.then(|| self.new_stack()).flatten() else { return Vec::new() };
        let keys = self.long_running(stack);
        let is_similar = |(project, services): &(&String, &BTreeSet<String>)| {
            *project != stack
                && !keys.is_empty()
                && keys.iter().all(|(key, _)| services.contains(*key))
                && services_of(self.before, project).next().is_none()
        };
        projects.filter(is_similar).map(|(project, _)| project).collect()
    }
}

/// Returns true if the node has ever described its engine.
pub fn has_reported(node: &Node) -> bool {
    node.description.as_ref().is_some_and(|own| !own.engine.version.is_empty())
}

/// Marks a node's containers as taken over if an operation has taken their services to other data since they last ran.
/// The node itself sees only its own tasks, so it would offer an image that the service has long left behind.
pub fn mark_outdated(snapshot: &Snapshot, node: &NodeId, findings: &mut DataFindings) {
    for container in &mut findings.containers {
        let Some(member) = &container.compose else { continue };
        let Ok(service) = model::compose_service_name(&member.project, &member.service).parse() else { continue };
        let copies = Vec::from_iter(snapshot.volumes().filter_map(|volume| volume.copy_of(&service)));
        let has_left = copies.iter().all(|copy| copy.node != *node || !copy.is_foreign());
        if has_left && copies.iter().any(|copy| Some(copy.since) > container.started_at) {
            (container.is_taken_over, container.image) = (true, Default::default());
        }
    }
}

impl Adoption {
    /// Adds the changes to a transaction, which may already store the services.
    pub fn add_to(&self, before: &Snapshot, tx: &mut Transaction) {
        for service in &self.services {
            let is_same =
                |change: &&mut Change| matches!(change, Change::Put(Object::Service(s)) if s.id == service.id);
            match tx.changes.iter_mut().find(is_same) {
                Some(change) => *change = Change::Put(service.clone().into()),
                None => _ = tx.update(service.clone()),
            }
        }
        for volume in &self.volumes {
            match before.volume(&volume.id) {
                Some(_) => tx.update(volume.clone()),
                None => tx.create(volume.clone()),
            };
        }
    }
}
