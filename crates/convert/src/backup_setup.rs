//! Decides the backup secret and the policies that `backup setup` stores.

use crate::rejection::{ChangeError, no_cluster};
use control::backup_settings::{Credentials, RecoveryFile, SwarmBackup, assignment};
use control::change::secret::{self, SecretUpdate};
use docker_api::{BackupSetupRequest, Failure, Secret};
use model::{Cluster, Data, Dependency, DependencyKind, DependencySpec, Timestamp};
use seal::{Key, KeyFormat};
use std::collections::BTreeMap;
use store::{Check, Kind, Snapshot, Transaction};

/// The key of the repository's password.
pub const PASSWORD: &str = "RESTIC_PASSWORD";
/// The key of the key that encrypts the swarm's state.
pub const STATE_KEY: &str = "SWARM_BACKUP_KEY";
/// The key of an S3 credential that expires.
pub const SESSION_TOKEN: &str = "AWS_SESSION_TOKEN";
/// The keys whose values are the contents of files.
pub const FILE_KEYS: [&str; 3] = [SSH_KEY, SSH_KNOWN_HOSTS, CA_CERTIFICATE];

const ACCESS_KEY_ID: &str = "AWS_ACCESS_KEY_ID";
const SECRET_ACCESS_KEY: &str = "AWS_SECRET_ACCESS_KEY";
const SSH_KEY: &str = "SSH_PRIVATE_KEY";
const SSH_KNOWN_HOSTS: &str = "SSH_KNOWN_HOSTS";
const CA_CERTIFICATE: &str = "CA_CERTIFICATE";
/// The name of the backup secret in a swarm that has none.
const SECRET_NAME: &str = "swarmlite-backup";
/// The schedules that a swarm gets unless it has its own.
const DEFAULT_SCHEDULES: [(&str, &str); 3] = [
    (labels::POLICY_BACKUP_VOLUMES, "0 3 * * *"),
    (labels::POLICY_BACKUP_SCHEDULE, "0 4 * * *"),
    (labels::POLICY_BACKUP_CHECK, "0 6 * * 0"),
];

/// The values of a backup secret, by key.
pub type Values = BTreeMap<String, Secret>;

/// The settings that a request leads to.
pub struct Setup {
    /// The swarm with its new policies.
    pub cluster: Cluster,
    /// The name of the backup secret.
    pub secret_name: String,
    /// The values of that secret.
    pub values: Values,
    /// Its present values.
    stored: Values,
    secret: Option<Dependency>,
}

/// Returns the keys that the storage at `location` requires, and the optional ones.
pub fn storage_keys(location: &str) -> (&'static [&'static str], &'static [&'static str]) {
    match location.split_once(':') {
        Some(("s3", _)) => {
            (&[ACCESS_KEY_ID, SECRET_ACCESS_KEY], &[SESSION_TOKEN, "AWS_DEFAULT_REGION", CA_CERTIFICATE])
        }
        Some(("sftp", _)) => (&[SSH_KEY, SSH_KNOWN_HOSTS], &[]),
        _ => (&[], &[]),
    }
}

/// Returns the values from which the credentials were read.
pub fn values_of(Credentials { repository, state_key }: Credentials) -> Values {
    let named = [
        (PASSWORD, Some(repository.password)),
        (STATE_KEY, state_key),
        (SSH_KEY, repository.ssh_key),
        (SSH_KNOWN_HOSTS, repository.ssh_known_hosts),
        (CA_CERTIFICATE, repository.ca_certificate),
    ];
    let named = named.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?)));
    normalized(
        &named.chain(repository.environment).map(|(key, value)| (key, Secret(value))).collect::<BTreeMap<_, _>>(),
    )
}

/// Returns the password or key in which two sets of values differ. A value that only one has is no difference.
pub fn conflicting_key(one: &Values, other: &Values) -> Option<&'static str> {
    [PASSWORD, STATE_KEY].into_iter().find(|key| one.get(*key).zip(other.get(*key)).is_some_and(|(a, b)| a != b))
}

