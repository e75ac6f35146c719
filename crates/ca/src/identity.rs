//! A node's TLS identity and its files on disk.

use crate::attestation::IssuanceClaim;
use crate::authority::BACKDATE;
use crate::encoding::{certificates, parse_single_block};
use crate::peer::{Peer, parse, validity};
use crate::root::{RootDescription, root_certificates};
use bytes::Bytes;
use model::{ClusterId, NodeId, NodeTls, Role, Timestamp};
use rcgen::{KeyPair, PublicKeyData as _};
use rustls_pki_types::CertificateDer;
use seams::{Disk, Rand, RandExt as _};
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;
use x509_parser::prelude::X509Certificate;

/// The trusted root certificates, relative to the data directory. Docker uses the same name.
pub const ROOT_CERT_FILE: &str = "certificates/swarm-root-ca.crt";
/// The node's certificate chain, relative to the data directory. Docker uses the same name.
pub const NODE_CERT_FILE: &str = "certificates/swarm-node.crt";
/// The node's private key (mode 0600), relative to the data directory. Docker uses the same name.
pub const KEY_FILE: &str = "certificates/swarm-node.key";
/// The staging file for a new identity (mode 0600). It holds the key, the certificate chain and the roots together, so
/// that a crash partway through [`Identity::save`] cannot mix two identities. It exists only while a save is running,
/// or after a save was interrupted.
pub const NEXT_FILE: &str = "certificates/swarm-node.key.next";
/// The separator between the chain and the roots in [`NEXT_FILE`].
const TRUST_LINE: &str = "# trusted roots\n";

/// A node's certificate, its key and its trusted roots, verified to match. `Debug` omits the key.
#[derive(Clone, PartialEq, Eq)]
pub struct Identity {
    /// Common name of the certificate.
    pub node_id: NodeId,
    /// The role in the certificate.
    pub role: Role,
    /// The cluster that the certificate belongs to.
    pub cluster_id: ClusterId,
    /// The PEM certificate, followed by the root or the certificates that lead to a root.
    pub cert_chain_pem: String,
    /// The private key, PKCS#8 PEM.
    pub key_pem: String,
    /// The trusted PEM root certificates: one, or two during a CA rotation.
    pub root_pem: String,
    not_before: Duration,
    not_after: Duration,
    issuance: IssuanceClaim,
    issuer: RootDescription,
}

/// An error from building, loading or saving an identity.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// The certificate, key or root cannot be parsed, or they do not match.
    #[error("{0}")]
    Invalid(String),
    /// Only some of the files exist.
    #[error("{missing} is missing")]
    Incomplete {
        /// The missing file.
        missing: PathBuf,
    },
    /// An I/O error.
    #[error("cannot {operation} {path}: {source}")]
    Disk {
        /// `read`, `write` or `remove`.
        operation: &'static str,
        /// The path of the file.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
}

// === impl Identity ===

impl Identity {
    /// Builds an identity from its parts. The validity period is not checked, because an expired certificate still
    /// identifies this node.
    ///
    /// # Errors
    /// Fails if a part cannot be parsed, the key does not match the certificate, or the certificate does not chain to a
    /// root.
    pub fn new(cert_chain_pem: String, key_pem: String, root_pem: String) -> Result<Identity, IdentityError> {
        let labels = ["invalid TLS certificate", "invalid TLS key", "invalid root CA certificate"].map(String::from);
        Identity::from_parts(cert_chain_pem, key_pem, root_pem, &labels)
    }

