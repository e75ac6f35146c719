//! Builds certificate signing requests for external CAs, and validates the responses.
//!
//! The protocol is cfssl's `sign` call, as SwarmKit uses it (`ca/external.go`). The managers decide what a certificate
//! contains, and the external CA only signs it. A returned certificate is rejected if it differs from the request.

use crate::attestation::{self, AttestedClaims, alt_names, dns_names};
use crate::authority::{CertificateGrant, InvalidRoot, LocalCa, issuer_chain_pem, root_certificate};
use crate::csr::Csr;
use crate::encoding::{certificates, pem_text};
use crate::identity::Identity;
use crate::peer::{Peer, parse, role_ou, validity};
use crate::tls::{
    TlsError, chain_and_key, server_verifier, tls12_compatible_client, verify_client_chain, verify_server_certificate,
};
use crate::{NODE_CERT_EXPIRY_MIN, format_utc};
use model::{AttestationKey, Cluster, ClusterId};
use rustls::ClientConfig;
use rustls_pki_types::CertificateDer;
use seams::Clock;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

/// The maximum length of an error message from an external CA.
const ERROR_CHARS_MAX: usize = 300;

/// The signer of a cluster's certificates.
#[derive(Debug)]
pub enum Signer {
    /// The managers sign with the root key.
    Local(Box<LocalCa>),
    /// An external CA signs.
    External(ExternalSigner),
}

/// The external CAs that hold the key of the cluster's root certificate and sign node certificates with it.
#[derive(Debug)]
pub struct ExternalSigner {
    urls: Vec<String>,
    cluster_id: ClusterId,
    /// The root certificate whose key the external CAs hold.
    root_pem: String,
    /// The certificates that follow the leaf in a chain.
    chain_pem: String,
    /// The MAC key for attestations. An attestation is a subject alternative name that proves that a manager approved
    /// the certificate.
    attestation_key: AttestationKey,
}

/// A certificate request to an external CA.
#[derive(Debug)]
pub struct SigningRequest<'a> {
    ca: &'a ExternalSigner,
    public_key_der: &'a [u8],
    grant: &'a CertificateGrant,
    /// The subject alternative names that the certificate must have.
    names: [String; 3],
    body: String,
}

/// The error for an external CA that did not return the requested certificate.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ExternalCaError {
    /// The CA rejected the request.
    #[error("it rejected the request: {0}")]
    Rejected(String),
    /// The response does not follow the cfssl protocol.
    #[error(
        "its response (HTTP status {status}) is not from a cfssl signing service: {reason}; check the URL and that the \
         CA is running"
    )]
    InvalidResponse {
        /// The HTTP status.
        status: u16,
        /// The problem with the response.
        reason: String,
    },
    /// The certificate differs from the requested one.
    #[error("it returned an unusable certificate: {0}")]
    Certificate(String),
}

/// cfssl's signing request.
#[derive(Serialize)]
pub(crate) struct CfsslSignRequest<'a> {
    pub(crate) hosts: &'a [String],
    pub(crate) certificate_request: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) subject: Option<Subject<'a>>,
    pub(crate) profile: &'a str,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    pub(crate) extensions: &'a [Extension],
}

#[derive(Serialize)]
pub(crate) struct Subject<'a> {
    #[serde(rename = "CN")]
    common_name: &'a str,
    names: [Name<'a>; 1],
}

#[derive(Serialize)]
struct Name<'a> {
    #[serde(rename = "OU")]
    unit: &'a str,
    #[serde(rename = "O")]
    organisation: &'a str,
}

/// An X.509 extension, sent alongside the PKCS#10 request.
#[derive(Serialize)]
pub(crate) struct Extension {
    pub(crate) id: &'static str,
    pub(crate) critical: bool,
    /// DER, in hexadecimal digits.
    pub(crate) value: &'static str,
}

/// cfssl's response.
#[derive(Deserialize)]
struct CfsslResponse {
    #[serde(default)]
    success: bool,
    result: Option<CfsslResult>,
    errors: Option<Vec<CfsslError>>,
}

#[derive(Deserialize)]
struct CfsslResult {
    certificate: String,
}

#[derive(Deserialize)]
struct CfsslError {
    #[serde(default)]
    code: i64,
    #[serde(default)]
    message: String,
}

