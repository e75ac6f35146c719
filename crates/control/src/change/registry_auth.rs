//! Renews a service's registry credentials without updating the service.

use model::{RegistryAuth, Service, Timestamp};
use std::sync::Arc;
use store::Transaction;

/// Stores the credentials with which new tasks pull the service's image. The transaction is empty if they are unchanged.
///
/// Unlike a service update, this does not rerun a job, resume a paused update or replace the rollback target.
pub fn renew(service: &Service, auth: &RegistryAuth, now: Timestamp) -> Transaction {
    let mut new = service.clone();
    let stable = new.progress.canary.as_mut().map(|canary| &mut canary.stable);
    let before_wait = new.progress.waits.as_mut().and_then(|wait| wait.before.as_mut()).map(|before| &mut before.spec);
    for spec in [Some(&mut new.spec), new.previous_spec.as_mut(), stable, before_wait].into_iter().flatten() {
        // Another image may come from another registry, which must not receive these credentials.
        if spec.task.image_reference() == service.spec.task.image_reference() {
            Arc::make_mut(&mut spec.task).set_registry_auth(Some(auth.clone()));
        }
    }
    let mut tx = Transaction::new(now);
    if new != *service {
        tx.update(new);
    }
    tx
}
