//! A node's data directory: its layout, the membership file and encryption at rest.

pub(crate) mod disk_keys;
pub(crate) mod state;
