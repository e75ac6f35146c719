//! The listening TCP ports of a task's container, which are used to choose the default port of its HTTP routes.

use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// The listening TCP ports of a running container, as its agent last saw them.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Listeners {
    /// Ports that other hosts can connect to.
    pub ports: BTreeSet<u16>,
    /// Ports that are bound to a loopback address.
    pub loopback_ports: BTreeSet<u16>,
    /// The TCP port that the image exposes, if it exposes exactly one.
    pub exposed_port: Option<u16>,
}

impl Listeners {
    /// The maximum size of `ports`, and of `loopback_ports`. The lowest port numbers are kept.
    pub const PORTS_MAX: usize = 32;
    /// The preferred container port if a route sets no port and its service publishes none.
    pub const HTTP_PORT: u16 = 80;

    /// Drops the ports beyond [`Listeners::PORTS_MAX`].
    pub fn truncate(&mut self) {
        for ports in [&mut self.ports, &mut self.loopback_ports] {
            if let Some(first_dropped) = ports.iter().nth(Self::PORTS_MAX).copied() {
                ports.split_off(&first_dropped);
            }
        }
    }

    /// Returns true if the container is known not to accept connections on the port.
    pub fn lacks(&self, port: u16) -> bool {
        let may_be_truncated = self.ports.len() >= Self::PORTS_MAX && self.ports.last() < Some(&port);
        !self.ports.contains(&port) && !may_be_truncated
    }

    /// Returns true if the container accepts the requests of a route with this port, or without one.
    pub fn serves(&self, port: Option<u16>) -> bool {
        port.map_or_else(|| self.default_route_port().is_some(), |port| !self.lacks(port))
    }

    /// Returns the container port to use if a route sets no port and its service publishes none. This is 80 if the
    /// container listens on it, and otherwise the image's only exposed port. Returns `None` if the container listens on
    /// neither.
    pub fn default_route_port(&self) -> Option<u16> {
        [Self::HTTP_PORT].into_iter().chain(self.exposed_port).find(|port| !self.lacks(*port))
    }
}

/// Returns the most common of the tasks' default route ports, or 80 if there are none. During an update, the old and
/// new tasks may listen on different ports.
pub fn most_common_route_port(ports: impl IntoIterator<Item = u16>) -> u16 {
    let mut counts = BTreeMap::<u16, usize>::new();
    ports.into_iter().for_each(|port| *counts.entry(port).or_default() += 1);
    counts.into_iter().min_by_key(|(_, count)| Reverse(*count)).map_or(Listeners::HTTP_PORT, |(port, _)| port)
}

#[cfg(test)]
mod tests {
    use super::*;

    // Promise: route-default-port
    #[test]
    fn exposed_port_is_used_only_if_80_is_closed() {
        for (ports, exposed_port, expected) in [
            (&[80, 3000][..], Some(3000), Some(80)),
            (&[3000, 9090], Some(3000), Some(3000)),
            (&[3000], None, None),
            (&[], Some(3000), None),
        ] {
            let listeners = Listeners { ports: ports.iter().copied().collect(), exposed_port, ..Listeners::default() };
            assert_eq!(listeners.default_route_port(), expected, "{listeners:?}");
        }
        assert_eq!([vec![], vec![80, 3000, 3000]].map(most_common_route_port), [80, 3000]);
    }

    #[test]
    fn truncated_ports_do_not_count_as_closed() {
        let mut listeners = Listeners { ports: (1000..2000).collect(), ..Listeners::default() };
        listeners.truncate();
        assert_eq!(listeners.ports.len(), Listeners::PORTS_MAX);
        assert_eq!([80, 1000, 1999].map(|port| listeners.lacks(port)), [true, false, false]);
    }
}
