//! Secrets and configs: small files that the cluster stores and delivers to the services that reference them.
//!
//! *Dependency* is the common term for both. They differ only in confidentiality and maximum size. Their data is stored
//! separately, as one immutable [`Payload`] per version. A label change therefore does not rewrite the data. When the
//! data is updated, the transaction needs to hold only the new version.

use crate::text::checked_text;
use crate::{ConfigId, InvalidId, Meta, SecretId, ServiceSpec, limits};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

/// A secret or a config. `Id` is [`SecretId`] or [`ConfigId`] for a specific kind, and [`DependencyId`] for either.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dependency<Id = DependencyId> {
    /// The ID.
    pub id: Id,
    /// Version and timestamps.
    pub meta: Meta,
    /// The user-specified settings, without the data.
    pub spec: DependencySpec,
    /// The current data version. It starts at 1 and increases with each data update.
    pub data_version: u64,
    /// The outcomes of a stack's deployments, if this config is the stack's record. They are stored here so that they
    /// end with the stack, whichever client removes it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rollouts: Option<Arc<crate::StackRollouts>>,
}

/// A secret.
pub type Secret = Dependency<SecretId>;

/// A config.
pub type Config = Dependency<ConfigId>;

/// The user-specified settings of a secret or config.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DependencySpec {
    /// The name, unique among secrets or among configs. Immutable.
    pub name: DependencyName,
    /// User labels. [`UpdateBy::LABEL`] selects the effect of a data update.
    pub labels: BTreeMap<String, String>,
    /// The template driver, if the data is a template. Immutable.
    pub templating: Option<Templating>,
}

/// The template driver that renders the data into a task's file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Templating {
    /// The subset of Go's text/template that [`crate::Template`] supports.
    Golang,
}

/// One immutable version of a secret's or config's data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Payload {
    /// The owning secret or config, and the version.
    pub id: PayloadId,
    /// Version and timestamps.
    pub meta: Meta,
    /// The bytes.
    pub data: Data,
}

/// Distinguishes secrets from configs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DependencyKind {
    /// A secret.
    Secret,
    /// A config.
    Config,
}

/// The ID of a secret or a config.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum DependencyId {
    /// A secret.
    Secret(SecretId),
    /// A config.
    Config(ConfigId),
}

/// The name of a secret or config: 1 to 64 characters from `a-z A-Z 0-9 - _ .`. It must start and end with a letter or
/// digit.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct DependencyName(Arc<str>);
checked_text!(DependencyName, 0);

/// Identifies one version of a secret's or config's data.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PayloadId {
    /// The secret or config.
    pub of: DependencyId,
    /// The version, starting at 1.
    pub version: u64,
}

/// The bytes of a secret or config. `Debug` omits them, and cloning does not copy them.
#[derive(Clone, PartialEq, Eq)]
pub struct Data(Arc<[u8]>);

/// The error for data of an invalid size. The messages match SwarmKit's (manager/controlapi/secret.go, config.go).
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidData {
    /// The secret is empty or too large.
    #[error("secret data must be larger than 0 and less than {} bytes", limits::SECRET_BYTES_LIMIT)]
    Secret,
    /// The config is empty or too large.
    #[error("config data must be larger than 0 and less than {} bytes", limits::CONFIG_BYTES_LIMIT)]
    Config,
}

/// An error from parsing a secret or config name. The messages match SwarmKit's (manager/controlapi/common.go).
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidDependencyName {
    /// The name is empty.
    #[error("name must be provided")]
    Empty,
    /// The name is too long or has invalid characters.
    #[error(
        "invalid name, only 64 [a-zA-Z0-9-_.] characters allowed, and the start and end character must be [a-zA-Z0-9]"
    )]
    Invalid,
}

/// The effect of a data update on the tasks that use the previous version.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum UpdateBy {
    /// The tasks are replaced according to the service's update policy.
    #[default]
    Roll,
    /// The file is replaced in place, and the container receives the signal.
    Signal(Signal),
    /// The service keeps the old version until its task template changes or an update is forced.
    Keep,
}

