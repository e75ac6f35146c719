//! Adds the restart of services to a set of changes.

use super::DryRun;
use crate::lookup;
use crate::rejection::ChangeError;
use control::change::{Rejection, service, stop};
use docker_api::{Failure, GoDuration, RestartRequest};
use model::{STACK_LABEL, Service};
use std::collections::BTreeSet;
use store::{Snapshot, Transaction};

/// Returns the reason why a service cannot restart now.
fn obstacle(state: &Snapshot, service: &Service) -> Option<String> {
    let is_changing = service.progress.rollout.is_some() || service.progress.canary.is_some();
    let reasons = [
        (service.progress.one_off.is_some(), "it is a one-off command"),
        (is_changing, "it is being deployed; wait until `swarmlite status` shows the outcome"),
        (service.is_stopped() && features::one_off::has_data_of(state, service), "a one-off command uses its data"),
    ];
    let reason = reasons.into_iter().find(|(applies, _)| *applies).map(|(_, reason)| reason.to_owned());
    reason.or_else(|| stop::start_obstacle(state, service))
}

impl DryRun<'_> {
    pub(super) fn restart(&mut self, request: &RestartRequest) {
        let (state, mut names) = (self.store.snapshot(), request.services.iter().cloned().collect::<BTreeSet<_>>());
        let named = request.services.iter().filter_map(|name| lookup::service_exact(&state, name));
        for stack in named.filter_map(|own| own.spec.labels.get(STACK_LABEL)).collect::<BTreeSet<_>>() {
            let follows = |other: &&Service| {
                let mut after = other.progress.start_rules.iter().flat_map(|rules| &rules.restarts_with);
                !other.is_stopped()
                    && !other.spec.mode.is_job()
                    && after.any(|name| request.services.contains(&name.to_string()))
            };
            let dependents = stop::services_of(&state, stack).filter(|_| !request.skips_dependents).filter(follows);
            names.extend(dependents.map(|other| other.spec.name.to_string()));
        }
        for name in names {
            self.check("service", name.clone(), |run| run.restart_one(&name, request.timeout));
        }
    }

    fn restart_one(&mut self, name: &str, timeout: Option<GoDuration>) -> Result<(), ChangeError> {
        let (state, mut step) = (self.store.snapshot(), Transaction::new(self.now));
        let service = lookup::service(&state, name)?;
        state.require_upgrade("restarting a service in place").map_err(Rejection::UpgradeRequired)?;
        // New files in the same request have already ended the service's part in a deployment.
        let earlier = self.store.base().service(&service.id).unwrap_or(service);
        if let Some(reason) = obstacle(self.store.base(), earlier) {
            return Err(Failure::new(409, reason).into());
        }
        let restarted = match service.spec.mode.is_job() && !service.is_stopped() {
            true => service::with_new_run(&state, service, self.now)
                .ok_or_else(|| Failure::new(409, "its job cannot run again"))?,
            false => stop::restarted(&state, service, timeout.and_then(GoDuration::to_std), self.now),
        };
        step.update(restarted);
        self.apply(&step)
    }
}
