//! Checks what a limited user does with stack copies. A copy needs its own name in the grant, and its source either
//! as a stack or with `--data-from`.

use super::denial::Denial;
use super::ownership::{Scope, stack_in};
use model::{Cluster, CopiedData, CopyPhase, Grant, GrantedName, NamePattern, StackCopy, VolumeName};
use std::collections::{BTreeMap, BTreeSet};
use store::ObjectId;

impl Scope<'_> {
    /// Checks that the user may deploy the copy `stack` with the data of `source`, which may be empty.
    pub(crate) fn check_copy(&self, stack: &str, source: &str) -> Result<(), Denial> {
        if !self.has_stack(stack) {
            return Err(Denial::needs_name(format!("change stack copy {stack}"), GrantedName::Stack, stack));
        }
        if source.is_empty() || self.has_stack(source) || self.grant.allows(GrantedName::DataFrom, source) {
            return Ok(());
        }
        Err(Denial::needs_name(format!("copy the data of stack {source}"), GrantedName::DataFrom, source))
    }

    /// Checks that the user may start a backup of `source`, which can stop its tasks and displace older backups.
    pub(crate) fn check_fresh_backup(&self, source: &str) -> Result<(), Denial> {
        if source.is_empty() || self.has_stack(source) {
            return self.check_backup_of(source).map_err(|denial| denial.or("omit --fresh"));
        }
        Err(Denial::needs_name(format!("back up stack {source}"), GrantedName::Stack, source).or("omit --fresh"))
    }

    /// Checks that the volume `name` of a copy of `source` may start with the data of the volume `from`.
    pub(crate) fn check_origin(&self, source: &str, name: &VolumeName, from: &VolumeName) -> Result<(), Denial> {
        let stacks: BTreeSet<NamePattern> = source.parse::<NamePattern>().into_iter().collect();
        let of_source = Grant { names: BTreeMap::from([(GrantedName::Stack, stacks)]), ..Grant::default() };
        let is_of_source = Scope::new(self.state, &of_source).may_mount(from) || self.is_used_only_by(source, from);
        if is_of_source || self.may_mount(from) {
            return Ok(());
        }
        Err(Denial::needs_admin(format!("fill volume {name} from a volume that does not belong to stack {source}")))
    }

    /// Returns true if services of the stack have written to the volume, and no other service has to do with it.
    fn is_used_only_by(&self, stack: &str, volume: &VolumeName) -> bool {
        let copies = self.state.volume(volume).into_iter().flat_map(|record| &record.copies);
        let mut users: Vec<_> =
            copies.flat_map(|copy| &copy.services).map(|name| self.state.service_named(name)).collect();
        let has_writer = !users.is_empty();
        let id = ObjectId::from(volume);
        users.extend(self.state.services_referencing(&id).map(Some));
        has_writer && users.iter().all(|user| user.is_some_and(|user| stack_in(&user.spec.labels) == stack))
    }

    /// Checks the records of the copies that differ from the stored ones.
    pub(super) fn check_copies(&self, new: &Cluster) -> Result<(), Denial> {
        let old = self.state.cluster().map(|cluster| &cluster.stack_copies);
        if old.is_some_and(|old| old.keys().any(|stack| !new.stack_copies.contains_key(stack))) {
            return Err(Denial::needs_admin("delete the record of a stack copy"));
        }
        let expired = self.state.cluster().into_iter().flat_map(|cluster| &cluster.expired_copies);
        let (before, after) = (expired.collect::<BTreeSet<_>>(), new.expired_copies.iter().collect::<BTreeSet<_>>());
        before.symmetric_difference(&after).try_for_each(|stack| self.check_copy(stack, ""))?;
        for (stack, copy) in &new.stack_copies {
            let before = old.and_then(|old| old.get(stack));
            if before != Some(copy) {
                self.check_record(stack, before, copy)?;
            }
        }
        Ok(())
    }

    fn check_record(&self, stack: &str, old: Option<&StackCopy>, new: &StackCopy) -> Result<(), Denial> {
        // A removal reads no data.
        if old.is_some_and(|old| *new == StackCopy { phase: CopyPhase::Removing, ..old.clone() }) {
            return self.check_copy(stack, "");
        }
        self.check_copy(stack, &new.source)?;
        if new.is_drill {
            return Err(Denial::needs_admin("change a restore drill"));
        }
        // The removal of the copy deletes the listed images and volumes.
        let mut images = new.images.iter().filter(|image| old.is_none_or(|old| !old.images.contains(*image)));
        if let Some(image) = images.find(|image| !self.owns_image(image)) {
            return Err(Denial::needs_name(format!("push or remove image {image}"), GrantedName::Image, image));
        }
        for (name, volume) in &new.volumes {
            let before = old.and_then(|old| old.volumes.get(name));
            let is_new = StackCopy::is_own_name(stack, name.as_str()) && self.state.volume(name).is_none();
            if before.is_none() && !is_new {
                return Err(Denial::needs_admin(format!("add volume {name} to stack copy {stack}")));
            }
            let will_be_filled = before != Some(volume) && !matches!(volume.data, CopiedData::Ready(_));
            if let Some(from) = volume.from.as_ref().filter(|_| will_be_filled) {
                self.check_origin(&new.source, name, from)?;
            }
        }
        Ok(())
    }
}
