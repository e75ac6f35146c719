//! Starts and stops the DNS server of each overlay network on this node.

use crate::dns::{DnsServer, DnsState, Resolvers};
use crate::fabric::{Fabric, FabricError};
use crate::overlay::{OverlayChange, OverlayStep, Overlays};
use model::{NetworkId, Vni};
use seams::{Rand, Tasks};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// One DNS server for each network, listening on all its gateway addresses.
pub(super) struct NetworkDnsServers {
    dns: Arc<DnsState>,
    resolvers: Arc<Resolvers>,
    rand: Arc<dyn Rand>,
    tasks: Tasks,
    running: BTreeMap<Vni, RunningServer>,
}

struct RunningServer {
    network: NetworkId,
    gateways: BTreeSet<IpAddr>,
    tasks: Tasks,
}

// === impl NetworkDnsServers ===

impl NetworkDnsServers {
    pub(super) fn new(
        dns: Arc<DnsState>,
        resolvers: Arc<Resolvers>,
        rand: Arc<dyn Rand>,
        tasks: Tasks,
    ) -> NetworkDnsServers {
        NetworkDnsServers { dns, resolvers, rand, tasks, running: BTreeMap::new() }
    }

    /// Stops a network's server if `steps` may remove or replace the network's namespace.
    pub(super) async fn stop_affected(&mut self, steps: &[OverlayStep]) {
        let replaces_namespace =
            |step: &&OverlayStep| matches!(step.change, OverlayChange::Remove | OverlayChange::ConfigureBridge(_));
        for step in steps.iter().filter(replaces_namespace) {
            self.stop(step.network).await;
        }
    }

    /// Runs a server on each network that has a bridge and a known ID.
    pub(super) async fn serve(
        &mut self,
        fabric: &dyn Fabric,
        overlays: &Overlays,
        ids: &BTreeMap<Vni, NetworkId>,
    ) -> Result<(), FabricError> {
        let mut outcome = Ok(());
        for (vni, network) in ids {
            let Some(bridge) = overlays.get(vni).and_then(|overlay| overlay.bridge.as_ref()) else { continue };
            let gateways = bridge.addresses.iter().map(|address| address.addr()).collect::<BTreeSet<_>>();
            if self.running.get(vni).is_some_and(|here| here.network == *network && here.gateways == gateways) {
                continue;
            }
            self.stop(*vni).await;
            outcome = outcome.and(self.start(fabric, *vni, network.clone(), gateways).await);
        }
        outcome
    }

    async fn start(
        &mut self,
        fabric: &dyn Fabric,
        vni: Vni,
        network: NetworkId,
        gateways: BTreeSet<IpAddr>,
    ) -> Result<(), FabricError> {
        let mut opened = Vec::new();
        for gateway in &gateways {
            opened.push(fabric.open_dns_sockets(vni, *gateway).await?);
        }
        let tasks = self.tasks.child();
        for sockets in opened {
            let (dns, resolvers, rand) = (self.dns.clone(), self.resolvers.clone(), self.rand.clone());
            DnsServer::start(network.clone(), dns, resolvers, rand, sockets, &tasks);
        }
        self.running.insert(vni, RunningServer { network, gateways, tasks });
        Ok(())
    }

    async fn stop(&mut self, network: Vni) {
        if let Some(running) = self.running.remove(&network)
            && !running.tasks.shutdown(SHUTDOWN_TIMEOUT).await
        {
            tracing::warn!(%network, "timed out stopping the DNS server of the network with VXLAN ID {network}");
        }
    }
}
