//! Delays a new container's DNS queries until its load balancing rules are installed. Service names resolve to virtual
//! IPs (VIPs), which are unreachable without those rules.

use super::DnsState;
use model::NetworkId;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// The longest time that a query is held: about half of a client's timeout.
const MAX_HOLD_TIME: Duration = Duration::from_secs(2);

/// The network and address of each client whose queries are held.
pub(super) type HeldClients = watch::Sender<BTreeSet<(NetworkId, IpAddr)>>;

/// Holds the queries of its clients until dropped.
pub(crate) struct HoldGuard {
    dns: Arc<DnsState>,
    clients: Vec<(NetworkId, IpAddr)>,
}

// === impl DnsState ===

impl DnsState {
    /// Holds the queries of these clients until the guard is dropped.
    pub(crate) fn hold(self: &Arc<DnsState>, clients: Vec<(NetworkId, IpAddr)>) -> HoldGuard {
        self.held.send_modify(|held| held.extend(clients.iter().cloned()));
        HoldGuard { dns: Arc::clone(self), clients }
    }

    /// Returns true if the client's queries are held.
    pub(crate) fn is_held(&self, network: &NetworkId, from: IpAddr) -> bool {
        let held = self.held.borrow();
        !held.is_empty() && held.contains(&(network.clone(), from))
    }

    /// Waits until the client is released or the hold times out.
    pub(super) async fn wait_for_release(&self, network: &NetworkId, from: IpAddr) {
        let mut changes = self.held.subscribe();
        let client = (network.clone(), from);
        // After the timeout, respond anyway: a VIP that is not reachable yet is better than a failed lookup.
        let _ = timeout(MAX_HOLD_TIME, changes.wait_for(|held| !held.contains(&client))).await;
    }
}

impl Drop for HoldGuard {
    fn drop(&mut self) {
        self.dns.held.send_modify(|held| held.retain(|client| !self.clients.contains(client)));
    }
}
