//! Reports to the leader which gossip keys and tunnel keys (those of encrypted networks) this node has.

pub(crate) mod gossip_keys;
pub(crate) mod tunnel_keys;
