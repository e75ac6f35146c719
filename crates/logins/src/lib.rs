//! The registry credentials that `docker login` stored, for the CLI and the engine.
//!
//! **Must never** put a credential into an error.

#![forbid(unsafe_code)]

mod logins;

pub use logins::{LoginError, config_path, header, header_from_variable, is_login, password_of, registry_of};
