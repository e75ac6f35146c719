//! The name server of the swarm's networks: who answers to which name, the messages, and the loops over sockets.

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

/// The names that all name servers of a node answer from.
#[derive(Debug, Default)]
pub struct DnsState {
    desired: Mutex<Option<Arc<DesiredNetworks>>>,
    zones: RwLock<Zones>,
    held: hold::HeldClients,
    /// Who has name servers that are asked where these fail.
    custom_dns_clients: RwLock<BTreeSet<(NetworkId, IpAddr)>>,
}

// === impl DnsState ===

impl DnsState {
    /// Answers follow from this from now on. What differs from the last time is found without holding up questions.
    pub fn update(&self, desired: Arc<DesiredNetworks>) {
        let mut current = self.desired.lock();
        if current.as_ref().is_some_and(|current| Arc::ptr_eq(current, &desired)) {
            return;
        }
        let changes = ZoneChanges::between(current.as_deref(), &desired);
        self.zones.write().apply(&changes, &desired);
        *current = Some(desired);
    }

    /// Whether a service among these has virtual addresses that are new. At first none are: there may be containers that use them.
    pub(crate) fn has_new_vips(&self, desired: &DesiredNetworks) -> bool {
        let Some(current) = self.desired.lock().clone() else { return false };
        differences(Some(&current.services), &desired.services).iter().any(|service| {
            let had = |at: &IpAddr| service.old.is_some_and(|old| old.addresses.contains(at));
            service.new.is_some_and(|new| !new.addresses.iter().all(had))
        })
    }

    /// Leaves names from outside to the name servers that these containers have of their own, and to no others.
    pub(crate) fn set_custom_dns_clients(&self, containers: BTreeSet<(NetworkId, IpAddr)>) {
        *self.custom_dns_clients.write() = containers;
    }

    fn has_custom_dns(&self, network: &NetworkId, from: IpAddr) -> bool {
        let custom_dns_clients = self.custom_dns_clients.read();
        !custom_dns_clients.is_empty() && custom_dns_clients.contains(&(network.clone(), from))
    }

    /// The names as they are now. Nothing changes while they are held.
    pub fn zones(&self) -> RwLockReadGuard<'_, Zones> {
        self.zones.read()
    }
}
