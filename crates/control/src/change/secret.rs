//! Creation, update and removal of secrets and configs, which follow the same rules.

use super::rejection::{DataQuotaExceeded, InUse, MAX_TOTAL_DATA_BYTES, Rejection, TooManyVersions};
use super::secret_env;
use crate::alert_settings;
use crate::backup_settings::SwarmBackup;
use crate::tls::acme_settings::AcmeSettings;
use crate::tls::certificate_use::{ParseCertificate, replacements};
use model::{Data, Dependency, Meta, Payload, STACK_LABEL, Timestamp, limits};
use std::collections::BTreeMap;
use store::{Check, Kind, ObjectId, Snapshot, Transaction};

/// A request to update a secret or config.
#[derive(Debug, Clone)]
pub struct SecretUpdate {
    /// The version that the user read.
    pub version: u64,
    /// The complete new set of labels.
    pub labels: BTreeMap<String, String>,
    /// The new data, or `None` to keep it.
    pub data: Option<Data>,
}

/// Creates a secret or config.
///
/// # Errors
/// Fails if the data would exceed the total size limit, or if the name is taken.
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

/// Replaces the labels of a secret or config, and adds a new data version if the request has different data.
///
/// # Errors
/// Fails if a user has changed the secret or config since `request.version`, if it belongs to another stack, if a
/// new version would exceed a limit, or if a service receives it as a variable that cannot hold the new data.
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
        // Two stacks that use the same name must not overwrite each other's data.
        let (before, after) = (old.spec.labels.get(STACK_LABEL), new.spec.labels.get(STACK_LABEL));
        if after.is_some() && before != after {
            let (kind, name) = kind_and_name(old);
            return Err(Rejection::OwnedByAnotherStack { kind, name, stack: before.cloned() });
        }
        if state.payloads_of(&old.id).count() >= limits::DATA_VERSIONS_MAX {
            let (kind, name) = kind_and_name(old);
            return Err(Rejection::TooManyVersions(TooManyVersions { kind, name }));
        }
        secret_env::check_new_data(state, &old.id, &data)?;
        check_data_quota(state, &data)?;
        new.data_version += 1;
        tx.create(Payload { id: new.payload_id(), meta: Meta::default(), data });
    }
    tx.update(new);
    Ok(tx)
}

/// Removes a secret or config. Its data is deleted once no task uses it. If a service starts to use it concurrently,
/// the transaction fails with `Conflict::Referenced`.
///
/// # Errors
/// Fails if services use it, or if the swarm's settings name it.
pub fn remove(state: &Snapshot, old: &Dependency, now: Timestamp) -> Result<Transaction, Rejection> {
    let id = ObjectId::from(&old.id);
    let services: Vec<String> = state.services_referencing(&id).map(|s| s.spec.name.to_string()).collect();
    if !services.is_empty() {
        let (kind, name) = kind_and_name(old);
        return Err(Rejection::InUse(InUse {
            kind,
            name,
            services,
            is_certificate: false,
            is_backup_secret: false,
            swarm_flag: None,
        }));
    }
    let (kind, name) = kind_and_name(old);
    if let Some(flag) = swarm_setting(state, old) {
        let is_backup_secret = flag == BACKUP_FLAG;
        let swarm_flag = Some(flag).filter(|_| !is_backup_secret);
        return Err(Rejection::InUse(InUse {
            kind,
            name,
            services,
            is_certificate: false,
            is_backup_secret,
            swarm_flag,
        }));
    }
    let mut tx = Transaction::new(now);
    tx.check(Check::Unreferenced { id: id.clone() });
    tx.remove(id, old.meta.version);
    Ok(tx)
}

const BACKUP_FLAG: &str = "--policy backup-secret";

/// Returns the flag of `swarm update` whose setting uses this secret.
pub fn swarm_setting(state: &Snapshot, secret: &Dependency) -> Option<&'static str> {
    let (_, name) = Some(kind_and_name(secret)).filter(|(kind, _)| *kind == Kind::Secret)?;
    let backup_flag = SwarmBackup::of(state).filter(|settings| settings.secret == name).map(|_| BACKUP_FLAG);
    let acme_flag = || AcmeSettings::of(state).secrets().find(|(secret, _)| *secret == name).map(|(_, flag)| flag);
    backup_flag.or_else(acme_flag).or_else(|| alert_settings::flag_naming(&state.cluster()?.spec, &name))
}

/// Verifies that removing or updating a secret leaves every routed host with a TLS certificate. Also makes `tx` check
/// that the remaining certificates are unchanged at commit time. `new` is the secret's new data, or `None` for a
/// removal.
///
/// # Errors
/// Fails if a host would lose its last certificate.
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
        Rejection::InUse(InUse {
            kind,
            name,
            services,
            is_certificate: true,
            is_backup_secret: false,
            swarm_flag: None,
        })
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
