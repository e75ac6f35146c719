//! Plans or commits a deployment as one set of changes.

use super::guards::Consent;
use super::{DeploySteps, Deployment, ResolvedService};
use crate::compare::is_stable_spec;
use crate::drift::LiveStack;
use crate::error::CommandError;
use crate::grant::user_name;
use crate::record::DeploymentRecord;
use crate::{plan, validate};
use compact::Collect;
use convert::validate::fits_in_request;
use docker_api::client::{ClientError, decode};
use docker_api::{
    CommitResponse, DeploymentRequest, DryRunReport, ExplicitOptions, Hazard, Secret, ServiceSpec, StackChanges,
    UpdateConfig,
};
use labels::RELATIVE_MOUNT;
use stack::Stack;

pub(super) const PATH: &str = "/swarmlite/commit";

/// The result of an attempt to commit.
pub(super) enum Attempt {
    Committed(Box<CommitResponse>),
    /// The request does not accept these hazards.
    Hazardous(Vec<Hazard>),
    /// The stack has changed since it was read.
    Outdated,
    /// The manager or the leader was lost, before or after the commit.
    Unknown(ClientError),
    /// The changes exceed the size of a request or of a transaction.
    TooLarge,
}

pub(super) fn explicit_options(spec: &ServiceSpec) -> ExplicitOptions {
    let has_order = |config: &Option<UpdateConfig>| config.as_ref().is_some_and(|config| !config.order.is_empty());
    ExplicitOptions {
        order: has_order(&spec.update_config),
        rollback_order: has_order(&spec.rollback_config),
        failure_action: spec.update_config.as_ref().is_some_and(|config| !config.failure_action.is_empty()),
    }
}

