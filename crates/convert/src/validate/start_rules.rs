//! Stores the rules of a deployment for starting its services.

use super::DryRun;
use control::change::stop::services_of;
use docker_api::DeploymentRequest;
use model::{Service, StartRules};
use std::collections::BTreeSet;
use store::Transaction;

/// Converts the rules for a service. Names other than those of its dependencies are dropped.
fn start_rules(service: &Service, sent: &docker_api::StartRules) -> StartRules {
    let among = |names: &[String]| {
        service
            .spec
            .after
            .keys()
            .filter(|own| names.iter().any(|name| name == own.as_str()))
            .cloned()
            .collect::<BTreeSet<_>>()
    };
    StartRules {
        started: among(&sent.started),
        optional: among(&sent.optional),
        restarts_with: among(&sent.restarts_with),
        is_implied_job: sent.is_implied_job,
        prefers_local_image: sent.prefers_local_image,
        forbids_pull: sent.forbids_pull,
    }
}

impl DryRun<'_> {
    /// Replaces the rules of the deployed services. A rollback and a partial deployment have no file, and keep them.
    pub(super) fn set_start_rules(&mut self, request: &DeploymentRequest) {
        let (state, mut step) = (self.store.snapshot(), Transaction::new(self.now));
        if request.restores.is_some() || request.is_partial {
            return;
        }
        for service in services_of(&state, &request.stack) {
            let name = service.spec.name.as_str();
            let sent = request.start_rules.get(name).filter(|_| request.policy.follows_compose);
            let rules = sent.map(|sent| Box::new(start_rules(service, sent)));
            if request.services.contains_key(name)
                && rules != service.progress.start_rules
                && self.authorize_spec(service.spec.clone()).is_ok()
            {
                let mut changed = service.clone();
                changed.progress.start_rules = rules;
                step.update(changed);
            }
        }
        if !step.is_empty() {
            // The step was built from the state to which it applies, so it cannot conflict.
            _ = self.store.apply(step);
        }
    }
}
