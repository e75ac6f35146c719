//! Containers whose questions wait: what they learn here is of no use before their virtual addresses lead somewhere.

use super::DnsState;
use model::NetworkId;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// Whoever asked has given up after twice as long.
const MAX_HOLD_TIME: Duration = Duration::from_secs(2);

/// Who has to wait, as networks with addresses on them.
pub(super) type HeldClients = watch::Sender<BTreeSet<(NetworkId, IpAddr)>>;

/// Has containers wait for answers until it is dropped.
pub(crate) struct HoldGuard {
    dns: Arc<DnsState>,
    clients: Vec<(NetworkId, IpAddr)>,
}

// === impl DnsState ===

impl DnsState {
    /// Answers these containers only after the result is dropped.
    pub(crate) fn hold(self: &Arc<DnsState>, clients: Vec<(NetworkId, IpAddr)>) -> HoldGuard {
        self.held.send_modify(|held| held.extend(clients.iter().cloned()));
        HoldGuard { dns: Arc::clone(self), clients }
    }

    /// Whether a container has to wait.
    pub(crate) fn is_held(&self, network: &NetworkId, from: IpAddr) -> bool {
        let held = self.held.borrow();
        !held.is_empty() && held.contains(&(network.clone(), from))
    }

    /// Waits as long as a container has to.
    pub(super) async fn wait_for_release(&self, network: &NetworkId, from: IpAddr) {
        let mut changes = self.held.subscribe();
        let client = (network.clone(), from);
        // An answer that may be too early is better than none.
        let _ = timeout(MAX_HOLD_TIME, changes.wait_for(|held| !held.contains(&client))).await;
    }
}

impl Drop for HoldGuard {
    fn drop(&mut self) {
        self.dns.held.send_modify(|held| held.retain(|client| !self.clients.contains(client)));
    }
}
