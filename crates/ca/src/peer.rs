//! The identity of a connection's peer, parsed from its certificate.

use model::{ClusterId, NodeId, Role};
use rustls_pki_types::CertificateDer;
use std::str::FromStr;
use std::time::Duration;
use x509_parser::prelude::{FromDer as _, X509Certificate, X509Name};

/// The organizational unit, and one of the DNS names, of a manager certificate (SwarmKit ca/config.go `ManagerRole`).
pub const MANAGER_OU: &str = "swarm-manager";
/// The organizational unit, and one of the DNS names, of a worker certificate (SwarmKit ca/config.go `WorkerRole`).
pub const WORKER_OU: &str = "swarm-worker";

/// The subject of a node certificate. Trust it only after the certificate's chain has been verified.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Peer {
    /// Common name.
    pub node_id: NodeId,
    /// Organizational unit.
    pub role: Role,
    /// Organization.
    pub cluster_id: ClusterId,
}

/// The error for a certificate that is not a node certificate.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("not a node certificate: {0}")]
pub struct InvalidPeer(String);

/// Returns the organizational unit for a role.
pub fn role_ou(role: Role) -> &'static str {
    match role {
        Role::Manager => MANAGER_OU,
        Role::Worker => WORKER_OU,
    }
}

/// Returns a certificate's expiry time, since the Unix epoch.
///
/// # Errors
/// Fails if the certificate cannot be parsed.
pub fn expires_at(cert: &CertificateDer<'_>) -> Result<Duration, InvalidPeer> {
    Ok(validity(&parse(cert)?).1)
}

/// Returns the start and end of the validity period, since the Unix epoch.
pub(crate) fn validity(cert: &X509Certificate<'_>) -> (Duration, Duration) {
    let at = |t: x509_parser::time::ASN1Time| Duration::from_secs(u64::try_from(t.timestamp()).unwrap_or(0));
    (at(cert.validity().not_before), at(cert.validity().not_after))
}

pub(crate) fn parse<'a>(cert: &'a CertificateDer<'_>) -> Result<X509Certificate<'a>, InvalidPeer> {
    match X509Certificate::from_der(cert) {
        Ok(([], cert)) => Ok(cert),
        _ => Err(InvalidPeer("it is not an X.509 certificate".into())),
    }
}

fn single_attribute<'a, T: FromStr>(
    attribute: &'static str,
    mut values: impl Iterator<Item = &'a x509_parser::x509::AttributeTypeAndValue<'a>>,
) -> Result<T, InvalidPeer> {
    match (values.next(), values.next()) {
        (Some(value), None) => {
            let text = value.as_str().map_err(|_| InvalidPeer(format!("its {attribute} is not a string")))?;
            text.parse().map_err(|_| InvalidPeer(format!("its {attribute} is invalid")))
        }
        _ => Err(InvalidPeer(format!("it must have exactly one {attribute}"))),
    }
}

struct RoleOu(Role);

impl FromStr for RoleOu {
    type Err = ();
    fn from_str(s: &str) -> Result<RoleOu, ()> {
        match s {
            MANAGER_OU => Ok(RoleOu(Role::Manager)),
            WORKER_OU => Ok(RoleOu(Role::Worker)),
            _ => Err(()),
        }
    }
}

// === impl InvalidPeer ===

impl InvalidPeer {
    pub(crate) fn new(reason: &str) -> InvalidPeer {
        InvalidPeer(reason.to_owned())
    }
}

// === impl Peer ===

impl Peer {
    /// Parses the first certificate of a PEM text, such as the local node's certificate file. The chain is not
    /// verified.
    ///
    /// # Errors
    /// Fails if there is no certificate, or if it does not name exactly one node, role and cluster.
    pub fn from_pem(text: &str) -> Result<Peer, InvalidPeer> {
        let certificates = crate::encoding::certificates(text).map_err(|e| InvalidPeer(e.to_string()))?;
        Peer::from_certificate(&certificates[0])
    }

    /// Parses a node certificate. The caller must have verified its chain.
    ///
    /// # Errors
    /// Fails if it does not name exactly one node, role and cluster.
    pub fn from_certificate(cert: &CertificateDer<'_>) -> Result<Peer, InvalidPeer> {
        let cert = parse(cert)?;
        let subject: &X509Name<'_> = cert.subject();
        let RoleOu(role) = single_attribute("organizational unit (role)", subject.iter_organizational_unit())?;
        Ok(Peer {
            node_id: single_attribute("common name (node id)", subject.iter_common_name())?,
            role,
            cluster_id: single_attribute("organization (cluster id)", subject.iter_organization())?,
        })
    }
}
