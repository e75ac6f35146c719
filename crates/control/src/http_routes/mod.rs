//! The HTTP routes and auth services that follow from the labels of all services.

pub mod authenticators;
pub(crate) mod forward_auth;
pub mod route_settings;
pub mod routing;
