//! Lenient parsing of user-provided PEM files with certificates and keys. Errors never quote the content, which may be
//! a key.

use crate::peer::parse;
use crate::tls::provider;
use rustls::sign::CertifiedKey;
use rustls_pki_types::pem::{PemObject as _, SectionKind};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

/// The maximum file size.
const BYTES_MAX: usize = 1 << 20;
/// The maximum number of certificates in a CA bundle or a server chain.
const CERTIFICATES_MAX: usize = 64;

/// The certificates and private key in a PEM file.
pub struct PemFile {
    certificates: Vec<CertificateDer<'static>>,
    key: Option<PrivateKeyDer<'static>>,
    /// Whether the file has a password-protected key.
    has_encrypted_key: bool,
}

/// An error from parsing or using a PEM file.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidPemFile(String);

// === impl PemFile ===

impl PemFile {
    /// Parses a file. Blocks other than certificates and keys are ignored, as is any text around blocks.
    ///
    /// # Errors
    /// Fails if the file is not text or a block is corrupt.
    pub fn parse(bytes: &[u8]) -> Result<PemFile, InvalidPemFile> {
        let invalid = |reason: String| Err(InvalidPemFile(reason));
        if bytes.len() > BYTES_MAX {
            return invalid(format!("it is longer than {} MiB", BYTES_MAX >> 20));
        }
        // Detect binary DER. It starts with the SEQUENCE tag (0x30). The next byte has its high bit set if the sequence
        // is longer than 127 bytes.
        if matches!(bytes, [0x30, 0x80..=0xff, ..]) {
            return invalid(
                "it is binary but must be PEM: convert it with `openssl x509 -inform der` (a certificate), `openssl pkey -inform der` (a key) or `openssl pkcs12 -nodes` (a .pfx or .p12)"
                    .into(),
            );
        }
        let text = text::decode(bytes).map_err(|error| InvalidPemFile(error.to_string()))?;
        let has_encrypted_key = text.contains("BEGIN ENCRYPTED PRIVATE KEY") || text.contains("Proc-Type: 4,ENCRYPTED");
        let (mut certificates, mut key) = (Vec::new(), None);
        for (at, block) in <(SectionKind, Vec<u8>)>::pem_slice_iter(normalize_markers(&text).as_bytes()).enumerate() {
            let (kind, data) = match block {
                Ok(block) => block,
                Err(_) if has_encrypted_key => break,
                Err(_) => {
                    return invalid(format!("its PEM block {} is damaged; check that the file is complete", at + 1));
                }
            };
            if kind == SectionKind::Certificate {
                let certificate = CertificateDer::from(data);
                if parse(&certificate).is_err() {
                    return invalid(format!("its certificate {} is damaged", certificates.len() + 1));
                }
                certificates.push(certificate);
            } else if key.is_none() {
                key = PrivateKeyDer::from_pem(kind, data);
            }
        }
        if certificates.len() > CERTIFICATES_MAX {
            return invalid(format!("it holds more than {CERTIFICATES_MAX} certificates"));
        }
        Ok(PemFile { certificates, key, has_encrypted_key })
    }

    /// Returns the certificates.
    ///
    /// # Errors
    /// Fails if there are none.
    pub fn certificates(&self) -> Result<&[CertificateDer<'static>], InvalidPemFile> {
        match &self.certificates[..] {
            [] => Err(InvalidPemFile("it holds no certificate in PEM".into())),
            found => Ok(found),
        }
    }

    /// Returns whether the file lacks a certificate or a key. An encrypted key counts as present.
    pub(crate) fn is_incomplete(&self) -> bool {
        self.certificates.is_empty() || (self.key.is_none() && !self.has_encrypted_key)
    }

    /// Pairs the certificates with the key in `other`, which may be the same file. The certificate that matches the key
    /// is moved to the front.
    ///
    /// # Errors
    /// Fails if the certificates or the key are missing, or if they do not match.
    pub fn with_key(&self, other: &PemFile) -> Result<CertifiedKey, InvalidPemFile> {
        let certificates = self.certificates()?;
        let key = other.key.as_ref().ok_or_else(|| {
            InvalidPemFile(match other.has_encrypted_key {
                true => "its private key has a password; decrypt it with `openssl pkey -in FILE -out NEW_FILE`".into(),
                false => "it holds no private key in PEM (PKCS#8, PKCS#1 or SEC 1)".into(),
            })
        })?;
        for at in 0..certificates.len() {
            let mut chain = certificates.to_vec();
            chain[..=at].rotate_right(1);
            match CertifiedKey::from_der(chain, key.clone_key(), &provider()) {
                Err(rustls::Error::InconsistentKeys(_)) => {}
                Err(rustls::Error::InvalidCertificate(error)) => {
                    return Err(InvalidPemFile(format!("its certificate {} is unusable: {error}", at + 1)));
                }
                result => {
                    return result.map_err(|error| InvalidPemFile(format!("its private key is unusable: {error}")));
                }
            }
        }
        Err(InvalidPemFile("private key and certificate do not belong together".into()))
    }
}

