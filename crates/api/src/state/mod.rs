//! Gives API handlers access to the swarm's replicated state. The submodules read the state, propose changes and cache
//! serialized objects.

mod backup_search;
pub(crate) mod change;
pub(crate) mod client;
pub(crate) mod compute;
pub(crate) mod data_search;
pub(crate) mod json_cache;
pub(crate) mod node_calls;
pub(crate) mod repository;
pub(crate) mod store_access;
