//! Compares a stack's services with its record. Other clients, such as `docker stack deploy` and Portainer, change the
//! services without updating the record, so a rollback that trusted it would undo more than the last change.

use super::compare::is_equivalent;
use super::record::{DeployedSpecs, DeploymentRecord, RecordedVersion};
use crate::context::Context;
use crate::error::CommandError;
use docker_api::{GoTime, Service, ServiceSpec};
use model::ImageReference;
use std::collections::{BTreeMap, BTreeSet};

/// The services of a stack as they are now, in the form of the record.
pub(super) struct LiveStack {
    specs: BTreeMap<String, (ServiceSpec, GoTime)>,
    /// The names of the swarm's networks, by ID.
    networks: BTreeMap<String, String>,
}

impl LiveStack {
    pub(super) async fn read(
        ctx: &dyn Context,
        services: &BTreeMap<String, Service>,
    ) -> Result<LiveStack, CommandError> {
        let mut live = LiveStack { specs: BTreeMap::new(), networks: BTreeMap::new() };
        if services.values().any(|service| !service.spec.task_template.networks.is_empty()) {
            let networks = ctx.lookup().swarm_networks().await?;
            live.networks = networks.into_iter().map(|network| (network.id, network.name)).collect();
        }
        for (name, service) in services {
            live.specs.insert(name.clone(), (live.without_ids(&service.spec), service.created_at));
        }
        Ok(live)
    }

    /// Returns the spec with names instead of IDs, and without the counter of forced updates.
    pub(super) fn without_ids(&self, spec: &ServiceSpec) -> ServiceSpec {
        let mut spec = spec.clone();
        let task = &mut spec.task_template;
        task.force_update = 0;
        for network in &mut task.networks {
            if let Some(name) = self.networks.get(&network.target) {
                network.target.clone_from(name);
            }
        }
        if let Some(container) = &mut task.container_spec {
            container.secrets.iter_mut().for_each(|secret| secret.secret_id.clear());
            container.configs.iter_mut().for_each(|config| config.config_id.clear());
        }
        spec
    }

    /// Returns whether the service `name` has the recorded spec, or is absent like it.
    fn matches(&self, name: &str, recorded: Option<&ServiceSpec>, ignores_replicas: bool) -> bool {
        let (mut live, mut recorded) = match (self.specs.get(name), recorded) {
            (Some((live, _)), Some(recorded)) => (live.clone(), self.without_ids(recorded)),
            (live, recorded) => return live.is_none() && recorded.is_none(),
        };
        if ignores_replicas && live.mode.replicated.is_some() && recorded.mode.replicated.is_some() {
            recorded.mode.clone_from(&live.mode);
        }
        // Clients differ in whether they pin a tag to a digest and to its platforms, and the daemon pins pushed images.
        let is_pinned =
            recorded.task_template.container_spec.as_ref().is_some_and(|c| ImageReference::new(&c.image).is_pinned());
        for task in [&mut live.task_template, &mut recorded.task_template] {
            task.placement.get_or_insert_default().platforms.clear();
            if let Some(container) = &mut task.container_spec {
                let reference = ImageReference::new(&container.image);
                let digest = reference.digest().filter(|_| is_pinned);
                container.image = digest.map_or_else(|| reference.short_tagged(), str::to_owned);
            }
        }
        is_equivalent(&live, &recorded)
    }

