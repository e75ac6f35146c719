//! The embedded engine's networks. They are only records, and carry no traffic unless a [`NetworkDriver`] is set.

use super::faults::EngineCall;
use super::{EmbeddedEngine, State};
use crate::{
    ContainerPhase, ContainerState, EngineError, NetworkEndpoint, NetworkMember, NetworkState, Networks, NewNetwork,
    Sockets,
};
use async_trait::async_trait;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of networks per engine.
pub const MAX_NETWORKS: usize = 10_000;
/// The networks that every engine has.
const PREDEFINED: [&str; 3] = ["bridge", "host", "none"];
/// Simulated latency of each call.
const LATENCY: Duration = Duration::from_millis(5);

/// The equivalent of a Docker network driver for the embedded engine.
#[async_trait]
pub trait NetworkDriver: Send + Sync + 'static {
    /// Called before a network is created. `id` is the engine's network ID.
    async fn create_network(&self, id: &str, network: &NewNetwork) -> Result<(), EngineError>;
    /// Called after a network is removed.
    async fn delete_network(&self, id: &str) -> Result<(), EngineError>;
    /// Called before a container starts, with (network ID, network, endpoint) for each of its user-defined networks.
    async fn attach(
        &self,
        container: &str,
        endpoints: &[(String, NewNetwork, NetworkEndpoint)],
    ) -> Result<(), EngineError>;
    /// Called once an attached container has started.
    fn started(&self, container: &str);
    /// Called before `attach`, for the container's earlier run, and if `attach` fails or the container fails to start.
    /// It is not called when a container exits, so the driver must detect exits itself.
    async fn detach(&self, container: &str);
}

/// The user-defined networks, by ID.
#[derive(Default)]
pub(crate) struct NetworkTable(BTreeMap<String, NewNetwork>);

// === impl NetworkTable ===

impl NetworkTable {
    /// Fails if the endpoint's network does not exist.
    pub(super) fn check(&self, endpoint: &NetworkEndpoint) -> Result<(), EngineError> {
        let name = endpoint.network.as_str();
        if PREDEFINED.contains(&name) || self.0.values().any(|network| network.name == name) {
            return Ok(());
        }
        Err(EngineError::NotFound(format!("network {name} not found")))
    }
}

// === impl EmbeddedEngine ===

impl EmbeddedEngine {
    /// Returns the user-defined networks, bypassing injected faults. For tests and invariant checks.
    pub fn created_networks(&self) -> Vec<NewNetwork> {
        self.inner.with(|s, _| s.networks.0.values().cloned().collect())
    }

    /// Sets the sockets reported for every container. Until this is called, `sockets` returns `None`.
    pub fn set_sockets(&self, sockets: Sockets) {
        self.inner.with(|s, _| s.sockets = Some(sockets));
    }

    /// Sets the listening ports reported for every container. Until this is called, only web servers have any.
    pub fn set_listeners(&self, listeners: model::Listeners) {
        self.inner.with(|s, _| s.listeners = Some(listeners));
    }

    /// Sets the network driver. Only the first call has an effect.
    pub fn set_network_driver(&self, driver: Arc<dyn NetworkDriver>) {
        let _already_set = self.inner.driver.set(driver);
    }

    /// Attaches the container through the network driver, then runs `start`. Detaches it again if it fails to start.
    pub(super) async fn start_attached<T>(
        &self,
        id: &str,
        start: impl Future<Output = Result<T, EngineError>> + Send,
    ) -> Result<T, EngineError> {
        let is_running = || {
            let container = self.inner.with(|s, now| s.containers.get(id, now));
            container.is_some_and(|c| c.phase == ContainerPhase::Running)
        };
        let endpoints = self.inner.with(|s, _| {
            let endpoints = s.containers.created(id).map_or(&[][..], |new| &new.networks);
            let created = |endpoint: &NetworkEndpoint| {
                let (id, network) = s.networks.0.iter().find(|(_, network)| network.name == endpoint.network)?;
                Some((id.clone(), network.clone(), endpoint.clone()))
            };
            endpoints.iter().filter_map(created).collect::<Vec<_>>()
        });
        let driver = self.inner.driver.get().filter(|_| !endpoints.is_empty() && !is_running());
        let Some(driver) = driver else { return start.await };
        driver.detach(id).await;
        let plugged = driver.attach(id, &endpoints).await;
        let started = match plugged {
            Ok(()) => start.await,
            Err(error) => Err(error),
        };
        if started.is_err() && !is_running() {
            driver.detach(id).await;
        } else {
            driver.started(id);
        }
        started
    }
}