/// A Linux signal name, such as `SIGHUP` or `SIGUSR1`. The name is validated when it is parsed. Otherwise, an unknown
/// name would fail later in the node's engine, where the user does not see the error.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Signal(Arc<str>);
checked_text!(Signal, 0);

/// The error for an unknown signal name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid signal {0:?}: use a name such as SIGHUP")]
pub struct InvalidSignal(pub String);

/// The error for an invalid value of the [`UpdateBy::LABEL`] label.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid value {0:?} of the label {label}: use roll, keep, signal, or signal:<name> such as signal:SIGUSR1",
    label = UpdateBy::LABEL
)]
pub struct InvalidUpdateBy(pub String);

// === impl Dependency ===

impl<Id: Clone + Into<DependencyId>> Dependency<Id> {
    /// Returns the ID of the current data version.
    pub fn payload_id(&self) -> PayloadId {
        PayloadId { of: self.id.clone().into(), version: self.data_version }
    }
}

impl<Id> Dependency<Id> {
    /// Creates a secret or config at data version 1.
    pub fn new(id: Id, spec: DependencySpec) -> Dependency<Id> {
        Dependency { id, meta: Meta::default(), spec, data_version: 1, rollouts: None }
    }

    /// Returns the same object with an ID of another type.
    pub fn with_id<Other>(self, id: Other) -> Dependency<Other> {
        let Dependency { id: _, meta, spec, data_version, rollouts } = self;
        Dependency { id, meta, spec, data_version, rollouts }
    }
}

// === impl DependencySpec ===

impl DependencySpec {
    /// The label that marks a secret as a TLS certificate. Such a secret holds the certificate chain and the private
    /// key.
    pub const CERTIFICATE: &str = labels::CERTIFICATE;

    /// Returns true if the swarm's HTTP proxy serves this secret as a TLS certificate.
    pub fn is_certificate(&self) -> bool {
        self.labels.contains_key(DependencySpec::CERTIFICATE)
    }
}

// === impl DependencyKind ===

impl DependencyKind {
    /// Parses an ID of this kind.
    ///
    /// # Errors
    /// Fails if the text is not a valid ID.
    pub fn id(self, text: &str) -> Result<DependencyId, InvalidId> {
        match self {
            DependencyKind::Secret => text.parse().map(DependencyId::Secret),
            DependencyKind::Config => text.parse().map(DependencyId::Config),
        }
    }

    /// Returns Docker's name for the kind.
    pub fn as_str(self) -> &'static str {
        match self {
            DependencyKind::Secret => "secret",
            DependencyKind::Config => "config",
        }
    }
}

// === impl DependencyId ===

impl DependencyId {
    /// Returns whether this identifies a secret or a config.
    pub fn kind(&self) -> DependencyKind {
        match self {
            DependencyId::Secret(_) => DependencyKind::Secret,
            DependencyId::Config(_) => DependencyKind::Config,
        }
    }

    /// Returns the ID as a string.
    pub fn as_str(&self) -> &str {
        match self {
            DependencyId::Secret(id) => id.as_str(),
            DependencyId::Config(id) => id.as_str(),
        }
    }
}

impl From<SecretId> for DependencyId {
    fn from(id: SecretId) -> DependencyId {
        DependencyId::Secret(id)
    }
}

impl From<ConfigId> for DependencyId {
    fn from(id: ConfigId) -> DependencyId {
        DependencyId::Config(id)
    }
}

impl fmt::Display for DependencyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.kind().as_str(), self.as_str())
    }
}

// === impl DependencyName ===

impl DependencyName {
    /// Returns the name as a string.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl std::str::FromStr for DependencyName {
    type Err = InvalidDependencyName;
    fn from_str(s: &str) -> Result<Self, InvalidDependencyName> {
        let (Some(first), Some(last)) = (s.bytes().next(), s.bytes().next_back()) else {
            return Err(InvalidDependencyName::Empty);
        };
        let inner = s.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.'));
        let ends = first.is_ascii_alphanumeric() && last.is_ascii_alphanumeric();
        let ok = inner && ends && s.len() <= limits::DEPENDENCY_NAME_CHARS_MAX;
        if ok { Ok(DependencyName(s.into())) } else { Err(InvalidDependencyName::Invalid) }
    }
}

