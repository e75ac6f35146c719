//! Updates the nftables rules of the host and of its containers.

use super::DataPath;
use crate::balance::{HostAddress, mesh_rules, tunnel_filter};
use crate::driver::{DriverError, DriverState};
use crate::fabric::FabricError;
use futures::future::join_all;
use model::EncryptionStage;
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of containers whose rules are updated concurrently. Each update runs an `nft` process.
const MAX_CONCURRENT_RULE_UPDATES: usize = 8;
/// The interval for polling the sandbox of a starting container.
const SANDBOX_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Returns the address of a container's host name, if the agent has chosen one.
fn host_address(state: &DriverState, sandbox: &str) -> Option<HostAddress> {
    let endpoints = || state.endpoints.values().filter(|endpoint| endpoint.sandbox.as_deref() == Some(sandbox));
    let address = endpoints().find_map(|endpoint| endpoint.host_address)?;
    let overlays = endpoints().filter(|endpoint| state.networks.get(&endpoint.network).is_some_and(|n| !n.ingress));
    let addresses = overlays.filter_map(|endpoint| Some(endpoint.ingress_container()?.address));
    let (own, others): (Vec<_>, Vec<_>) = addresses.partition(|other| *other == address);
    (!own.is_empty()).then_some(HostAddress { address, others: others.into_iter().collect(), forwards_udp: true })
}

impl DataPath {
    /// Updates the host's rules for published ports and tunnels. This completes a change of the encryption stage.
    pub(super) async fn publish(&self) -> Result<(), FabricError> {
        let _guard = self.publish_lock.lock().await;
        let Some(desired) = self.desired.borrow().clone() else { return Ok(()) };
        let state = Arc::clone(&self.state.borrow());
        let plugged = state.networks.values().map(|network| network.vni);
        let plugged = plugged.filter(|network| state.attached(*network).next().is_some());
        let (local, tunnel_stage) = (*self.local.lock(), *self.tunnel_stage.lock());
        let mut mesh = mesh_rules(&desired, state.host_ports());
        mesh.set_behind_nat(local.is_some());
        let mut filter = tunnel_filter(&desired, local.unwrap_or(desired.data_path), plugged);
        // The filter must not drop VXLAN packets before the tunnels have switched. If they have failed to, it does.
        filter.limit_encryption(tunnel_stage.unwrap_or(desired.encryption));
        self.fabric.publish((mesh, filter)).await?;
        let applied = *self.applied_encryption.borrow();
        let stage = match tunnel_stage {
            Some(stage) if stage == desired.encryption => stage,
            // The swarm must not start to encrypt while this node cannot decrypt. Later stages stay, because the filter
            // still enforces them.
            None if applied == EncryptionStage::Accepting && applied == desired.encryption => EncryptionStage::Off,
            _ => applied,
        };
        seams::send_if_changed(&self.applied_encryption, stage);
        Ok(())
    }

    /// Updates a container's VIP rules. Returns `false` if its sandbox does not exist.
    async fn update_vip_rules(&self, sandbox: &str) -> Result<bool, FabricError> {
        let Some(desired) = self.desired.borrow().clone() else { return Ok(true) };
        let state = Arc::clone(&self.state.borrow());
        let Some(names) = self.container_dns.redirect(&*self.fabric, sandbox, &desired, &state).await else {
            return Ok(false);
        };
        let rules = || {
            let (newest, state) = (self.desired.borrow().clone(), Arc::clone(&self.state.borrow()));
            let mut rules = self.vip_cache.rules_for(sandbox, newest.as_ref().unwrap_or(&desired), &state);
            rules.set_dns_redirect(names);
            rules.set_host_address(host_address(&state, sandbox));
            rules
        };
        self.fabric.set_vip_rules(sandbox, &rules).await
    }

    pub(super) async fn update_all_vip_rules(&self) -> Result<(), FabricError> {
        let state = Arc::clone(&self.state.borrow());
        let sandboxes: Vec<&str> = state.sandboxes().into_keys().collect();
        let mut outcome = Ok(());
        for batch in sandboxes.chunks(MAX_CONCURRENT_RULE_UPDATES) {
            for balanced in join_all(batch.iter().map(|sandbox| self.update_vip_rules(sandbox))).await {
                outcome = outcome.and(balanced.map(drop));
            }
        }
        outcome
    }

    /// Installs the VIP rules of a container that has joined. Older engines create the sandbox only after the `Join`
    /// response. In that case, a background task waits for the sandbox, and the container's DNS queries are held until
    /// the rules exist.
    pub(super) async fn set_up_vips(self: &Arc<Self>, endpoint: &str) -> Result<(), DriverError> {
        let state = Arc::clone(&self.state.borrow());
        let Some(endpoint) = state.endpoints.get(endpoint) else { return Ok(()) };
        let (Some(sandbox), Some(network)) = (endpoint.sandbox.clone(), state.networks.get(&endpoint.network)) else {
            return Ok(());
        };
        if network.ingress || self.update_vip_rules(&sandbox).await? {
            return Ok(());
        }
        let clients = endpoint.addresses.iter().map(|address| (network.id.clone(), address.addr()));
        let (hold, data_path) = (self.dns.hold(clients.collect()), Arc::clone(self));
        self.tasks.spawn("install VIP rules in a new container", async move {
            let _hold = hold;
            while data_path.state.borrow().sandboxes().contains_key(sandbox.as_str()) {
                match data_path.update_vip_rules(&sandbox).await {
                    Ok(false) => tokio::time::sleep(SANDBOX_POLL_INTERVAL).await,
                    Ok(true) => return,
                    Err(_) => return data_path.retry.notify_one(),
                }
            }
        });
        Ok(())
    }

    /// Removes a network's VIP rules from each container that has left the network since `before`. This is necessary
    /// because a container may keep running after it leaves.
    pub(super) fn remove_stale_vips(self: &Arc<Self>, before: &DriverState) {
        let now = Arc::clone(&self.state.borrow());
        let now = now.sandboxes();
        let has_left = |(sandbox, networks): (&str, _)| {
            let stays = now.get(sandbox).is_some_and(|now| now.is_superset(&networks));
            (!stays).then(|| sandbox.to_owned())
        };
        for sandbox in before.sandboxes().into_iter().filter_map(has_left) {
            let data_path = Arc::clone(self);
            self.tasks.spawn("remove VIP rules", async move {
                if let Err(error) = data_path.update_vip_rules(&sandbox).await {
                    tracing::debug!(%error, "failed to remove a container's VIP rules for a network that it left");
                }
            });
        }
    }
}
