//! A node's private key and its certificate signing request (CSR).

use crate::encoding::parse_single_block;
use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair, PKCS_ECDSA_P256_SHA256, SubjectPublicKeyInfo};
use std::fmt;
use x509_parser::prelude::{FromDer as _, X509CertificationRequest};
use x509_parser::public_key::PublicKey;

/// The maximum size of a CSR. A node's CSR has about 500 bytes.
const CSR_BYTES_MAX: usize = 8 * 1024;

/// A CSR that proves possession of an ECDSA P-256 key. Its other content is ignored.
#[derive(Clone, Debug)]
pub struct Csr {
    pub(crate) public_key: SubjectPublicKeyInfo,
    /// The public key as a DER SubjectPublicKeyInfo.
    pub(crate) public_key_der: Vec<u8>,
    /// The whole CSR in DER, for forwarding to an external CA. The subject and the subject alternative names are sent
    /// alongside the CSR, and override the values in it.
    pub(crate) der: Vec<u8>,
}

/// An error from validating a CSR.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid certificate request: {0}; the daemon generates this request itself, so report this as a bug")]
pub struct InvalidCsr(String);

/// A node's private key, before it has a certificate. `Debug` omits the key.
pub struct NodeKey {
    key: KeyPair,
}

/// An error from generating a key or CSR.
#[derive(Debug, thiserror::Error)]
#[error("cannot generate a private key or a certificate request; the system's random source may be broken")]
pub struct KeyError(#[source] rcgen::Error);

// === impl Csr ===

impl Csr {
    /// Parses a PEM CSR. Its subject and extensions are ignored, because the issuer decides them.
    ///
    /// # Errors
    /// Fails if the input is too long, is not exactly one PEM block, is not a CSR, has a key other than ECDSA P-256, or
    /// is not signed by that key.
    pub fn parse(csr_pem: &str) -> Result<Csr, InvalidCsr> {
        let invalid = |reason: &str| InvalidCsr(reason.to_owned());
        if csr_pem.len() > CSR_BYTES_MAX {
            return Err(InvalidCsr(format!("it has {} bytes, more than {CSR_BYTES_MAX}", csr_pem.len())));
        }
        let der = parse_single_block(csr_pem, "CERTIFICATE REQUEST").map_err(|e| InvalidCsr(e.to_string()))?;
        let (rest, csr) =
            X509CertificationRequest::from_der(&der).map_err(|_| invalid("it is not a PKCS#10 request"))?;
        if !rest.is_empty() {
            return Err(invalid("it has trailing data after the PKCS#10 structure"));
        }
        let spki = &csr.certification_request_info.subject_pki;
        // 65 bytes: an uncompressed point on P-256.
        match spki.parsed() {
            Ok(PublicKey::EC(point)) if point.data().len() == 65 => {}
            _ => return Err(invalid("its key is not an ECDSA P-256 key")),
        }
        csr.verify_signature().map_err(|_| invalid("its signature does not match its public key"))?;
        let public_key = SubjectPublicKeyInfo::from_der(spki.raw).map_err(|_| invalid("its key cannot be parsed"))?;
        let public_key_der = spki.raw.to_vec();
        Ok(Csr { public_key, public_key_der, der })
    }
}

// === impl NodeKey ===

impl NodeKey {
    /// Generates an ECDSA P-256 key.
    ///
    /// # Errors
    /// Fails if the system provides no randomness.
    pub fn generate() -> Result<NodeKey, KeyError> {
        KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map(|key| NodeKey { key }).map_err(KeyError)
    }

    /// Creates a CSR for this key. The CSR's subject is empty, because the CA chooses the certificate's subject.
    ///
    /// # Errors
    /// Fails if the request cannot be signed.
    pub fn csr_pem(&self) -> Result<String, KeyError> {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, "");
        params.serialize_request(&self.key).and_then(|csr| csr.pem()).map_err(KeyError)
    }

    /// Returns the key as PKCS#8 PEM.
    pub fn key_pem(&self) -> String {
        self.key.serialize_pem()
    }
}

impl fmt::Debug for NodeKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeKey").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use rcgen::PublicKeyData as _;

    fn pem_of(der: &[u8]) -> String {
        pem::encode(&pem::Pem::new("CERTIFICATE REQUEST", der))
    }

    fn der() -> Vec<u8> {
        parse_single_block(&NodeKey::generate().unwrap().csr_pem().unwrap(), "CERTIFICATE REQUEST").unwrap()
    }

    #[test]
    fn valid_request_is_parsed() {
        let key = NodeKey::generate().unwrap();
        let csr = Csr::parse(&key.csr_pem().unwrap()).unwrap();
        assert_eq!(csr.public_key.der_bytes(), key.key.der_bytes());
        assert!(!format!("{key:?}").contains("PRIVATE"));
    }

    // Promise: noise-ca
    #[test]
    fn malformed_requests_are_rejected() {
        let good = NodeKey::generate().unwrap().csr_pem().unwrap();
        let ed25519 = KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap();
        let p384 = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P384_SHA384).unwrap();
        let mut trailing = der();
        trailing.push(0);
        let with = |key: &KeyPair| CertificateParams::default().serialize_request(key).unwrap().pem().unwrap();
        for (case, csr) in [
            ("empty", String::new()),
            ("two requests", format!("{good}{good}")),
            ("text before", format!("hello\n{good}")),
            ("text after", format!("{good}trailing")),
            ("another kind", good.replace("CERTIFICATE REQUEST", "CERTIFICATE")),
            ("too long", format!("{good}{}", "\n".repeat(CSR_BYTES_MAX))),
            ("bytes after", pem_of(&trailing)),
            ("Ed25519", with(&ed25519)),
            ("P-384", with(&p384)),
        ] {
            let rejected = Csr::parse(&csr).expect_err(case);
            assert!(rejected.to_string().starts_with("invalid certificate request: "), "{case}: {rejected}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(128))]

        // Corruption outside the signed part may go unnoticed. It must never yield a different key.
        #[test]
        fn corrupt_request_never_yields_another_key(at in 0..400_usize, flip in 1..=255_u8) {
            let key = NodeKey::generate().unwrap();
            let mut der = parse_single_block(&key.csr_pem().unwrap(), "CERTIFICATE REQUEST").unwrap();
            let at = at % der.len();
            der[at] ^= flip;
            if let Ok(csr) = Csr::parse(&pem_of(&der)) {
                prop_assert_eq!(csr.public_key.der_bytes(), key.key.der_bytes(), "byte {}", at);
            }
        }

        // Promise: noise-ca
        #[test]
        fn random_input_is_rejected_without_panic(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
            prop_assert!(Csr::parse(&pem_of(&bytes)).is_err());
        }
    }
}
