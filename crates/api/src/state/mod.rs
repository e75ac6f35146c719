//! Access to the replicated state: reads, lookups, the change loop, rejections and the JSON cache.

pub(crate) mod change;
pub(crate) mod json_cache;
pub(crate) mod lookup;
pub(crate) mod rejection;
pub(crate) mod store_access;
