//! MAC addresses.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

/// The MAC address of a container or a bridge.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Mac(pub [u8; 6]);

/// An error from parsing a [`Mac`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{0}` is not a MAC address: use the form 02:42:0a:00:01:05")]
pub struct InvalidMac(String);

// === impl Mac ===

impl Mac {
    /// Derives a MAC address from IP addresses, so that nodes need not exchange MAC addresses. As in Docker, an IPv4
    /// address is used if there is one.
    pub fn derive(addresses: impl IntoIterator<Item = IpAddr>) -> Option<Mac> {
        let address = addresses.into_iter().min_by_key(IpAddr::is_ipv6)?;
        Some(match address {
            IpAddr::V4(v4) => {
                let [a, b, c, d] = v4.octets();
                Mac([0x02, 0x42, a, b, c, d])
            }
            IpAddr::V6(v6) => {
                let [.., a, b, c, d] = v6.octets();
                Mac([0x02, 0x43, a, b, c, d])
            }
        })
    }
}

impl fmt::Display for Mac {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [a, b, c, d, e, g] = self.0;
        write!(f, "{a:02x}:{b:02x}:{c:02x}:{d:02x}:{e:02x}:{g:02x}")
    }
}

impl fmt::Debug for Mac {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for Mac {
    type Err = InvalidMac;
    fn from_str(s: &str) -> Result<Mac, InvalidMac> {
        let invalid = || InvalidMac(s.chars().take(32).collect());
        let mut bytes = [0; 6];
        let mut parts = s.split(':');
        for byte in &mut bytes {
            let part = parts.next().filter(|part| part.len() == 2 && part.bytes().all(|b| b.is_ascii_hexdigit()));
            *byte = part.and_then(|part| u8::from_str_radix(part, 16).ok()).ok_or_else(invalid)?;
        }
        if parts.next().is_some() { Err(invalid()) } else { Ok(Mac(bytes)) }
    }
}

impl TryFrom<String> for Mac {
    type Error = InvalidMac;
    fn try_from(s: String) -> Result<Mac, InvalidMac> {
        s.parse()
    }
}

impl From<Mac> for String {
    fn from(mac: Mac) -> String {
        mac.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mac_is_derived_from_ip_address() {
        let (v4, v6): (IpAddr, IpAddr) = ("10.0.1.5".parse().unwrap(), "fd00::1:2".parse().unwrap());
        assert_eq!(Mac::derive([v6, v4]).unwrap().to_string(), "02:42:0a:00:01:05");
        assert_eq!(Mac::derive([v6]).unwrap().to_string(), "02:43:00:01:00:02");
        assert_eq!(Mac::derive([]), None);
    }

    #[test]
    fn mac_round_trips_through_text() {
        let mac: Mac = "02:42:0A:00:01:05".parse().unwrap();
        assert_eq!(mac.to_string(), "02:42:0a:00:01:05");
        for text in ["", "02:42", "02:42:0a:00:01:05:06", "02:42:0a:00:01:+5", "024:2:0a:00:01:05", "zz:42:0a:00:01:05"]
        {
            assert!(text.parse::<Mac>().is_err(), "{text}");
        }
    }
}
