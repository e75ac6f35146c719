//! Chooses the data of a volume.

use super::{CHOOSE_NODE, Candidate, Decision, is_of_compose, is_shared};
use crate::access::Denial;
use crate::existing_data::Refusal;
use crate::existing_data::mounts::VolumeMount;
use crate::volume_origin;
use control::volume_location::{host, new_copy, node_name};
use model::{
    AnonymousMount, CopyOrigin, ForeignContainer, FoundData, GrantedName, NodeId, PathLocation, STACK_LABEL, Service,
    Staleness, Volume, VolumeCopy, VolumeName, limits,
};
use std::collections::BTreeSet;
use std::path::Path;

/// A volume that a service mounts, and the data for it that its record does not list.
struct Choice<'a> {
    record: Volume,
    /// The name of the volume in messages.
    subject: String,
    all: Vec<Candidate<'a>>,
    is_shared: bool,
}

fn with_data<'a>(all: &[Candidate<'a>]) -> Vec<&'a NodeId> {
    all.iter().filter(|one| one.found.has_data).map(|one| one.node).collect()
}

/// Returns the path in the container if the mount is a kept anonymous volume.
fn kept_at(service: &Service, mount: &VolumeMount) -> Option<String> {
    service.kept_volumes().find(|(_, kept)| **kept == mount.name).map(|(path, _)| path.clone())
}