// === impl PayloadId ===

impl PayloadId {
    /// Returns the ID of the secret or config as a string.
    pub fn as_str(&self) -> &str {
        self.of.as_str()
    }
}

impl fmt::Display for PayloadId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} version {}", self.of, self.version)
    }
}

// === impl Data ===

impl Data {
    /// Creates secret data, which must be non-empty and shorter than [`limits::SECRET_BYTES_LIMIT`].
    pub fn of_secret(bytes: impl Into<Arc<[u8]>>) -> Result<Data, InvalidData> {
        let bytes = bytes.into();
        if (1..limits::SECRET_BYTES_LIMIT).contains(&bytes.len()) { Ok(Data(bytes)) } else { Err(InvalidData::Secret) }
    }

    /// Creates the data that an [`crate::ArchiveLink`] stands for. It is never stored in the swarm's state.
    pub fn of_archive(bytes: Vec<u8>) -> Data {
        Data(bytes.into())
    }

    /// Creates config data, which must be non-empty and shorter than [`limits::CONFIG_BYTES_LIMIT`].
    pub fn of_config(bytes: impl Into<Arc<[u8]>>) -> Result<Data, InvalidData> {
        let bytes = bytes.into();
        if (1..limits::CONFIG_BYTES_LIMIT).contains(&bytes.len()) { Ok(Data(bytes)) } else { Err(InvalidData::Config) }
    }

    /// Returns the raw bytes. Never put them in logs, errors or traces.
    pub fn expose(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for Data {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Data({} bytes)", self.0.len())
    }
}

// Serialized as a byte string. The derived impl would write a list of numbers.
impl Serialize for Data {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for Data {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Data, D::Error> {
        struct Bytes;
        impl serde::de::Visitor<'_> for Bytes {
            type Value = Data;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "1 to {} bytes", limits::CONFIG_BYTES_LIMIT - 1)
            }
            fn visit_bytes<E: serde::de::Error>(self, bytes: &[u8]) -> Result<Data, E> {
                Data::of_config(bytes).map_err(|_| E::invalid_length(bytes.len(), &self))
            }
        }
        deserializer.deserialize_bytes(Bytes)
    }
}

// === impl UpdateBy ===

impl UpdateBy {
    /// The label on a secret, config or service that selects the effect of a data update: `roll`, `keep`, `signal` or
    /// `signal:<name>`. A service's label takes precedence.
    pub const LABEL: &'static str = labels::UPDATE;

    /// Parses the label. Returns `None` if it is absent.
    pub fn from_labels(labels: &BTreeMap<String, String>) -> Result<Option<UpdateBy>, InvalidUpdateBy> {
        labels.get(UpdateBy::LABEL).map(|value| value.parse()).transpose()
    }

    /// Returns how a service reacts to a data update of one of its secrets or configs. An invalid label is ignored: the
    /// API rejects it, but an older release may have stored it.
    pub fn of(service: &ServiceSpec, dependency: &DependencySpec) -> UpdateBy {
        UpdateBy::effective(&service.labels, &dependency.labels)
    }

    fn effective(service_labels: &BTreeMap<String, String>, dependency_labels: &BTreeMap<String, String>) -> UpdateBy {
        let parse = |labels| UpdateBy::from_labels(labels).unwrap_or_default();
        parse(service_labels).or_else(|| parse(dependency_labels)).unwrap_or_default()
    }
}

impl std::str::FromStr for UpdateBy {
    type Err = InvalidUpdateBy;
    fn from_str(s: &str) -> Result<UpdateBy, InvalidUpdateBy> {
        let invalid = || InvalidUpdateBy(s.chars().take(64).collect());
        match s {
            "roll" => Ok(UpdateBy::Roll),
            "keep" => Ok(UpdateBy::Keep),
            "signal" => Ok(UpdateBy::Signal(Signal::default())),
            _ => s.strip_prefix("signal:").and_then(Signal::parse).map(UpdateBy::Signal).ok_or_else(invalid),
        }
    }
}

// === impl Signal ===

