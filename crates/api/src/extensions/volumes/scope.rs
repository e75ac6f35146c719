//! `GET /swarmlite/backup/volumes`: the volumes that a backup of a stack, or of all services, covers.

use super::operations::{failure, new_id};
use crate::Api;
use crate::transport::reply::{Reply, json};
use crate::transport::request::Request;
use control::backup_settings::credentials;
use control::change::stop::services_of;
use convert::backup_scope::Scope;
use docker_api::{BackupScope, Failure};
use features::access::Purpose;
use model::Service;
use store::Snapshot;

/// `GET /swarmlite/backup/volumes`
pub(crate) async fn inspect(api: &Api, request: &Request) -> Result<Reply, Failure> {
    let (state, stack) = (api.read_for(request, Purpose::Diagnosis).await?, request.query.get("stack"));
    let services = services(&state, stack)?;
    let credentials = credentials(&state).map_err(Failure::bad_request)?;
    let scope = Scope::of(&state, services.into_iter()).map_err(failure)?;
    let target = if stack.is_empty() { None } else { scope.common_target(&state, &new_id(api), api.now()) };
    Ok(json(&BackupScope {
        groups: scope.groups(),
        omitted: scope.omitted(),
        has_state_key: api.is_admin().then_some(credentials.state_key.is_some()),
        restore_node: target.map(|node| node.to_string()).unwrap_or_default(),
    }))
}

/// Returns the services of a stack, or without a name all services whose data is meant to last.
fn services<'a>(state: &'a Snapshot, stack: &'a str) -> Result<Vec<&'a Service>, Failure> {
    if stack.is_empty() {
        let all = state.services().filter(|service| !state.is_of_stack_copy(service));
        return Ok(all.map(AsRef::as_ref).collect());
    }
    let services = Vec::from_iter(services_of(state, stack));
    match services.first() {
        None => Err(Failure::new(409, format_args!("stack {stack:.128} is not deployed: see `swarmlite stack ls`"))),
        Some(service) if state.is_of_stack_copy(service) => {
            Err(Failure::new(409, format_args!("stack {stack} is a copy, which has no backups: name the original")))
        }
        Some(_) => Ok(services),
    }
}
