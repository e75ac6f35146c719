//! Gives handlers access to this manager's pushed images.

use crate::Api;
use docker_api::{Failure, errors};
use images::Repository;
use std::sync::Arc;

pub(crate) fn repository(api: &Api) -> Result<Arc<Repository>, Failure> {
    // If this node is not a manager, return the error of `store()`, which explains why.
    api.store()?;
    api.deps().swarm.images().ok_or_else(|| Failure::new(503, errors::MANAGER_NOT_READY))
}
