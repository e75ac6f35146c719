//! Rotation of the shared keys for gossip and encrypted networks.

pub mod gossip_keys;
pub mod key_ring;
pub mod tunnel_keys;
