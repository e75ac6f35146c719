//! The steps that make a set of changes a version of a stack.

use super::DryRun;
use crate::rejection::propose_failure;
use control::address_demand;
use control::change::stop::services_of;
use control::{STACK_RECORD_PREFIX, stack_record};
use docker_api::{Data, DeploymentRequest, Failure, SecretOrConfigSpec};
use model::{DependencyKind, Service, ServiceId, ServiceName};
use rollouts::{RolloutRequest, UnsetOptions};
use std::collections::BTreeMap;
use store::{Change, Object, Snapshot, Transaction};

impl DryRun<'_> {
    /// Gives the stack's configs the data that they had in the version that a rollback restores. A secret keeps its
    /// data unless the request asks for it, because that may have replaced a leaked value. So does a config that a user
    /// has updated by hand. Returns the kinds and names of those.
    pub(super) fn restore_configs(&mut self, request: &DeploymentRequest) -> Vec<(&'static str, String)> {
        let (state, mut kept) = (self.store.snapshot(), Vec::new());
        let all = stack_record(&state, &request.stack).and_then(|record| record.rollouts.clone()).unwrap_or_default();
        let Some(version) = request.restores.and_then(|number| all.versions.get(&number)) else { return kept };
        for id in &version.data {
            let Some(current) = state.dependency(&id.of).filter(|current| current.data_version != id.version) else {
                continue;
            };
            let (kind, name, data) = (id.of.kind(), current.spec.name.to_string(), state.payload(id).map(|p| &p.data));
            let is_deployed = all.versions.values().any(|version| version.data.contains(&current.payload_id()));
            let is_wanted = if kind == DependencyKind::Config { is_deployed } else { request.restores_secrets };
            match data {
                _ if data == state.payload(&current.payload_id()).map(|payload| &payload.data) => {}
                Some(data) if is_wanted => {
                    let (labels, data) = (current.spec.labels, Data(data.expose().to_vec()));
                    let sent = SecretOrConfigSpec { name: name.clone(), labels, data, ..SecretOrConfigSpec::default() };
                    self.check(kind.as_str(), name, |run| run.put_dependency(kind, sent));
                }
                _ => kept.push((kind.as_str(), name)),
            }
        }
        kept
    }

    /// Names the secrets and configs that a rollback has `kept`. It fails if it can restore nothing else.
    pub(super) fn report_kept_data(&mut self, request: &DeploymentRequest, kept: Vec<(&'static str, String)>) {
        let (number, stack) = (request.restores.unwrap_or_default(), &request.stack);
        let restores_nothing =
            request.policy.returns_to_good_version && !request.restores_data && !self.changes_stack(stack);
        for (kind, name) in kept {
            let flag = if kind == "secret" && !request.restores_secrets { "add --with-secrets, or " } else { "" };
            let remedy = format!("{flag}run `swarmlite {kind} update {name} FILE`");
            if !restores_nothing {
                self.notes.push(format!(
                    "{kind} {name} has changed since version {number}, and keeps its current data: to change it, {remedy}"
                ));
                continue;
            }
            let why = match kind {
                "secret" if request.restores_secrets => "the swarm no longer has the old value",
                "secret" => "the old value may have leaked",
                _ => "it was not a deployment that changed it",
            };
            let message = format!(
                "cannot roll back to version {number}: only this {kind} was updated since, and a rollback does not restore \
                 it, because {why}. Choose an earlier version with --to, or to get the old value back, {remedy}"
            );
            self.check(kind, name, |_| Err(Failure::bad_request(message).into()));
        }
    }

    /// Reports the networks that are too small for the stack. Docker accepts such a stack, so `stack deploy` only
    /// warns, as does a rollback.
    pub(super) fn check_addresses(&mut self, request: &DeploymentRequest) {
        let state = self.store.snapshot();
        for shortage in address_demand::shortages(self.store.base(), &state, services_of(&state, &request.stack)) {
            if request.policy.refuses_hazards && request.restores.is_none() {
                self.check("network", shortage.network.to_string(), |_| Err(Failure::bad_request(&shortage).into()));
            } else {
                self.data_warnings.push(format!("network {}: {shortage}", shortage.network));
            }
        }
    }

    /// Returns true if a step has changed the data of a secret or config.
    fn has_new_data(&self) -> bool {
        let mut changes = self.store.steps().iter().flat_map(|step| &step.changes);
        changes.any(|change| matches!(change, Change::Put(Object::Payload(data)) if data.id.version > 1))
    }

    /// Returns true if the steps have changed any data, or any of the stack's services.
    fn changes_stack(&self, stack: &str) -> bool {
        let specs =
            |state: &Snapshot| Vec::from_iter(services_of(state, stack).map(|s| (s.id.clone(), s.spec_version)));
        self.has_new_data() || specs(self.store.base()) != specs(&self.store.snapshot())
    }

    /// Records the new version, unless the deployment only repeats the current one. Returns the version's number.
    pub(super) fn record(&mut self, request: &DeploymentRequest) -> Option<u64> {
        // A change that can be rolled back needs a version of its own, to which its outcome belongs.
        let is_new = self.has_new_data() || request.policy.rolls_back_stack && self.changes_stack(&request.stack);
        if let Some(current) = request.repeats.filter(|_| !is_new) {
            return Some(current);
        }
        let name = format!("{STACK_RECORD_PREFIX}{}", request.stack);
        let record = SecretOrConfigSpec { name, ..request.record.clone()? };
        self.check("stack", request.stack.clone(), |run| run.put_dependency(DependencyKind::Config, record));
        request.versions.first().copied().filter(|_| self.errors.is_empty())
    }

    /// Gives the services of `swarmlite deploy` Compose's behavior. A rollback does so if the stack has it already.
    pub(super) fn follow_compose(&mut self, request: &DeploymentRequest) {
        let state = self.store.snapshot();
        let applies = match request.restores {
            Some(_) => services_of(self.store.base(), &request.stack).any(|service| service.progress.data.is_compose),
            None => request.policy.follows_compose,
        };
        if !applies {
            return;
        }
        let mut step = Transaction::new(self.now);
        for service in services_of(&state, &request.stack).filter(|service| !service.progress.data.is_compose) {
            if request.services.contains_key(service.spec.name.as_str())
                && self.authorize_spec(service.spec.clone()).is_ok()
            {
                let mut service = service.clone();
                control::volumes::mark_as_compose(&state, &mut service);
                step.update(service);
            }
        }
        if !step.is_empty() {
            self.check("stack", request.stack.clone(), |run| {
                Ok(run.store.apply(step).map_err(|conflict| propose_failure(conflict.into()))?)
            });
        }
    }

    /// Keeps the new ports of Compose services on the nodes of their tasks.
    pub(super) fn choose_local_ports(&mut self, request: &DeploymentRequest) {
        let (state, mut step) = (self.store.snapshot(), Transaction::new(self.now));
        for service in services_of(&state, &request.stack) {
            let Some(options) = request.services.get(service.spec.name.as_str()) else { continue };
            let local = control::local_ports::choose(self.store.base(), service, &options.ingress_ports);
            if local != service.progress.local_ports && self.authorize_spec(service.spec.clone()).is_ok() {
                let mut service = service.clone();
                service.progress.local_ports = local;
                step.update(service);
            }
        }
        if !step.is_empty() {
            self.check("stack", request.stack.clone(), |run| {
                Ok(run.store.apply(step).map_err(|conflict| propose_failure(conflict.into()))?)
            });
        }
    }

    /// Returns the services that the leader is to remove after a success. The client must be allowed to remove them now.
    fn retired_services(&mut self, request: &DeploymentRequest) -> BTreeMap<ServiceName, ServiceId> {
        let state = self.store.snapshot();
        let is_named = |own: &&Service| request.retired.iter().any(|name| name == own.spec.name.as_str());
        let named = services_of(&state, &request.stack).filter(is_named);
        let mut retired = BTreeMap::new();
        for service in named {
            let (name, removal) = (service.spec.name.clone(), control::change::service::remove(&service.id, self.now));
            self.check("service", name.to_string(), |run| Ok((run.author.authorize)(&state, &removal)?));
            retired.insert(name, service.id.clone());
        }
        retired
    }

    /// Asks the leader to judge `version`. Returns it, or `None` if the leader cannot.
    pub(super) fn hand_over(&mut self, request: &DeploymentRequest, version: u64) -> Option<u64> {
        let retired = self.retired_services(request);
        let services = request.services.iter().filter_map(|(name, set)| {
            let unset = UnsetOptions {
                order: !set.order,
                rollback_order: !set.rollback_order,
                failure_action: !set.failure_action,
            };
            Some((name.parse().ok()?, unset))
        });
        let (is_repeat, unprobed) = (request.repeats == Some(version), rollouts::ProbeRound::default());
        let rollout = RolloutRequest {
            stack: &request.stack,
            version,
            replaces: if is_repeat { version } else { request.replaces },
            recorded: (!is_repeat).then_some(&request.versions),
            services: services.collect(),
            policy: request.policy,
            restores: request.restores,
            timeout: request.timeout.to_std().unwrap_or_default(),
            answers: self.author.answers.unwrap_or(&unprobed),
            retired,
            is_partial: request.is_partial,
            may_run: &|spec| self.authorize_spec(spec.clone()).is_ok(),
        };
        let (before, after) = (self.store.base(), self.store.snapshot());
        let Some(step) = rollouts::begin(before, &after, &rollout, self.now) else {
            let has_new_run = |job: &&Service| {
                job.spec.cron.is_none() && job.progress.job != before.service(&job.id).and_then(|old| old.progress.job)
            };
            let job = services_of(&after, &request.stack)
                .find(has_new_run)
                .filter(|_| request.restores.is_some() && request.policy.skips_old_jobs)?;
            let (name, message) = (job.spec.name.to_string(), crate::rollout::old_job_error(job.spec.name.as_str()));
            self.check("service", name, |_| Err(Failure::bad_request(message).into()));
            return None;
        };
        if request.restores.is_some() && request.policy.rolls_back_stack && !request.restores_data {
            self.data_warnings.extend(rollouts::rollback_warnings(before, &after, &request.stack));
        }
        self.store.apply(step).ok().map(|()| version)
    }
}