impl Deployment<'_> {
    /// Returns the changes with the logins and the new version. Returns `None` if the manager cannot receive them.
    pub(super) async fn change_set(
        &self,
        stack: &Stack,
        steps: &DeploySteps<'_>,
    ) -> Result<Option<StackChanges>, CommandError> {
        let Some(state) = self.ctx.state() else { return Ok(None) };
        let mut changes = self.changes(stack, steps);
        // The name of a relative mount's config has the hash of its data.
        let exists = self.existence(steps);
        changes
            .configs
            .retain(|config| !(config.labels.contains_key(RELATIVE_MOUNT) && exists("config", &config.name)));
        for ResolvedService { spec, auth, .. } in &steps.resolved {
            changes.logins.extend(auth.iter().map(|(_, login)| (spec.name.clone(), Secret(login.clone()))));
            let ends_canaries =
                self.is_rollback() && self.existing.get(&spec.name).is_some_and(|old| is_stable_spec(old, spec));
            changes.rolled_back_services.extend(ends_canaries.then(|| spec.name.clone()));
        }
        let mut record = DeploymentRecord::read(self.ctx, self.stack).await?.unwrap_or_default();
        let live = LiveStack::read(self.ctx, &self.existing).await?;
        let variables = self.variable_names(&record);
        let has_other_variables = self.options.policy.refuses_hazards && variables != record.variables(None);
        let repeats = self.add_version(&mut record, &live, &user_name(self.ctx).await, &steps.deployed);
        record.versions[0].stamp.variables.clone_from(&variables);
        let amended_record = match repeats.filter(|_| has_other_variables) {
            Some(number) => self.amended_record(number, variables).await?,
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
            accepted: Some(self.guards.accepted.clone()),
            offers_restore: self.options.consent == Consent::Asked,
            amended_record,
            backups: self.backups.clone(),
            restores_data: self.options.restores_data,
            services: stack.services.iter().map(|s| (s.spec.name.clone(), explicit_options(&s.spec))).collect_map(),
            start_rules: stack
                .services
                .iter()
                .filter_map(|s| Some((s.spec.name.clone(), s.start_rules()?)))
                .collect_map(),
        });
        if fits_in_request(&changes) {
            return Ok(Some(changes));
        }
        // One commit matters more than the names of the variables.
        let was_amended = changes.deployment.as_mut().and_then(|request| request.amended_record.take()).is_some();
        Ok((was_amended && fits_in_request(&changes)).then_some(changes))
    }

    /// Returns the plan of the changes. Fails if they would be rejected or refused.
    pub(super) async fn plan(
        &self,
        stack: &Stack,
        steps: DeploySteps<'_>,
        changes: &StackChanges,
    ) -> Result<DryRunReport, CommandError> {
        let mut notes = self.predict(stack, self.validate(stack, &steps, changes).await?).await?;
        steps.resolved.iter().flat_map(|service| &service.warning).for_each(|warning| self.ctx.warn(warning));
        let unread = steps.files.iter().filter(|(kind, file, old)| {
            *kind == "secret" && old.is_some() && stack.secret_commands.contains_key(&file.name)
        });
        notes.extend(unread.map(|(_, secret, _)| {
            format!(
                "secret {} was not compared, because its command did not run: add --run-secret-commands if you trust \
                 the Compose file",
                secret.name
            )
        }));
        let changed = changes.services.iter().map(|spec| &spec.name).collect_set();
        for service in &stack.services {
            let first = service.depends_on.keys().find(|name| changed.contains(name));
            notes.extend(first.map(|first| format!("service {} waits for its dependency {first}", service.spec.name)));
        }
        let mut report = if changes.deployment.is_some() {
            let mut report = plan::request_joint(self.ctx, changes).await?;
            report.objects.splice(..0, self.copy.iter().filter_map(|copy| copy.record_change()));
            DryRunReport { changes: report.changes || !report.objects.is_empty(), ..report }
        } else {
            self.plan_steps(stack, steps, changes).await?
        };
        report.notes.extend(notes.into_iter().chain(self.copy.iter().map(|copy| copy.describe())));
        Ok(report)
    }

    /// Asks the manager to commit the changes, and reports them if it has.
    pub(super) async fn commit(
        &self,
        stack: &Stack,
        steps: &DeploySteps<'_>,
        changes: StackChanges,
    ) -> Result<Attempt, CommandError> {
        let changes = StackChanges { copy: None, images: Vec::new(), ..changes };
        let response: CommitResponse = match self.ctx.client().post(PATH, &[], &changes).await {
            Ok(body) => decode(&format!("POST {PATH}"), &body)?,
            Err(error) if error.is_transient() => return Ok(Attempt::Unknown(error)),
            Err(error) => return Err(error.into()),
        };
        validate::reject(stack, response.errors.clone(), self.existence(steps))?;
        if !response.hazards.is_empty() {
            return Ok(Attempt::Hazardous(response.hazards));
        }
        if response.is_outdated || response.is_too_large {
            return Ok(if response.is_outdated { Attempt::Outdated } else { Attempt::TooLarge });
        }
        let lines = match self.options.policy.has_own_output {
            // Managers up to release 0.5.0 send no summary.
            true if self.ctx.is_terminal() && !response.summary.is_empty() => response.summary.clone(),
            true => response.changes.clone(),
            false => self.docker_lines(steps, &changes),
        };
        lines.iter().try_for_each(|line| self.ctx.step(line))?;
        let of_images = steps.resolved.iter().flat_map(|service| &service.warning);
        of_images.chain(&response.warnings).for_each(|warning| self.ctx.warn(warning));
        for route in &response.removed_routes {
            self.ctx.warn(&format!("\nWARNING: {}\n", convert::rollout::removed_route_warning(route)));
        }
        Ok(Attempt::Committed(Box::new(response)))
    }

    /// Returns the lines that `docker stack deploy` prints for the changes.
    fn docker_lines(&self, steps: &DeploySteps<'_>, changes: &StackChanges) -> Vec<String> {
        let networks = changes.networks.iter().map(|network| format!("Creating network {}", network.name));
        let files = steps.new_files().map(|(kind, file)| format!("Creating {kind} {}", file.name));
        let removed = changes.removed_services.iter().map(|name| format!("Removing service {name}"));
        let services = changes.services.iter().map(|ServiceSpec { name, .. }| match self.existing.get(name) {
            Some(old) => format!("Updating service {name} (id: {})", old.id),
            None => format!("Creating service {name}"),
        });
        networks.chain(files).chain(removed).chain(services).collect()
    }
}
