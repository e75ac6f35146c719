//! The pool IDs that the engine uses to request addresses.

use ipnet::IpNet;
use model::NetworkId;
use std::fmt;
use std::str::FromStr;

/// A subnet and its network. The subnet alone is ambiguous, because a removed network can linger in the engine while a
/// new one reuses its subnet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pool {
    /// The subnet.
    pub subnet: IpNet,
    /// The swarm network. `None` for pools that an earlier release created.
    pub network: Option<NetworkId>,
}

/// An error from parsing a [`Pool`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid IPAM pool ID: expected SUBNET or SUBNET@NETWORK")]
pub struct InvalidPool;

// === impl Pool ===

impl From<IpNet> for Pool {
    fn from(subnet: IpNet) -> Pool {
        Pool { subnet, network: None }
    }
}

impl fmt::Display for Pool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.network {
            Some(network) => write!(f, "{}@{network}", self.subnet),
            None => write!(f, "{}", self.subnet),
        }
    }
}

impl FromStr for Pool {
    type Err = InvalidPool;

    fn from_str(text: &str) -> Result<Pool, InvalidPool> {
        let (subnet, network) = match text.split_once('@') {
            Some((subnet, network)) => (subnet, Some(network.parse().map_err(|_| InvalidPool)?)),
            None => (text, None),
        };
        Ok(Pool { subnet: subnet.parse().map_err(|_| InvalidPool)?, network })
    }
}
