//! Takes over a Compose project, and reports the signs of one whose data was not found.

use super::takeover::is_of;
use super::{CHOOSE_NODE, Decision, NAMES_MAX};
use crate::existing_data::has_reported;
use crate::existing_data::mounts::VolumeMount;
use control::change::stop::services_of;
use control::foreign_ports::ForeignPorts;
use model::{ComposeMember, ForeignContainer, FoundData, Mount, NativeRoute, Node, STACK_LABEL, Service, VolumeName};
use std::collections::BTreeSet;

impl<'a> Decision<'a> {
    /// Gives a single replica the anonymous volumes of its container under Docker Compose, and returns them.
    pub(super) fn adopt_anonymous_volumes(&mut self, service: &mut Service) -> Vec<VolumeMount> {
        let (mut nodes, mut excluded, mut found) = (BTreeSet::new(), Vec::new(), model::AnonymousVolumes::new());
        // `docker compose down` removes the container, but not its volumes.
        let counts = |found: &ForeignContainer| is_of(service, found) && !(found.is_removed && found.is_taken_over);
        for (node, container) in self.containers().filter(|(_, container)| counts(container)) {
            for mount in
                container.mounts.iter().filter(|mount| service.spec.task.allows_anonymous_volume(&mount.target))
            {
                let exists =
                    |name: &VolumeName| !container.is_removed || self.findings[node].volumes.contains_key(name);
                let Some(name) =
                    mount.source.parse::<VolumeName>().ok().filter(VolumeName::is_anonymous).filter(exists)
                else {
                    continue;
                };
                match service.progress.data.kept_volumes.get(&mount.target) {
                    Some(kept) if *kept == name => {}
                    Some(kept) => {
                        let message = format!(
                            "it has an earlier volume at {}, and container {} has another: to use the container's, run \
                             `swarmlite volume rm {kept}` while the service does not exist",
                            mount.target, container.name
                        );
                        self.report_rival(service, node, message);
                    }
                    None if !self.is_allowed(service, node) => excluded.push(node),
                    None => {
                        nodes.insert(node);
                        found.entry(mount.target.clone()).or_insert(name);
                    }
                }
            }
        }
        if found.is_empty() {
            self.report_excluded(service, "its anonymous volumes", excluded);
        }
        let subject = format!("Docker Compose has anonymous volumes for it on {}", self.names(nodes.iter().copied()));
        if found.is_empty() || service.spec.mode.is_job() {
            return Vec::new();
        } else if !service.spec.mode.has_single_slot() {
            self.report(service, false, format!("{subject}, which only a single replica takes over"));
            return Vec::new();
        } else if nodes.len() > 1 {
            self.report(service, true, format!("{subject}: {CHOOSE_NODE}"));
            return Vec::new();
        }
        service.progress.data.kept_volumes.extend(found.clone());
        found.into_values().map(|name| VolumeMount::plain(name, true, true)).collect()
    }

    /// Returns true if the change deploys a stack that has no services.
    pub(super) fn is_first_deployment(&self) -> bool {
        self.search
            .deployment
            .is_some_and(|deployment| services_of(self.search.before, deployment.stack).next().is_none())
    }

    /// Reports a relative mount whose directory on the server is unknown, because no container's label names it.
    pub(super) fn check_unknown_directory(&mut self, service: &Service, mount: &VolumeMount) {
        let (Some(path), Some(stack)) = (&mount.relative_path, self.search.new_stack()) else { return };

        let is_own =
            |found: &FoundData| found.labels.get(ComposeMember::PROJECT_LABEL).is_some_and(|project| project == stack);
        let is_unknown = |all: &model::DataFindings| {
            all.containers.is_empty()
                && all.volumes.values().any(is_own)
                && !mount.directories.iter().any(|own| all.paths.contains_key(own))
        };
        if let Some((node, _)) = self.findings.iter().find(|(_, all)| is_unknown(all)) {
            let message = format!(
                "`{path}` would start empty: {} has volumes of Compose project {stack}, but no container that names \
                 its directory; run `docker compose create` in that directory, or mount a named volume instead",
                self.names([node])
            );
            self.withhold(service, mount.name.as_str(), &message);
        }
    }

