//! The TLS certificates of routes, including when to order or renew them and which routes depend on them.

pub mod acme_credentials;
pub mod acme_settings;
pub mod certificate_health;
pub mod certificate_use;
pub mod certificates;
pub mod renewal;
pub(crate) mod wildcard;