    /// Like [`Identity::new`]. An error begins with the label of the part that caused it.
    fn from_parts(
        cert_chain_pem: String,
        key_pem: String,
        root_pem: String,
        [cert_label, key_label, root_label]: &[String; 3],
    ) -> Result<Identity, IdentityError> {
        let invalid = |part: &str, reason: &dyn fmt::Display| IdentityError::Invalid(format!("{part}: {reason}"));
        let chain = certificates(&cert_chain_pem).map_err(|e| invalid(cert_label, &e))?;
        let roots = root_certificates(&root_pem).map_err(|e| invalid(root_label, &e.0))?;
        let peer = Peer::from_certificate(&chain[0]).map_err(|e| invalid(cert_label, &e))?;
        let leaf = parse(&chain[0]).map_err(|e| invalid(cert_label, &e))?;
        parse_single_block(&key_pem, "PRIVATE KEY").map_err(|e| invalid(key_label, &e))?;
        let key = KeyPair::from_pem(&key_pem).map_err(|_| invalid(key_label, &"it is not a PKCS#8 key"))?;
        if leaf.public_key().subject_public_key.data.as_ref() != key.der_bytes() {
            return Err(invalid(key_label, &"it does not match the certificate"));
        }
        let issuer = issuer_of(&leaf, &chain[1..], &roots)
            .ok_or_else(|| invalid(cert_label, &"it was not signed by the root certificate"))?;
        let (not_before, not_after) = validity(&leaf);
        let issuance = IssuanceClaim::from_certificate(&chain[0]).map_err(|e| invalid(cert_label, &e))?;
        let Peer { node_id, role, cluster_id } = peer;
        Ok(Identity {
            node_id,
            role,
            cluster_id,
            cert_chain_pem,
            key_pem,
            root_pem,
            not_before,
            not_after,
            issuance,
            issuer,
        })
    }

    /// Returns this identity with different trusted roots.
    ///
    /// # Errors
    /// Fails if the certificate does not chain to one of the new roots. In that case, renew the certificate
    /// first.
    pub fn with_trust(&self, roots_pem: String) -> Result<Identity, IdentityError> {
        Identity::new(self.cert_chain_pem.clone(), self.key_pem.clone(), roots_pem)
    }

    /// Returns the root CA that signed the certificate. It is either trusted directly or cross-signed by a trusted
    /// root.
    pub fn issuer(&self) -> &RootDescription {
        &self.issuer
    }

    /// Returns the Raft log index at which the certificate was issued, or zero if the certificate does not record it.
    pub fn state_index(&self) -> u64 {
        self.issuance.claimed_index()
    }

    /// Returns the certificate's unverified claim that a manager issued it at a given Raft log index. Managers verify
    /// the claim.
    pub fn issuance(&self) -> &IssuanceClaim {
        &self.issuance
    }

    /// Returns the certificate's lifetime from issue to expiry, as requested from the CA. The validity period is
    /// longer, because the CA backdates its start.
    pub fn expiry(&self) -> Duration {
        self.not_after.saturating_sub(self.issued_at())
    }

    /// Returns the certificate information that the node reports to managers.
    pub fn tls(&self) -> NodeTls {
        NodeTls {
            trust_root_pem: self.root_pem.clone(),
            issuer_subject_der: self.issuer.subject_der.clone(),
            issuer_public_key_der: self.issuer.public_key_der.clone(),
            attested: self.issuance.is_attested(),
            valid: Some((Timestamp::from_unix(self.issued_at()), Timestamp::from_unix(self.not_after))),
        }
    }

    /// Estimates when the certificate was issued. The built-in CA starts the validity period early by `BACKDATE`, so
    /// this adds `BACKDATE` to the start. An external CA may backdate less, which makes the estimate too late. To limit
    /// that error, the estimate is never later than the middle of the validity period.
    fn issued_at(&self) -> Duration {
        let lifetime = self.not_after.saturating_sub(self.not_before);
        self.not_before.saturating_add(BACKDATE.min(lifetime / 2))
    }

    /// Returns the start and end of the validity period, since the Unix epoch.
    pub fn validity(&self) -> (Duration, Duration) {
        (self.not_before, self.not_after)
    }

    /// Returns the time to renew, since the Unix epoch. It is a random point at 50–80% of the time from issue to expiry
    /// (SwarmKit ca/renewer.go), so that nodes that joined together do not renew together.
    pub fn renew_at(&self, rand: &dyn Rand) -> Duration {
        let lifetime_s = self.expiry().as_secs();
        let (from, span) = (lifetime_s / 2, lifetime_s / 10 * 3);
        self.issued_at().saturating_add(Duration::from_secs(from + rand.below(span)))
    }

    /// Returns this node's identity as its peers see it.
    pub fn peer(&self) -> Peer {
        Peer { node_id: self.node_id.clone(), role: self.role, cluster_id: self.cluster_id.clone() }
    }

