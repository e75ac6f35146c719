//! Secrets and configs, which share one body type. A secret's data is accepted but never returned.

use crate::errors::Code;
use crate::go::{GoEmpty, GoTime, omit};
use crate::{Driver, Failure, ObjectVersion};
use base64::Engine as _;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::collections::BTreeMap;
use std::fmt;

/// Bytes that are base64-encoded in JSON, like Go's `[]byte`. `Debug` prints only the length, because the bytes may be
/// secret.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct Data(pub Vec<u8>);

bodies! {
    /// A secret or a config.
    pub struct SecretOrConfig {
        /// The object ID.
        "ID" id: String;
        /// The object version.
        "Version" version: ObjectVersion;
        /// The creation time.
        "CreatedAt" created_at: GoTime;
        /// The time of the last change.
        "UpdatedAt" updated_at: GoTime;
        /// The user-specified settings.
        "Spec" spec: SecretOrConfigSpec;
        /// Not in Docker: the IDs of the services whose routes use the certificate in this secret.
        "CertificateFor" certificate_for: Vec<String>, "omit";
        /// Not in Docker: the flag of `swarm update` whose setting uses this secret, or empty.
        "SwarmSetting" swarm_setting: String, "omit";
        /// Not in Docker, and only for the config with a stack's history: the number of versions that its data has had.
        "DataVersion" data_version: u64, "omit";
    }

    /// The user-specified settings of a secret or config.
    pub struct SecretOrConfigSpec {
        /// The object name.
        "Name" name: String, "omit";
        /// User labels.
        "Labels" labels: BTreeMap<String, String>;
        /// The content. Never returned for a secret.
        "Data" data: Data, "omit";
        /// An external secret driver. Not supported; parsed only so that it can be rejected.
        "Driver" driver: Option<Driver>, "omit";
        /// The templating driver that expands the content on the node: `golang`, or absent.
        "Templating" templating: Option<Driver>, "omit";
    }

    /// The response to a create request.
    pub struct IdResponse {
        /// The id.
        "ID" id: String;
    }
}

/// Matches Go's decoder: padding is required, and trailing bits are ignored.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::STANDARD,
    GeneralPurposeConfig::new()
        .with_decode_allow_trailing_bits(true)
        .with_decode_padding_mode(DecodePaddingMode::RequireCanonical),
);

// === impl Data ===

impl GoEmpty for Data {
    fn go_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl fmt::Debug for Data {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Data({} bytes)", self.0.len())
    }
}

impl Serialize for Data {
    fn serialize<S: Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        s.serialize_str(&BASE64.encode(&self.0))
    }
}

impl<'de> Deserialize<'de> for Data {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Data, D::Error> {
        d.deserialize_str(DataVisitor)
    }
}

/// Decodes [`Data`]. Its errors never quote the input, which may be secret.
struct DataVisitor;

impl serde::de::Visitor<'_> for DataVisitor {
    type Value = Data;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("base64 text")
    }

    fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<Data, E> {
        let lines: String;
        let joined = if text.contains(['\r', '\n']) {
            lines = text.chars().filter(|c| !matches!(c, '\r' | '\n')).collect();
            &lines
        } else {
            text
        };
        // Drop the decoder's error, because it quotes a byte of the input.
        BASE64.decode(joined).map(Data).map_err(|_| E::custom("illegal base64 data"))
    }
}

// === impl Failure ===

/// Errors of secrets and configs (SwarmKit `manager/controlapi/secret.go`, `config.go`, `service.go`). `kind` is `secret`
/// or `config`.
impl Failure {
    /// 409: an object with this name already exists.
    pub fn secret_or_config_exists(kind: &str, name: &str) -> Failure {
        Failure::rpc(Code::AlreadyExists, format_args!("{kind} {name} already exists"))
    }

    /// 400: an update changes the object's name.
    pub fn only_labels() -> Failure {
        Failure::invalid("only updates to Labels are allowed")
    }

    /// 400: a service references objects that do not exist, or whose name does not match their ID.
    pub fn references_not_found(kind: &str, names: &[String]) -> Failure {
        let plural = if names.len() == 1 { "" } else { "s" };
        Failure::invalid(format_args!("{kind}{plural} not found: {}", names.join(", ")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    // Promise: secret-hidden
    #[test]
    fn data_decodes_like_go_and_is_redacted() {
        let read = |text: &str| serde_json::from_value::<Data>(json!(text)).map(|d| d.0);
        assert_eq!(read("aGVsbG8=").expect("readable"), b"hello");
        assert_eq!(read("aGVs\r\nbG8=\n").expect("readable"), b"hello");
        assert_eq!(read("aGVsbG9=").expect("trailing bits are ignored"), b"hello");
        for bad in ["aGVsbG8", "aGVs bG8=", "aGVsbG8=x", "*"] {
            let error = read(bad).expect_err(bad).to_string();
            assert!(error.starts_with("illegal base64 data") && !error.contains("aGVs"), "{error}");
        }
        assert!(serde_json::from_value::<Data>(json!(3)).is_err());
        assert_eq!(serde_json::to_value(Data(b"hello".to_vec())).expect("writable"), json!("aGVsbG8="));
        assert_eq!(format!("{:?}", Data(b"hello".to_vec())), "Data(5 bytes)");
        let spec = SecretOrConfigSpec { data: Data(b"hello".to_vec()), ..SecretOrConfigSpec::default() };
        assert!(!format!("{spec:?}").contains("hello") && !format!("{spec:?}").contains("104"), "{spec:?}");
    }

    // Promise: secret-words
    #[test]
    fn errors_match_swarmkit() {
        let names = |n: &[&str]| n.iter().map(|s| (*s).to_owned()).collect::<Vec<_>>();
        for (failure, status, text) in [
            (
                Failure::secret_or_config_exists("secret", "a"),
                409,
                "rpc error: code = AlreadyExists desc = secret a already exists",
            ),
            (
                Failure::only_labels(),
                400,
                "rpc error: code = InvalidArgument desc = only updates to Labels are allowed",
            ),
            (
                Failure::references_not_found("secret", &names(&["a"])),
                400,
                "rpc error: code = InvalidArgument desc = secret not found: a",
            ),
            (
                Failure::references_not_found("config", &names(&["a", "b"])),
                400,
                "rpc error: code = InvalidArgument desc = configs not found: a, b",
            ),
        ] {
            assert_eq!((failure.status, failure.message.as_str()), (status, text));
        }
    }
}
