//! Certificate attestations: proof that the swarm's managers approved a certificate (docs/internals/adr/0009).
//!
//! With an external CA, a valid chain proves only that the CA signed the certificate. An attestation proves that a
//! manager requested the certificate for a specific public key, node and role. It also records the Raft log index at
//! the time of the request. The attestation is stored in the certificate as a subject alternative name that contains a
//! message authentication code (MAC). Only managers have the MAC key, so the CA cannot forge an attestation.

use crate::peer::{InvalidPeer, Peer, parse, role_ou};
use model::{AttestationKey, ClusterId, NodeId, Role};
use ring::hmac;
use rustls_pki_types::CertificateDer;
use seams::Rand;
use std::fmt;
use subtle::ConstantTimeEq as _;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::X509Certificate;

/// The prefix of an attestation name. The full name is a single DNS label, `swarm-grant-<log index>-<MAC>`. The index
/// has 16 hex digits, and the MAC has 32.
const PREFIX: &str = "swarm-grant-";
/// The length of the MAC. The HMAC-SHA-256 output is truncated to half its length, so that the attestation name fits in
/// a DNS label, which has at most 63 characters.
const MAC_BYTES: usize = 16;
/// A domain separator, in case the key is ever used for another purpose.
const PURPOSE: &[u8] = b"swarmlite certificate grant 1";

/// The fields that the MAC covers.
#[derive(Debug, Clone, Copy)]
pub(crate) struct AttestedClaims<'a> {
    pub(crate) cluster_id: &'a ClusterId,
    pub(crate) node_id: &'a NodeId,
    pub(crate) role: Role,
    /// The certificate's public key (SubjectPublicKeyInfo), DER.
    pub(crate) public_key_der: &'a [u8],
    /// The log index of the cluster state from which the certificate was issued.
    pub(crate) state_index: u64,
}

/// The Raft log index at which a certificate claims to have been issued. Use [`IssuanceClaim::verified_index`] to
/// verify the claim.
#[derive(Clone, PartialEq, Eq)]
pub struct IssuanceClaim {
    index: u64,
    attestation: Option<Attestation>,
}

#[derive(Clone, PartialEq, Eq)]
struct Attestation {
    /// The message that the MAC covers.
    message: Vec<u8>,
    code: [u8; MAC_BYTES],
}

/// Generates an attestation key.
pub fn generate_attestation_key(rand: &dyn Rand) -> AttestationKey {
    let mut key = [0; 32];
    rand.fill(&mut key);
    AttestationKey { key, required: false }
}

/// Returns the attestation name for a certificate.
pub(crate) fn attestation_name(key: &AttestationKey, claims: &AttestedClaims<'_>) -> String {
    let code = compute_mac(key, &claims.message());
    format!("{PREFIX}{:016x}-{}", claims.state_index, hex::encode(code))
}

fn compute_mac(key: &AttestationKey, message: &[u8]) -> [u8; MAC_BYTES] {
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key.key), message);
    let mut code = [0; MAC_BYTES];
    code.copy_from_slice(&tag.as_ref()[..MAC_BYTES]);
    code
}

/// Parses an attestation name into its index and MAC.
fn parse_attestation_name(name: &str) -> Option<(u64, [u8; MAC_BYTES])> {
    let (index, digits) = name.strip_prefix(PREFIX)?.split_once('-')?;
    let is_hex = |text: &str| text.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'));
    if index.len() != 16 || digits.len() != 2 * MAC_BYTES || !is_hex(index) || !is_hex(digits) {
        return None;
    }
    let mut code = [0; MAC_BYTES];
    hex::decode_to_slice(digits, &mut code).ok()?;
    Some((u64::from_str_radix(index, 16).ok()?, code))
}

/// Returns a certificate's subject alternative names.
pub(crate) fn alt_names<'a>(cert: &'a X509Certificate<'a>) -> Result<&'a [GeneralName<'a>], InvalidPeer> {
    let names = cert
        .subject_alternative_name()
        .map_err(|_| InvalidPeer::new("its subject alternative names cannot be parsed"))?;
    Ok(names.map(|names| names.value.general_names.as_slice()).unwrap_or_default())
}

/// Returns the DNS names among a certificate's subject alternative names.
pub(crate) fn dns_names<'a>(cert: &'a X509Certificate<'a>) -> Result<Vec<&'a str>, InvalidPeer> {
    let dns = |name: &'a GeneralName<'a>| if let GeneralName::DNSName(name) = name { Some(*name) } else { None };
    Ok(alt_names(cert)?.iter().filter_map(dns).collect())
}

// === impl AttestedClaims ===

impl AttestedClaims<'_> {
    /// Encodes the fields with length prefixes, so that different claims never have the same bytes.
    fn message(&self) -> Vec<u8> {
        let index = self.state_index.to_be_bytes();
        let parts: [&[u8]; 6] = [
            PURPOSE,
            self.cluster_id.as_str().as_bytes(),
            self.node_id.as_str().as_bytes(),
            role_ou(self.role).as_bytes(),
            &index,
            self.public_key_der,
        ];
        parts
            .iter()
            .flat_map(|part| (part.len() as u64).to_be_bytes().into_iter().chain(part.iter().copied()))
            .collect()
    }
}

// === impl IssuanceClaim ===

