//! The steps of `deploy --backup` and `rollback --with-data`.

use super::DryRun;
use crate::rejection::propose_failure;
use control::change::stop::{services_of, stop};
use docker_api::{DeploymentRequest, Failure};
use model::{BackupInfo, Service, VolumeName};
use rollouts::with_data::{forget_newer, record_backups, verified_backups};
use std::collections::BTreeMap;
use store::{Snapshot, Transaction};

/// Returns the backups that the request's operations have taken.
fn backups(state: &Snapshot, request: &DeploymentRequest) -> Result<BTreeMap<VolumeName, BackupInfo>, Failure> {
    let mut all = BTreeMap::new();
    for id in &request.backups {
        let operation = id.parse().ok().and_then(|id| state.volume_operation(&id)).ok_or("it does not exist");
        all.extend(operation.and_then(|found| verified_backups(state, &request.stack, found)).map_err(|reason| {
            Failure::bad_request(format_args!(
                "cannot record operation {id:.25} as the backup before this version: {reason}; deploy again"
            ))
        })?);
    }
    Ok(all)
}

impl DryRun<'_> {
    /// Ties the judged `version` to its data, if the request asks for that.
    pub(super) fn tie_to_data(&mut self, request: &DeploymentRequest, version: Option<u64>) {
        let (state, stack, now) = (self.store.snapshot(), &request.stack, self.now);
        let apply = |run: &mut Self, step: Transaction| match step.is_empty() {
            true => Ok(()),
            false => run.store.apply(step).map_err(|conflict| propose_failure(conflict.into())),
        };
        if request.restores_data {
            self.check("stack", stack.clone(), |run| {
                // The leader commits this while the stack is stopped. A service that it creates again must wait too.
                if services_of(run.store.base(), stack).all(Service::is_stopped) {
                    apply(run, stop(&Vec::from_iter(services_of(&state, stack)), None, None, now)?)?;
                }
                let step = forget_newer(&run.store.snapshot(), stack, now);
                Ok(apply(run, step)?)
            });
        }
        match version.filter(|version| request.repeats != Some(*version)) {
            _ if request.backups.is_empty() => {}
            // A repeated deployment must not replace the backup from before its first attempt.
            None => self.notes.push("this deployment adds no version, so no version records its backup".to_owned()),
            Some(version) => self.check("stack", stack.clone(), |run| {
                let backups = backups(run.store.base(), request)?;
                Ok(apply(run, record_backups(&state, stack, [version, request.replaces], backups, now))?)
            }),
        }
    }
}
