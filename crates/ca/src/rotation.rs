//! Root CA rotation: validating a user-provided root, and cross-signing the new root with the old one.

use crate::authority::{CertificateGrant, InvalidRoot, IssueError, LocalCa, root_certificate, serial};
use crate::csr::{Csr, InvalidCsr, KeyError, NodeKey};
use crate::encoding::{PemError, certificates, parse_single_block, pem_text};
use crate::external::{CfsslSignRequest, Extension, ExternalCaError, parse_response};
use crate::peer::{parse, validity};
use crate::root::root_certificates;
use crate::times::format_utc;
use crate::tls::{TlsError, verify_client_chain};
use model::{ClusterId, NodeId, Role, RootCa};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, DnValue, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    SubjectPublicKeyInfo,
};
use seams::Rand;
use std::time::Duration;
use time::OffsetDateTime;
use x509_parser::asn1_rs::Tag;
use x509_parser::x509::X509Name;

/// The minimum remaining validity of a user-provided root (SwarmKit controlapi/ca_rotation.go `minRootExpiration`).
const VALIDITY_MIN: Duration = Duration::from_secs(365 * 24 * 3600);

/// The external CA's signing profile for CA certificates (SwarmKit `ExternalCrossSignProfile`).
const CROSS_SIGN_PROFILE: &str = "CA";
/// The X.509 extension `basicConstraints` with `CA:TRUE`, sent in cross-signing requests as SwarmKit does. cfssl uses
/// only the profile, but other CAs that implement cfssl's API read the extension.
const IS_CA: Extension = Extension { id: "2.5.29.19", critical: true, value: "30030101ff" };

