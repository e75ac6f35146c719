//! The ports and routes that a new task must serve before it counts as running, and so before it replaces an old one.

use crate::Listeners;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

/// The lowest port that Linux assigns to a listener that asks for any port.
pub const FIRST_DYNAMIC_PORT: u16 = 32768;

/// The TCP ports that a task must open to other hosts.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PortCheck {
    /// The required ports. `None` stands for [`Listeners::default_route_port`].
    pub ports: BTreeSet<Option<u16>>,
    /// Whether some port is required, because other services connect to one that the swarm does not know.
    pub needs_any_port: bool,
    /// The ports that may open long before a required one: other required ports, and those that serve other purposes.
    pub other_ports: BTreeSet<u16>,
    /// The routes that must also answer, because the old version answered them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub routes: Vec<crate::RouteProbe>,
}

/// The reason why a task does not pass its [`PortCheck`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PortFault {
    /// No port is open.
    NoListener,
    /// This port is not open.
    Closed(u16),
    /// This port is bound to a loopback address.
    Loopback(u16),
    /// The task listens on another port instead.
    Elsewhere {
        /// The required port.
        port: u16,
        /// The open port.
        found: u16,
    },
}

impl PortCheck {
    /// Returns the fault of a task with these listeners, or `None` if it passes.
    pub fn fault(&self, listeners: &Listeners) -> Option<PortFault> {
        let Some(missing) = self.ports.iter().find(|port| !listeners.serves(**port)) else {
            let on_loopback = self.other_ports.intersection(&listeners.loopback_ports).next();
            return (self.needs_any_port && listeners.ports.is_empty())
                .then(|| on_loopback.map_or(PortFault::NoListener, |port| PortFault::Loopback(*port)));
        };
        let port = missing.or(listeners.exposed_port).unwrap_or(Listeners::HTTP_PORT);
        if listeners.loopback_ports.contains(&port) {
            return Some(PortFault::Loopback(port));
        }
        let default = listeners.default_route_port().filter(|_| self.ports.contains(&None));
        let mut open = listeners.ports.range(..FIRST_DYNAMIC_PORT).copied();
        let found = open.find(|open| default != Some(*open) && !self.other_ports.contains(open));
        Some(found.map_or(PortFault::Closed(port), |found| PortFault::Elsewhere { port, found }))
    }
}

impl PortFault {
    /// Returns how long the fault must last until it is a failure, or `None` if it may be a slow start. Entrypoints run
    /// temporary servers on loopback, and some applications open their ports one after another.
    pub fn patience(self) -> Option<Duration> {
        match self {
            PortFault::NoListener | PortFault::Closed(_) => None,
            PortFault::Loopback(_) => Some(Duration::from_secs(10)),
            PortFault::Elsewhere { .. } => Some(Duration::from_secs(30)),
        }
    }
}

impl fmt::Display for PortFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PortFault::NoListener => f.write_str("the task does not listen on any port, unlike the old version"),
            PortFault::Closed(port) => write!(f, "the task does not listen on port {port}"),
            PortFault::Loopback(port) => {
                write!(f, "port {port} is bound to localhost only; make the application listen on 0.0.0.0")
            }
            PortFault::Elsewhere { port, found } => write!(
                f,
                "the task does not listen on port {port}, but on {found}; correct the port in the application, or in \
                 the route or published port"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unexpected_listener_is_evidence_of_a_mistake() {
        let check = PortCheck { ports: [Some(8000)].into(), other_ports: [9100].into(), ..PortCheck::default() };
        let fault = |ports: &[u16], loopback: &[u16]| {
            let [ports, loopback_ports] = [ports, loopback].map(|ports| ports.iter().copied().collect());
            check.fault(&Listeners { ports, loopback_ports, exposed_port: None })
        };
        assert_eq!(fault(&[8000, 3000], &[]), None);
        assert_eq!(fault(&[9100, 41000], &[5432]), Some(PortFault::Closed(8000)));
        assert_eq!(fault(&[], &[8000]), Some(PortFault::Loopback(8000)));
        assert_eq!(fault(&[3000], &[]), Some(PortFault::Elsewhere { port: 8000, found: 3000 }));
    }
}