/// Drops empty values, and the differences between files that do not survive in a secret.
fn normalized(values: &Values) -> Values {
    let clean = |key: &str, value: &str| match FILE_KEYS.contains(&key) {
        true => value.trim().replace("\r\n", "\n"),
        false => value.to_owned(),
    };
    let all = values.iter().map(|(key, value)| (key.clone(), Secret(clean(key, &value.0))));
    all.filter(|(_, value)| !value.0.is_empty()).collect()
}

/// Combines sets of values, of which a later one takes precedence. A session token belongs to one access key.
fn merged(layers: [&Values; 3]) -> Values {
    let mut all = Values::new();
    for layer in layers {
        if layer.get(ACCESS_KEY_ID).is_some_and(|id| all.get(ACCESS_KEY_ID) != Some(id)) {
            all.remove(SESSION_TOKEN);
        }
        all.extend(layer.clone());
    }
    all
}

/// Returns the text of a secret with these values.
fn to_text(values: &Values) -> String {
    values.iter().map(|(key, value)| assignment(key, &value.0)).collect()
}

// === impl Setup ===

impl Setup {
    /// Combines a request with the swarm's settings.
    ///
    /// # Errors
    /// Fails if the location is invalid, or if the request has another password or key than the swarm.
    pub fn new(state: &Snapshot, request: &BackupSetupRequest) -> Result<Setup, Failure> {
        let mut cluster = state.cluster().ok_or_else(no_cluster)?.as_ref().clone();
        let refuse =
            |reason: &dyn std::fmt::Display| Failure::new(409, format_args!("cannot set up backups: {reason}"));
        if state.is_rehearsal() {
            return Err(refuse(&"this swarm is a rehearsal, which never writes to a repository"));
        }
        let host_paths = state.is_upgraded().then_some((labels::POLICY_BACKUP_HOST_PATHS, "on"));
        let policies = &mut cluster.spec.labels;
        policies.insert(labels::POLICY_BACKUP_REPOSITORY.to_owned(), request.repository.trim().to_owned());
        for (label, default) in
            DEFAULT_SCHEDULES.into_iter().chain([(labels::POLICY_BACKUP_SECRET, SECRET_NAME)]).chain(host_paths)
        {
            policies.entry(label.to_owned()).or_insert_with(|| default.to_owned());
        }
        let settings = SwarmBackup::from_labels(policies).map_err(Failure::bad_request)?;
        let settings = settings.expect("the labels have a repository");
        let secret = state.named(Kind::Secret, &settings.secret).and_then(|object| object.dependency());
        let stored = secret.as_ref().map(|_| Credentials::read(state, &settings)).transpose();
        let stored = stored.map_err(|reason| refuse(&reason))?.map(values_of).unwrap_or_default();
        let given = normalized(&request.credentials);
        if let Some(key) = conflicting_key(&stored, &given) {
            return Err(refuse(&format_args!(
                "the given {key} differs from the one in the swarm's secret {}, which existing backups may need; unset \
                 {key} to keep the swarm's",
                settings.secret
            )));
        }
        let values = merged([&normalized(&request.defaults), &stored, &given]);
        Ok(Setup { cluster, secret_name: settings.secret, values, stored, secret })
    }

    /// Returns the value of one of the policies that the setup sets.
    pub fn policy(&self, label: &str) -> &str {
        self.cluster.spec.labels.get(label).map_or("", String::as_str)
    }

    /// Returns the repository's location.
    pub fn location(&self) -> &str {
        self.policy(labels::POLICY_BACKUP_REPOSITORY)
    }

    /// Returns the keys that the storage requires and that have no value.
    pub fn missing(&self) -> Vec<String> {
        let required = storage_keys(self.location()).0.iter();
        required.filter(|key| !self.values.contains_key(**key)).map(|key| (*key).to_owned()).collect()
    }

    /// Returns true if the swarm has a backup secret already.
    pub fn has_secret(&self) -> bool {
        self.secret.is_some()
    }

    /// Returns the keys of the recovery file whose values the setup replaces.
    pub fn replaced(&self, state: &Snapshot) -> Vec<String> {
        let has_moved = SwarmBackup::of(state).is_some_and(|before| before.location != self.location());
        let changed = self.stored.iter().filter(|(key, value)| self.values.get(*key) != Some(*value));
        changed.map(|(key, _)| key.clone()).chain(has_moved.then(|| "RESTIC_REPOSITORY".to_owned())).collect()
    }

