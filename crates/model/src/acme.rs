//! Certificates for the hosts of routes, which the swarm orders by itself from an authority that browsers trust (ACME, RFC 8555).

use crate::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// Where certificates are ordered.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcmePolicy {
    /// The address of the authority's directory.
    pub directory: String,
    /// Whom it writes to when something is wrong with a certificate.
    pub email: Option<String>,
    /// What vouches for the directory itself, in PEM; `None` for the authorities that the managers' machines trust.
    pub root_pem: Option<String>,
}

/// How far the swarm is with its certificates.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Acme {
    /// Its account at the authority.
    pub account: Option<AcmeAccount>,
    /// What is ordered, by host. A host that has a certificate, and needs no other yet, is not here.
    pub orders: BTreeMap<String, CertificateOrder>,
}

/// An account at an authority. Its key is never shown by `Debug`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcmeAccount {
    /// The directory that it is of.
    pub directory: String,
    /// What proves that it is ours, as the library writes it.
    pub credentials: String,
}

/// A certificate that a host is to get.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CertificateOrder {
    /// The order that is open.
    pub open: Option<OpenOrder>,
    /// How often it has failed in a row.
    pub failures: u32,
    /// What the authority said to the last failure.
    pub error: String,
    /// When it is tried again.
    pub try_at: Timestamp,
    /// The authority has set a limit that it waits for: nobody's wish shortens that.
    pub is_limited: bool,
    /// Consecutive attempts that the server postponed with `Retry-After`. They do not count as failures.
    #[serde(skip_serializing_if = "crate::meta::is_default")]
    pub postponements: u32,
    /// The expiry of the host's current certificate, as of the last failed attempt. `None` if the host has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<Timestamp>,
}

/// An order at the authority. Its key is never shown by `Debug`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenOrder {
    /// Its address.
    pub url: String,
    /// The key of the certificate, in PEM.
    pub key_pem: String,
    /// What the authority wants to hear at the host: by the last part of the path that it asks for, or, where it looks at port 443, by the
    /// host's name with `:443`.
    pub answers: BTreeMap<String, String>,
}

// === impl Acme ===

impl Acme {
    /// Nothing was ever ordered.
    pub(crate) fn is_none(&self) -> bool {
        *self == Acme::default()
    }

    /// What the authority wants to hear, of all orders.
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
