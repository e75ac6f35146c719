//! Who gets which certificate, and what it is worth.
//!
//! **Owns** both ends of the `NodeCa` service (a joiner's and a member's request, and how a manager answers them), join tokens at a
//! manager's door, the way to authorities elsewhere, the change of the root, the managers' marks, and what the applied state says of
//! the holder of a certificate.
//!
//! **Must never** keep a certificate or act on it: that is its node's. How certificates are made and read is the `ca` crate's, and
//! which call needs which role stands in the `rpc` crate's table.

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

pub use admission::StoreAdmission;
pub use error::CertificateError;
pub use joining::{JoinCredentials, JoinResult, bootstrap_identity, generate_initial_root, join, withdraw};
pub use progress::RolloutProgress;
pub use renewal::{
    DesiredCertificate, RENEWAL_CHECK_INTERVAL, RenewalClient, RenewalReason, RenewalResult, RenewalSchedule,
};
pub use service::CaService;
pub use signers::{CertificateSigner, SignError};
