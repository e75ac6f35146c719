//! Gives API handlers access to the swarm's replicated state. The submodules read the state, look up objects, propose
//! changes, convert errors and cache serialized objects.

pub(crate) mod change;
pub(crate) mod json_cache;
pub(crate) mod lookup;
pub(crate) mod rejection;
pub(crate) mod store_access;
