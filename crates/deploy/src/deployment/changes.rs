//! Turns the steps of a deployment into one set of changes, and plans it.

use super::guards::Consent;
use super::{DeploySteps, Deployment, ResolvedService, new_objects};
use crate::change_set::{ChangeSet, CopyPlan};
use crate::compare::{is_equivalent, is_stable_spec};
use crate::drift::LiveStack;
use crate::error::CommandError;
use crate::grant::user_name;
use crate::record::DeploymentRecord;
use crate::validate;
use convert::validate::fits_in_request;
use docker_api::{DeploymentRequest, DryRunReport, ExplicitOptions, Secret, ServiceSpec, StackChanges, UpdateConfig};
use labels::RELATIVE_MOUNT;
use stack::Stack;
use std::collections::BTreeSet;

pub(super) fn explicit_options(spec: &ServiceSpec) -> ExplicitOptions {
    let has_order = |config: &Option<UpdateConfig>| config.as_ref().is_some_and(|config| !config.order.is_empty());
    ExplicitOptions {
        order: has_order(&spec.update_config),
        rollback_order: has_order(&spec.rollback_config),
        failure_action: spec.update_config.as_ref().is_some_and(|config| !config.failure_action.is_empty()),
        ingress_ports: Vec::new(),
    }
}

impl<'a> Deployment<'a> {
    /// Returns the changes that the steps make, as one commit if the manager can receive that.
    pub(super) async fn change_set<'s>(
        &self,
        stack: &'s Stack,
        steps: &DeploySteps<'s>,
    ) -> Result<ChangeSet<'s>, CommandError>
    where
        'a: 's,
    {
        let services = || stack.services.iter().map(|service| service.spec.name.as_str()).zip(&steps.resolved);
        let files =
            steps.files.iter().filter_map(|(kind, file, old)| Some(((*kind, file.name.as_str()), old.clone()?)));
        let mut set = ChangeSet {
            stack_name: self.stack,
            stack,
            changes: self.changes(stack, steps),
            port_releases: steps.port_releases.len(),
            order: steps.order.clone(),
            new_objects: new_objects(&steps.new_networks, &steps.files),
            existing: self.existing.clone(),
            existing_files: files.collect(),
            auth: services().map(|(name, service)| (name, service.auth.clone())).collect(),
            image_warnings: services().filter_map(|(name, service)| Some((name, service.warning.clone()?))).collect(),
            version: self.new_version(steps.deployed.clone()),
            is_first: steps.is_first,
        };
        if let Some(commit) = self.as_commit(&set, steps).await? {
            set.changes = commit;
        }
        Ok(set)
    }

    /// Returns the changes that the steps make.
    pub(super) fn changes(&self, stack: &Stack, steps: &DeploySteps<'_>) -> StackChanges {
        let is_unchanged =
            |spec: &ServiceSpec| self.existing.get(&spec.name).is_some_and(|s| is_equivalent(&s.spec, spec));
        let changed = steps.order.iter().map(|at| &steps.resolved[*at].spec).filter(|spec| !is_unchanged(spec));
        let new = new_objects(&steps.new_networks, &steps.files);
        StackChanges {
            networks: steps.new_networks.iter().map(|network| (*network).clone()).collect(),
            secrets: validate::secrets_to_check(stack, |name| !new.contains(&("secret", name))),
            configs: stack.configs.clone(),
            removed_services: self.to_remove.iter().cloned().collect(),
            services: steps.port_releases.iter().chain(changed).cloned().collect(),
            skip_canaries: self.is_rollback(),
            copy_name: self.copy.as_ref().map(|_| self.stack.to_owned()).unwrap_or_default(),
            copy: self.copy.as_ref().map(|copy| copy.request.clone()),
            images: validate::built_images(stack),
            ..StackChanges::default()
        }
    }

    /// Returns the changes with the logins and the new version. Returns `None` if the manager cannot receive them.
    async fn as_commit(
        &self,
        set: &ChangeSet<'_>,
        steps: &DeploySteps<'_>,
    ) -> Result<Option<StackChanges>, CommandError> {
        let Some(state) = self.ctx.state() else { return Ok(None) };
        let (stack, mut changes) = (set.stack, set.changes.clone());
        // The name of a relative mount's config has the hash of its data.
        changes
            .configs
            .retain(|config| !(config.labels.contains_key(RELATIVE_MOUNT) && set.exists("config", &config.name)));
        for ResolvedService { spec, auth, .. } in &steps.resolved {
            changes.logins.extend(auth.iter().map(|(_, login)| (spec.name.clone(), Secret(login.clone()))));
            let ends_canaries =
                self.is_rollback() && self.existing.get(&spec.name).is_some_and(|old| is_stable_spec(old, spec));
            changes.rolled_back_services.extend(ends_canaries.then(|| spec.name.clone()));
        }
        let mut record = DeploymentRecord::read(self.ctx, self.stack).await?.unwrap_or_default();
        let live = LiveStack::read(self.ctx, &self.existing).await?;
        let inputs = self.inputs(&record);
        let has_other_inputs = self.options.policy.refuses_hazards && inputs != record.inputs(None);
        let repeats = set.version.add_to(&mut record, self.ctx, &live, &user_name(self.ctx).await);
        record.versions[0].stamp.inputs.clone_from(&inputs);
        let amended_record = match repeats.filter(|_| has_other_inputs) {
            Some(number) => self.amended_record(number, inputs).await?,
            None => None,
        };
        let (config, count) = record.to_config(self.ctx, self.stack).unzip();
        // A rollback that used the old record would go back by more than one deployment.
        changes
            .removed_configs
            .extend((config.is_none() && record.versions.len() > 1).then(|| DeploymentRecord::name(self.stack)));
        changes.deployment = Some(DeploymentRequest {
            stack: self.stack.to_owned(),
            revision: state.revision.clone(),
            record: config,
            versions: record.numbers(count.unwrap_or(0)),
            replaces: record.replaced_number(),
            repeats,
            restores: self.restores,
            policy: self.options.policy,
            retired: self.retired.clone(),
            is_partial: false,
            timeout: self.options.timeout,
            directories: stack.directories.clone(),
            external_volumes: stack.external_volumes.clone(),
            released_data: self.options.released_data.clone(),
            accepted: Some(self.guards.accepted.clone()),
            offers_restore: self.options.consent == Consent::Asked,
            amended_record,
            backups: self.backups.clone(),
            restores_data: self.options.restores_data,
            undoes_restore: self.options.undoes_restore,
            restores_secrets: self.options.restores_secrets,
            services: stack
                .services
                .iter()
                .map(|s| {
                    (
                        s.spec.name.clone(),
                        ExplicitOptions { ingress_ports: s.ingress_ports.clone(), ..explicit_options(&s.spec) },
                    )
                })
                .collect(),
            start_rules: stack.services.iter().filter_map(|s| Some((s.spec.name.clone(), s.start_rules()?))).collect(),
        });
        if fits_in_request(&changes) {
            return Ok(Some(changes));
        }
        // One commit matters more than the names of the inputs.
        let was_amended = changes.deployment.as_mut().and_then(|request| request.amended_record.take()).is_some();
        Ok((was_amended && fits_in_request(&changes)).then_some(changes))
    }

    /// Returns the plan of the changes. Fails if they would be rejected or refused.
    pub(super) async fn plan(&self, stack: &Stack) -> Result<DryRunReport, CommandError> {
        let steps = self.prepare(stack).await?;
        self.session.check_changes(&steps.deployed.services)?;
        let (backend, set) = (self.session.backend(), self.change_set(stack, &steps).await?);
        let mut notes = self.predict(stack, backend.validate(self.ctx, &set).await?).await?;
        set.warn_about_images(self.ctx);
        let unread = stack
            .secrets
            .iter()
            .filter(|secret| stack.secret_commands.contains_key(&secret.name) && set.exists("secret", &secret.name));
        notes.extend(unread.map(|secret| {
            format!(
                "secret {} was not compared, because its command did not run: add --run-secret-commands if you trust \
                 the Compose file",
                secret.name
            )
        }));
        let changed = set.changes.services.iter().map(|spec| &spec.name).collect::<BTreeSet<_>>();
        for service in &stack.services {
            let first = service.depends_on.keys().find(|name| changed.contains(name));
            notes.extend(first.map(|first| format!("service {} waits for its dependency {first}", service.spec.name)));
        }
        let mut copy_plan = CopyPlan::default();
        if let Some(copy) = &self.copy {
            let is_needed_first = !set.is_atomic() && copy.needs_new_record(self.ctx).await?;
            copy_plan = CopyPlan { change: copy.record_change(), is_needed_first };
        }
        let mut report = backend.plan(self.ctx, &set, copy_plan).await?;
        self.qualify_outcome(&set.changes, &mut report).await;
        report.notes.extend(notes.into_iter().chain(self.copy.iter().map(|copy| copy.describe())));
        Ok(report)
    }
}
