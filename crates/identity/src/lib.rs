//! Issuance and validation of node certificates.
//!
//! This crate contains:
//!
//! - the client and server of the `NodeCa` gRPC service, through which nodes obtain and renew certificates
//! - join token verification
//! - the client for external CAs
//! - root CA rotation
//! - the rollout of attestations, which prove that a manager approved a certificate
//! - the mapping from a certificate to its holder's current role
//!
//! This crate must never store or install a certificate; the `node` crate does that. The `ca` crate creates and parses
//! certificates, and the `rpc` crate defines the role that each call needs.

#![forbid(unsafe_code)]

mod admission;
pub mod attestation;
mod error;
pub mod https;
mod joining;
mod progress;
mod renewal;
pub mod root_rotation;
mod service;
mod signers;
#[cfg(test)]
mod testing;
mod tokens;
mod withdrawal;

pub use admission::{StoreAdmission, demoted_after, is_revoked};
pub use error::CertificateError;
pub use joining::{JoinCredentials, JoinResult, bootstrap_identity, generate_initial_root, join, withdraw};
pub use progress::RolloutProgress;
pub use renewal::{
    DesiredCertificate, RENEWAL_CHECK_INTERVAL, RenewalClient, RenewalReason, RenewalResult, RenewalSchedule,
};
pub use service::CaService;
pub use signers::{CertificateSigner, SignError};
