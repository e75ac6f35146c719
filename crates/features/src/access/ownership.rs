//! Decides which objects and names belong to the stacks of a grant.
//!
//! An object belongs to the stack that its label names. Volumes and images have no such label, so they belong to the
//! stack whose name they start with. That alone is ambiguous: volume `b_c` of stack `a` and volume `c` of stack `a_b`
//! have the same name. In doubt, a name does not belong to the grant.

use super::denial::Denial;
use model::{
    Dependency, DependencyKind, Grant, GrantedName, ImageReference, NamePattern, STACK_LABEL, ServiceName, StackCopy,
    Task, VolumeName,
};
use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use store::{Object, Snapshot};

/// The part of a state that a grant covers.
pub struct Scope<'a> {
    pub(super) state: &'a Snapshot,
    pub(super) grant: &'a Grant,
    /// The stacks that have a service, or that a grant names.
    stacks: OnceCell<BTreeSet<&'a str>>,
    /// The images of the services outside the grant, without tags.
    foreign_images: OnceCell<BTreeSet<String>>,
}

/// Returns the stack of a service, secret, config or network. It is empty if the object has none.
pub fn stack_of(object: &Object) -> &str {
    match object {
        Object::Service(o) => stack_in(&o.spec.labels),
        Object::Secret(o) => stack_in(&o.spec.labels),
        Object::Config(o) => stack_in(&o.spec.labels),
        Object::Network(o) => stack_in(&o.spec.labels),
        _ => "",
    }
}

pub(super) fn stack_in(labels: &BTreeMap<String, String>) -> &str {
    labels.get(STACK_LABEL).map_or("", String::as_str)
}

/// Returns an image reference in Docker's short form, without its tag and digest.
pub fn image_name(reference: &str) -> String {
    ImageReference::new(reference).short_name().to_owned()
}

pub(super) fn granted_name(kind: DependencyKind) -> GrantedName {
    match kind {
        DependencyKind::Secret => GrantedName::Secret,
        DependencyKind::Config => GrantedName::Config,
    }
}

/// Returns the parts of `name` before each `separator`, longest first.
fn prefixes(name: &str, separator: char) -> impl Iterator<Item = &str> {
    name.rmatch_indices(separator).map(|(at, _)| &name[..at])
}

fn has_prefix(name: &str, stack: &str) -> bool {
    name.strip_prefix(stack).is_some_and(|rest| rest.starts_with('_'))
}

/// Returns the stack whose volume it would be if the service wrote to it. The stack may have been removed, but its name
/// is a prefix of both names.
fn claim<'v>(volume: &'v str, service: &str) -> Option<&'v str> {
    prefixes(volume, '_').find(|stack| has_prefix(service, stack))
}

