//! Recognizes services that the Compose file has renamed. The swarm sees a new service beside the old one.

use super::Deployment;
use crate::error::CommandError;
use crate::lookup::Capability;
use crate::volume_order::volumes;
use docker_api::ServiceSpec;
use stack::Stack;
use std::collections::BTreeMap;

/// Returns the path and the name of each writable volume.
fn written_volumes(spec: &ServiceSpec) -> impl Iterator<Item = (&String, &String)> {
    volumes(spec).filter(|mount| !mount.read_only).map(|mount| (&mount.target, &mount.source))
}

/// Returns true if a service holds nothing that its successor needs for itself.
fn can_overlap(spec: &ServiceSpec) -> bool {
    spec.endpoint_spec.iter().all(|endpoint| endpoint.ports.is_empty())
        && spec.task_template.container_spec.iter().flat_map(|c| &c.mounts).all(|mount| mount.read_only)
}

impl Deployment<'_> {
    /// Checks the services in `left`, which the stack no longer defines. Fails if one would write to the volume of its
    /// successor. One whose route passes to a successor is removed only after the deployment.
    pub(super) fn check_renames(&mut self, stack: &Stack, left: &[String]) -> Result<(), CommandError> {
        let specs = || stack.services.iter().map(|service| &service.spec);
        let added =
            || specs().filter(|spec| !self.existing.contains_key(&spec.name) && stack::pre_start_owner(spec).is_none());
        let writers =
            added().flat_map(|new| written_volumes(new).map(|volume| (volume, &new.name))).collect::<BTreeMap<_, _>>();
        let routes =
            added().filter_map(|new| Some((new.labels.get(labels::ROUTE)?, &new.name))).collect::<BTreeMap<_, _>>();
        self.retired.clear();
        for old in left.iter().filter_map(|name| self.existing.get(name)).map(|old| &old.spec) {
            let (name, is_removed) = (&old.name, self.to_remove.contains(&old.name));
            let shared = written_volumes(old).find_map(|volume| Some((volume.1, writers.get(&volume)?)));
            if let Some((volume, new)) = shared.filter(|_| !is_removed) {
                return Err(CommandError::text(format!(
                    "cannot create service {new}: service {name}, which the Compose file no longer has, still writes to \
                     volume {volume}; deploy with --prune to replace it\nNothing was changed."
                )));
            }
            let Some(new) = old.labels.get(labels::ROUTE).and_then(|route| routes.get(route)) else { continue };
            if !is_removed {
                self.ctx.warn(&format!(
                    "WARNING: service {new} gets no requests while service {name} has its route: deploy with --prune"
                ));
            } else if (self.options.waits || self.supports(Capability::Commits))
                && !self.options.plan
                && can_overlap(old)
            {
                self.retired.extend(self.to_remove.take(name));
            }
        }
        Ok(())
    }
}