/// Builds a manager's TLS client configuration for an external CA. The client presents the certificate of `identity`,
/// if given. The CA's server certificate must be issued by `root_pem`.
///
/// # Errors
/// Fails if the root or the identity is unusable.
pub fn external_client_config(
    root_pem: &str,
    identity: Option<&Identity>,
    clock: Arc<dyn Clock>,
) -> Result<Arc<ClientConfig>, TlsError> {
    let builder = tls12_compatible_client(clock)?.with_webpki_verifier(server_verifier(root_pem)?);
    let mut config = match identity {
        None => builder.with_no_client_auth(),
        Some(identity) => {
            let (chain, key) = chain_and_key(identity)?;
            builder.with_client_auth_cert(chain, key)?
        }
    };
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    config.resumption = rustls::client::Resumption::disabled();
    Ok(Arc::new(config))
}

/// Extracts the PEM certificate from a response.
pub(crate) fn parse_response(status: u16, body: &[u8]) -> Result<String, ExternalCaError> {
    let response: CfsslResponse = serde_json::from_slice(body)
        .map_err(|_| ExternalCaError::InvalidResponse { status, reason: "the body is not the expected JSON".into() })?;
    match response.result {
        Some(signed) if response.success && status == 200 => Ok(signed.certificate),
        _ => Err(ExternalCaError::Rejected(format_errors(response.errors.unwrap_or_default(), status))),
    }
}

/// Formats the CA's errors, without control characters that a terminal would interpret.
fn format_errors(errors: Vec<CfsslError>, status: u16) -> String {
    let message: Vec<String> = errors.iter().map(|e| format!("{} (code {})", e.message, e.code)).collect();
    let message: String = message.join("; ").chars().filter(|c| !c.is_control()).take(ERROR_CHARS_MAX).collect();
    if message.is_empty() { format!("no reason given (HTTP status {status})") } else { message }
}

fn unusable(reason: impl Into<String>) -> ExternalCaError {
    ExternalCaError::Certificate(reason.into())
}

// === impl Signer ===

impl Signer {
    /// Returns the cluster's current signer. A rehearsal asks an external CA only if the managers lack the root key.
    ///
    /// # Errors
    /// Fails if the managers do not hold the root key and no external CA is configured.
    pub fn for_cluster(cluster: &Cluster) -> Result<Signer, InvalidRoot> {
        let avoids_external = cluster.is_rehearsal && cluster.signing_root().has_key();
        match ExternalSigner::for_cluster(cluster)?.filter(|_| !avoids_external) {
            Some(external) => Ok(Signer::External(external)),
            None => LocalCa::for_cluster(cluster).map(|ca| Signer::Local(Box::new(ca))),
        }
    }
}

// === impl ExternalSigner ===

impl ExternalSigner {
    /// Returns the external CAs that currently sign for the cluster, if any.
    ///
    /// # Errors
    /// Fails if the root certificate is invalid or the cluster has no attestation key.
    pub fn for_cluster(cluster: &Cluster) -> Result<Option<ExternalSigner>, InvalidRoot> {
        let root = cluster.signing_root();
        let urls: Vec<String> = cluster.external_cas_of(root).into_iter().map(|ca| ca.url.clone()).collect();
        if urls.is_empty() {
            return Ok(None);
        }
        root_certificate(&root.cert_pem)?;
        let attestation_key = cluster.security.attestation.clone();
        Ok(Some(ExternalSigner {
            urls,
            cluster_id: cluster.id.clone(),
            root_pem: root.cert_pem.clone(),
            chain_pem: issuer_chain_pem(cluster).to_owned(),
            attestation_key: attestation_key.ok_or_else(|| {
                InvalidRoot(
                    "an external CA is configured, but the swarm's state lacks the attestation key, with which \
                     managers approve certificate requests; to create it, run `swarm update --external-ca` again on a \
                     manager"
                        .into(),
                )
            })?,
        }))
    }

    /// Returns the URLs to try, in order.
    pub fn urls(&self) -> &[String] {
        &self.urls
    }

    /// Returns the root certificate whose key the external CAs hold. The CAs' TLS server certificates must also be
    /// issued by this root.
    pub fn root_pem(&self) -> &str {
        &self.root_pem
    }