#[async_trait]
impl Networks for EmbeddedEngine {
    async fn networks(&self) -> Result<Vec<NetworkState>, EngineError> {
        self.call(EngineCall::NetworkList, LATENCY, |s, _| {
            let predefined = PREDEFINED.iter().map(|name| NetworkState {
                id: (*name).to_owned(),
                name: (*name).to_owned(),
                labels: BTreeMap::new(),
                internal: false,
            });
            let created = s.networks.0.iter().map(|(id, network)| NetworkState {
                id: id.clone(),
                name: network.name.clone(),
                labels: network.labels.clone(),
                internal: network.internal,
            });
            Ok(predefined.chain(created).collect())
        })
        .await
    }

    async fn network_create(&self, network: &NewNetwork) -> Result<(), EngineError> {
        let id = self.new_id();
        if let Some(driver) = self.inner.driver.get() {
            driver.create_network(&id, network).await?;
        }
        self.call(EngineCall::NetworkCreate, LATENCY, |s, _| {
            if s.networks.0.len() >= MAX_NETWORKS {
                return Err(EngineError::Failed(format!("--engine embedded allows at most {MAX_NETWORKS} networks")));
            }
            s.networks.0.insert(id, network.clone());
            Ok(())
        })
        .await
    }

    async fn network_remove(&self, id: &str) -> Result<(), EngineError> {
        self.call(EngineCall::NetworkRemove, LATENCY, |s: &mut State, now| {
            let Some(network) = s.networks.0.get(id) else { return Ok(()) };
            let is_running = |c: &ContainerState| c.phase == ContainerPhase::Running;
            let is_attached = |c: &ContainerState| {
                s.containers.created(&c.id).is_some_and(|new| new.networks.iter().any(|p| p.network == network.name))
            };
            if s.containers.all(now).iter().any(|c| is_running(c) && is_attached(c)) {
                let name = &network.name;
                return Err(EngineError::Busy(format!(
                    "error while removing network: network {name} id {id} has active endpoints"
                )));
            }
            s.networks.0.remove(id);
            Ok(())
        })
        .await?;
        match self.inner.driver.get() {
            Some(driver) => driver.delete_network(id).await,
            None => Ok(()),
        }
    }

    async fn network_connect(&self, container: &str, to: &NetworkEndpoint) -> Result<(), EngineError> {
        self.call(EngineCall::NetworkConnect, LATENCY, |s, _| {
            s.networks.check(to)?;
            s.containers.connect(container, to)
        })
        .await
    }

    async fn network_disconnect(&self, container: &str, id: &str) -> Result<(), EngineError> {
        self.call(EngineCall::NetworkConnect, LATENCY, |s, _| {
            s.containers.disconnect(container, s.networks.0.get(id).map_or(id, |network| &network.name));
            Ok(())
        })
        .await
    }

    async fn network_members(&self, id: &str) -> Result<Vec<NetworkMember>, EngineError> {
        self.call(EngineCall::NetworkList, LATENCY, |s: &mut State, now| {
            let Some(network) = s.networks.0.get(id) else { return Ok(Vec::new()) };
            let running = s.containers.all(now).into_iter().filter(|c| c.phase == ContainerPhase::Running);
            let on = running.filter_map(|c| {
                let created = s.containers.created(&c.id)?;
                created.networks.iter().any(|endpoint| endpoint.network == network.name).then(|| NetworkMember {
                    endpoint: c.id.clone(),
                    container: c.id.clone(),
                    name: created.name.clone(),
                    aliases: Vec::new(),
                    networks: created.networks.iter().map(|endpoint| endpoint.network.clone()).collect(),
                    labels: created.labels.clone(),
                })
            });
            Ok(on.collect())
        })
        .await
    }

    async fn network_failed_starts(&self, _: &str, _: &[&str]) -> Result<Vec<String>, EngineError> {
        // The embedded engine has no restart policies.
        Ok(Vec::new())
    }

    async fn sockets(&self, _: &ContainerState) -> Option<Sockets> {
        self.inner.with(|s, _| s.sockets.clone())
    }

    async fn listeners(&self, container: &ContainerState) -> Option<model::Listeners> {
        let of_server = |_| model::Listeners { ports: [super::web_server::PORT].into(), ..Default::default() };
        self.inner.with(|s, _| s.listeners.clone().or_else(|| s.containers.http_status(&container.id).map(of_server)))
    }
}
