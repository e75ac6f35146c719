//! Derives the swarm's HTTP routes and forward-auth services from the labels of all services.

pub mod authenticators;
pub mod forward_auth;
pub mod route_settings;
pub mod route_warnings;
pub mod routing;
pub mod traefik_labels;
pub mod traefik_names;
