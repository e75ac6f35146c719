//! Parses the proxy's TLS certificates and selects the certificate for a host name.

use crate::config::Pem;
use ca::WebCertificate;
use ring::digest;
use rustls::sign::CertifiedKey;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Certificates indexed by host name.
#[derive(Default)]
pub(crate) struct Certificates {
    /// For each host, the certificate with the latest expiry.
    by_host: BTreeMap<String, WebCertificate>,
    /// All parsed certificates, keyed by the digest of their PEM text. `None` for invalid ones.
    by_digest: BTreeMap<Vec<u8>, Option<WebCertificate>>,
}

// === impl Certificates ===

impl Certificates {
    /// Builds the index, parsing only the certificates that `previous` does not contain.
    pub(crate) fn update(previous: &Certificates, all: &[Pem]) -> Certificates {
        let one = |pem: &Pem| {
            let digest = digest::digest(&digest::SHA256, pem.0.as_bytes()).as_ref().to_vec();
            let cached = previous.by_digest.get(&digest).cloned();
            (digest, cached.unwrap_or_else(|| parse_certificate(pem)))
        };
        let read: BTreeMap<_, _> = all.iter().map(one).collect();
        let mut by_host: BTreeMap<String, WebCertificate> = BTreeMap::new();
        for certificate in read.values().flatten() {
            for name in &certificate.names {
                let is_longer = |old: &WebCertificate| certificate.validity.1 > old.validity.1;
                if by_host.get(name).is_none_or(is_longer) {
                    by_host.insert(name.clone(), certificate.clone());
                }
            }
        }
        Certificates { by_host, by_digest: read }
    }

    /// Returns the certificate and key for a host.
    pub(crate) fn find(&self, host: &str) -> Option<&Arc<CertifiedKey>> {
        self.latest_expiring(host).map(|certificate| &certificate.key)
    }

    /// Returns true if the host has a certificate that has not expired and is not from an ACME staging server.
    pub(crate) fn is_trusted(&self, host: &str, now: Duration) -> bool {
        self.latest_expiring(host).is_some_and(|certificate| !certificate.is_staging && certificate.validity.1 > now)
    }

    fn latest_expiring(&self, host: &str) -> Option<&WebCertificate> {
        let host = host.strip_suffix('.').unwrap_or(host).to_ascii_lowercase();
        let wildcard = host.split_once('.').and_then(|(_, rest)| self.by_host.get(&format!("*.{rest}")));
        self.by_host.get(&host).into_iter().chain(wildcard).max_by_key(|certificate| certificate.validity.1)
    }
}

fn parse_certificate(pem: &Pem) -> Option<WebCertificate> {
    let read = WebCertificate::parse(pem.0.as_bytes());
    read.inspect_err(|error| tracing::warn!(%error, "ignoring invalid certificate")).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use seams::real::OsRand;

    #[test]
    fn selects_matching_cert_with_latest_expiry() {
        let certificate = |name: &str, now: u64| Pem(ca::self_signed(name, Duration::from_secs(now), &OsRand).unwrap());
        let (old, new) = (certificate("a.org", 1_700_000_000), certificate("a.org", 1_800_000_000));
        let wildcard = certificate("*.b.org", 1_700_000_000);
        let all = Certificates::update(&Certificates::default(), &[new.clone(), old, wildcard.clone()]);
        for (host, expected) in
            [("A.org.", Some(&new)), ("x.b.org", Some(&wildcard)), ("b.org", None), ("x.y.b.org", None)]
        {
            let found = all.find(host);
            let expected = expected.and_then(parse_certificate);
            assert_eq!(found.map(|key| &key.cert), expected.as_ref().map(|expected| &expected.key.cert), "{host}");
        }
        let after = Certificates::update(&all, &[Pem("noise".into()), new]);
        let kept = all.find("a.org").zip(after.find("a.org"));
        assert!(
            kept.is_some_and(|(previous, after)| Arc::ptr_eq(previous, after)),
            "an unchanged certificate is not parsed again"
        );
        assert!(after.find("x.b.org").is_none());
    }
}
