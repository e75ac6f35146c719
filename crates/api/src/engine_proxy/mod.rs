//! The proxy to the local engine, and the container endpoints that combine its responses with the swarm's state.

pub(crate) mod archive;
pub(crate) mod attachable;
mod compose_view;
pub(crate) mod containers;
pub(crate) mod engine_info;
pub(crate) mod exec;
pub(crate) mod hang;
pub(crate) mod one_off;
pub(crate) mod port_forward;
pub(crate) mod proxy;
pub(crate) mod secret_variables;
pub(crate) mod stats;
pub(crate) mod volumes;
