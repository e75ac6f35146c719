//! Compares a new service with the container that Docker Compose ran for it.
//!
//! The container is the truth. The server may have had an override file or other variables, which the deployed files
//! do not show. Each rule of [`RULES`] returns the differences that would cost the service its data or its neighbors.
//! The client compares the image, because only it knows what is built (`deploy/src/deployment/image/takeover.rs`).
//!
//! | Rule | The takeover is refused if |
//! |---|---|
//! | [`lost_mounts`] | The container has data at a path at which the service mounts something else, or nothing |
//! | [`other_hostname`] | The container writes data, and the service sets another host name |
//! | [`lost_neighbors`] | A running container of another project is on one of the container's networks |

use super::{Decision, NAMES_MAX};
use control::volume_location::node_name;
use model::{
    ContainerSpec, DataFindings, ForeignContainer, ForeignMount, FoundData, ImageReference, Mount, MountKind, NodeId,
    Service,
};
use std::collections::BTreeSet;
use std::path::Path;

/// A service, and a container that it replaces.
struct Comparison<'a> {
    spec: &'a ContainerSpec,
    container: &'a ForeignContainer,
    /// The findings of the container's node.
    found: &'a DataFindings,
    /// Whether the service gets the container's anonymous volumes and directories, as a Compose service does.
    adopts: bool,
}

/// The end of a sentence about the container, and the remedy.
struct Difference {
    text: String,
    remedy: String,
    /// The name of the written data that the service would start without.
    data: Option<String>,
}

