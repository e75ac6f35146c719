//! DNS servers inside containers, which respond in place of the engine's embedded resolver.
//!
//! A query that goes through the engine takes extra hops. Newer engines also forward it from outside the container,
//! which hides the client's address. So when these servers do not know a name, they bypass the engine and query the
//! node's resolvers directly. The exceptions are standalone containers and containers with custom DNS servers. Their
//! queries for unknown names go to the engine, which can resolve additional names for them.

use crate::DesiredNetworks;
use crate::balance::DnsRedirect;
use crate::dns::{DnsServer, DnsState, Resolvers};
use crate::driver::DriverState;
use crate::fabric::{DNS_PORT, DnsSockets, Fabric, FabricError};
use model::NetworkId;
use seams::{Env, Net, Tasks};
use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use tokio::sync::Mutex;

/// Runs one DNS server in each container's network namespace (its sandbox).
pub(super) struct ContainerDns {
    dns: Arc<DnsState>,
    /// The resolvers for external names.
    resolvers: Arc<Resolvers>,
    env: Env,
    tasks: Tasks,
    /// Whether each endpoint belongs to a task, by endpoint ID. The result is cached because computing it scans all of
    /// the network's endpoints.
    is_task_cache: parking_lot::Mutex<BTreeMap<String, bool>>,
    /// The running servers, by sandbox path.
    running: Mutex<BTreeMap<String, RunningServer>>,
}

/// The container whose queries a server handles.
#[derive(Debug, Clone, PartialEq, Eq)]
struct DnsClient {
    /// One of the container's networks and its address there. The server identifies the client by this pair. A query's
    /// source address cannot be used, because it is a loopback address.
    endpoint: (NetworkId, IpAddr),
    /// Whether unknown names go to the engine instead of the node's resolvers.
    forwards_to_engine: bool,
}

/// The server sockets in a container, and a [`Net`] in the container's namespace for queries to the engine.
type Opened = (DnsSockets, Arc<dyn Net>);

struct RunningServer {
    client: DnsClient,
    redirect: DnsRedirect,
    tasks: Tasks,
}

// === impl ContainerDns ===

impl ContainerDns {
    pub(super) fn new(dns: Arc<DnsState>, resolvers: Arc<Resolvers>, env: Env, tasks: Tasks) -> ContainerDns {
        ContainerDns { dns, resolvers, env, tasks, is_task_cache: Default::default(), running: Mutex::default() }
    }

    /// Starts the container's DNS server if needed, and returns the ports to which the container's queries must be
    /// redirected. Returns `None` if the sandbox does not exist, and `Some(None)` if the container runs without a
    /// server.
    pub(super) async fn redirect(
        &self,
        fabric: &dyn Fabric,
        sandbox: &str,
        desired: &DesiredNetworks,
        state: &DriverState,
    ) -> Option<Option<DnsRedirect>> {
        let client = self.client_of(sandbox, desired, state);
        let mut running = self.running.lock().await;
        if let Some(here) = running.get(sandbox).filter(|here| Some(&here.client) == client.as_ref()) {
            return Some(Some(here.redirect));
        }
        if let Some(before) = running.remove(sandbox) {
            before.tasks.stop();
        }
        let Some(client) = client else { return Some(None) };
        match self.start(fabric, sandbox, client).await {
            Ok(started) => {
                let started = started?;
                let redirect = started.redirect;
                running.insert(sandbox.to_owned(), started);
                Some(Some(redirect))
            }
            Err(error) => {
                tracing::debug!(%error, "a container resolves service names through Docker Engine's resolver instead");
                Some(None)
            }
        }
    }

    async fn start(
        &self,
        fabric: &dyn Fabric,
        sandbox: &str,
        client: DnsClient,
    ) -> Result<Option<RunningServer>, FabricError> {
        let Some((sockets, net)) = fabric.open_container_dns(sandbox).await? else { return Ok(None) };
        let failed =
            |error: io::Error| FabricError::new(format!("start the DNS server in container sandbox {sandbox}"), error);
        let udp = sockets.0.local_addr().map_err(failed)?.port();
        let tcp = sockets.1.local_addr().map_err(failed)?.port();
        let tasks = self.tasks.child();
        self.serve(&client, (sockets, net), &tasks);
        Ok(Some(RunningServer { client, redirect: DnsRedirect { udp, tcp }, tasks }))
    }

    /// Serves a container's DNS queries on sockets duplicated from another process. The queries are already redirected
    /// to those sockets.
    pub(super) fn serve_shared(&self, sandbox: &str, opened: Opened, desired: &DesiredNetworks, state: &DriverState) {
        if let Some(client) = self.client_of(sandbox, desired, state) {
            self.serve(&client, opened, &self.tasks);
        }
    }

    fn serve(&self, client: &DnsClient, (sockets, net): Opened, tasks: &Tasks) {
        let engine = (DnsRedirect::ENGINE, DNS_PORT).into();
        let resolvers = match client.forwards_to_engine {
            true => Arc::new(Resolvers::single(Env { net, ..self.env.clone() }, engine)),
            false => Arc::clone(&self.resolvers),
        };
        let (dns, rand) = (self.dns.clone(), self.env.rand.clone());
        DnsServer::start_in_container(client.endpoint.clone(), dns, resolvers, rand, sockets, tasks);
    }

    /// Identifies the container in a sandbox. Returns `None` if the container has no overlay network. The ingress
    /// network does not count.
    fn client_of(&self, sandbox: &str, desired: &DesiredNetworks, state: &DriverState) -> Option<DnsClient> {
        let mut is_task_cache = self.is_task_cache.lock();
        is_task_cache.retain(|id, _| state.endpoints.contains_key(id));
        let endpoints = state.endpoints.iter().filter(|(_, endpoint)| endpoint.sandbox.as_deref() == Some(sandbox));
        let with_network =
            endpoints.filter_map(|(id, endpoint)| Some((id, endpoint, state.networks.get(&endpoint.network)?)));
        let endpoints: Vec<_> = with_network.filter(|(.., network)| !network.ingress).collect();
        let task_endpoint = endpoints.iter().find(|(id, endpoint, network)| {
            let has = |address: &IpAddr| endpoint.addresses.iter().any(|a| a.addr() == *address);
            let is_match =
                || desired.endpoints_on(&network.id).any(|e| !e.is_standalone && e.addresses().iter().any(has));
            *is_task_cache.entry((*id).clone()).or_insert_with(is_match)
        });
        // Prefer an endpoint that the managers list as a task's. From its address, the server can find the task and
        // therefore the container's other networks.
        let (_, endpoint, network) = task_endpoint.or(endpoints.first())?;
        let at = (network.id.clone(), endpoint.addresses.first()?.addr());
        Some(DnsClient { endpoint: at, forwards_to_engine: task_endpoint.is_none() || endpoint.has_resolvers })
    }
}
