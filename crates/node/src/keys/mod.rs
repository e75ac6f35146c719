//! Reports to the leader which gossip and tunnel keys this node has.

pub(crate) mod gossip_keys;
pub(crate) mod tunnel_keys;
