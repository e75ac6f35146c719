//! The version that a deployment or a rollback adds to the history of its stack.

use crate::context::Context;
use crate::drift::LiveStack;
use crate::record::{DeployedSpecs, DeploymentRecord, RecordedVersion, VersionKind, VersionStamp};
use docker_api::ServiceSpec;
use model::DeploymentPolicy;
use std::collections::BTreeSet;

/// A version that is not recorded yet.
pub(crate) struct NewVersion {
    pub(crate) specs: DeployedSpecs,
    /// The names of the services that it removes.
    pub(crate) removed: BTreeSet<String>,
    /// The version that it restores, if it is a rollback.
    pub(crate) restores: Option<u64>,
    pub(crate) policy: DeploymentPolicy,
    /// The Git commit of the files, or empty.
    pub(crate) commit: String,
}

pub(crate) fn names<'a>(specs: impl IntoIterator<Item = &'a ServiceSpec>) -> BTreeSet<String> {
    specs.into_iter().map(|spec| spec.name.clone()).collect()
}

impl NewVersion {
    /// Adds the version to the record, after the state that a deployment replaces if the record lacks that. Returns the
    /// number of the current version if the new one only repeats it, and undoes no change of another client.
    pub(crate) fn add_to(
        &self,
        record: &mut DeploymentRecord,
        ctx: &dyn Context,
        live: &LiveStack,
        user: &str,
    ) -> Option<u64> {
        let now = &self.specs;
        let kind = self.restores.map_or(VersionKind::Deploy, VersionKind::Rollback);
        let is_repeat = |current: &&RecordedVersion| match self.restores {
            // The next `swarmlite rollback` starts from this one's target, even if only a secret differs.
            Some(number) => {
                !self.policy.returns_to_good_version || current.stamp.number == number || current.stamp.kind == kind
            }
            None => {
                let changed = live.changed(record);
                !now.services.iter().any(|spec| changed.contains(spec.name.as_str()))
            }
        };
        let repeats =
            record.effective().next().filter(|current| current.specs == *now).filter(is_repeat).map(|v| v.stamp.number);
        // The first `swarmlite deploy` of another client's stack may have to return to what it found.
        let last = record.now().cloned().or_else(|| self.policy.rolls_back_stack.then(DeployedSpecs::default));
        if let Some(last) = last.filter(|_| self.restores.is_none()) {
            let found = live.replaced_by(last.clone(), &(&names(&now.services) | &self.removed));
            if found != last {
                record.push(ctx, VersionStamp { kind: VersionKind::Found, ..VersionStamp::default() }, found);
            }
        }
        let (user, commit) = (user.to_owned(), self.commit.clone());
        record.push(ctx, VersionStamp { kind, user, commit, ..VersionStamp::default() }, now.clone());
        repeats
    }
}
