//! The steps of a deployment that concerns only some services of the files.

use super::Deployment;
use crate::context::Context as _;
use crate::error::CommandError;
use crate::record::{DeployedSpecs, DeploymentRecord};
use crate::selection;
use stack::Stack;
use std::collections::{BTreeMap, BTreeSet};

impl Deployment<'_> {
    /// With `--no-deps`, a service must not wait for a dependency that nothing is going to start.
    pub(super) async fn skip_absent_dependencies(&self, stack: &mut Stack) -> Result<(), CommandError> {
        if self.options.unselected.is_empty() {
            return Ok(());
        }
        let services = self.session.lookup().services(self.stack).await?;
        let running =
            services.iter().filter(|own| !own.is_stopped).map(|own| own.spec.name.as_str()).collect::<BTreeSet<_>>();
        selection::drop_dependencies(stack, |name| self.options.unselected.contains(name) && !running.contains(name));
        Ok(())
    }

    /// Lets the new version list the other services as the current one does, so that it describes the whole stack.
    pub(super) fn add_unselected(&self, deployed: &mut DeployedSpecs, record: &DeploymentRecord) {
        let Some(current) = record.effective().next().filter(|_| !self.options.unselected.is_empty()) else { return };
        let recorded = &current.specs.services;
        let is_kept = |name: &String| self.options.unselected.contains(name) && self.existing.contains_key(name);
        deployed.services.extend(recorded.iter().filter(|spec| is_kept(&spec.name)).cloned());
        // In the same order, an unchanged stack repeats its version.
        let places = recorded.iter().enumerate().map(|(at, spec)| (&spec.name, at)).collect::<BTreeMap<_, _>>();
        deployed.services.sort_by_key(|spec| places.get(&spec.name).copied().unwrap_or(usize::MAX));
    }
}