    /// A node that did not answer stops a new stack if it may have that stack's data. Otherwise, it causes a warning.
    pub(super) fn check_silent_nodes(&mut self) {
        let search = self.search;
        let is_silent = |node: &&Node| self.findings.get(&node.id).is_none_or(|all| !all.unanswered.is_empty());
        let silent: Vec<&Node> = search.before.nodes().map(AsRef::as_ref).filter(is_silent).collect();
        let reason = search
            .new_stack()
            .and_then(|stack| silent.iter().find_map(|node| Some((node, self.may_have_data(node, stack)?))));
        if let (Some((node, (name, fact))), Some(own)) = (reason, search.services.first()) {
            let message = format!(
                "{} {fact}, and does not answer the search for data: bring the node back, or remove it",
                self.names([&node.id])
            );
            // A limited user cannot decide about a project that only an administrator may take over.
            match search.grant {
                Some(_) => self.report(own.service, true, message),
                None => self.withhold(own.service, &name, &message),
            }
        } else if let Some(service) = self.starts_empty {
            let allowed = Vec::from_iter(silent.iter().map(|node| &node.id).filter(|id| self.is_allowed(service, id)));
            if !allowed.is_empty() {
                let names = self.names(allowed);
                self.report(service, false, format!("{names} could not be searched for existing data (no answer)"));
            }
        }
    }

    /// Returns the name of the project whose data a silent node may have, and the fact that suggests it.
    fn may_have_data(&self, node: &Node, stack: &str) -> Option<(String, String)> {
        if !has_reported(node) {
            let applies = self.search.deployment.is_some()
                && self.starts_empty.is_some_and(|service| self.is_allowed(service, &node.id));
            return applies.then(|| (stack.to_owned(), "has never reported its data".to_owned()));
        }
        if node.description.iter().flat_map(|own| &own.compose_projects).any(|name| name == stack) {
            return Some((stack.to_owned(), format!("has Compose project {stack}")));
        }
        let similar = self.search.similar_projects(node);
        let project = similar.first().filter(|_| self.starts_empty.is_some())?;
        Some(((*project).clone(), format!("has Compose project {project} with the same services")))
    }

    /// The search of a limited user finds only the named volumes of a Compose project.
    pub(super) fn check_limited_user(&mut self) {
        let Some(stack) = self.search.new_stack().filter(|_| self.refuses_hazards() && self.search.grant.is_some())
        else {
            return;
        };
        let mut hosts = self.search.before.nodes().flat_map(|node| &node.description);
        let is_relative = |mount: &Mount| mount.volume_labels.contains_key(labels::RELATIVE_MOUNT);
        let services = self
            .search
            .services
            .iter()
            .map(|own| (own.service.spec.task.mounts().iter().any(is_relative), own.service));
        if let Some((has_directory, service)) = services.max_by_key(|(has_directory, _)| *has_directory)
            && hosts.any(|host| host.compose_projects.iter().any(|name| name == stack))
        {
            let message = format!(
                "a node has Compose project {stack}, whose directories and anonymous volumes only an administrator \
             takes over: ask one to make the first deployment"
            );
            self.report(service, has_directory, message);
        }
    }

