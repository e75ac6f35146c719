//! Renews a service's registry credentials without updating the service.

use crate::planning::{dirty::is_past_pull, slot};
use crate::setup_service::has_finished;
use model::{ImageReference, RegistryAuth, RestartCondition, Service, Task, TaskState, Timestamp};
use std::sync::Arc;
use store::{Snapshot, Transaction};

/// New credentials would make the orchestrator treat a task as outdated.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("new credentials could make one of its tasks start again")]
pub struct WouldRestartTask;

/// Stores the credentials with which new tasks pull the service's image. The transaction is empty if they are unchanged.
///
/// Unlike a service update, this does not rerun a job, resume a paused update or replace the rollback target.
///
/// # Errors
/// Fails if the new credentials could start an update.
pub fn renew(
    state: &Snapshot,
    service: &Service,
    auth: &RegistryAuth,
    now: Timestamp,
) -> Result<Transaction, WouldRestartTask> {
    let repository = ImageReference::new(service.spec.task.image_reference()).name();
    let mut new = service.clone();
    let stable = new.progress.canary.as_mut().map(|canary| &mut canary.stable);
    let before_wait = new.progress.waits.as_mut().and_then(|wait| wait.before.as_mut()).map(|before| &mut before.spec);
    for spec in [Some(&mut new.spec), new.previous_spec.as_mut(), stable, before_wait].into_iter().flatten() {
        // Another repository may be on another registry, which must not receive these credentials.
        if ImageReference::new(spec.task.image_reference()).name() == repository {
            Arc::make_mut(&mut spec.task).set_registry_auth(Some(auth.clone()));
        }
    }
    let mut tx = Transaction::new(now);
    if new != *service {
        if could_start_update(state, service, auth) {
            return Err(WouldRestartTask);
        }
        tx.update(new);
    }
    Ok(tx)
}

/// Returns true if the orchestrator could replace a task because its credentials differ from `auth`.
///
/// The orchestrator compares specs only for tasks of an earlier spec version, such as those created before the service
/// was scaled. A task that is still pulling would then start an update. So would one that exits and is not restarted,
/// if its pull has failed.
fn could_start_update(state: &Snapshot, service: &Service, auth: &RegistryAuth) -> bool {
    let policy = service.spec.task.restart_policy();
    let always_restarts =
        matches!(policy.condition, None | Some(RestartCondition::Any)) && policy.max_attempts.unwrap_or(0) == 0;
    let is_at_risk = |task: &Task| {
        let is_compared =
            task.spec_version != service.spec_version || service.revision_before_pending_change().is_some();
        is_compared
            && task.spec.registry_auth() != Some(auth)
            && !is_past_pull(task)
            && (task.status.state < TaskState::Ready || !always_restarts || has_finished(service, task))
    };
    !service.spec.mode.is_job()
        && slot::load(state, &service.id).values().filter_map(|slot| slot.newest()).any(|item| is_at_risk(&item.task))
}
