//! Finds the uplink (the host interface that leads to the other nodes), and detects a lost data path address.
//!
//! The data path address is where other nodes send overlay traffic. If this host has never had that address, it is
//! assumed to belong to a NAT router. If the host had the address earlier but no longer does, the address is lost,
//! which is an error.

use super::DataPath;
use crate::DesiredNetworks;
use crate::driver::DriverState;
use crate::fabric::{FabricError, Uplink};
use std::net::IpAddr;
use std::sync::Arc;

impl DataPath {
    /// Finds the uplink. In a swarm with other nodes, fails if the data path address is lost, for example while a VPN
    /// is down. Without this check, containers would start with no connectivity and with the MTU of the wrong
    /// interface.
    pub(super) async fn uplink(self: &Arc<Self>, desired: &DesiredNetworks) -> Result<Uplink, FabricError> {
        let (data_path, peer) = (desired.data_path, desired.peer_addresses().next());
        let uplink = self.fabric.uplink(data_path, peer).await?;
        let was_own = self.state.borrow().own_address == Some(data_path);
        if uplink.local != data_path && was_own && peer.is_some() {
            return Err(FabricError::new(
                format!("use {data_path} as the data path address"),
                "no interface of this host has that address any more: bring the interface up, restart the daemon if \
                 the host's address has changed, or join again with a valid `--data-path-addr`",
            ));
        }
        // Do not record a loopback address. It is never lost, and it varies among the nodes that share a host.
        if uplink.local == data_path && !was_own && !data_path.is_loopback() {
            self.record_own_address(data_path).await;
        }
        self.set_local_address(data_path, uplink.local);
        Ok(uplink)
    }

    async fn record_own_address(self: &Arc<Self>, address: IpAddr) {
        let _guard = self.state_lock.lock().await;
        let state = DriverState { own_address: Some(address), ..DriverState::clone(&self.state.borrow()) };
        if let Err(error) = self.persist(state, false).await {
            tracing::warn!(%error, "failed to save this node's data path address to disk; retrying later");
        }
    }

    /// Records the local address at which tunnel packets arrive, and warns if it is not the data path address.
    fn set_local_address(&self, data_path: IpAddr, local: IpAddr) {
        let local = (local != data_path).then_some(local);
        let before = std::mem::replace(&mut *self.local.lock(), local);
        if let Some(local) = local
            && before != Some(local)
        {
            tracing::warn!(
                "no interface of this host has the data path address {data_path}, so overlay traffic arrives only if a router forwards it to {local} (1:1 NAT); if the host's address has changed, restart the daemon"
            );
        }
    }
}
