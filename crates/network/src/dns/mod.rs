//! The DNS server for service discovery on the swarm's networks.

mod hold;
mod raw;
mod resolvers;
mod response;
mod server;
mod zones;

pub use resolvers::Resolvers;
pub use response::{QueryOutcome, Transport, respond};
pub use server::DnsServer;
pub use zones::Zones;

use crate::DesiredNetworks;
use crate::desired::differences;
use model::NetworkId;
use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use zones::ZoneChanges;

/// The data that all DNS servers of a node share.
#[derive(Debug, Default)]
pub struct DnsState {
    desired: Mutex<Option<Arc<DesiredNetworks>>>,
    zones: RwLock<Zones>,
    held: hold::HeldClients,
    /// The clients that have custom DNS servers. If Swarmlite responds to such a client with SERVFAIL, the Docker
    /// engine sends the query to the client's custom servers.
    custom_dns_clients: RwLock<BTreeSet<(NetworkId, IpAddr)>>,
}

// === impl DnsState ===

impl DnsState {
    /// Updates the zones. The difference is computed without blocking queries.
    pub fn update(&self, desired: Arc<DesiredNetworks>) {
        let mut current = self.desired.lock();
        if current.as_ref().is_some_and(|current| Arc::ptr_eq(current, &desired)) {
            return;
        }
        let changes = ZoneChanges::between(current.as_deref(), &desired);
        self.zones.write().apply(&changes, &desired);
        *current = Some(desired);
    }

    /// Returns true if `desired` adds a virtual IP (VIP). The caller can then defer the update until the VIP's load
    /// balancing rules exist. Always returns false before the first update. That update must not be deferred, because
    /// running containers may already need the names.
    pub(crate) fn has_new_vips(&self, desired: &DesiredNetworks) -> bool {
        let Some(current) = self.desired.lock().clone() else { return false };
        differences(Some(&current.services), &desired.services).iter().any(|service| {
            let had = |at: &IpAddr| service.old.is_some_and(|old| old.addresses.contains(at));
            service.new.is_some_and(|new| !new.addresses.iter().all(had))
        })
    }

    /// Sets the clients that have custom DNS servers. Only those servers may resolve external names for these clients.
    pub(crate) fn set_custom_dns_clients(&self, containers: BTreeSet<(NetworkId, IpAddr)>) {
        *self.custom_dns_clients.write() = containers;
    }

    fn has_custom_dns(&self, network: &NetworkId, from: IpAddr) -> bool {
        let custom_dns_clients = self.custom_dns_clients.read();
        !custom_dns_clients.is_empty() && custom_dns_clients.contains(&(network.clone(), from))
    }

    /// Locks the zones for reading. Updates wait until the guard is dropped.
    pub fn zones(&self) -> RwLockReadGuard<'_, Zones> {
        self.zones.read()
    }
}