impl<'a> Scope<'a> {
    /// Applies a grant to a state.
    pub fn new(state: &'a Snapshot, grant: &'a Grant) -> Scope<'a> {
        Scope { state, grant, stacks: OnceCell::new(), foreign_images: OnceCell::new() }
    }

    /// Returns true if the grant covers the stack. No grant covers a restore drill, which can have any stack's data.
    pub fn has_stack(&self, stack: &str) -> bool {
        self.grant.allows(GrantedName::Stack, stack) && !stack.starts_with(StackCopy::DRILL_PREFIX)
    }

    /// Returns true if an object with these labels belongs to a granted stack.
    pub(super) fn owns(&self, labels: &BTreeMap<String, String>) -> bool {
        self.has_stack(stack_in(labels))
    }

    /// Returns true if the task belongs to a granted stack. After its service is removed, its container's labels tell.
    pub(super) fn owns_task(&self, task: &Task) -> bool {
        match self.state.service(&task.service_id) {
            Some(service) => self.owns(&service.spec.labels),
            None => task.spec.container().is_some_and(|container| self.owns(&container.labels)),
        }
    }

    /// Returns true if services may use the secret or config.
    pub(super) fn may_use(&self, dependency: &Dependency) -> bool {
        let spec = &dependency.spec;
        self.owns(&spec.labels) || self.grant.allows(granted_name(dependency.id.kind()), spec.name.as_str())
    }

    /// Returns true if a setting of the swarm names the secret or config, such as the secret of the alert webhook.
    pub(super) fn is_swarm_setting(&self, name: &str) -> bool {
        let mut labels = self.state.cluster().into_iter().flat_map(|cluster| &cluster.spec.labels);
        labels.any(|(key, value)| key.starts_with(labels::PREFIX) && value.trim() == name)
    }

    fn known_stacks(&self) -> &BTreeSet<&'a str> {
        self.stacks.get_or_init(|| {
            let grants = self.state.cluster().into_iter().flat_map(|cluster| cluster.security.access.values());
            let granted = grants.flat_map(|grant| grant.patterns(GrantedName::Stack)).map(NamePattern::as_str);
            self.state.services().map(|service| stack_in(&service.spec.labels)).chain(granted).collect::<BTreeSet<_>>()
        })
    }

    /// Returns true if `name` starts with a granted stack and `separator`, and with no longer stack of someone else.
    pub(super) fn owns_name(&self, name: &str, separator: char) -> bool {
        let stack =
            prefixes(name, separator).find(|stack| self.has_stack(stack) || self.known_stacks().contains(stack));
        stack.is_some_and(|stack| self.has_stack(stack))
    }

    /// Returns true if `name` starts with the name of another stack, and with no longer granted one.
    pub(super) fn is_foreign_name(&self, name: &str) -> bool {
        !self.owns_name(name, '_') && prefixes(name, '_').any(|stack| self.known_stacks().contains(stack))
    }

    /// Returns true if `name` starts with a granted stack and `separator`, whether or not another stack claims it.
    pub(super) fn looks_own(&self, name: &str, separator: char) -> bool {
        prefixes(name, separator).any(|stack| self.has_stack(stack))
    }

    /// Checks that an object with these labels belongs to a granted stack.
    pub(super) fn check_stack(&self, kind: &str, name: &str, labels: &BTreeMap<String, String>) -> Result<(), Denial> {
        match stack_in(labels) {
            "" => Err(Denial::needs_admin(format!("create or change {kind} {name}, which belongs to no stack"))
                .or(format!("use `stack deploy` or --label {STACK_LABEL}=STACK"))),
            stack if self.has_stack(stack) => Ok(()),
            stack => Err(Denial::needs_name(
                format!("change {kind} {name} in stack {stack:.100}"),
                GrantedName::Stack,
                stack,
            )),
        }
    }

    /// Checks that a new object of `stack` takes no name that something else may need.
    pub(super) fn check_new_name(&self, kind: &str, name: &str, stack: &str) -> Result<(), Denial> {
        if !has_prefix(name, stack) {
            let act = format!("create {kind} {name}, whose name does not start with that of its stack");
            return Err(Denial::needs_admin(act).or(format!("use a name that starts with {stack}_")));
        }
        if !self.owns_name(name, '_') {
            let act = format!("create {kind} {name}, whose name starts with that of another stack");
            return Err(Denial::with_remedy(act, "use another name"));
        }
        Ok(())
    }

    /// Returns true if services may mount the volume.
    pub(super) fn may_mount(&self, volume: &VolumeName) -> bool {
        let name = volume.as_str();
        self.grant.allows(GrantedName::Volume, name) && !name.starts_with(StackCopy::DRILL_PREFIX)
            || self.owns_volume(volume)
    }

    /// Returns true if services may mount the volume without `--volume`.
    fn owns_volume(&self, volume: &VolumeName) -> bool {
        let name = volume.as_str();
        if let Some(mount) = self.state.volume(volume).and_then(|record| record.anonymous.as_ref()) {
            return self.has_stack(&mount.stack);
        }
        // The name of a copy has no underscore.
        let stack = name.split('_').next().unwrap_or_default();
        let copy = self.state.cluster().and_then(|cluster| cluster.stack_copies.get(stack));
        if copy.is_some_and(|copy| copy.volumes.contains_key(volume)) {
            return self.has_stack(stack);
        }
        let id = volume.into();
        let users: Vec<&str> = self.state.services_referencing(&id).map(|user| stack_in(&user.spec.labels)).collect();
        if users.iter().any(|stack| self.has_stack(stack)) {
            return self.looks_own(name, '_');
        }
        let claims: Vec<Option<&str>> = self.writers(volume).map(|service| claim(name, service)).collect();
        let is_unused = users.is_empty() && claims.is_empty();
        // A stack keeps a volume that it has written to, also while only other stacks mount it.
        self.owns_name(name, '_')
            && (is_unused || claims.iter().any(Option::is_some))
            && claims.iter().flatten().all(|stack| self.has_stack(stack))
            && !users.iter().any(|stack| has_prefix(name, stack))
    }

    /// Returns the names of the services that have used the volume, including removed ones.
    fn writers(&self, volume: &VolumeName) -> impl Iterator<Item = &'a str> + use<'a> {
        let record = self.state.volume(volume);
        let copies = record.into_iter().flat_map(|record| record.copies.iter().chain(&record.forgotten));
        copies.flat_map(|copy| &copy.services).map(ServiceName::as_str)
    }

    /// Returns true if the volume is not the grant's own, and another stack uses it, has used it or has its name.
    pub(super) fn is_foreign_volume(&self, volume: &VolumeName) -> bool {
        let (name, id) = (volume.as_str(), volume.into());
        let mut claims = self.writers(volume).filter_map(|service| claim(name, service));
        let is_claimed = claims.any(|stack| !self.has_stack(stack))
            || prefixes(name, '_').any(|stack| !self.has_stack(stack) && self.known_stacks().contains(stack));
        // An ambiguous name counts as the grant's own once a service mounts it, which `--volume` may have allowed.
        if self.owns_volume(volume) {
            return is_claimed && self.grant.allows(GrantedName::Volume, name);
        }
        is_claimed
            || self.state.services_referencing(&id).any(|user| !self.owns(&user.spec.labels))
            || self.writers(volume).any(|service| !self.owns_name(service, '_'))
    }

    /// Returns true if services may mount every volume whose name starts with `start`.
    pub(super) fn may_mount_all(&self, start: &str) -> bool {
        if self.grant.patterns(GrantedName::Volume).any(|pattern| pattern.matches(&format!("{start}*"))) {
            return true;
        }
        let is_foreign = |stack: &&str| !self.has_stack(stack) && stack.starts_with(start);
        let recorded = self.state.volumes().map(|volume| volume.id.clone());
        let mounted = self.state.services().flat_map(|service| service.local_mounts(1)).map(|mount| mount.name);
        self.owns_name(start, '_')
            && !self.known_stacks().iter().any(is_foreign)
            && recorded.chain(mounted).filter(|name| name.as_str().starts_with(start)).all(|name| self.may_mount(&name))
    }

    /// Returns the denial of `act` on a pushed image that is not the grant's own.
    pub(super) fn image_denial(&self, act: &str, reference: &str) -> Denial {
        let name = image_name(reference);
        if !name.contains('/') && self.looks_own(&name, '-') {
            let act = format!("{act} {name}, whose name also belongs to another stack");
            return Denial::with_remedy(act, "give the image another name");
        }
        Denial::needs_name(format!("{act} {name}"), GrantedName::Image, &name)
    }

    /// Returns true if the user may push and run the image that `reference` names. A pushed image replaces a registry's
    /// image of the same name, so a stack does not own a name that another stack's service uses. Anyone can name a
    /// registry's image, so that counts only until the name is first pushed.
    pub(super) fn owns_image(&self, reference: &str) -> bool {
        let name = image_name(reference);
        let foreign = || {
            let services = self.state.services().filter(|service| !self.owns(&service.spec.labels));
            let tags = self.state.images().flat_map(|image| &image.tags);
            let pushed: BTreeSet<String> = tags.map(|tag| image_name(tag)).collect();
            let containers = services.filter_map(|service| service.spec.task.container());
            let used = containers.map(|container| (image_name(&container.image), container.is_image_pushed));
            used.filter(|(name, is_pushed)| *is_pushed || !pushed.contains(name))
                .map(|(name, _)| name)
                .collect::<BTreeSet<_>>()
        };
        self.grant.allows(GrantedName::Image, &name)
            || !name.contains('/')
                && self.owns_name(&name, '-')
                && !self.foreign_images.get_or_init(foreign).contains(&name)
    }
}
