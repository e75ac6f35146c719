//! Reports to the leader which gossip keys and tunnel keys this node has. Encrypted networks use the tunnel keys.

pub(crate) mod gossip_keys;
pub(crate) mod tunnel_keys;