    /// Builds the request for a certificate with the key of `csr` and the content of `grant`. `state_index` is the Raft
    /// log index at which `grant` was read. The external CA decides the validity period.
    ///
    /// # Errors
    /// Fails if the request cannot be serialized.
    pub fn request<'a>(
        &'a self,
        state_index: u64,
        csr: &'a Csr,
        grant: &'a CertificateGrant,
    ) -> Result<SigningRequest<'a>, serde_json::Error> {
        let claims = AttestedClaims {
            cluster_id: &self.cluster_id,
            node_id: &grant.node_id,
            role: grant.role,
            public_key_der: &csr.public_key_der,
            state_index,
        };
        let role_name = role_ou(grant.role);
        let names = [
            role_name.to_owned(),
            grant.node_id.to_string(),
            attestation::attestation_name(&self.attestation_key, &claims),
        ];
        let body = serde_json::to_string(&CfsslSignRequest {
            hosts: &names,
            certificate_request: &pem_text("CERTIFICATE REQUEST", &csr.der),
            subject: Some(Subject {
                common_name: grant.node_id.as_str(),
                names: [Name { unit: role_name, organisation: self.cluster_id.as_str() }],
            }),
            profile: "",
            extensions: &[],
        })?;
        Ok(SigningRequest { ca: self, public_key_der: &csr.public_key_der, grant, names, body })
    }
}

// === impl SigningRequest ===

impl SigningRequest<'_> {
    /// Returns the JSON request body.
    pub fn body(&self) -> &str {
        &self.body
    }

    /// Validates the CA's response and returns the node's PEM chain: the leaf, followed by the certificates that lead
    /// to a trusted root.
    ///
    /// # Errors
    /// Fails unless the response holds the requested certificate.
    pub fn validate_response(&self, status: u16, body: &[u8], now: Duration) -> Result<String, ExternalCaError> {
        let returned = certificates(&parse_response(status, body)?).map_err(|e| unusable(e.to_string()))?;
        // Ignore any intermediates. The root must sign the node certificate directly. A node renews its certificate
        // whenever the issuer is not the root, so a certificate from an intermediate CA would cause endless renewals.
        let leaf = &returned[0];
        self.validate_leaf(leaf, now)?;
        Ok(format!("{}{}", pem_text("CERTIFICATE", leaf), self.ca.chain_pem))
    }

    fn validate_leaf(&self, leaf: &CertificateDer<'static>, now: Duration) -> Result<(), ExternalCaError> {
        let cert = parse(leaf).map_err(|e| unusable(e.to_string()))?;
        if cert.public_key().raw != self.public_key_der {
            return Err(unusable("its public key differs from the one in the signing request"));
        }
        let expected =
            Peer { node_id: self.grant.node_id.clone(), role: self.grant.role, cluster_id: self.ca.cluster_id.clone() };
        let actual = Peer::from_certificate(leaf).map_err(|e| unusable(e.to_string()))?;
        if actual != expected {
            return Err(unusable("its node, role or swarm differs from the request"));
        }
        let dns = dns_names(&cert).map_err(|e| unusable(e.to_string()))?;
        // Count all subject alternative names, including IP addresses, to detect any that were not requested. The
        // joining node controls the CSR, and the CA may copy names from the CSR into the certificate.
        let all = alt_names(&cert).map_err(|e| unusable(e.to_string()))?.len();
        if all != self.names.len() || !self.names.iter().all(|name| dns.contains(&name.as_str())) {
            return Err(unusable(format!(
                "its names differ from the requested ones ({}); configure the external CA to keep each request's \
                 subject alternative names unchanged",
                self.names.join(", ")
            )));
        }
        validate_times(validity(&cert), now)?;
        let root = root_certificate(&self.ca.root_pem).map_err(|e| unusable(e.to_string()))?;
        let internal = |e: TlsError| unusable(e.to_string());
        let verified = match verify_client_chain(std::slice::from_ref(&root), std::slice::from_ref(leaf), now)
            .map_err(internal)?
        {
            Ok(()) => verify_server_certificate(&self.ca.root_pem, leaf, &self.names[0], now).map_err(internal)?,
            rejected => rejected,
        };
        verified.map_err(|e| {
            unusable(format!("it is not a client and server certificate signed by the swarm's root CA: {e}"))
        })
    }
}

fn validate_times((from, until): (Duration, Duration), now: Duration) -> Result<(), ExternalCaError> {
    if from > now {
        return Err(unusable(format!(
            "it is not valid before {}; the manager's clock shows {}",
            format_utc(from),
            format_utc(now)
        )));
    }
    if until < now + NODE_CERT_EXPIRY_MIN {
        return Err(unusable(format!(
            "it expires at {}, in less than an hour; the manager's clock shows {}",
            format_utc(until),
            format_utc(now)
        )));
    }
    Ok(())
}
