//! The cluster's built-in certificate authority.

use crate::attestation::{self, AttestedClaims};
use crate::csr::Csr;
use crate::encoding::parse_single_block;
use crate::peer::role_ou;
use crate::serial::indexed_serial;
use model::{AttestationKey, Cluster, ClusterId, NodeId, Role, RootCa};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, DnValue, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData as _, SanType, SerialNumber,
};
use rustls_pki_types::CertificateDer;
use seams::Rand;
use std::fmt;
use std::time::Duration;
use time::OffsetDateTime;
use x509_parser::prelude::{FromDer as _, X509Certificate};

/// Common name of every root (SwarmKit ca/certificates.go).
const ROOT_NAME: &str = "swarm-ca";
/// The validity of a root certificate: 20 years, as in SwarmKit (630720000 s).
const ROOT_VALIDITY: Duration = Duration::from_secs(630_720_000);
/// How far certificates are backdated, for nodes whose clock is behind (SwarmKit `CertBackdate`).
pub(crate) const BACKDATE: Duration = Duration::from_secs(3600);
/// Shortest validity of a node certificate (SwarmKit `MinNodeCertExpiration`).
pub const NODE_CERT_EXPIRY_MIN: Duration = Duration::from_secs(3600);

/// Signs node certificates with the root key. Only managers have a `LocalCa`. `Debug` omits the key.
pub struct LocalCa {
    /// The certificates that follow the leaf in a chain.
    chain_pem: String,
    cluster_id: ClusterId,
    issuer: Issuer<'static, KeyPair>,
    /// If set, each issued certificate includes a MAC made with this key, to prove that a manager approved the
    /// certificate.
    attestation_key: Option<AttestationKey>,
}

/// The approved content of a node certificate. The caller derives it from the store or a join token, never from the
/// signing request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateGrant {
    /// Common name.
    pub node_id: NodeId,
    /// Organizational unit.
    pub role: Role,
    /// The validity period, from the cluster spec's `node_cert_expiry`. At least [`NODE_CERT_EXPIRY_MIN`].
    pub expiry: Duration,
}

/// The error for a root CA that cannot sign.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("cannot use the root CA: {0}")]
pub struct InvalidRoot(pub(crate) String);

/// An error from creating a certificate.
#[derive(Debug, thiserror::Error)]
pub enum IssueError {
    /// The validity period is outside the range that a certificate can express. Holds the current Unix time.
    #[error(
        "cannot create a certificate: its validity period is out of range; check the requested lifetime and the system \
         clock, which shows {0} seconds since 1970"
    )]
    Clock(u64),
    /// The validity is too short.
    #[error("the swarm's node certificate lifetime (--cert-expiry) must be at least 1h, not {}s", .0.as_secs())]
    Expiry(Duration),
    /// Signing failed.
    #[error("cannot create a certificate: {0}")]
    Signing(#[source] rcgen::Error),
    /// The generated key could not be loaded.
    #[error("cannot create a certificate: the TLS library rejected the newly generated private key: {0}")]
    Key(#[source] rustls::Error),
}

/// Generates a self-signed ECDSA P-256 root certificate and key.
///
/// # Errors
/// Fails if the clock is out of range or the system provides no randomness.
pub fn generate_root(now: Duration, rand: &dyn Rand) -> Result<RootCa, IssueError> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(IssueError::Signing)?;
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    // Encode the name as a `PrintableString`, as Go does. An external CA (cfssl, written in Go) encodes the name again
    // when it cross-signs this root, and the two encodings must be identical.
    let name = ROOT_NAME.try_into().map_err(IssueError::Signing)?;
    params.distinguished_name.push(DnType::CommonName, DnValue::PrintableString(name));
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.serial_number = Some(serial(rand));
    (params.not_before, params.not_after) = validity(now, ROOT_VALIDITY)?;
    let cert = params.self_signed(&key).map_err(IssueError::Signing)?;
    Ok(RootCa { cert_pem: cert.pem(), key_pem: key.serialize_pem() })
}

/// Parses a PEM text that holds exactly one root certificate.
pub(crate) fn root_certificate(root_pem: &str) -> Result<CertificateDer<'static>, InvalidRoot> {
    root_from_der(parse_single_block(root_pem, "CERTIFICATE").map_err(|e| InvalidRoot(e.to_string()))?)
}

/// Returns the certificates that follow a leaf in a chain: the root, or the cross-signed certificate during a rotation.
pub(crate) fn issuer_chain_pem(cluster: &Cluster) -> &str {
    let rotation = cluster.security.root_rotation.as_ref();
    rotation.map_or(&cluster.root_ca.cert_pem, |rotation| &rotation.cross_signed_pem)
}

/// Checks that a DER certificate is a CA certificate.
pub(crate) fn root_from_der(der: Vec<u8>) -> Result<CertificateDer<'static>, InvalidRoot> {
    match X509Certificate::from_der(&der) {
        Ok(([], cert)) if cert.is_ca() => {}
        Ok(([], _)) => return Err(InvalidRoot("the certificate is not marked as a CA (CA:TRUE)".into())),
        Ok(_) => return Err(InvalidRoot("the certificate has trailing data".into())),
        Err(_) => return Err(InvalidRoot("the certificate cannot be parsed".into())),
    }
    Ok(CertificateDer::from(der))
}

