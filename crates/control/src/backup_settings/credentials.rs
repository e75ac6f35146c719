//! Reads the credentials for the backup repository from the backup secret. The swarm label
//! `swarmlite.policy.backup-secret` names that secret.

use super::env_file;
use super::labels::{REPOSITORY_REMEDY, SwarmBackup};
use model::{BackupRepository, DependencyId};
use std::collections::BTreeMap;
use std::fmt;
use store::{Kind, Object, Snapshot};

const PASSWORD: &str = "RESTIC_PASSWORD";
const SSH_KEY: &str = "SSH_PRIVATE_KEY";
const SSH_KNOWN_HOSTS: &str = "SSH_KNOWN_HOSTS";
const CA_CERTIFICATE: &str = "CA_CERTIFICATE";
const STATE_KEY: &str = "SWARM_BACKUP_KEY";
/// The keys that the secret may have. The `AWS_*` keys are passed to restic as environment variables.
const KEYS: [&str; 9] = [
    PASSWORD,
    "AWS_ACCESS_KEY_ID",
    "AWS_SECRET_ACCESS_KEY",
    "AWS_SESSION_TOKEN",
    "AWS_DEFAULT_REGION",
    SSH_KEY,
    SSH_KNOWN_HOSTS,
    CA_CERTIFICATE,
    STATE_KEY,
];
const STATE_KEY_PREFIX: &str = "SWMBAK-1-";
/// The maximum size of an `AWS_*` value. Linux cannot start a program with an environment variable of 128 KiB or more.
const VARIABLE_BYTES_MAX: usize = 64 << 10;

/// The content of the backup secret. `Debug` omits the credentials.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    /// The repository, with everything that a node needs to use it.
    pub repository: BackupRepository,
    /// The key that encrypts backups of the swarm's state. It must never leave the managers.
    pub state_key: Option<String>,
}

/// Returns the swarm's backup repository and its credentials.
///
/// # Errors
/// Fails with a message for the user if the swarm has no repository, or if the secret is missing or invalid.
pub fn credentials(snapshot: &Snapshot) -> Result<Credentials, String> {
    let settings = SwarmBackup::read(snapshot)?;
    let settings = settings.ok_or_else(|| format!("the swarm has no backup repository: {REPOSITORY_REMEDY}"))?;
    Credentials::read(snapshot, &settings)
}

/// Checks that the swarm may write to its repository, which includes taking a lock.
///
/// # Errors
/// Fails with a message for the user in a rehearsal.
pub fn require_writable(snapshot: &Snapshot) -> Result<(), String> {
    let reason =
        "this swarm is a rehearsal, which never writes to the backup repository; run the command on the live swarm";
    if snapshot.is_rehearsal() { Err(reason.to_owned()) } else { Ok(()) }
}

/// Identifies the present content of the backup secret. Returns `None` if there is no such secret.
pub fn secret_version(snapshot: &Snapshot) -> Option<model::PayloadId> {
    let Object::Secret(secret) = snapshot.named(Kind::Secret, &SwarmBackup::of(snapshot)?.secret)? else { return None };
    Some(snapshot.dependency(&DependencyId::Secret(secret.id.clone()))?.payload_id())
}

impl Credentials {
    /// Reads the credentials for these settings, which need not be in effect yet.
    ///
    /// # Errors
    /// Fails with a message for the user if the secret is missing or invalid.
    pub fn read(snapshot: &Snapshot, settings: &SwarmBackup) -> Result<Credentials, String> {
        let name = &settings.secret;
        let secret = match snapshot.named(Kind::Secret, name) {
            Some(Object::Secret(secret)) => snapshot.dependency(&DependencyId::Secret(secret.id.clone())),
            _ => None,
        };
        let payload = secret.and_then(|secret| snapshot.payload(&secret.payload_id())).ok_or_else(|| {
            format!(
                "the backup secret {name} does not exist: create it with `swarmlite secret create {name} FILE`, where \
                 FILE has a line {PASSWORD}=…"
            )
        })?;
        Credentials::parse(&settings.location, payload.data.expose())
            .map_err(|reason| format!("invalid backup secret {name}: {reason}"))
    }

    /// Parses the data of a backup secret for the repository at `location`.
    ///
    /// # Errors
    /// Fails with the reason if the data is invalid. The reason contains none of the data.
    pub fn parse(location: &str, data: &[u8]) -> Result<Credentials, String> {
        let text = std::str::from_utf8(data).map_err(|_| "it is not UTF-8 text")?;
        if text.contains('\0') {
            return Err("it contains a NUL byte; expected UTF-8 text".to_owned());
        }
        let mut values = BTreeMap::new();
        for env_file::Entry { line, key, value } in env_file::parse(text)? {
            if !KEYS.contains(&key) {
                return Err(format!("line {line} has an unknown key; the supported keys are {}", KEYS.join(", ")));
            }
            if key.starts_with("AWS_") && value.len() > VARIABLE_BYTES_MAX {
                return Err(format!("{key} on line {line} is longer than {VARIABLE_BYTES_MAX} bytes; check its value"));
            }
            if values.insert(key.to_owned(), value).is_some() {
                return Err(format!("line {line} sets {key} a second time; remove one of the lines"));
            }
        }
        values.retain(|_, value| !value.is_empty());
        let password = values.remove(PASSWORD).ok_or_else(|| {
            format!("it has no {PASSWORD}; add a line with the password that encrypts the repository")
        })?;
        let state_key = values.remove(STATE_KEY);
        if state_key.as_ref().is_some_and(|key| !key.starts_with(STATE_KEY_PREFIX)) {
            return Err(format!(
                "{STATE_KEY} must be a backup key, which starts with {STATE_KEY_PREFIX}; \
                 `swarmlite backup generate-key` prints a new one"
            ));
        }
        // These values become files, and OpenSSH rejects a key whose last line is not terminated.
        let mut file = |key: &str| values.remove(key).map(|text| format!("{}\n", text.trim()));
        let (ssh_key, ssh_known_hosts, ca_certificate) = (file(SSH_KEY), file(SSH_KNOWN_HOSTS), file(CA_CERTIFICATE));
        let location = location.to_owned();
        let repository =
            BackupRepository { location, password, environment: values, ssh_key, ssh_known_hosts, ca_certificate };
        Ok(Credentials { repository, state_key })
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").field("repository", &self.repository).finish_non_exhaustive()
    }
}