    /// Returns the recorded services that match neither deployment. A service can match the earlier one because its
    /// update failed, or because a deployment or rollback was interrupted.
    ///
    /// Scaling counts only if the last deployment changed the replica count too. It is then unclear which count a
    /// rollback should restore.
    pub(super) fn changed<'r>(&self, record: &'r DeploymentRecord) -> BTreeSet<&'r str> {
        let [now, before] = record.last_two();
        let is_changed = |name: &&str| {
            let specs = [now.get(name).copied(), before.get(name).copied()];
            let ignores_replicas = !matches!(specs, [Some(now), Some(before)] if now.mode != before.mode);
            !specs.into_iter().any(|spec| self.matches(name, spec, ignores_replicas))
        };
        now.keys().chain(before.keys()).copied().filter(is_changed).collect()
    }

    /// Returns the state that a new deployment replaces: the recorded one, corrected by the services as they are now.
    /// `affected` names the services that the new deployment defines or removes.
    pub(super) fn replaced_by(&self, recorded: DeployedSpecs, affected: &BTreeSet<String>) -> DeployedSpecs {
        let known = recorded.by_name();
        let added = affected.iter().map(String::as_str).filter(|name| !known.contains_key(name));
        let current = |name: &str| match known.get(name).copied() {
            Some(spec) if self.matches(name, Some(spec), false) => Some(spec.clone()),
            _ => self.specs.get(name).map(|(spec, _)| spec.clone()),
        };
        let names = recorded.services.iter().map(|spec| spec.name.as_str()).chain(added);
        let services = names.filter_map(current).collect();
        DeployedSpecs { services, ..recorded }
    }

    /// Fails if a rollback to `target` would undo unrecorded changes, unless it is forced. Prints a note about
    /// each other effect that the user may not expect.
    pub(super) fn check_rollback(
        &self,
        ctx: &dyn Context,
        stack: &str,
        record: &DeploymentRecord,
        target: &RecordedVersion,
        is_forced: bool,
        restores_data: bool,
    ) -> Result<(), CommandError> {
        let ([now, before], restored) = (record.last_two(), target.specs.by_name());
        let all: Vec<_> = record.versions.iter().map(|version| version.specs.by_name()).collect();
        let mut changed = self.changed(record);
        for (name, (_, created_at)) in &self.specs {
            let name = name.as_str();
            if now.contains_key(name) || before.contains_key(name) {
                continue;
            }
            // A deployment without `--prune` keeps a service as an older version defined it.
            let is_as_recorded = || all.iter().any(|specs| self.matches(name, specs.get(name).copied(), true));
            if *created_at > record.written_at || (restored.contains_key(name) && !is_as_recorded()) {
                changed.insert(name);
            }
        }
        // An interrupted rollback has restored some services already.
        changed.retain(|name| !self.matches(name, restored.get(name).copied(), false));
        if !changed.is_empty() && !is_forced {
            return Err(CommandError::text(format!(
                "cannot roll back stack {stack}: these services were changed after the last `swarmlite stack deploy`, \
                 for example by `docker stack deploy`, Portainer or `service update`: {}\nTo undo only that change, \
                 run `swarmlite service rollback SERVICE` or deploy the earlier Compose file. To roll back anyway \
                 and discard that change, add --force.\nNothing was changed.",
                Vec::from_iter(changed).join(", ")
            )));
        }
        let is_restored = |name: &&str| self.matches(name, restored.get(name).copied(), false);
        if !restores_data && now.keys().chain(restored.keys()).all(is_restored) {
            let number = target.stamp.number;
            let is_previous = record.versions.get(1).is_some_and(|previous| previous.stamp.number == number);
            let version = if is_previous { "the previous deployment".to_owned() } else { format!("version {number}") };
            ctx.warn(&format!("Note: the services of stack {stack} already match {version}"));
        }
        let replicas = |spec: &ServiceSpec| spec.mode.replicated.as_ref().map(|mode| mode.replicas.unwrap_or(1));
        for (name, target) in restored.iter().filter(|(_, target)| !target.is_autoscaled()) {
            let live = self.specs.get(*name).and_then(|(spec, _)| replicas(spec));
            if let (Some(live), Some(target)) = (live, replicas(target))
                && live != target
                && now.get(name).and_then(|spec| replicas(spec)) != Some(live)
            {
                ctx.warn(&format!(
                    "Note: service {name} was scaled to {live} after the last deployment, and returns to {target}"
                ));
            }
        }
        Ok(())
    }
}