    /// Returns the credentials as the nodes will read them.
    ///
    /// # Errors
    /// Fails if a value is missing or invalid. The error contains no value.
    pub fn credentials(&self) -> Result<Credentials, Failure> {
        let invalid =
            |reason: &dyn std::fmt::Display| Failure::bad_request(format_args!("invalid credentials: {reason}"));
        let credentials = Credentials::parse(self.location(), to_text(&self.values).as_bytes());
        let credentials = credentials.map_err(|reason| invalid(&reason))?;
        if values_of(credentials.clone()) != self.values {
            return Err(invalid(&"a value cannot be stored unchanged; remove its carriage returns"));
        }
        let key = Key::parse(KeyFormat::Backup, credentials.state_key.as_deref().unwrap_or_default());
        key.map_err(|reason| invalid(&format_args!("{STATE_KEY}: {reason}")))?;
        Ok(credentials)
    }

    /// Returns the recovery file for these settings.
    pub fn recovery_file(&self) -> RecoveryFile {
        RecoveryFile {
            location: self.location().to_owned(),
            swarm: self.cluster.id.clone(),
            secret: to_text(&self.values),
        }
    }

    /// Returns the transaction that stores the settings. A new secret gets the ID `secret_id`.
    ///
    /// # Errors
    /// Fails if the secret cannot be stored.
    pub fn transaction(&self, state: &Snapshot, secret_id: &str, now: Timestamp) -> Result<Transaction, ChangeError> {
        let data = Data::of_secret(to_text(&self.values).as_bytes()).map_err(Failure::invalid)?;
        let mut tx = match &self.secret {
            Some(old) if self.values == self.stored => {
                let mut tx = Transaction::new(now);
                tx.check(Check::Unchanged { id: (&old.id).into(), version: old.meta.version });
                tx
            }
            Some(old) => {
                let (version, labels) = (old.meta.version, old.spec.labels.clone());
                secret::update(state, old, SecretUpdate { version, labels, data: Some(data) }, now)?
            }
            None => {
                let id = DependencyKind::Secret.id(secret_id).map_err(Failure::invalid)?;
                let name = self.secret_name.parse().map_err(Failure::invalid)?;
                let spec = DependencySpec { name, labels: BTreeMap::new(), templating: None };
                secret::create(state, Dependency::new(id, spec), data, now)?
            }
        };
        if state.cluster().is_none_or(|before| **before != self.cluster) {
            tx.update(self.cluster.clone());
        }
        Ok(tx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn values(pairs: &[(&str, &str)]) -> Values {
        pairs.iter().map(|(key, value)| ((*key).to_owned(), Secret((*value).to_owned()))).collect()
    }

    #[test]
    fn values_survive_in_a_secret() {
        for password in ["plain", " a b ", "a#b$c", "it's", "\"a\"", "a'b\"c", "two\nlines"] {
            let all = values(&[(PASSWORD, password), (SSH_KEY, "-----BEGIN\nabc\n-----END")]);
            let read = Credentials::parse("/backups", to_text(&all).as_bytes()).unwrap();
            assert_eq!(values_of(read), all, "{password}");
        }
    }

    #[test]
    fn new_access_key_drops_the_session_token_of_the_old_one() {
        let (none, stored) = (Values::new(), values(&[(ACCESS_KEY_ID, "old"), (SESSION_TOKEN, "token")]));
        let rotated = values(&[(ACCESS_KEY_ID, "new")]);
        assert_eq!(merged([&none, &stored, &rotated]), rotated);
        assert_eq!(merged([&rotated, &stored, &values(&[(ACCESS_KEY_ID, "old")])]), stored);
    }

    #[test]
    fn only_another_password_or_key_conflicts() {
        let stored = values(&[(PASSWORD, "a"), (ACCESS_KEY_ID, "old")]);
        assert_eq!(conflicting_key(&stored, &values(&[(STATE_KEY, "k"), (ACCESS_KEY_ID, "new")])), None);
        assert_eq!(conflicting_key(&stored, &values(&[(PASSWORD, "b")])), Some(PASSWORD));
    }
}
