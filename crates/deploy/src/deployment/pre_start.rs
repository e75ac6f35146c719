//! Keeps the jobs of `pre_start` in step with their service.

use super::{Deployment, ResolvedService};
use crate::compare::is_equivalent;
use docker_api::ServiceSpec;
use stack::pre_start_owner;
use std::collections::BTreeSet;

impl Deployment<'_> {
    /// Returns true if the existing service `name` runs a step for one of the `services`.
    pub(super) fn is_step_of(&self, name: &str, services: &BTreeSet<String>) -> bool {
        self.existing.get(name).and_then(|old| pre_start_owner(&old.spec)).is_some_and(|owner| services.contains(owner))
    }

    /// As in Compose, a change to a service's container or to one of its steps runs all steps again, and then replaces
    /// the container. Scaling does neither.
    pub(super) fn repeat_steps(&self, resolved: &mut [ResolvedService]) {
        if self.is_rollback() {
            return;
        }
        let keeps_tasks = |spec: &ServiceSpec| {
            self.existing.get(&spec.name).is_some_and(|old| {
                is_equivalent(&old.spec, &ServiceSpec { task_template: spec.task_template.clone(), ..old.spec.clone() })
            })
        };
        let group = |spec: &ServiceSpec| pre_start_owner(spec).unwrap_or(&spec.name).clone();
        let specs = || resolved.iter().map(|service| &service.spec);
        let owners = specs().filter_map(pre_start_owner).collect::<BTreeSet<_>>();
        let changed = specs()
            .filter(|spec| owners.contains(&group(spec)) && !keeps_tasks(spec))
            .map(group)
            .collect::<BTreeSet<_>>();
        for ResolvedService { spec, .. } in resolved {
            if changed.contains(&group(spec)) && keeps_tasks(spec) {
                spec.task_template.force_update = spec.task_template.force_update.saturating_add(1);
            }
        }
    }
}
