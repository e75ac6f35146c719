//! Finds the config in which the versions of a stack are recorded.

use model::{Config, PayloadId, STACK_LABEL};
use std::collections::BTreeMap;
use std::sync::Arc;
use store::{Kind, Object, Snapshot};

/// The name prefix of the configs in which `stack deploy` records the versions of a stack.
pub const STACK_RECORD_PREFIX: &str = "swarmlite.stack.";

/// Returns the record of a stack.
pub fn stack_record(snapshot: &Snapshot, stack: &str) -> Option<Arc<Config>> {
    match snapshot.named(Kind::Config, &format!("{STACK_RECORD_PREFIX}{stack}"))? {
        Object::Config(config) => Some(config),
        _ => None,
    }
}

/// Returns true if a rollback of a stack that owns or uses the secret or config may need this data.
pub fn is_kept_for_rollback(snapshot: &Snapshot, id: &PayloadId) -> bool {
    let retains = |labels: &BTreeMap<String, String>| {
        let record = labels.get(STACK_LABEL).and_then(|stack| stack_record(snapshot, stack));
        record.is_some_and(|record| record.rollouts.as_ref().is_some_and(|rollouts| rollouts.retains(id)))
    };
    snapshot.dependency(&id.of).is_some_and(|of| retains(&of.spec.labels))
        || snapshot.services_referencing(&(&id.of).into()).any(|service| retains(&service.spec.labels))
}
