//! The error type for certificate issuance and root CA rotation.

use ca::RejectedRoot;

/// An error from obtaining a certificate or rotating the root CA. The message is returned to the client.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CertificateError {
    /// The request is invalid. The message explains why and how to fix it.
    #[error("{0}")]
    Invalid(String),
    /// The request is valid but cannot be served now.
    #[error("{0}")]
    Unavailable(String),
    /// An unexpected failure.
    #[error("{0}")]
    Internal(String),
}

pub(crate) fn internal(e: impl std::fmt::Display) -> CertificateError {
    CertificateError::Internal(e.to_string())
}

impl From<RejectedRoot> for CertificateError {
    fn from(e: RejectedRoot) -> CertificateError {
        match e {
            RejectedRoot::Issue(_)
            | RejectedRoot::TrialKey(_)
            | RejectedRoot::TrialCsr(_)
            | RejectedRoot::TrialTls(_) => internal(e),
            e => CertificateError::Invalid(e.to_string()),
        }
    }
}