    /// Writes the identity to the data directory. A crash leaves either the old identity or the new one.
    ///
    /// # Errors
    /// Returns [`IdentityError::Disk`] on an I/O error.
    pub async fn save(&self, disk: &dyn Disk, data_dir: &Path) -> Result<(), IdentityError> {
        let staged = format!("{}{}{TRUST_LINE}{}", self.key_pem, self.cert_chain_pem, self.root_pem);
        for (file, text, mode) in [
            (NEXT_FILE, staged, 0o600),
            (ROOT_CERT_FILE, self.root_pem.clone(), 0o644),
            (NODE_CERT_FILE, self.cert_chain_pem.clone(), 0o644),
            (KEY_FILE, self.key_pem.clone(), 0o600),
        ] {
            let path = data_dir.join(file);
            let written = disk.write_atomic(&path, Bytes::from(text), mode).await;
            written.map_err(|source| IdentityError::Disk { operation: "write", path, source })?;
        }
        let path = data_dir.join(NEXT_FILE);
        disk.remove(&path).await.map_err(|source| IdentityError::Disk { operation: "remove", path, source })
    }

    /// Loads the identity from the data directory. Returns `None` if there is none.
    ///
    /// # Errors
    /// Fails if a file is missing, unreadable, or does not match the others.
    pub async fn load(disk: &dyn Disk, data_dir: &Path) -> Result<Option<Identity>, IdentityError> {
        // A staging file means that `save` was interrupted. The file was written atomically and holds the whole new
        // identity, so finish saving that identity.
        if let Some(identity) = read(disk, data_dir, NEXT_FILE).await?.as_deref().and_then(parse_staged_identity) {
            identity.save(disk, data_dir).await?;
            return Ok(Some(identity));
        }
        let cert = read(disk, data_dir, NODE_CERT_FILE).await?;
        let root = read(disk, data_dir, ROOT_CERT_FILE).await?;
        let key = read(disk, data_dir, KEY_FILE).await?;
        let missing = |file: &str| IdentityError::Incomplete { missing: data_dir.join(file) };
        let Some(cert) = cert else {
            return if key.is_none() { Ok(None) } else { Err(missing(NODE_CERT_FILE)) };
        };
        let root = root.ok_or_else(|| missing(ROOT_CERT_FILE))?;
        let paths = [NODE_CERT_FILE, KEY_FILE, ROOT_CERT_FILE].map(|file| data_dir.join(file).display().to_string());
        Identity::from_parts(cert, key.ok_or_else(|| missing(KEY_FILE))?, root, &paths).map(Some)
    }
}

/// Parses the content of [`NEXT_FILE`].
fn parse_staged_identity(text: &str) -> Option<Identity> {
    let (key_and_chain, roots) = text.split_once(TRUST_LINE)?;
    let (key, chain) = key_and_chain.split_at(key_and_chain.find("-----BEGIN CERTIFICATE-----")?);
    Identity::new(chain.to_owned(), key.to_owned(), roots.to_owned()).ok()
}

/// Finds the issuer of a certificate: a root, or a CA in the chain that a root has cross-signed.
fn issuer_of(
    leaf: &X509Certificate<'_>,
    intermediates: &[CertificateDer<'static>],
    roots: &[CertificateDer<'static>],
) -> Option<RootDescription> {
    let signed_by = |cert: &X509Certificate<'_>, by: &CertificateDer<'static>| {
        parse(by).is_ok_and(|by| {
            by.is_ca() && cert.issuer() == by.subject() && cert.verify_signature(Some(by.public_key())).is_ok()
        })
    };
    let by_root = |cert: &X509Certificate<'_>| roots.iter().any(|root| signed_by(cert, root));
    let is_cross_signed = |der: &&CertificateDer<'static>| parse(der).is_ok_and(|cert| by_root(&cert));
    let issuer = roots.iter().find(|root| signed_by(leaf, root));
    let issuer = issuer.or_else(|| intermediates.iter().filter(is_cross_signed).find(|der| signed_by(leaf, der)))?;
    parse(issuer).ok().map(|cert| RootDescription::of(&cert))
}

async fn read(disk: &dyn Disk, data_dir: &Path, file: &str) -> Result<Option<String>, IdentityError> {
    let path = data_dir.join(file);
    match disk.read(&path).await {
        Ok(None) => Ok(None),
        Ok(Some(bytes)) => String::from_utf8(bytes.to_vec())
            .map(Some)
            .map_err(|_| IdentityError::Invalid(format!("{} is not valid UTF-8", path.display()))),
        Err(source) => Err(IdentityError::Disk { operation: "read", path, source }),
    }
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Identity")
            .field("node_id", &self.node_id)
            .field("role", &self.role)
            .field("cluster_id", &self.cluster_id)
            .finish_non_exhaustive()
    }
}