/// Generates the serial number of a root.
pub(crate) fn serial(rand: &dyn Rand) -> SerialNumber {
    let mut bytes = [0; 16];
    rand.fill(&mut bytes);
    // RFC 5280 requires a positive, non-zero number.
    bytes[0] = (bytes[0] & 0x7f) | 0x40;
    SerialNumber::from_slice(&bytes)
}

pub(crate) fn validity(now: Duration, lifetime: Duration) -> Result<(OffsetDateTime, OffsetDateTime), IssueError> {
    let at = |t: Duration| {
        i64::try_from(t.as_secs())
            .ok()
            .and_then(|s| OffsetDateTime::from_unix_timestamp(s).ok())
            .ok_or(IssueError::Clock(now.as_secs()))
    };
    Ok((at(now.saturating_sub(BACKDATE))?, at(now.saturating_add(lifetime))?))
}

// === impl LocalCa ===

impl LocalCa {
    /// Creates a CA from a root certificate and key.
    ///
    /// # Errors
    /// Fails if the certificate or key cannot be parsed, or if they do not match.
    pub fn new(root: &RootCa, cluster_id: ClusterId) -> Result<LocalCa, InvalidRoot> {
        let cert = root_certificate(&root.cert_pem)?;
        if !root.has_key() {
            return Err(InvalidRoot(
                "its key is held by an external CA, but none is configured for it; set one with \
                 `swarm update --external-ca`"
                    .into(),
            ));
        }
        let key = KeyPair::from_pem(&root.key_pem)
            .map_err(|_| InvalidRoot("its private key in the replicated swarm state cannot be parsed".into()))?;
        let (_, parsed) =
            X509Certificate::from_der(&cert).map_err(|_| InvalidRoot("the certificate cannot be parsed".into()))?;
        if parsed.public_key().subject_public_key.data.as_ref() != key.der_bytes() {
            return Err(InvalidRoot("the key does not match the certificate".into()));
        }
        let issuer = Issuer::from_ca_cert_der(&cert, key).map_err(|e| InvalidRoot(e.to_string()))?;
        Ok(LocalCa { chain_pem: root.cert_pem.clone(), cluster_id, issuer, attestation_key: None })
    }

    /// Creates the CA for a cluster's current state. During a root CA rotation, the new root signs. Each issued chain
    /// then includes a copy of the new root that is cross-signed by the old root, so nodes that still trust the old
    /// root accept the chain.
    pub fn for_cluster(cluster: &Cluster) -> Result<LocalCa, InvalidRoot> {
        let mut ca = LocalCa::new(cluster.signing_root(), cluster.id.clone())?;
        ca.chain_pem = issuer_chain_pem(cluster).to_owned();
        ca.attestation_key = cluster.security.attestation.clone();
        Ok(ca)
    }

    /// Issues a certificate like [`LocalCa::issue_from`], with a `state_index` of 0.
    ///
    /// # Errors
    /// Same as [`LocalCa::issue_from`].
    pub fn issue(
        &self,
        csr: &Csr,
        grant: &CertificateGrant,
        now: Duration,
        rand: &dyn Rand,
    ) -> Result<String, IssueError> {
        self.issue_from(0, csr, grant, now, rand)
    }

    /// Signs a certificate for the key of `csr` with the content of `grant`. Returns the PEM chain: the leaf, followed
    /// by the root or the certificates that lead to a trusted root.
    ///
    /// `state_index` is the Raft log index at which `grant` was read. It is embedded in the serial number. A manager
    /// that verifies the certificate uses the index to determine whether the stored record of the node is newer than
    /// the certificate.
    ///
    /// # Errors
    /// Fails if the validity is too short, the clock is out of range, or signing fails.
    pub fn issue_from(
        &self,
        state_index: u64,
        csr: &Csr,
        grant: &CertificateGrant,
        now: Duration,
        rand: &dyn Rand,
    ) -> Result<String, IssueError> {
        if grant.expiry < NODE_CERT_EXPIRY_MIN {
            return Err(IssueError::Expiry(grant.expiry));
        }
        let role_name = role_ou(grant.role);
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::OrganizationName, self.cluster_id.as_str());
        params.distinguished_name.push(DnType::OrganizationalUnitName, role_name);
        params.distinguished_name.push(DnType::CommonName, grant.node_id.as_str());
        let attestation = self.attestation_key.as_ref().map(|key| {
            let claims = AttestedClaims {
                cluster_id: &self.cluster_id,
                node_id: &grant.node_id,
                role: grant.role,
                public_key_der: &csr.public_key_der,
                state_index,
            };
            attestation::attestation_name(key, &claims)
        });
        for name in [Some(role_name), Some(grant.node_id.as_str()), attestation.as_deref()].into_iter().flatten() {
            let name = name.try_into().map_err(IssueError::Signing)?;
            params.subject_alt_names.push(SanType::DnsName(name));
        }
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.use_authority_key_identifier_extension = true;
        params.serial_number = Some(indexed_serial(state_index, rand));
        (params.not_before, params.not_after) = validity(now, grant.expiry)?;
        let leaf = params.signed_by(&csr.public_key, &self.issuer).map_err(IssueError::Signing)?;
        Ok(format!("{}{}", leaf.pem(), self.chain_pem))
    }
}

impl fmt::Debug for LocalCa {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LocalCa").field("cluster_id", &self.cluster_id).finish_non_exhaustive()
    }
}