/// Puts each `BEGIN` and `END` marker on its own line. This repairs two common problems. First, `cat` joins two markers
/// if a file has no final newline. Second, in text from an environment variable, newlines may be missing or written as
/// a literal `\n`.
pub(crate) fn normalize_markers(text: &str) -> String {
    let is_marker = |part: &str| (part.starts_with("BEGIN ") || part.starts_with("END ")) && !part.contains('\n');
    let text = text.replace("\\n", "\n");
    let (mut lines, mut after_marker) = (String::with_capacity(text.len() + 64), true);
    for part in text.split("-----") {
        if is_marker(part) {
            lines.extend(["\n-----", part, "-----\n"]);
            after_marker = true;
        } else {
            if !after_marker {
                lines.push_str("-----");
            }
            lines.push_str(part);
            after_marker = false;
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::web::self_signed;
    use proptest::prelude::*;
    use seams::real::OsRand;
    use std::time::Duration;

    fn generate_pair(name: &str) -> (String, String) {
        let pem = self_signed(name, Duration::from_secs(1_800_000_000), &OsRand).unwrap();
        let (certificate, key) = pem.split_at(pem.find("-----BEGIN PRIVATE").unwrap());
        (certificate.to_owned(), key.to_owned())
    }

    // Promise: pem-files
    #[test]
    fn file_parses_in_any_encoding_or_layout() {
        let ((first, key), (second, _)) = (generate_pair("a.org"), generate_pair("b.org"));
        let all = format!("{first}{second}{key}");
        let utf16: Vec<u8> = all.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [
            all.clone().into_bytes(),
            format!("\u{feff}{all}").into_bytes(),
            [&[0xff, 0xfe], utf16.as_slice()].concat(),
            all.replace('\n', "\r\n").into_bytes(),
            all.replace('\n', "").into_bytes(),
            all.replace('\n', "\\n").into_bytes(),
            all.replace("-----\n-----", "----------").into_bytes(),
            format!("Subject: a ----- b\n{all}\nthe end").into_bytes(),
            format!("{second}{first}{key}").into_bytes(),
        ] {
            let shown = String::from_utf8_lossy(&bytes);
            let file = PemFile::parse(&bytes).unwrap_or_else(|error| panic!("{error}: {shown}"));
            let found = file.with_key(&file).unwrap_or_else(|error| panic!("{error}: {shown}"));
            assert_eq!(found.cert.len(), 2, "{shown}");
            assert_eq!(found.cert[0], PemFile::parse(first.as_bytes()).unwrap().certificates[0], "{shown}");
        }
    }

    // Promise: pem-files
    #[test]
    fn errors_never_quote_the_key() {
        let ((certificate, key), (_, other)) = (generate_pair("a.org"), generate_pair("b.org"));
        let secret = key.lines().nth(1).unwrap();
        for (text, expected) in [
            ("hello".to_owned(), "it holds no certificate"),
            (key.clone(), "it holds no certificate"),
            (certificate.clone(), "it holds no private key"),
            (format!("{certificate}{other}"), "do not belong together"),
            (format!("{certificate}{}", &key[..key.len() - 20]), "its PEM block 2 is damaged"),
            (format!("{certificate}{}", key.replace(secret, &format!("!{secret}"))), "its PEM block 2 is damaged"),
            (certificate.replace("MII", "MIJ"), "its certificate 1 is damaged"),
            (format!("{certificate}{}", key.replace("PRIVATE", "ENCRYPTED PRIVATE")), "has a password"),
            (
                format!("{certificate}{}", key.replace("KEY-----\n", "KEY-----\nProc-Type: 4,ENCRYPTED\n\n")),
                "has a password",
            ),
        ] {
            let read = PemFile::parse(text.as_bytes()).and_then(|file| file.with_key(&file));
            let error = read.err().unwrap_or_else(|| panic!("{expected}")).to_string();
            assert!(error.contains(expected) && !error.contains(&secret[..8]) && error.len() < 100, "{error}");
        }
        let binary = PemFile::parse(&[0x30, 0x82, 1, 0]).err().unwrap().to_string();
        assert!(binary.contains("openssl x509 -inform der"), "{binary}");
    }

    proptest! {
        // Promise: noise-ca
        #[test]
        fn random_input_never_panics(text in "(-----|BEGIN |END |CERTIFICATE|PRIVATE KEY|MII|\\n|\\\\n|\\PC){0,40}") {
            let _ = PemFile::parse(text.as_bytes()).and_then(|file| file.with_key(&file));
        }
    }
}
