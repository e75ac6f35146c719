//! Records on which host a data directory has been. A directory that appears at another address has either moved or
//! been cloned. It has been cloned if its original is still running.

use crate::addr::{self, Interfaces};
use model::Timestamp;
use serde::{Deserialize, Serialize};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

/// A move is final after this time, so that an old machine that is switched on by mistake cannot take the node back.
const PROBATION: Duration = Duration::from_hours(24);

/// The history of a node's hosts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct HostRecord {
    /// The address that identifies the host. Behind NAT, it is not the advertised one.
    pub(crate) addr: Option<IpAddr>,
    /// The number of final moves.
    pub(crate) generation: u32,
    /// The move that is not final yet.
    pub(crate) moved: Option<Move>,
    /// The advertised addresses before the last final move.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) retired: Option<[SocketAddr; 2]>,
}

/// A change of the host's address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Move {
    pub(crate) at: Timestamp,
    /// The previous host's identifying address.
    from: IpAddr,
    /// The addresses at which the original of a manager may answer: those before the first and the last move.
    pub(crate) advertised: [SocketAddr; 2],
}

impl Move {
    pub(crate) fn is_on_probation(&self, now: Timestamp) -> bool {
        now.since(self.at) < PROBATION
    }
}

impl HostRecord {
    /// Returns the address that identifies this host now, if it has any.
    pub(crate) fn current_addr(&self, advertised: IpAddr, interfaces: &dyn Interfaces) -> Option<IpAddr> {
        let all = interfaces.addresses();
        let known = [self.moved.map(|moved| moved.from), self.addr, Some(advertised)];
        let known = known.into_iter().flatten().find(|known| all.iter().any(|(_, ip)| ip == known));
        let own = all.iter().filter(|(name, ip)| !ip.is_loopback() && !addr::is_container_interface(name));
        known.or_else(|| own.map(|(_, ip)| *ip).min())
    }

    /// Records the current host. `advertised` holds the node's previous and its current advertised address.
    pub(crate) fn observe(&mut self, advertised: [SocketAddr; 2], interfaces: &dyn Interfaces, now: Timestamp) {
        let Some(current) = self.current_addr(advertised[1].ip(), interfaces) else { return };
        // Releases up to 0.4.0 recorded no host.
        let replaced = (advertised[0] != advertised[1]).then_some(advertised[0].ip());
        let Some(from) = self.addr.replace(current).or(replaced).filter(|before| *before != current) else { return };
        self.moved = match self.moved {
            Some(earlier) if earlier.from == current => None,
            earlier => {
                // A clone must rank below its original even if its clock is behind.
                let at = earlier.map_or(now, |earlier| now.max(earlier.at.plus(Duration::from_secs(1))));
                let first = earlier.map_or(advertised[0], |earlier| earlier.advertised[0]);
                Some(Move { at, from, advertised: [first, advertised[0]] })
            }
        };
    }

    /// Makes the last move final.
    pub(crate) fn settle(&mut self) {
        self.generation = self.generation.saturating_add(1);
        self.retired = self.moved.take().map(|moved| moved.advertised);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Host(&'static str);

    impl Interfaces for Host {
        fn addresses(&self) -> Vec<(String, IpAddr)> {
            [("lo", "127.0.0.1"), ("docker0", "172.17.0.1"), ("eth0", self.0)]
                .map(|(name, ip)| (name.into(), ip.parse().unwrap()))
                .into()
        }
    }

    #[test]
    fn move_behind_nat_is_noticed_and_a_return_undoes_it() {
        let mut record = HostRecord::default();
        let mut moved_at = |host, now| {
            record.observe(["203.0.113.1:2377".parse().unwrap(); 2], &Host(host), Timestamp(now));
            record.moved.map(|moved| moved.at)
        };
        assert_eq!(moved_at("192.0.2.1", 1), None);
        assert_eq!(moved_at("192.0.2.2", 2), Some(Timestamp(2)));
        assert_eq!(moved_at("192.0.2.2", 3), Some(Timestamp(2)));
        assert_eq!(moved_at("192.0.2.1", 4), None);
        assert!(moved_at("192.0.2.2", 9) < moved_at("192.0.2.3", 5), "a clone's clock may be behind");
    }
}
