//! A node's stored state: the data directory, the membership file, encryption at rest, and the store on top of Raft.

pub(crate) mod disk_keys;
pub(crate) mod host_record;
pub(crate) mod raft_store;
pub(crate) mod run_record;
pub(crate) mod state;
pub(crate) mod store_machine;
