//! Checks the transactions of limited users, and keeps other stacks out of the errors that they receive.

use super::rights::{Permission, Rights, denied, no_access};
use crate::transport::caller::Caller;
use control::change::Rejection;
use convert::rejection::ChangeError;
use docker_api::Failure;
use features::access::{Denial, Purpose, Scope};
use model::{AccessRole, DependencyId, Payload};
use store::{Change, Object, Snapshot, Transaction};

/// Checks that the caller has `role` in `state`, and that its grant covers the transaction.
pub(crate) fn authorize(caller: &Caller, role: AccessRole, state: &Snapshot, tx: &Transaction) -> Result<(), Failure> {
    let grant = match Rights::of(state, caller) {
        Rights::Admin => return Ok(()),
        Rights::Limited(grant) => grant,
        Rights::Viewer | Rights::None => return Err(no_access(caller)),
    };
    let check =
        |state: &Snapshot, tx: &Transaction| Scope::new(state, &grant).check(tx).map_err(|d| denied(caller, &d));
    Permission::Role(role).check(&grant, || "make changes".to_owned()).map_err(|denial| denied(caller, &denial))?;
    check(state, tx)?;
    // An administrator's `stack rollback` would deploy whatever the record of a stack says.
    for (name, payload) in written_configs(tx) {
        let old = state.payloads_of(&payload.id.of).next_back().map(|old| old.data.expose());
        let Some(specs) = deploy::newly_recorded(name, payload.data.expose(), old) else { continue };
        let check_in = |state: Snapshot| convert::validate::recorded(state, specs.clone(), tx.at, &check);
        if check_in(state.clone()).is_err() {
            // That error can name an object of another stack, which the record may give as an ID prefix.
            let act = format!("record a deployment in config {name} that is invalid or exceeds the grant");
            return Err(match check_in(Scope::new(state, &grant).view(Purpose::Listing)) {
                Err(failure) if failure.status == 403 => failure,
                _ => denied(caller, &Denial::needs_admin(act)),
            });
        }
    }
    Ok(())
}

/// Returns the name and the new data of each config that a transaction writes.
fn written_configs(tx: &Transaction) -> impl Iterator<Item = (&str, &Payload)> {
    let written =
        || tx.changes.iter().filter_map(|change| if let Change::Put(object) = change { Some(object) } else { None });
    written().filter_map(move |object| {
        let Object::Payload(payload) = object else { return None };
        written().find_map(|object| match object {
            Object::Config(config) if payload.id.of == DependencyId::from(config.id.clone()) => {
                Some((config.spec.name.as_str(), &**payload))
            }
            _ => None,
        })
    })
}

/// Returns the error for a change that is valid among the objects that the user sees, but not in the whole swarm.
pub(crate) fn hidden_conflict(error: ChangeError) -> Failure {
    match error {
        ChangeError::State(Rejection::PortTaken(taken)) => {
            Failure::invalid(format_args!("port '{}' is already in use by a service of another stack", taken.port))
        }
        // These name no object that the request did not name.
        ChangeError::State(Rejection::NameTaken { .. } | Rejection::NoSubnet(_) | Rejection::DataQuotaExceeded(_)) => {
            error.into()
        }
        ChangeError::State(_) | ChangeError::Request(_) => Failure::new(409, HIDDEN_CONFLICT),
    }
}

/// The message for a conflict whose details would reveal another stack.
pub(crate) const HIDDEN_CONFLICT: &str = "the change conflicts with an object outside the granted stacks, such as one \
    that has the same name or port, or that uses the changed object; ask an administrator to look for that object";
