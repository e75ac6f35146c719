//! The rights of a client, which come from its grant or else from its credential.

use crate::swarm::Swarm;
use crate::transport::caller::{AccessLevel, Caller, Credential};
use docker_api::Failure;
use features::access::{Denial, grants};
use model::{AccessRole, Grant};
use std::sync::Arc;
use std::time::Duration;
use store::Snapshot;

/// How often a connection to a node that is not a manager checks whether grants apply now.
const MANAGER_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long the connection of a user with the role `admin` outlasts the manager, so that the user receives the response
/// to its demotion. New requests are denied immediately.
const DEMOTION_GRACE_PERIOD: Duration = Duration::from_secs(5);

/// The rights of a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Rights {
    /// No access.
    None,
    /// A role on some stacks.
    Limited(Arc<Grant>),
    /// Read-only access to the whole swarm.
    Viewer,
    /// Full access.
    Admin,
}

/// The part of a grant that a route requires. A route without one is closed to limited users.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Permission {
    /// This role or a higher one.
    Role(AccessRole),
    /// The permission to read logs.
    Logs,
    /// The permission to run commands in containers.
    Exec,
    /// The permission to run commands, together with the role `deploy`.
    Run,
}

// === impl Rights ===

impl Rights {
    /// Returns the rights of a caller according to this node's own state.
    pub(crate) fn local(swarm: &dyn Swarm, caller: &Caller) -> Rights {
        let store = caller.can_have_grant().then(|| swarm.store().ok()).flatten();
        store.map_or_else(|| Rights::of_credential(caller), |store| Rights::of(&store.local(), caller))
    }

    /// Returns the rights of a caller in a state.
    pub(crate) fn of(state: &Snapshot, caller: &Caller) -> Rights {
        let grant = grants::find(state, &caller.name).filter(|_| caller.can_have_grant());
        let Some(grant) = grant else { return Rights::of_credential(caller) };
        match (&caller.credential, grant.role) {
            (Credential::SshKey(key), _) if !grant.ssh_keys.contains_key(key) => Rights::None,
            (_, AccessRole::Revoked) => Rights::None,
            (_, AccessRole::Admin) => Rights::Admin,
            (_, AccessRole::View | AccessRole::Plan | AccessRole::Deploy) => Rights::Limited(Arc::new(grant.clone())),
        }
    }

    fn of_credential(caller: &Caller) -> Rights {
        match caller.access {
            AccessLevel::GrantOnly => Rights::None,
            AccessLevel::Viewer => Rights::Viewer,
            AccessLevel::Admin => Rights::Admin,
        }
    }

    /// Returns true if these rights keep all of `earlier`.
    pub(crate) fn includes(&self, earlier: &Rights) -> bool {
        match (self, earlier) {
            (Rights::Admin, _) | (_, Rights::None) | (Rights::Viewer, Rights::Viewer) => true,
            (Rights::Limited(now), Rights::Limited(earlier)) => now.includes(earlier),
            _ => false,
        }
    }
}

/// Resolves when the caller loses a right.
pub(crate) async fn reduction(swarm: Arc<dyn Swarm>, caller: Caller) {
    if !caller.can_have_grant() {
        return std::future::pending().await;
    }
    let mut earlier = Rights::None;
    loop {
        // Subscribe before reading, so that no change is missed. Keep no store, or its change stream could not close.
        let changes = swarm.store().ok().map(|store| store.changes().of_cluster_and_nodes());
        let now = Rights::local(&*swarm, &caller);
        if !now.includes(&earlier) {
            if earlier == Rights::Admin && swarm.store().is_err() {
                tokio::time::sleep(DEMOTION_GRACE_PERIOD).await;
            }
            return;
        }
        earlier = now;
        match changes {
            Some(mut changes) => drop(changes.next().await),
            None => tokio::time::sleep(MANAGER_POLL_INTERVAL).await,
        }
    }
}

// === impl Permission ===

impl Permission {
    /// Checks that a grant has the permission. `act` describes the request.
    pub(crate) fn check(self, grant: &Grant, act: impl FnOnce() -> String) -> Result<(), Denial> {
        match self {
            Permission::Role(role) if grant.role < role => Err(Denial::new(act(), format!("--role {}", role.as_str()))),
            Permission::Logs if !grant.logs => Err(Denial::new(act(), "--logs")),
            Permission::Exec | Permission::Run if !grant.exec => Err(Denial::new(act(), "--exec")),
            Permission::Run => Permission::Role(AccessRole::Deploy).check(grant, act),
            Permission::Role(_) | Permission::Logs | Permission::Exec => Ok(()),
        }
    }
}

/// Returns the error for a denial.
pub(crate) fn denied(caller: &Caller, denial: &Denial) -> Failure {
    Failure::new(403, denial.message(&caller.name))
}

/// Returns the error for a caller without any access.
pub(crate) fn no_access(caller: &Caller) -> Failure {
    match &caller.credential {
        Credential::SshKey(key) => Failure::new(
            403,
            format_args!(
                "permission denied: no grant on this manager lists the SSH key {key}; ask an administrator to run \
                 `swarmlite access grant USER --ssh-key FILE`"
            ),
        ),
        _ => denied(caller, &Denial::new("use this swarm", "--role ROLE --stack STACK")),
    }
}
