//! The cluster's certificate authority and the certificates that identify nodes.
//!
//! **Owns** the root CA, join tokens, node certificates (subject, names, validity), a node's identity files, the
//! parsing of peer certificates, and the TLS configurations built from them.
//!
//! **Must never** trust an unverified claim. The crate uses a certificate signing request only to obtain the public
//! key. It trusts a peer's certificate only after verifying the chain. It opens no connections. The `rpc` crate decides
//! which request needs which role, and the `identity` crate decides which node gets a certificate.
//!
//! Constants match SwarmKit's (`ca/certificates.go`, `ca/config.go`) unless noted otherwise. Keys come from *ring*.
//! Serial numbers, token secrets and renewal times come from the injected random number generator, [`seams::Rand`].
//! These values can appear in the trace of a simulation test, and traces must be reproducible.

#![forbid(unsafe_code)]

mod api_tls;
mod attestation;
mod authority;
mod csr;
mod encoding;
mod external;
mod identity;
mod peer;
mod pem_file;
mod root;
mod rotation;
mod serial;
mod times;
mod tls;
mod token;
mod token_limiter;
mod web;

pub use api_tls::{
    ApiAccess, ApiCertificate, InvalidApiCertificate, VIEWER_OU, api_server_config, ca_certificate_problem,
    dashboard_server_config, parse_api_certificate, server_certificate_problem,
};
pub use attestation::{IssuanceClaim, generate_attestation_key};
pub use authority::{CertificateGrant, InvalidRoot, IssueError, LocalCa, NODE_CERT_EXPIRY_MIN, generate_root};
pub use csr::{Csr, InvalidCsr, KeyError, NodeKey};
pub use external::{ExternalCaError, ExternalSigner, Signer, SigningRequest, external_client_config};
pub use identity::{Identity, IdentityError, KEY_FILE, NEXT_FILE, NODE_CERT_FILE, ROOT_CERT_FILE};
pub use peer::{InvalidPeer, MANAGER_OU, Peer, WORKER_OU, expires_at, role_ou};
pub use pem_file::{InvalidPemFile, PemFile};
pub use root::{RootDescription, describe_root};
pub use rotation::{
    RejectedRoot, cross_sign, cross_sign_request, parse_cross_sign_response, validate_root, validate_root_certificate,
};
pub use times::{expiry_error, format_utc, time_error, validity_error};
pub use tls::{
    ExpectedServer, TlsError, anonymous_client_config, client_config, manager_client_config, manager_server_name,
    server_config, still_trusts, unverified_client_config, unverified_web_config,
};
pub use token::{
    InvalidToken, JoinGrant, JoinToken, RootMismatch, TokenRejection, admit, admitted_role, generate_join_tokens,
    node_id_from_secret, token_digest,
};
pub use token_limiter::{JoinTokenLimiter, TooManyInvalidTokens};
pub use web::{
    ACME_PORT_SUFFIX, ACME_PROTOCOL, InvalidWebCertificate, WebCertificate, WebServerConfigs, challenge_certificate,
    generate_web_key, self_signed, web_client_config, web_csr,
};
