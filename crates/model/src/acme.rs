//! State of the TLS certificates that the swarm orders for route hosts from a public CA (ACME, RFC 8555).

use crate::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// The configuration of the ACME server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcmePolicy {
    /// The ACME directory URL.
    pub directory: String,
    /// The contact email address for the ACME account.
    pub email: Option<String>,
    /// The PEM root certificate that verifies the ACME server. `None` uses the managers' system trust store.
    pub root_pem: Option<String>,
}

/// The swarm's ACME account and pending certificate orders.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Acme {
    /// The account on the ACME server.
    pub account: Option<AcmeAccount>,
    /// Pending orders by host. A host whose certificate does not need renewal has no entry.
    pub orders: BTreeMap<String, CertificateOrder>,
    /// The records that may exist at the DNS provider. The leader adds an entry before it creates the DNS record, and
    /// removes the entry only after it has deleted the DNS record. A new leader can therefore finish the cleanup.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub dns_records: Vec<ChallengeRecord>,
}

/// An ACME account. `Debug` omits its key.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcmeAccount {
    /// The URL of the directory that the account belongs to.
    pub directory: String,
    /// The account credentials, as serialized by the ACME library.
    pub credentials: String,
}

/// The progress of obtaining a certificate for one host.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CertificateOrder {
    /// The order that is in progress on the ACME server.
    pub open: Option<OpenOrder>,
    /// The number of consecutive failures.
    pub failures: u32,
    /// The error message of the last failure.
    pub error: String,
    /// The time of the next attempt.
    pub try_at: Timestamp,
    /// Whether the order is waiting for a rate limit of the ACME server. A user cannot shorten this wait.
    pub is_limited: bool,
    /// Consecutive attempts that the server postponed with `Retry-After`. They do not count as failures.
    #[serde(skip_serializing_if = "crate::meta::is_default")]
    pub postponements: u32,
    /// The expiry of the host's current certificate, as of the last failed attempt. `None` if the host has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<Timestamp>,
}

/// An order in progress on the ACME server. `Debug` omits its key.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenOrder {
    /// The order URL.
    pub url: String,
    /// The certificate's private key, in PEM.
    pub key_pem: String,
    /// Challenge responses, keyed by token for HTTP-01 and by `HOST:443` for TLS-ALPN-01.
    pub answers: BTreeMap<String, String>,
    /// The TXT record, if the order uses a DNS-01 challenge.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dns_record: Option<ChallengeRecord>,
}

/// The TXT record of a DNS-01 challenge. Its names are lowercase and have no trailing dot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChallengeRecord {
    /// The domain that the challenge validates, without `*.`.
    pub domain: String,
    /// The record's name, normally `_acme-challenge.DOMAIN`. If that name is a CNAME, this is the CNAME's target.
    pub name: String,
    /// The zone that contains the name.
    pub zone: String,
    /// The key authorization (RFC 8555, 8.1).
    pub key_authorization: String,
    /// The record's text, which is a digest of the key authorization.
    pub value: String,
    /// When the order was opened.
    pub created_at: Timestamp,
}

// === impl Acme ===

impl Acme {
    /// Returns true if no certificate was ever ordered.
    pub(crate) fn is_none(&self) -> bool {
        *self == Acme::default()
    }

    /// Returns the challenge responses of all open orders.
    pub fn challenge_responses(&self) -> impl Iterator<Item = (&String, &String)> {
        self.orders.values().filter_map(|order| order.open.as_ref()).flat_map(|open| &open.answers)
    }
}

impl fmt::Debug for AcmeAccount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AcmeAccount").field("directory", &self.directory).finish_non_exhaustive()
    }
}

impl fmt::Debug for OpenOrder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OpenOrder").field("url", &self.url).finish_non_exhaustive()
    }
}
