//! Parsing of root certificates, and their description for API clients.

use crate::authority::{InvalidRoot, root_from_der};
use crate::encoding::parse_blocks;
use crate::peer::parse;
use rustls_pki_types::CertificateDer;
use x509_parser::prelude::X509Certificate;

/// The maximum number of trusted roots. A rotation needs two, and the rest is headroom for later releases.
const ROOTS_MAX: usize = 4;

/// The parts of a root certificate that Docker's API shows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RootDescription {
    /// The subject, DER.
    pub subject_der: Vec<u8>,
    /// The public key (SubjectPublicKeyInfo), DER.
    pub public_key_der: Vec<u8>,
}

// === impl RootDescription ===

impl RootDescription {
    pub(crate) fn of(cert: &X509Certificate<'_>) -> RootDescription {
        RootDescription {
            subject_der: cert.subject().as_raw().to_vec(),
            public_key_der: cert.public_key().raw.to_vec(),
        }
    }
}

/// Describes the last root certificate in a PEM text. The last root is the CA that signs new certificates. Returns
/// `None` if the text is not a valid list of roots.
pub fn describe_root(roots_pem: &str) -> Option<RootDescription> {
    let der = root_certificates(roots_pem).ok()?.pop()?;
    parse(&der).ok().map(|cert| RootDescription::of(&cert))
}

/// Parses one or more root certificates from a PEM text.
pub(crate) fn root_certificates(roots_pem: &str) -> Result<Vec<CertificateDer<'static>>, InvalidRoot> {
    let found = parse_blocks(roots_pem, "CERTIFICATE").map_err(|e| InvalidRoot(e.to_string()))?;
    if found.is_empty() || found.len() > ROOTS_MAX {
        return Err(InvalidRoot(format!("there are {} root certificates; expected 1 to {ROOTS_MAX}", found.len())));
    }
    found.into_iter().map(root_from_der).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::authority::generate_root;
    use seams::real::OsRand;
    use std::time::Duration;

    #[test]
    fn last_of_several_roots_is_described() {
        let root = || generate_root(Duration::from_secs(1_800_000_000), &OsRand).unwrap().cert_pem;
        let (old, new) = (root(), root());
        assert_eq!(describe_root(&format!("{old}{new}")), describe_root(&new));
        assert_ne!(describe_root(&old), describe_root(&new));
        assert_eq!(root_certificates(&format!("{old}{new}")).unwrap().len(), 2);
        for bad in [String::new(), "junk".to_owned(), old.repeat(5)] {
            assert!(root_certificates(&bad).is_err());
            assert_eq!(describe_root(&bad), None);
        }
    }
}