impl IssuanceClaim {
    /// Reads the claim from a certificate. The caller must have verified its chain.
    ///
    /// # Errors
    /// Fails if `leaf` is not a node certificate, has a malformed attestation, or has several attestations.
    pub fn from_certificate(leaf: &CertificateDer<'_>) -> Result<IssuanceClaim, InvalidPeer> {
        let peer = Peer::from_certificate(leaf)?;
        let cert = parse(leaf)?;
        let names = dns_names(&cert)?;
        let mut attestations = names.iter().filter(|name| name.starts_with(PREFIX));
        let Some(attestation) = attestations.next() else {
            return Ok(IssuanceClaim::unattested(crate::serial::index_from_serial(cert.raw_serial())));
        };
        let (state_index, code) =
            parse_attestation_name(attestation).filter(|_| attestations.next().is_none()).ok_or_else(|| {
                InvalidPeer::new(
                    "its swarm-grant-* subject alternative name, which proves that a manager approved the \
                     certificate, is malformed or repeated",
                )
            })?;
        let claims = AttestedClaims {
            cluster_id: &peer.cluster_id,
            node_id: &peer.node_id,
            role: peer.role,
            public_key_der: cert.public_key().raw,
            state_index,
        };
        Ok(IssuanceClaim { index: state_index, attestation: Some(Attestation { message: claims.message(), code }) })
    }

    /// Creates the claim of a certificate without an attestation. Such a certificate stores `index` in its serial
    /// number.
    pub fn unattested(index: u64) -> IssuanceClaim {
        IssuanceClaim { index, attestation: None }
    }

    /// Returns the claimed log index, unverified.
    pub fn claimed_index(&self) -> u64 {
        self.index
    }

    /// Returns true if the certificate has an attestation, valid or not.
    pub fn is_attested(&self) -> bool {
        self.attestation.is_some()
    }

    /// Returns the log index at which the certificate was issued. Returns `None` if the attestation is invalid, or if
    /// `key` requires an attestation and the certificate has none.
    ///
    /// If `key` is `None`, every claim is accepted. The key is missing either because the cluster never had an external
    /// CA, or because this manager has not yet applied the change that created the key. In the second case, an attested
    /// certificate is newer than the manager's state, and the manager cannot check the MAC yet.
    pub fn verified_index(&self, key: Option<&AttestationKey>) -> Option<u64> {
        let is_valid = match (key, &self.attestation) {
            (None, _) => true,
            (Some(key), Some(attestation)) => compute_mac(key, &attestation.message).ct_eq(&attestation.code).into(),
            (Some(key), None) => !key.required,
        };
        is_valid.then_some(self.index)
    }
}

impl fmt::Debug for IssuanceClaim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("IssuanceClaim")
            .field("index", &self.index)
            .field("marked", &self.attestation.is_some())
            .finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn key(first: u8) -> AttestationKey {
        let mut key = AttestationKey { key: [7; 32], required: false };
        key.key[0] = first;
        key
    }

    // Promise: ca-marks
    #[test]
    fn attestation_is_one_dns_label_with_the_index() {
        let (cluster_id, node_id) = ("c".repeat(25).parse().unwrap(), "n".repeat(25).parse().unwrap());
        let claims = AttestedClaims {
            cluster_id: &cluster_id,
            node_id: &node_id,
            role: Role::Manager,
            public_key_der: b"key",
            state_index: u64::MAX - 1,
        };
        let attestation = attestation_name(&key(1), &claims);
        assert!(attestation.len() <= 63 && !attestation.contains('.'), "{attestation}");
        assert_eq!(
            parse_attestation_name(&attestation).unwrap(),
            (u64::MAX - 1, compute_mac(&key(1), &claims.message()))
        );
        // Changing any claim changes the MAC.
        let other_node = "m".repeat(25).parse().unwrap();
        for (case, other, by) in [
            ("another node", AttestedClaims { node_id: &other_node, ..claims }, key(1)),
            ("another role", AttestedClaims { role: Role::Worker, ..claims }, key(1)),
            ("another key", AttestedClaims { public_key_der: b"kez", ..claims }, key(1)),
            ("another state", AttestedClaims { state_index: u64::MAX, ..claims }, key(1)),
            ("another attestation key", claims, key(2)),
        ] {
            assert_ne!(attestation_name(&by, &other), attestation, "{case}");
        }
        for junk in [
            "",
            "swarm-grant-",
            "swarm-grant-1-2",
            &attestation.to_uppercase(),
            &format!("{attestation}0"),
            &attestation[1..],
        ] {
            assert_eq!(parse_attestation_name(junk), None, "{junk}");
        }
    }

    // Promise: ca-marks
    #[test]
    fn unattested_certificate_is_valid_until_required() {
        let unattested = IssuanceClaim::unattested(5);
        let attested = |key: &AttestationKey| {
            let message = b"about".to_vec();
            IssuanceClaim { index: 9, attestation: Some(Attestation { code: compute_mac(key, &message), message }) }
        };
        let required = |key: AttestationKey| AttestationKey { required: true, ..key };
        for (case, issued, known, index) in [
            ("no attestation key", &unattested, None, Some(5)),
            ("attestations are optional", &unattested, Some(key(1)), Some(5)),
            ("attestations are required", &unattested, Some(required(key(1))), None),
            ("newer than this manager", &attested(&key(1)), None, Some(9)),
            ("valid MAC", &attested(&key(1)), Some(key(1)), Some(9)),
            ("valid and required", &attested(&key(1)), Some(required(key(1))), Some(9)),
            ("MAC from another key", &attested(&key(2)), Some(key(1)), None),
        ] {
            assert_eq!(issued.verified_index(known.as_ref()), index, "{case}");
        }
    }

    proptest! {
        #[test]
        fn random_input_parses_canonically_or_not_at_all(text in "(swarm-grant-)?\\PC{0,80}") {
            let again = parse_attestation_name(&text).map(|(index, code)| format!("{PREFIX}{index:016x}-{}", hex::encode(code)));
            prop_assert!(again.is_none_or(|again| again == text));
        }
    }
}
