//! Handlers of the swarm endpoints of the Docker Engine API.

pub(crate) mod cluster;
pub(crate) mod digests;
pub(crate) mod events;
pub(crate) mod image_lookup;
pub(crate) mod info;
pub(crate) mod lock;
pub(crate) mod logs;
pub(crate) mod networks;
mod node_data;
pub(crate) mod nodes;
pub(crate) mod secrets;
pub(crate) mod service_update;
pub(crate) mod services;
pub(crate) mod swarm_ca;
pub(crate) mod system;
pub(crate) mod tasks;
mod versions;