impl Signal {
    /// Returns the name, including the `SIG` prefix.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Parses a name with or without the `SIG` prefix. Returns `None` for an unknown signal.
    pub fn parse(name: &str) -> Option<Signal> {
        let short = name.strip_prefix("SIG").unwrap_or(name);
        SIGNALS.contains(&short).then(|| Signal(format!("SIG{short}").into()))
    }
}

/// The signals from signal(7), except the numbered real-time signals.
const SIGNALS: [&str; 36] = [
    "ABRT", "ALRM", "BUS", "CHLD", "CLD", "CONT", "FPE", "HUP", "ILL", "INT", "IO", "IOT", "KILL", "PIPE", "POLL",
    "PROF", "PWR", "QUIT", "RTMAX", "RTMIN", "SEGV", "STKFLT", "STOP", "SYS", "TERM", "TRAP", "TSTP", "TTIN", "TTOU",
    "URG", "USR1", "USR2", "VTALRM", "WINCH", "XCPU", "XFSZ",
];

impl std::str::FromStr for Signal {
    type Err = InvalidSignal;
    fn from_str(s: &str) -> Result<Self, InvalidSignal> {
        Signal::parse(s).ok_or_else(|| InvalidSignal(s.chars().take(64).collect()))
    }
}

impl Default for Signal {
    /// `SIGHUP`, which conventionally makes a daemon reload its files.
    fn default() -> Self {
        Signal("SIGHUP".into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_follow_docker_rules() {
        for good in ["a", "A9", "my-secret_1.txt", "x".repeat(64).as_str()] {
            assert!(good.parse::<DependencyName>().is_ok(), "{good}");
        }
        for bad in ["-a", "a-", ".a", "a.", "_a", "a b", "a/b", "ä", "a\0b", "..", "x".repeat(65).as_str()] {
            assert_eq!(bad.parse::<DependencyName>(), Err(InvalidDependencyName::Invalid), "{bad}");
        }
        assert_eq!("".parse::<DependencyName>(), Err(InvalidDependencyName::Empty));
    }

    #[test]
    fn data_size_follows_docker_limits() {
        let zeros = |n: usize| vec![0_u8; n];
        for (n, secret, config) in [
            (0, false, false),
            (1, true, true),
            (511_999, true, true),
            (512_000, false, true),
            (1_023_999, false, true),
            (1_024_000, false, false),
        ] {
            assert_eq!((Data::of_secret(zeros(n)).is_ok(), Data::of_config(zeros(n)).is_ok()), (secret, config), "{n}");
        }
        assert_eq!(InvalidData::Secret.to_string(), "secret data must be larger than 0 and less than 512000 bytes");
    }

    // Promise: secret-memory
    #[test]
    fn debug_output_hides_data() {
        let data = Data::of_secret(b"hunter2".as_slice()).unwrap();
        assert_eq!(format!("{data:?}"), "Data(7 bytes)");
    }

    #[test]
    fn service_update_label_takes_precedence() {
        let label = |value: &str| BTreeMap::from([(UpdateBy::LABEL.to_owned(), value.to_owned())]);
        let none = BTreeMap::new();
        assert_eq!(UpdateBy::effective(&none, &none), UpdateBy::Roll);
        assert_eq!(UpdateBy::effective(&none, &label("keep")), UpdateBy::Keep);
        assert_eq!(UpdateBy::effective(&label("roll"), &label("keep")), UpdateBy::Roll);
        assert_eq!(UpdateBy::effective(&none, &label("signal")), UpdateBy::Signal(Signal::default()));
        let usr1 = UpdateBy::Signal(Signal::parse("USR1").unwrap());
        assert_eq!(UpdateBy::from_labels(&label("signal:SIGUSR1")), Ok(Some(usr1)));
        for bad in [
            "",
            "Roll",
            "signal:",
            "signal:1",
            "signal:SIG",
            "signal:SIGHUPP",
            "signal:FOO",
            "signal:hup",
            "signal:HUP\n",
            "signal:SIGKILLKILLKILLS",
        ] {
            assert!(UpdateBy::from_labels(&label(bad)).is_err(), "{bad:?}");
            assert_eq!(UpdateBy::effective(&none, &label(bad)), UpdateBy::Roll, "{bad:?}");
        }
    }
}
