//! Checks every object that a limited user's transaction would store or remove.

use super::denial::Denial;
use super::ownership::{Scope, stack_in};
use super::spec::check_reserved_labels;
use control::STACK_RECORD_PREFIX;
use model::{
    Cluster, Dependency, DependencySpec, Image, Network, NetworkSpec, OperationKind, Service, VolumeName,
    VolumeOperation,
};
use std::collections::BTreeSet;
use store::{Change, Object, ObjectId, Transaction};

/// The options of a network that affect only its own traffic.
const NETWORK_OPTIONS: [&str; 2] = ["encrypted", "com.docker.network.driver.mtu"];

impl Scope<'_> {
    /// Checks that the grant covers all changes of a transaction. The caller checks the role.
    ///
    /// # Errors
    /// Returns the first change that the grant does not cover.
    pub fn check(&self, transaction: &Transaction) -> Result<(), Denial> {
        transaction.changes.iter().try_for_each(|change| match change {
            Change::Put(object) => self.check_change(self.state.get(&object.id()).as_ref(), Some(object), transaction),
            Change::Remove(id) => self.check_change(self.state.get(id).as_ref(), None, transaction),
        })
    }

    fn check_change(&self, old: Option<&Object>, new: Option<&Object>, all: &Transaction) -> Result<(), Denial> {
        let Some(object) = new.or(old) else { return Ok(()) };
        let is_removal = new.is_none();
        // The other denials name the object's stack, which the user must not learn from a conflict of names.
        let is_hidden = |old: &Object| match old {
            Object::Service(service) => !self.owns(&service.spec.labels),
            other => other.dependency().is_some_and(|dependency| !self.may_use(&dependency)),
        };
        if old.is_some_and(is_hidden) {
            let act = format!("change a {} outside the granted stacks", object.kind());
            return Err(Denial::needs_admin(act).or("use another name"));
        }
        match object {
            Object::Service(service) if is_removal => {
                self.check_service_stack(service)?;
                self.check_removal(service)
            }
            Object::Service(service) => self.check_service(service),
            Object::Secret(_) | Object::Config(_) => {
                let (old, new) = (old.and_then(Object::dependency), new.and_then(Object::dependency));
                old.iter().chain(&new).try_for_each(|version| self.check_dependency_spec(version, old.is_none()))?;
                // A deployment also sends the secrets and configs that have not changed.
                match old.zip(new) {
                    Some((old, new)) if old.data_version != new.data_version || old.spec != new.spec => {
                        self.check_users(&old)
                    }
                    _ => Ok(()),
                }
            }
            // The data of a secret or config changes only together with that object, which is checked.
            Object::Payload(payload) if is_changed(all, &ObjectId::from(&payload.id.of)) => Ok(()),
            Object::Network(network) if is_removal => self.check_network_stack(network),
            Object::Network(network) if old.is_none() => self.check_new_network(network),
            Object::Image(image) => self.check_image_change(image, is_removal),
            Object::Cluster(cluster) if !is_removal && self.is_bookkeeping(cluster) => self.check_copies(cluster),
            Object::VolumeOperation(operation) if old.is_none() && is_backup(operation) => self.check_backup(operation),
            // The start of a backup rewrites the records of its volumes, so that concurrent operations conflict.
            Object::Volume(volume) if !is_removal && starts_backup_of(all, &volume.id) => Ok(()),
            Object::Cluster(_)
            | Object::Node(_)
            | Object::Task(_)
            | Object::Payload(_)
            | Object::Network(_)
            | Object::NetworkAttachment(_)
            | Object::Volume(_)
            | Object::MountRecord(_)
            | Object::Standby(_)
            | Object::VolumeOperation(_) => Err(Denial::needs_admin(format!("change a {} object", object.kind()))),
        }
    }

    fn check_backup(&self, backup: &VolumeOperation) -> Result<(), Denial> {
        let is_own = |name: &VolumeName| match name.stack_and_path() {
            Some((stack, _)) => self.has_stack(stack),
            None => self.may_mount(name) && !self.is_foreign_volume(name),
        };
        match backup.volumes.keys().all(is_own) {
            true => Ok(()),
            false => Err(Denial::needs_admin("take a backup that includes a volume outside the granted stacks")),
        }
    }

    fn check_service_stack(&self, service: &Service) -> Result<(), Denial> {
        self.check_stack("service", service.spec.name.as_str(), &service.spec.labels)
    }

    fn check_service(&self, service: &Service) -> Result<(), Denial> {
        let (name, old) = (&service.spec.name, self.state.service(&service.id));
        old.iter().try_for_each(|old| self.check_service_stack(old))?;
        self.check_service_stack(service)?;
        if old.is_none() {
            self.check_new_name("service", name.as_str(), stack_in(&service.spec.labels))?;
        }
        self.check_spec(&service.spec, old).map_err(|denial| match old {
            Some(old) if self.check_isolation(name, &old.spec.task).is_err() => {
                denial.followed_by("or change a service that already has such a setting")
            }
            _ => denial,
        })?;
        self.check_volume_settings(service)?;
        // An automatic rollback is not checked. The user could provoke one, after changing a config that an
        // administrator's version of the service executes.
        let mut earlier = service.specs().skip(1).chain(old.map(|old| &old.spec));
        earlier.try_for_each(|spec| self.check_isolation(name, &spec.task)).map_err(|denial| {
            denial.followed_by(&format!("in an earlier version of service {name}, to which it could roll back"))
        })
    }

    fn check_dependency_spec(&self, dependency: &Dependency, is_new: bool) -> Result<(), Denial> {
        let DependencySpec { name, labels, templating: _ } = &dependency.spec;
        let (kind, name) = (dependency.id.kind().as_str(), name.as_str());
        self.check_stack(kind, name, labels)?;
        let objects = [labels::Object::Secret, labels::Object::Config];
        let is_denied = |key: &&String| objects.into_iter().all(|object| labels::needs_admin(object, key));
        if let Some(key) = labels.keys().find(is_denied) {
            return Err(Denial::needs_admin(format!("change {kind} {name} with the label {key:.100}")));
        }
        if self.is_swarm_setting(name) {
            return Err(Denial::needs_admin(format!("change {kind} {name}, which a setting of the swarm names")));
        }
        let is_stack_record = name.strip_prefix(STACK_RECORD_PREFIX) == Some(stack_in(labels));
        if is_new && !is_stack_record { self.check_new_name(kind, name, stack_in(labels)) } else { Ok(()) }
    }

    /// Checks the services that would receive new data of a secret or config, which may be a script that they run.
    fn check_users(&self, dependency: &Dependency) -> Result<(), Denial> {
        let (kind, name) = (dependency.id.kind().as_str(), &dependency.spec.name);
        for service in self.state.services_referencing(&ObjectId::from(&dependency.id)) {
            if !self.owns(&service.spec.labels) {
                let act = format!("change {kind} {name}, which a service outside the granted stacks uses");
                return Err(Denial::needs_admin(act));
            }
            let user = &service.spec.name;
            let mut specs = service.specs().filter(|spec| spec.task.dependencies().any(|id| id == dependency.id));
            specs
                .try_for_each(|spec| self.check_isolation(user, &spec.task))
                .map_err(|denial| denial.followed_by(&format!("in service {user}, which uses {kind} {name}")))?;
        }
        Ok(())
    }

    fn check_network_stack(&self, network: &Network) -> Result<(), Denial> {
        match network.spec.ingress {
            true => Err(Denial::needs_admin("change the ingress network")),
            false => self.check_stack("network", network.spec.name.as_str(), &network.spec.labels),
        }
    }

    fn check_new_network(&self, network: &Network) -> Result<(), Denial> {
        let NetworkSpec { name, labels, options, ipv6: _, internal: _, attachable: _, ingress: _, subnets } =
            &network.spec;
        self.check_network_stack(network)?;
        self.check_new_name("network", name.as_str(), stack_in(labels))?;
        check_reserved_labels("network", labels)?;
        if let Some(option) = options.keys().find(|option| !NETWORK_OPTIONS.contains(&option.as_str())) {
            return Err(Denial::needs_admin(format!("set the option {option:.100} of network {name}")));
        }
        // One large subnet could use up the swarm's address pools.
        match subnets.iter().all(|subnet| *subnet == Default::default()) {
            true => Ok(()),
            false => Err(Denial::needs_admin(format!("choose the subnet of network {name}")).or("omit the subnet")),
        }
    }

    fn check_image_change(&self, image: &Image, is_removal: bool) -> Result<(), Denial> {
        let (old, none) = (self.state.image(&image.id), BTreeSet::new());
        let (before, after) = (old.map_or(&none, |old| &old.tags), if is_removal { &none } else { &image.tags });
        if let Some(tag) = before.symmetric_difference(after).find(|tag| !self.owns_image(tag)) {
            return Err(self.image_denial("push or remove image", tag));
        }
        let replaces_data = old.is_some_and(|old| old.manifest != image.manifest);
        let is_used_by_others = || {
            let others = self.state.services().filter(|service| !self.owns(&service.spec.labels));
            let mut used =
                others.flat_map(|service| service.specs()).filter_map(|spec| spec.task.container()?.pushed_image());
            used.any(|(id, _)| id == image.id) || before.iter().any(|tag| !self.owns_image(tag))
        };
        match replaces_data && is_used_by_others() {
            true => Err(Denial::needs_admin("replace the data of an image that another stack uses")),
            false => Ok(()),
        }
    }

    /// Returns true if the cluster object changes only as a side effect: by the allocation of a network, or by the
    /// retry of certificate orders. Stack copies have their own check.
    fn is_bookkeeping(&self, new: &Cluster) -> bool {
        self.state.cluster().is_some_and(|old| {
            let mut expected = Cluster::clone(old);
            (expected.newest_vni, expected.ingress_made) = (new.newest_vni, new.ingress_made);
            expected.acme.orders.clone_from(&new.acme.orders);
            expected.stack_copies.clone_from(&new.stack_copies);
            expected.expired_copies.clone_from(&new.expired_copies);
            expected == *new
        })
    }
}

fn is_backup(operation: &VolumeOperation) -> bool {
    matches!(operation.kind, OperationKind::Backup(_))
}

fn starts_backup_of(transaction: &Transaction, volume: &VolumeName) -> bool {
    transaction.changes.iter().any(|change| {
        matches!(change, Change::Put(Object::VolumeOperation(own)) if is_backup(own) && own.volumes.contains_key(volume))
    })
}

fn is_changed(transaction: &Transaction, id: &ObjectId) -> bool {
    transaction.changes.iter().any(|change| match change {
        Change::Put(object) => object.id() == *id,
        Change::Remove(removed) => removed == id,
    })
}
