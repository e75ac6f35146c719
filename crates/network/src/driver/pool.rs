//! A subnet as the engine names it when it asks for an address.

use ipnet::IpNet;
use model::NetworkId;
use std::fmt;
use std::str::FromStr;

/// A subnet, and whose it is: the engine has a network that was removed for a moment longer, when the next one may have its subnet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pool {
    /// All of its addresses.
    pub subnet: IpNet,
    /// Not known of networks that the engine has from an earlier release.
    pub network: Option<NetworkId>,
}

/// Text that is no pool of ours.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("neither a subnet nor one with a network")]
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