/// An error from validating a new root CA. Where SwarmKit has the same error, the message matches SwarmKit's.
#[derive(Debug, thiserror::Error)]
pub enum RejectedRoot {
    /// The text has more than one certificate.
    #[error("the desired CA certificate cannot contain multiple certificates")]
    MultipleCertificates,
    /// The text is not a certificate.
    #[error("could not parse the desired CA certificate: {0}")]
    Certificate(String),
    /// The key cannot be read.
    #[error(
        "the CA key cannot be used: it must be one unencrypted PKCS#8 key (`-----BEGIN PRIVATE KEY-----`) with no \
         text around it, ECDSA P-256 or P-384, Ed25519 or RSA; `openssl pkcs8 -topk8 -nocrypt -in KEY` converts \
         other formats"
    )]
    Key,
    /// The certificate expires within a year.
    #[error("CA certificate expires too soon")]
    ExpiresTooSoon,
    /// The certificate is not valid yet.
    #[error("the CA certificate is not valid before {from}; this node's clock shows {now}")]
    NotYetValid {
        /// The start of its validity.
        from: String,
        /// The current time.
        now: String,
    },
    /// The certificate and key do not form a usable CA.
    #[error(transparent)]
    Root(#[from] InvalidRoot),
    /// The subject cannot be reproduced byte for byte in other certificates.
    #[error(
        "the CA certificate's subject cannot be used: each attribute must appear once, in its own RDN, and be a UTF-8, printable or IA5 string"
    )]
    Subject,
    /// A certificate that the root signed failed verification.
    #[error("nodes would reject certificates from the new root CA: {0}")]
    Unusable(String),
    /// The external CA did not return a cross-signed certificate.
    #[error(transparent)]
    External(#[from] ExternalCaError),
    /// A certificate could not be created.
    #[error(transparent)]
    Issue(#[from] IssueError),
    /// The key for the test certificate could not be generated.
    #[error(transparent)]
    TrialKey(#[from] KeyError),
    /// The CSR for the test certificate could not be parsed.
    #[error(transparent)]
    TrialCsr(#[from] InvalidCsr),
    /// TLS could not be set up to verify the test certificate.
    #[error("cannot test the new root CA: {0}")]
    TrialTls(#[from] TlsError),
}

/// Validates a user-provided PEM root certificate and key. It signs a test certificate to check that nodes will accept
/// certificates from this root. Text around the certificate is dropped, but text around the key is an error.
///
/// # Errors
/// Fails if the root is unusable.
pub fn validate_root(cert_pem: &str, key_pem: &str, now: Duration, rand: &dyn Rand) -> Result<RootCa, RejectedRoot> {
    let cert_pem = validate_root_certificate(cert_pem, now)?;
    let key = parse_single_block(key_pem, "PRIVATE KEY").map_err(|_| RejectedRoot::Key)?;
    let key_pem = pem_text("PRIVATE KEY", &key);
    KeyPair::from_pem(&key_pem).map_err(|_| RejectedRoot::Key)?;
    let root = RootCa { cert_pem, key_pem };
    verify_test_certificate(&root, None, &root.cert_pem, now, rand)?;
    Ok(root)
}

/// Validates a user-provided PEM root certificate whose key is held by an external CA.
///
/// # Errors
/// Fails if the certificate is unusable.
pub fn validate_root_certificate(cert_pem: &str, now: Duration) -> Result<String, RejectedRoot> {
    let found = certificates(cert_pem).map_err(|e| match e {
        PemError::TooManyBlocks(_) => RejectedRoot::MultipleCertificates,
        _ => RejectedRoot::Certificate(e.to_string()),
    })?;
    if found.len() > 1 {
        return Err(RejectedRoot::MultipleCertificates);
    }
    let cert_pem = pem_text("CERTIFICATE", &found[0]);
    let cert = parse(&found[0]).map_err(|_| RejectedRoot::Certificate("it is not an X.509 certificate".into()))?;
    let (from, until) = validity(&cert);
    if until < now.saturating_add(VALIDITY_MIN) {
        return Err(RejectedRoot::ExpiresTooSoon);
    }
    if from > now {
        return Err(RejectedRoot::NotYetValid { from: format_utc(from), now: format_utc(now) });
    }
    root_certificate(&cert_pem)?;
    Ok(cert_pem)
}

/// Signs the new root's name and key with the old root, and returns the PEM certificate. With it, nodes that trust only
/// the old root accept certificates from the new one.
///
/// # Errors
/// Fails if either root is unusable.
pub fn cross_sign(new: &RootCa, old: &RootCa, now: Duration, rand: &dyn Rand) -> Result<String, RejectedRoot> {
    let new_der = root_certificate(&new.cert_pem)?;
    let new_cert = parse(&new_der).map_err(|e| RejectedRoot::Certificate(e.to_string()))?;
    let mut params = CertificateParams::default();
    params.distinguished_name = copy_name(new_cert.subject()).ok_or(RejectedRoot::Subject)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.serial_number = Some(serial(rand));
    let at = |t: i64| OffsetDateTime::from_unix_timestamp(t).map_err(|_| IssueError::Clock(now.as_secs()));
    let valid = new_cert.validity();
    (params.not_before, params.not_after) = (at(valid.not_before.timestamp())?, at(valid.not_after.timestamp())?);

    let old_der = root_certificate(&old.cert_pem)?;
    let old_key = KeyPair::from_pem(&old.key_pem).map_err(|_| {
        InvalidRoot("the swarm's current CA key, which must sign any new root, cannot be parsed".into())
    })?;
    let issuer = Issuer::from_ca_cert_der(&old_der, old_key).map_err(|e| InvalidRoot(e.to_string()))?;
    let key = SubjectPublicKeyInfo::from_der(new_cert.public_key().raw).map_err(IssueError::Signing)?;
    let crossed = params.signed_by(&key, &issuer).map_err(IssueError::Signing)?;
    let crossed_cert = parse(crossed.der()).map_err(|e| RejectedRoot::Certificate(e.to_string()))?;
    if crossed_cert.subject().as_raw() != new_cert.subject().as_raw() {
        return Err(RejectedRoot::Subject);
    }
    let crossed_pem = crossed.pem();
    if new.has_key() {
        verify_test_certificate(new, Some(&crossed_pem), &old.cert_pem, now, rand)?;
    }
    Ok(crossed_pem)
}

/// Builds the JSON request that asks an external CA to cross-sign the new root (SwarmKit `CrossSignRootCA`). The
/// external CA holds the old root's key. `new` must include the new root's key.
///
/// # Errors
/// Fails if the new root is unusable.
pub fn cross_sign_request(new: &RootCa) -> Result<String, RejectedRoot> {
    let new_der = root_certificate(&new.cert_pem)?;
    let new_cert = parse(&new_der).map_err(|e| RejectedRoot::Certificate(e.to_string()))?;
    let mut params = CertificateParams::default();
    params.distinguished_name = copy_name(new_cert.subject()).ok_or(RejectedRoot::Subject)?;
    let key = KeyPair::from_pem(&new.key_pem).map_err(|_| RejectedRoot::Key)?;
    let csr = params.serialize_request(&key).and_then(|csr| csr.pem()).map_err(IssueError::Signing)?;
    let request = CfsslSignRequest {
        hosts: &[],
        certificate_request: &csr,
        // Use the subject of the PKCS#10 request.
        subject: None,
        profile: CROSS_SIGN_PROFILE,
        extensions: &[IS_CA],
    };
    serde_json::to_string(&request).map_err(|e| RejectedRoot::Unusable(e.to_string()))
}

/// Validates the response to [`cross_sign_request`] and returns the same result as [`cross_sign`].
///
/// # Errors
/// Fails if the response is an error or its certificate does not cross-sign the new root.
pub fn parse_cross_sign_response(
    new: &RootCa,
    old: &RootCa,
    (status, body): (u16, &[u8]),
    now: Duration,
    rand: &dyn Rand,
) -> Result<String, RejectedRoot> {
    let unusable = |e: &dyn std::fmt::Display| RejectedRoot::Unusable(e.to_string());
    let returned =
        certificates(&parse_response(status, body)?).map_err(|e| ExternalCaError::Certificate(e.to_string()))?;
    let new_der = root_certificate(&new.cert_pem)?;
    let new_cert = parse(&new_der).map_err(|e| unusable(&e))?;
    let crossed = parse(&returned[0]).map_err(|e| unusable(&e))?;
    let same = crossed.subject().as_raw() == new_cert.subject().as_raw()
        && crossed.public_key().raw == new_cert.public_key().raw;
    if !same {
        let part = if crossed.public_key().raw == new_cert.public_key().raw { "subject" } else { "key" };
        return Err(RejectedRoot::Unusable(format!(
            "the cross-signed certificate has a different {part} than the new root; the external CA must keep the \
             requested {part} unchanged"
        )));
    }
    if !crossed.is_ca() {
        return Err(RejectedRoot::Unusable(format!(
            "the cross-signed certificate is not a CA certificate; cfssl's signing profile \
             {CROSS_SIGN_PROFILE:?} needs `\"ca_constraint\": {{\"is_ca\": true}}`"
        )));
    }
    let crossed_pem = pem_text("CERTIFICATE", &returned[0]);
    verify_test_certificate(new, Some(&crossed_pem), &old.cert_pem, now, rand)?;
    Ok(crossed_pem)
}

/// Signs a test certificate with `root` and verifies it against the roots in `trusted_pem`, as a node would.
fn verify_test_certificate(
    root: &RootCa,
    intermediate_pem: Option<&str>,
    trusted_pem: &str,
    now: Duration,
    rand: &dyn Rand,
) -> Result<(), RejectedRoot> {
    // The IDs do not matter, because the certificate is discarded.
    let (cluster, node): (ClusterId, NodeId) = match ("0".repeat(25).parse(), "0".repeat(25).parse()) {
        (Ok(cluster), Ok(node)) => (cluster, node),
        _ => return Err(RejectedRoot::Unusable("internal error: cannot create a test certificate".into())),
    };
    let csr = Csr::parse(&NodeKey::generate()?.csr_pem()?)?;
    let grant = CertificateGrant { node_id: node, role: Role::Manager, expiry: crate::NODE_CERT_EXPIRY_MIN };
    let leaf = LocalCa::new(root, cluster)?.issue(&csr, &grant, now, rand)?;
    let mut chain = certificates(&leaf).map_err(|e| RejectedRoot::Unusable(e.to_string()))?;
    chain.truncate(1);
    if let Some(intermediate) = intermediate_pem {
        chain.extend(certificates(intermediate).map_err(|e| RejectedRoot::Unusable(e.to_string()))?);
    }
    verify_client_chain(&root_certificates(trusted_pem)?, &chain, now)?.map_err(|e| match e {
        // The root signed the leaf directly, so the leaf's issuer name must be an inexact copy of the root's subject.
        rustls::Error::InvalidCertificate(rustls::CertificateError::UnknownIssuer) if intermediate_pem.is_none() => {
            RejectedRoot::Unusable(RejectedRoot::Subject.to_string())
        }
        _ => RejectedRoot::Unusable(format!("the chain of a test certificate failed verification: {e}")),
    })
}

/// Copies a name. Returns `None` if the copy would be encoded differently.
fn copy_name(name: &X509Name<'_>) -> Option<DistinguishedName> {
    let mut same = DistinguishedName::new();
    for part in name.iter() {
        let mut attributes = part.iter();
        let (Some(attribute), None) = (attributes.next(), attributes.next()) else { return None };
        let oid: Vec<u64> = attribute.attr_type().iter()?.collect();
        let text = std::str::from_utf8(attribute.attr_value().data).ok()?;
        let value = match attribute.attr_value().header.tag() {
            Tag::Utf8String => DnValue::Utf8String(text.to_owned()),
            Tag::PrintableString => DnValue::PrintableString(text.try_into().ok()?),
            Tag::Ia5String => DnValue::Ia5String(text.try_into().ok()?),
            _ => return None,
        };
        same.push(DnType::from_oid(&oid), value);
    }
    Some(same)
}