impl<'a> Decision<'a> {
    /// Returns what each node has for a volume: the volume itself, or else a directory that it could bind.
    fn candidates(&self, mount: &VolumeMount, record: &Volume) -> Vec<Candidate<'a>> {
        let of_node = |(node, all): (&'a NodeId, &'a model::DataFindings)| {
            let volume = all.volumes.get(&mount.name).map(|found| {
                let is_foreign =
                    mount.name.is_anonymous() || volume_origin::is_foreign(self.search.before, record, node, found);
                Candidate { node, found, origin: if is_foreign { CopyOrigin::Volume } else { CopyOrigin::Swarm } }
            });
            // An empty directory of the project is adopted too, so that Compose finds the later data there.
            let is_adoptable = |found: &&FoundData| {
                (!found.is_file || mount.has_subpath && !mount.has_options)
                    && (found.has_data || !all.containers.is_empty())
            };
            let directory = mount.directories.iter().find_map(|path| {
                let origin = if mount.has_options { CopyOrigin::Volume } else { CopyOrigin::Directory(path.clone()) };
                Some(Candidate { node, found: all.paths.get(path).filter(is_adoptable)?, origin })
            });
            let is_current = record.copies.iter().any(|copy| copy.node == *node && !copy.services.is_empty());
            match (volume, directory) {
                (Some(volume), Some(directory))
                    if is_current || volume.found.has_data && volume.found.identity != directory.found.identity =>
                {
                    Some(volume)
                }
                (volume, directory) => directory.or(volume),
            }
        };
        self.findings.iter().filter_map(of_node).collect()
    }

    /// Returns false if the service starts with an empty volume although a node that did not answer may have data.
    pub(super) fn decide_volume(&mut self, service: &Service, mount: &VolumeMount) -> bool {
        let (name, record) = (&mount.name, self.record(&mount.name));
        let subject = match (&mount.relative_path, kept_at(service, mount)) {
            (Some(path), _) => format!("`{path}`"),
            (None, Some(path)) => format!("the anonymous volume at {path}"),
            (None, None) => format!("volume {name}"),
        };
        let mut all = self.candidates(mount, &record);
        if !self.may_use(service, &record, &all) {
            return true;
        }
        let (current, is_shared) =
            (record.copies.iter().rfind(|copy| !copy.services.is_empty()).cloned(), is_shared(&all));
        // Compose may have run on the original again since the volume moved.
        let original =
            record.copies.iter().find(|copy| copy.is_original() && record.adopted_on.as_ref() == Some(&copy.node));
        let original = original.filter(|_| self.is_first_deployment()).map(|copy| copy.node.clone());
        let is_reached = |node: &NodeId| {
            original.as_ref() == Some(node)
                || is_shared
                || !mount.is_pinned
                || current.as_ref().is_none_or(|copy| copy.node == *node)
        };
        if mount.is_written {
            self.check_writers(service, &subject, all.iter().filter(|one| is_reached(one.node)), is_shared);
        }
        all.retain(|one| record.copies.iter().chain(&record.forgotten).all(|copy| copy.node != *one.node));
        let mut choice = Choice { record, subject, all, is_shared };
        let Some(current) = current else { return self.decide_first_use(service, mount, choice) };
        self.check_ignored_directory(service, mount, &choice.record, &current);
        self.check_stale_copies(service, &mut choice.record);
        self.keep_recorded(service, choice, &current, original.as_ref());
        true
    }

    /// Rejects a first deployment if Compose has run the service on a stale copy since the swarm left that copy.
    fn check_stale_copies(&mut self, service: &Service, record: &mut Volume) {
        let name = record.id.clone();
        for index in 0..record.copies.len() {
            let copy = &mut record.copies[index];
            let left_at =
                copy.staleness.filter(|_| !copy.is_foreign() && self.is_first_deployment()).map(|own| own.used_until);
            let has_written = |container: &&ForeignContainer| {
                left_at.is_some()
                    && container.started_at > left_at
                    && container.mounts.iter().any(|mount| !mount.read_only && mount.source == name.as_str())
            };
            if self.last_user(service, &copy.node).filter(has_written).is_none() {
                continue;
            }
            copy.staleness = Some(Staleness { used_until: self.now, has_unique_writes: true, loss: None });
            let message = format!(
                "Compose has run on the stale copy of volume {name} on node {0}, so that copy has writes which the \
                 swarm's lacks: to continue with it, run `swarmlite volume revert --node {0} --copy {name} {name}`",
                host(copy)
            );
            self.withhold(service, name.as_str(), &message);
            self.volumes.insert(name.clone(), record.clone());
        }
    }

    /// Leaves the service with the `current` copy, and reports and protects the data on other nodes.
    fn keep_recorded(
        &mut self,
        service: &Service,
        choice: Choice<'a>,
        current: &VolumeCopy,
        original: Option<&NodeId>,
    ) {
        let Choice { mut record, subject, mut all, is_shared } = choice;
        let name = &record.id;
        all.retain(|one| one.origin != CopyOrigin::Swarm && !is_shared && !self.volumes.contains_key(name));
        if let Some(node) = with_data(&all).first().copied().or(original.filter(|_| !self.compared.contains(name))) {
            let (own, other) = (host(current), node_name(self.search.before, node));
            let message = format!(
                "it uses {subject} on node {own}, but node {other} has data for it too; to use that instead, run \
                     `swarmlite volume revert --node {other} {name}`"
            );
            self.report_rival(service, node, message);
            record.copies.splice(..0, self.unused_copies(&all));
            self.volumes.insert(name.clone(), record);
        }
    }

    /// Rejects an external volume that no node has reported, as Compose does.
    fn check_external(&mut self, service: &Service, name: &VolumeName) {
        let is_external =
            self.search.deployment.is_some_and(|own| own.external_volumes.iter().any(|own| own == name.as_str()));
        if is_external && self.refuses_hazards() && self.search.grant.is_none() {
            let message = format!(
                "no node has reported the external volume {name}: check the name with `docker volume ls` on its node, or \
                 create the volume there"
            );
            self.withhold(service, name.as_str(), &message);
        }
    }

    /// Chooses the data of a volume that no service uses yet. The result is that of [`Decision::decide_volume`].
    fn decide_first_use(&mut self, service: &Service, mount: &VolumeMount, choice: Choice<'a>) -> bool {
        let (name, Choice { mut record, subject, all, is_shared }) = (&mount.name, choice);
        if all.is_empty() && !record.lists_data() {
            self.check_external(service, name);
        }
        let is_directory = all.iter().any(|one| matches!(one.origin, CopyOrigin::Directory(_)));
        if (is_shared || service.spec.mode.is_global()) && !is_directory {
            return true;
        }
        let everywhere = with_data(&all);
        let (mut allowed, excluded): (Vec<_>, Vec<_>) =
            all.into_iter().partition(|one| self.is_allowed(service, one.node));
        let nodes = with_data(&allowed);
        if nodes.is_empty() {
            self.report_excluded(service, &subject, everywhere);
        }
        let home = self.pinned_node(service);
        let has_project = |node: &NodeId| self.findings.get(node).is_some_and(|found| !found.containers.is_empty());
        allowed.sort_by_key(|one| {
            (!one.found.has_data, Some(one.node) != home.as_ref(), !has_project(one.node), !is_of_compose(one.found))
        });
        let is_chosen = |one: &&Candidate<'_>| {
            one.found.has_data
                || has_project(one.node)
                    && one.origin != CopyOrigin::Swarm
                    && home.as_ref().is_none_or(|home| home == one.node)
        };
        let Some(chosen) = allowed.first().filter(is_chosen) else {
            self.check_unknown_directory(service, mount);
            if mount.is_pinned {
                self.result.empty_volumes.entry(name.clone()).or_insert_with(|| service.spec.name.clone());
            }
            return !mount.is_pinned && self.search.grant.is_none();
        };
        if !mount.is_pinned && chosen.origin == CopyOrigin::Swarm {
            return true;
        }
        let (chosen_name, is_confined) =
            (node_name(self.search.before, chosen.node), self.is_confined(service, chosen.node));
        if !mount.is_pinned && !is_confined && (is_directory || is_of_compose(chosen.found)) {
            let message = format!(
                "only its tasks on node {chosen_name} would have the data of {subject}: add the placement constraint \
                 `node.hostname=={chosen_name}`, or run a single replica"
            );
            self.report(service, self.refuses_hazards(), message);
        } else if !mount.is_pinned && !is_confined {
            return true;
        } else if nodes.len() > 1 && !is_shared && Some(chosen.node) != home.as_ref() {
            let remedy = match self.refuses_hazards() {
                true => CHOOSE_NODE.to_owned(),
                false => {
                    format!("it uses node {chosen_name}; for another, run `swarmlite volume revert --node NODE {name}`")
                }
            };
            self.report(
                service,
                self.refuses_hazards(),
                format!("{subject} has data on {}: {remedy}", self.names(nodes)),
            );
        } else if chosen.origin != CopyOrigin::Swarm && chosen.found.has_data {
            let place = if let CopyOrigin::Directory(path) = &chosen.origin { path } else { &subject };
            self.result
                .notes
                .push(format!("service {} uses the existing data in {place} on node {chosen_name}", service.spec.name));
        }
        self.check_mount_points(service, name, chosen);
        if !is_shared {
            // The data on an excluded node may be meant for another service.
            let claimed = |node: &NodeId| self.search.services.iter().any(|own| self.is_confined(own.service, node));
            let excluded: Vec<Candidate<'a>> =
                excluded.into_iter().filter(|one| !claimed(one.node) && is_of_compose(one.found)).collect();
            record.copies.extend(self.unused_copies(&allowed[1..]).into_iter().chain(self.unused_copies(&excluded)));
        }
        record.copies.push(VolumeCopy { services: BTreeSet::from([service.spec.name.clone()]), ..self.copy(chosen) });
        if let Some(path) = kept_at(service, mount) {
            let stack = service.spec.labels.get(STACK_LABEL).cloned().unwrap_or_default();
            record.anonymous = Some(AnonymousMount { service: service.spec.name.clone(), stack, path });
        }
        self.volumes.insert(name.clone(), record);
        true
    }

    /// Reports the file systems below an adopted directory that the service would not see, because the volume does not
    /// bind them.
    fn check_mount_points(&mut self, service: &Service, name: &VolumeName, chosen: &Candidate<'_>) {
        let (CopyOrigin::Directory(directory), spec) = (&chosen.origin, &service.spec.task) else { return };
        for outer in
            spec.mounts().iter().filter(|mount| mount.source == name.as_str() && mount.volume_subpath.is_empty())
        {
            let targets = chosen.found.mount_points.iter().map(|rest| (rest, Path::new(&outer.target).join(rest)));
            for (rest, target) in targets.filter(|(_, target)| spec.mount_at(&target.to_string_lossy()).is_none()) {
                let source = outer.volume_labels.get(labels::RELATIVE_MOUNT).unwrap_or(directory);
                let message = format!(
                    "{directory}/{rest} on node {} is another file system, which the volume of `{source}` would hide: \
                     also mount `{source}/{rest}:{}`",
                    node_name(self.search.before, chosen.node),
                    target.display()
                );
                self.report(service, self.refuses_hazards(), message);
            }
        }
    }

    /// Reports if the recorded copy is on a node that also has the project's directory, and was not made from that.
    fn check_ignored_directory(
        &mut self,
        service: &Service,
        mount: &VolumeMount,
        record: &Volume,
        current: &VolumeCopy,
    ) {
        let has_data = |path: &&String| {
            self.findings.get(&current.node).and_then(|all| all.paths.get(*path)).is_some_and(|found| found.has_data)
        };
        let was_adopted = record.parted_at.is_some() || record.has_foreign_data();
        if let Some(path) = mount.directories.iter().find(has_data).filter(|_| !was_adopted && !mount.has_options) {
            let message = format!(
                "it has the earlier volume {0}, and not the data in {path} on node {1}: to use that directory, run \
                 `swarmlite volume rm {0}` while the service does not exist",
                record.id,
                host(current)
            );
            self.report_rival(service, &current.node, message);
        }
    }

    /// Keeps the service on the nodes on which a user has created the volume, perhaps with options that the spec lacks.
    pub(super) fn prefer_prepared_nodes(&self, service: &mut Service, mount: &VolumeMount) {
        let is_prepared =
            |found: &FoundData| !found.labels.contains_key(STACK_LABEL) && (mount.is_pinned || found.is_shared);
        let allowed = self.findings.iter().filter(|(node, _)| self.is_allowed(service, node));
        let (prepared, lacking): (Vec<_>, Vec<_>) =
            allowed.partition(|(_, all)| all.volumes.get(&mount.name).is_some_and(is_prepared));
        let is_plain = service.local_mounts(1).any(|own| own.name == mount.name) && !mount.has_options;
        if is_plain && !prepared.is_empty() && !lacking.is_empty() && self.record(&mount.name).copies.is_empty() {
            let lacking = lacking.into_iter().map(|(node, _)| node.clone()).collect::<BTreeSet<_>>();
            service
                .progress
                .data
                .paths
                .insert(mount.name.to_string(), PathLocation { lacking, ..PathLocation::default() });
        }
    }

    /// Returns true if the service may run only on this node.
    fn is_confined(&self, service: &Service, node: &NodeId) -> bool {
        self.search.before.nodes().all(|other| self.is_allowed(service, &other.id) == (other.id == *node))
    }

    fn copy(&self, candidate: &Candidate<'_>) -> VolumeCopy {
        VolumeCopy {
            origin: candidate.origin.clone(),
            ..new_copy(self.search.before, candidate.node, self.now, BTreeSet::new())
        }
    }

    /// Returns the records that protect the data that was not chosen. Nothing shows that it is stale.
    fn unused_copies(&self, candidates: &[Candidate<'_>]) -> Vec<VolumeCopy> {
        let copies = candidates.iter().filter(|one| one.found.has_data).map(|one| self.copy(one));
        let protect =
            |copy: VolumeCopy| if copy.is_foreign() { copy } else { VolumeCopy { origin: CopyOrigin::Volume, ..copy } };
        copies.map(protect).take(limits::VOLUME_HISTORY_MAX).collect()
    }

    /// Denies a limited user a foreign volume, unless it is granted or an administrator has adopted it.
    fn may_use(&mut self, service: &Service, record: &Volume, candidates: &[Candidate<'_>]) -> bool {
        let (before, name) = (self.search.before, &record.id);
        let needs_grant = |one: &Candidate<'_>| match record.copies.iter().find(|copy| copy.node == *one.node) {
            Some(copy) => copy.is_foreign() && record.copies.iter().all(|copy| copy.services.is_empty()),
            // The engine also fills a volume from the image for a task that only reads it, or never starts.
            None => {
                let is_mounted = before.tasks_mounting(name).any(|task| task.node_id.as_ref() == Some(one.node));
                one.origin != CopyOrigin::Swarm && (is_of_compose(one.found) || !is_mounted)
            }
        };
        let is_of = |project: &String| name.as_str().starts_with(&format!("{project}_"));
        let silent = before.nodes().filter(|node| !self.findings.contains_key(&node.id) && record.copies.is_empty());
        let may_be_foreign =
            silent.flat_map(|node| &node.description).any(|own| own.compose_projects.iter().any(is_of));
        let is_denied = self.search.grant.is_some_and(|grant| !grant.allows(GrantedName::Volume, name.as_str()))
            && (may_be_foreign || candidates.iter().any(needs_grant));
        if is_denied {
            let act =
                format!("mount volume {name}, under whose name a node may have data that the swarm did not create");
            let denial = Denial::needs_name(act, GrantedName::Volume, name.as_str()).or("use another name");
            self.result.refusals.push((service.spec.name.clone(), Refusal::Denied(denial)));
        }
        !is_denied
    }
}
