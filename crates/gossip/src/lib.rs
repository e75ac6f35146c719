//! Gossip: spreads node liveness and metadata to all nodes within a second or two.
//!
//! **Owns** chitchat and the transport below it. Every datagram is encrypted with a cluster key, fragmented to fit a
//! packet, checked for replay, rate-limited by source, and dropped if its sender is not a member.
//!
//! **Must never** make decisions. A shared key proves that *some* member sent a message, not which one, so gossip
//! provides only hints. The leader combines them with session heartbeats, and the Raft log is authoritative.
//!
//! All timing uses `tokio::time`, except the replay window, which must be comparable between hosts and uses
//! [`seams::Clock`].

#![forbid(unsafe_code)]

mod config;
mod counters;
mod fast_heartbeat;
mod frame;
#[doc(hidden)]
pub mod fuzzing;
mod gossip;
mod limiter;
mod member_limit;
mod probe;
mod reassembly;
mod replay;
mod transport;

pub use config::{
    GossipConfig, GossipError, GossipTimings, METADATA_ENTRIES_MAX, METADATA_KEY_BYTES_MAX, METADATA_VALUE_BYTES_MAX,
    MetadataError, NodeMetadata, metadata_key,
};
pub use counters::{GossipCounters, KeyUsage};
pub use gossip::Gossip;
pub use probe::probe;