const RULES: [fn(&Comparison<'_>) -> Vec<Difference>; 3] = [lost_mounts, other_hostname, lost_neighbors];

fn lost_mounts(case: &Comparison<'_>) -> Vec<Difference> {
    let lost = case.container.mounts.iter().filter(|mount| case.has_data(mount) && !case.keeps(mount));
    let difference = |ForeignMount { source, target, read_only, .. }: &ForeignMount| {
        let planned = match case.planned_at(target) {
            Some(mount) if !mount.source.is_empty() => describe(&mount.source),
            Some(_) => "an empty file system".to_owned(),
            None => "nothing".to_owned(),
        };
        let change = match source {
            _ if !case.adopts => "deploy with `swarmlite deploy`, which takes such data over".to_owned(),
            _ if is_anonymous(source) => "remove the mount at that path".to_owned(),
            path if path.starts_with('/') => format!("mount `{path}:{target}{}`", if *read_only { ":ro" } else { "" }),
            name => format!("mount a volume with `name: {name}` at that path"),
        };
        Difference {
            text: format!("has {} at {target}, where the service would mount {planned}", describe(source)),
            remedy: format!("{change}, or add the server's override file with -c"),
            data: (!read_only).then(|| source.clone()),
        }
    };
    lost.map(difference).collect()
}

fn other_hostname(case: &Comparison<'_>) -> Vec<Difference> {
    let (had, planned) = (&case.container.hostname, &case.spec.hostname);
    let differs = !had.is_empty() && !planned.is_empty() && had != planned;
    Vec::from_iter((differs && case.writes_data()).then(|| Difference {
        text: format!(
            "has the host name {had} instead of {planned}, and programs such as RabbitMQ find their data by it"
        ),
        remedy: format!("set `hostname: {had}`"),
        data: None,
    }))
}

fn lost_neighbors(case: &Comparison<'_>) -> Vec<Difference> {
    let difference = |network: &String| {
        let neighbors = case.found.neighbors.iter().filter(|neighbor| neighbor.network == *network);
        let names = Vec::from_iter(neighbors.map(|neighbor| neighbor.container.as_str()).take(NAMES_MAX));
        (!names.is_empty()).then(|| Difference {
            text: format!(
                "shares the network {network} with {}, and tasks cannot join a network of one engine",
                names.join(", ")
            ),
            remedy: format!(
                "run `swarmlite network create --driver overlay --attachable {network}-swarm`, give the network `name: \
                 {network}-swarm` and `external: true` in every project, and run `docker compose up -d` for those that \
                 stay"
            ),
            data: None,
        })
    };
    case.container.networks.iter().filter_map(difference).collect()
}

fn is_anonymous(source: &str) -> bool {
    source.parse().is_ok_and(|name: model::VolumeName| name.is_anonymous())
}

fn describe(source: &str) -> String {
    match source {
        _ if is_anonymous(source) => "an anonymous volume".to_owned(),
        path if path.starts_with('/') => path.to_owned(),
        name => format!("volume {name}"),
    }
}

// === impl Comparison ===

impl Comparison<'_> {
    fn found_at(&self, source: &str) -> Option<&FoundData> {
        self.found.paths.get(source).or_else(|| self.found.volumes.get(&source.parse().ok()?))
    }

    fn has_data(&self, mount: &ForeignMount) -> bool {
        let is_system = mount.kind == MountKind::Bind && !Mount::is_data_path(&mount.source);
        !is_system && self.found_at(&mount.source).is_some_and(|found| found.has_data)
    }

    fn writes_data(&self) -> bool {
        self.container.mounts.iter().any(|mount| !mount.read_only && self.has_data(mount))
    }

    fn planned_at(&self, target: &str) -> Option<&Mount> {
        self.spec.mounts.iter().find(|mount| Path::new(&mount.target) == Path::new(target))
    }

    /// Returns true if the service gets the data of the container's mount at the same path.
    fn keeps(&self, had: &ForeignMount) -> bool {
        let (is_bind, is_adopted) = (had.kind == MountKind::Bind, self.adopts && is_anonymous(&had.source));
        let Some(planned) = self.planned_at(&had.target) else {
            // Compose binds the files of secrets and configs, and the client has compared a sent source with the node's.
            let is_file = self.spec.dependency_files().any(|file| Path::new(&file.path) == Path::new(&had.target));
            return if is_file { is_bind } else { is_adopted };
        };
        let identity = |source: &str| self.found_at(source).and_then(|found| found.identity.as_ref());
        let is_volume = planned.kind == MountKind::Volume;
        Path::new(&planned.source) == Path::new(&had.source)
            || identity(&planned.source).is_some_and(|own| Some(own) == identity(&had.source))
            || is_volume && planned.source.is_empty() && is_adopted
            // The client looks for a relative source wherever the container binds it.
            || self.adopts && is_volume && is_bind && planned.volume_labels.contains_key(labels::RELATIVE_MOUNT)
    }
}

// === impl Decision ===

impl<'a> Decision<'a> {
    /// Returns the containers that Compose has for the service on the nodes on which it may run, stopped ones first.
    /// Another server can run a project of the same name.
    pub(super) fn predecessors(&self, service: &Service) -> Vec<(&'a NodeId, &'a ForeignContainer)> {
        let own = self.containers().filter(|(node, found)| is_of(service, found) && self.is_allowed(service, node));
        let (running, stopped): (Vec<_>, Vec<_>) = own.partition(|(_, container)| container.is_running);
        [stopped, running].concat()
    }

    /// Returns the container on the node if Compose has run it since a task last ran in its place.
    pub(super) fn last_user(&self, service: &Service, node: &NodeId) -> Option<&'a ForeignContainer> {
        let mut own = self.findings.get(node)?.containers.iter();
        own.find(|container| is_of(service, container) && !container.is_taken_over)
    }

    /// Reports data on the node that the service would not use, because the swarm has its own. That is refused if
    /// Compose's container was the last to run.
    pub(super) fn report_rival(&mut self, service: &Service, node: &NodeId, message: String) {
        match self.last_user(service, node).filter(|container| self.refuses_hazards() && !container.is_removed) {
            Some(ForeignContainer { name, .. }) => {
                let host = node_name(self.search.before, node);
                self.report(
                    service,
                    true,
                    format!("{message}; for the swarm's data, run `docker rm {name}` on node {host}"),
                );
            }
            None => self.report(service, false, message),
        }
    }

    /// Gives a Compose service the host name of its container, and reports the differences from it. Any other service
    /// is only kept from starting without the container's data.
    pub(super) fn continue_container(&mut self, service: &mut Service) {
        let (all, home) = (self.predecessors(service), self.pinned_node(service));
        let at_home = all.iter().find(|(node, _)| Some(*node) == home.as_ref());
        let Some(&(node, container)) = at_home.or(all.first()) else { return };
        let adopts = service.progress.data.is_compose;
        if service.spec.mode.has_single_slot() && adopts && !container.hostname.is_empty() {
            service.progress.data.hostname = Some(container.hostname.clone());
        }
        let Some(spec) = service.spec.task.container().filter(|_| !container.is_taken_over) else { return };
        let case = Comparison { spec, container, found: &self.findings[node], adopts };
        let (name, host) = (&container.name, node_name(self.search.before, node));
        if adopts {
            self.note_settings(service, &case);
        }
        let is_kept = |mount: &ForeignMount| is_anonymous(&mount.source) && case.has_data(mount) && case.keeps(mount);
        let alternative = match container.mounts.iter().any(is_kept) {
            true => "make the change in a later deployment".to_owned(),
            false => format!("run `docker rm {name}` on that node"),
        };
        for Difference { text, remedy, data } in RULES.iter().flat_map(|rule| rule(&case)) {
            let state = if container.is_removed { "removed " } else { "" };
            let message = format!("Compose's {state}container {name} on node {host} {text}: {remedy}");
            match data {
                Some(data) => self.withhold(service, &data, &message),
                None if !adopts => {}
                // Removing the container is how a user says that a difference without data is wanted.
                None if container.is_removed => self.report(service, false, message),
                None => self.report(
                    service,
                    self.refuses_hazards(),
                    format!("{message}; if you want the difference, {alternative}"),
                ),
            }
        }
    }

    /// Warns about the differences that cost no data by themselves, but show that the server had other settings.
    fn note_settings(&mut self, service: &Service, case: &Comparison<'_>) {
        let had = &case.container.variables;
        let mut other = ForeignContainer::hash_variables(&case.spec.env);
        other.retain(|name, planned| had.get(name).is_some_and(|value| value != planned));
        if !other.is_empty() {
            let message = format!(
                "Compose's container {} had other values for {}; deploy with the server's `.env` and override file",
                case.container.name,
                Vec::from_iter(other.into_keys()).join(", ")
            );
            self.report(service, false, message);
        }
        let count = case.found.containers.iter().filter(|other| is_of(service, other) && !other.is_removed).count();
        if service.spec.replicas().is_some_and(|replicas| (1..count as u64).contains(&replicas)) {
            self.report(
                service,
                false,
                format!("Compose has {count} containers for it; to keep them, set `scale: {count}`"),
            );
        }
    }

    /// Reports the services that Compose ran and the files lack. An override file or a profile may have them, or the user
    /// has renamed one, which would then continue nothing.
    pub(super) fn check_missing_services(&mut self) {
        if !self.is_first_deployment() {
            return;
        }
        let search = self.search;
        let is_planned = |container: &ForeignContainer| search.changed.iter().any(|own| is_of(own, container));
        let mut names = BTreeSet::new();
        for (node, container) in self.containers().filter(|(_, found)| !found.is_taken_over && !found.is_removed) {
            let Some(member) = container.compose.as_ref().filter(|_| !is_planned(container)) else { continue };
            let is_renamed = |own: &&&Service| {
                own.spec.task.container().is_some_and(|spec| {
                    let case = Comparison { spec, container, found: &self.findings[node], adopts: true };
                    let tag = |image: &str| ImageReference::new(image).short_tagged();
                    tag(&spec.image) == tag(&container.image.name) && case.writes_data()
                }) && !own.spec.mode.is_job()
                    && self.predecessors(own).is_empty()
            };
            let Some(renamed) = search.changed.iter().find(is_renamed) else {
                names.insert(member.service.as_str());
                continue;
            };
            let message = format!(
                "Compose has no container for it, but container {0} on node {1} has its image and data: if you have \
                 renamed the service, deploy it as `{2}` first; otherwise run `docker rm {0}` on that node",
                container.name,
                node_name(search.before, node),
                member.service
            );
            self.report(renamed, self.refuses_hazards(), message);
        }
        if !names.is_empty() {
            self.result.warnings.push(format!(
                "Compose also has containers of these services, which this deployment lacks: {}; to include them, add the \
                 server's override file with -c, or enable their profiles",
                Vec::from_iter(names).join(", ")
            ));
        }
    }
}

/// Returns true if Compose created the container for this service.
pub(super) fn is_of(service: &Service, container: &ForeignContainer) -> bool {
    let name = service.spec.name.as_str();
    container
        .compose
        .as_ref()
        .is_some_and(|member| name == model::compose_service_name(&member.project, &member.service))
}
