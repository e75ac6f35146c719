//! The part of the state that a limited user sees. Handlers read this view instead of the whole state, so their lists,
//! lookups and messages cannot contain anything else.

use super::ownership::{Scope, image_name};
use model::{Cluster, Dependency, GrantedName, Image, Network, UpdateBy};
use std::collections::BTreeSet;
use store::{Kind, Object, Snapshot};

/// The use of a view.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// Listing and inspecting objects.
    Listing,
    /// Explaining the state of routes and backups. The view also has the secrets and configs of the swarm itself, such
    /// as certificates, because they would otherwise be reported as missing.
    Diagnosis,
}

impl Scope<'_> {
    /// Returns the swarm's settings, its nodes, and the objects that the grant covers.
    pub fn view(&self, purpose: Purpose) -> Snapshot {
        let state = self.state;
        let services: Vec<_> = state.services().filter(|service| self.owns(&service.spec.labels)).collect();
        let mut objects: Vec<Object> = services.iter().map(|&service| service.clone().into()).collect();
        for id in state.services_with_tasks() {
            let mut tasks = state.tasks_of_service(id).peekable();
            if tasks.peek().is_some_and(|task| self.owns_task(task)) {
                objects.extend(tasks.cloned().map(Object::from));
            }
        }
        let dependencies = state.objects_of(Kind::Secret).chain(state.objects_of(Kind::Config));
        for dependency in dependencies.filter_map(|object| object.dependency()) {
            if self.may_use(&dependency) || purpose == Purpose::Diagnosis && self.serves_swarm(&dependency) {
                objects.extend(state.payloads_of(&dependency.id).cloned().map(Object::from));
                objects.push(dependency.into());
            }
        }
        let networks = state.networks().filter(|network| network.spec.ingress || self.may_join(network));
        objects.extend(networks.cloned().map(Object::from));
        objects.extend(state.volumes().filter(|volume| self.may_mount(&volume.id)).cloned().map(Object::from));
        let operations = state.volume_operations().filter(|operation| {
            !operation.volumes.is_empty() && operation.volumes.keys().all(|volume| self.may_mount(volume))
        });
        objects.extend(operations.cloned().map(Object::from));
        objects.extend(state.standbys().filter(|standby| self.has_stack(&standby.stack)).cloned().map(Object::from));
        let specs = services.iter().flat_map(|service| service.specs());
        let (mut used, mut names) = (BTreeSet::new(), BTreeSet::new());
        for container in specs.filter_map(|spec| spec.task.container()) {
            if let Some((id, _)) = container.pushed_image() {
                used.insert(id);
                names.insert(image_name(&container.image));
            }
        }
        for image in state.images() {
            // Stacks that build the same image share its record.
            let is_shown =
                |tag: &&String| self.owns_image(tag) || used.contains(&image.id) && names.contains(&image_name(tag));
            let tags: BTreeSet<String> = image.tags.iter().filter(is_shown).cloned().collect();
            if used.contains(&image.id) || !tags.is_empty() {
                objects.push(Image { tags, ..Image::clone(image) }.into());
            }
        }
        if let Some(cluster) = state.cluster().filter(|cluster| !cluster.stack_copies.is_empty()) {
            let mut cluster = Cluster::clone(cluster);
            cluster.stack_copies.retain(|stack, _| self.has_stack(stack));
            objects.push(cluster.into());
        }
        state.restricted_to(objects)
    }

    /// Returns true if services may join the network.
    pub(super) fn may_join(&self, network: &Network) -> bool {
        self.owns(&network.spec.labels) || self.grant.allows(GrantedName::Network, network.spec.name.as_str())
    }

    fn serves_swarm(&self, dependency: &Dependency) -> bool {
        let spec = &dependency.spec;
        spec.labels.keys().any(|key| key.starts_with(labels::PREFIX) && key != UpdateBy::LABEL)
            || self.is_swarm_setting(spec.name.as_str())
    }
}