    /// A published port is open on every node, whereas Compose opened it on one. A takeover must not cut off the
    /// containers that have the same port on other servers.
    pub(super) fn check_taken_ports(&mut self) {
        let ports = ForeignPorts::new(self.search.before);
        for service in self.search.services.iter().filter(|own| own.takes_over).map(|own| own.service) {
            let own = self.predecessors(service);
            let Some(&(home, _)) = own.first().filter(|(_, container)| !container.is_taken_over) else { continue };
            let stack = self.search.deployment.map(|deployment| deployment.stack);
            let mut taken = ports.taken_by(service);
            if let Some((node, foreign)) =
                taken.find(|(node, port)| node.id != *home || port.project.as_deref() != stack)
            {
                let message = format!(
                    "a published port is open on every node, so it would take port {} from container {} on {}: publish \
                     it with `mode: host` or on one address, choose another port, or run `{}` there",
                    foreign.port,
                    foreign.container,
                    self.names([&node.id]),
                    foreign.stop_command()
                );
                self.report(service, self.refuses_hazards(), message);
            }
        }
    }

    /// A clone's directory, and so its stack, may have another name than the project on the server. Such a stack must
    /// not replace the project's site with an empty one.
    pub(super) fn check_other_projects(&mut self) {
        let has_adopted = self.containers().next().is_some() || !self.volumes.is_empty();
        let applies =
            self.refuses_hazards() && self.search.grant.is_none() && self.starts_empty.is_some() && !has_adopted;
        let Some(stack) = self.search.new_stack().filter(|_| applies) else { return };
        let before = self.search.before;
        let ports = ForeignPorts::new(before);
        for service in self.search.changed.iter().copied() {
            for (node, foreign) in ports.taken_by(service) {
                if let Some(project) = foreign.project.as_ref().filter(|project| *project != stack) {
                    let message = format!(
                        "the new stack {stack} has no data, and would take port {} from Compose project {project} on \
                         {}: to take that project over, set `name: {project}` in the Compose file; otherwise publish \
                         another port, or run `{}` there",
                        foreign.port,
                        self.names([&node.id]),
                        foreign.stop_command()
                    );
                    return self.report(service, true, message);
                }
            }
        }
        let projects = before.nodes().flat_map(|node| &node.description).flat_map(|own| &own.compose_projects);
        let projects: BTreeSet<&str> = projects.map(String::as_str).collect();
        let others = projects.into_iter().filter(|name| *name != stack && services_of(before, name).next().is_none());
        let others: Vec<&str> = others.take(NAMES_MAX).collect();
        let advice = match others[..] {
            [] => return,
            [one] => format!("Compose project {one}; to take that over instead, set `name: {one}` in the Compose file"),
            _ => format!(
                "the Compose projects {}; to take one over instead, set it as `name:` in the Compose file",
                others.join(", ")
            ),
        };
        self.result.notes.push(format!("stack {stack} starts without data, although the nodes have {advice}"));
        self.result.other_projects = Some(advice);
    }

    /// A project that is deployed under a second name would report a URL at which its first stack answers. A stack
    /// that needs no new data may run under both names for a while, so that it can be renamed without downtime.
    pub(super) fn check_other_stacks(&mut self) {
        let applies = self.refuses_hazards()
            && self.search.grant.is_none()
            && self.starts_empty.is_some()
            && self.is_first_deployment();
        let search = self.search;
        let unchecked = search.deployment.filter(|deployment| applies && !deployment.checks_held_routes);
        let Some(stack) = unchecked.map(|deployment| deployment.stack) else { return };
        for service in search.changed.iter().filter(|service| !service.spec.routes.is_empty()) {
            let is_shared = |route: &&NativeRoute| {
                service.spec.routes.iter().any(|own| own.host == route.host && own.path == route.path)
            };
            let mut others = search.before.services().map(|other| &other.spec);
            let shared =
                others.find_map(|other| other.labels.get(STACK_LABEL).zip(other.routes.iter().find(is_shared)));
            if let Some((other, NativeRoute { host, path, .. })) = shared {
                let message = format!(
                    "stack {other} already has the route {host}{path} of the new stack {stack}: to update that stack, \
                     set `name: {other}` in the Compose file; otherwise remove the route from one of them"
                );
                return self.report(service, true, message);
            }
        }
    }
}
