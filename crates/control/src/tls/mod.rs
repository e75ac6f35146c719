//! The ACME settings and the TLS certificates of routes, as far as changes to secrets and services depend on them.

pub mod acme_credentials;
pub mod acme_settings;
pub mod certificate_use;
pub mod wildcard;
