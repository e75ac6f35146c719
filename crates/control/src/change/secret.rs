//! Secrets and configs, which are changed by the same rules: made, given other labels or data, removed.

use super::Rejection;
use crate::certificate_use::{ParseCertificate, replacements};
use model::{Data, Dependency, DependencySpec, Meta, Payload, STACK_LABEL, Timestamp, limits};
use std::collections::BTreeMap;
use store::{Check, Kind, ObjectId, Snapshot, Transaction};

/// All secrets' and configs' data together, versions that are still in use included. Every manager holds them in memory, and a
/// snapshot beyond 512 MiB would be taken by no manager and restored from no backup; this leaves room for all else. It is judged
/// by what a manager knows, so that requests at the same moment may exceed it by a little.
const MAX_TOTAL_DATA_BYTES: usize = 128 << 20;

/// What a user wants of one that is there.
#[derive(Debug, Clone)]
pub struct SecretUpdate {
    /// The version that the user saw.
    pub version: u64,
    /// All its labels.
    pub labels: BTreeMap<String, String>,
    /// Its data; `None` when it stays.
    pub data: Option<Data>,
}

/// A secret or config that services use, in Docker's words.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InUse {
    /// `secret` or `config`.
    pub kind: Kind,
    /// Its name.
    pub name: String,
    /// The names of the services.
    pub services: Vec<String>,
    /// The services use it as the certificate of their routes.
    pub is_certificate: bool,
}

/// Data that cannot be updated now: as many versions as are kept are in use.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{kind} {name} has {} versions of its data in use: wait until the services that use it are updated",
    limits::DATA_VERSIONS_MAX
)]
pub struct TooManyVersions {
    /// `secret` or `config`.
    pub kind: Kind,
    /// Its name.
    pub name: String,
}

/// Data for which there is no room beside all other.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "the secrets and configs of the swarm hold {held} bytes, and can hold {} together: remove some that no service uses",
    MAX_TOTAL_DATA_BYTES
)]
pub struct DataQuotaExceeded {
    /// Bytes that there are.
    pub held: usize,
}

/// Makes one.
///
/// # Errors
/// There is no room for its data, or its name is taken.
pub fn create(state: &Snapshot, new: Dependency, data: Data, now: Timestamp) -> Result<Transaction, Rejection> {
    check_data_quota(state, &data)?;
    let (kind, name) = kind_and_name(&new);
    if state.named(kind, &name).is_some() {
        return Err(Rejection::NameTaken { kind, name });
    }
    let mut tx = Transaction::new(now);
    tx.check(Check::NameFree { kind, name });
    tx.create(Payload { id: new.payload_id(), meta: Meta::default(), data });
    tx.create(new);
    Ok(tx)
}

/// Gives one other labels, and a new version of its data when there is some and it differs.
///
/// # Errors
/// Users have changed it since, or there is no room for another version.
pub fn update(
    state: &Snapshot,
    old: &Dependency,
    request: SecretUpdate,
    now: Timestamp,
) -> Result<Transaction, Rejection> {
    let SecretUpdate { version, labels, data } = request;
    if !old.meta.is_current_at(version) {
        return Err(Rejection::OutOfSequence);
    }
    let mut tx = Transaction::new(now);
    let mut new = old.clone();
    new.spec.labels = labels;
    let current = state.payload(&old.payload_id()).map(|p| &p.data);
    if let Some(data) = data.filter(|data| current != Some(data)) {
        // Two stacks that call theirs the same must not overwrite each other's.
        let (before, after) = (old.spec.labels.get(STACK_LABEL), new.spec.labels.get(STACK_LABEL));
        if after.is_some() && before != after {
            let (kind, name) = kind_and_name(old);
            return Err(Rejection::OwnedByAnotherStack { kind, name, stack: before.cloned() });
        }
        if state.payloads_of(&old.id).count() >= limits::DATA_VERSIONS_MAX {
            let (kind, name) = kind_and_name(old);
            return Err(Rejection::TooManyVersions(TooManyVersions { kind, name }));
        }
        check_data_quota(state, &data)?;
        new.data_version += 1;
        tx.create(Payload { id: new.payload_id(), meta: Meta::default(), data });
    }
    tx.update(new);
    Ok(tx)
}

/// Removes one. Its data goes once no task has it. A service that comes to use it in between makes the transaction fail with
/// `Conflict::Referenced`.
///
/// # Errors
/// Services use it.
pub fn remove(state: &Snapshot, old: &Dependency, now: Timestamp) -> Result<Transaction, Rejection> {
    let id = ObjectId::from(&old.id);
    let services: Vec<String> = state.services_referencing(&id).map(|s| s.spec.name.to_string()).collect();
    if !services.is_empty() {
        let (kind, name) = kind_and_name(old);
        return Err(Rejection::InUse(InUse { kind, name, services, is_certificate: false }));
    }
    let mut tx = Transaction::new(now);
    tx.check(Check::Unreferenced { id: id.clone() });
    tx.remove(id, old.meta.version);
    Ok(tx)
}

/// Extends the removal or update of a secret, so that no routed host loses its last certificate. `new` is the data after an update.
///
/// # Errors
/// A host would lose HTTPS.
pub fn keep_https(
    state: &Snapshot,
    old: &Dependency,
    new: Option<&Data>,
    parse: ParseCertificate,
    now: Timestamp,
    mut tx: Transaction,
) -> Result<Transaction, Rejection> {
    let new = new.and_then(|data| parse(data.expose()));
    let others = replacements(state, old, new.as_ref(), parse, now).map_err(|services| {
        let (kind, name) = kind_and_name(old);
        Rejection::InUse(InUse { kind, name, services, is_certificate: true })
    })?;
    for other in others {
        // Two certificates for one host must not be removed concurrently.
        tx.check(Check::Unchanged { id: ObjectId::from(&other.id), version: other.meta.version });
    }
    Ok(tx)
}

fn kind_and_name(dependency: &Dependency) -> (Kind, String) {
    (dependency.id.kind().into(), dependency.spec.name.to_string())
}

fn check_data_quota(state: &Snapshot, data: &Data) -> Result<(), Rejection> {
    let held: usize = state.payloads().map(|p| p.data.expose().len()).sum();
    let fits = held.saturating_add(data.expose().len()) <= MAX_TOTAL_DATA_BYTES;
    if fits { Ok(()) } else { Err(Rejection::DataQuotaExceeded(DataQuotaExceeded { held })) }
}

// === impl InUse ===

impl std::fmt::Display for InUse {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let plural = if self.services.len() == 1 { "" } else { "s" };
        let services = self.services.join(", ");
        write!(f, "{} '{}' is in use by the following service{plural}: {services}", self.kind, self.name)?;
        if self.is_certificate {
            write!(
                f,
                "; it holds the only certificate for a routed host: add another certificate or remove the route first, or stop \
                 serving it with `secret update --label-rm {} {}`",
                DependencySpec::CERTIFICATE,
                self.name
            )?;
        }
        Ok(())
    }
}

impl std::error::Error for InUse {}
