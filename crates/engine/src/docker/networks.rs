//! The [`Networks`] implementation for Docker: manages the engine's networks and connects containers to them.

use super::{DockerEngine, Endpoint, READ_TIMEOUT, WRITE_TIMEOUT, sockets};
use crate::{ContainerState, EngineError, NetworkEndpoint, NetworkMember, NetworkState, Networks, NewNetwork, Sockets};
use async_trait::async_trait;
use bollard::models::{
    EndpointIpamConfig, EndpointSettings, Ipam, IpamConfig, NetworkConnectRequest, NetworkCreateRequest,
    NetworkDisconnectRequest, RestartPolicyNameEnum as Policy, SystemInfo,
};
use bollard::query_parameters::{
    InspectContainerOptions, InspectNetworkOptions, ListContainersOptionsBuilder, ListNetworksOptions,
};
use std::path::{Path, PathBuf};

#[async_trait]
impl Networks for DockerEngine {
    async fn networks(&self) -> Result<Vec<NetworkState>, EngineError> {
        let client = self.client().await?;
        let call = client.list_networks(None::<ListNetworksOptions>);
        let found = self.call_with_timeout("list networks", READ_TIMEOUT, call).await?;
        let state = |network: bollard::models::Network| NetworkState {
            id: network.id.unwrap_or_default(),
            name: network.name.unwrap_or_default(),
            labels: network.labels.unwrap_or_default().into_iter().collect(),
            internal: network.internal.unwrap_or_default(),
        };
        Ok(found.into_iter().map(state).collect())
    }

    async fn network_create(&self, network: &NewNetwork) -> Result<(), EngineError> {
        let client = self.client().await?;
        let call = client.create_network(create_request(network));
        self.call_with_timeout("create a network", WRITE_TIMEOUT, call).await.map(drop)
    }

    async fn network_remove(&self, id: &str) -> Result<(), EngineError> {
        let client = self.client().await?;
        match self.call_with_timeout("remove a network", WRITE_TIMEOUT, client.remove_network(id)).await {
            Err(EngineError::NotFound(_)) => Ok(()),
            // The engine rejects the removal of a network that is in use: "network … has active endpoints".
            Err(EngineError::Rejected(message) | EngineError::Conflict(message)) => Err(EngineError::Busy(message)),
            done => done,
        }
    }

    async fn network_connect(&self, container: &str, to: &NetworkEndpoint) -> Result<(), EngineError> {
        let client = self.client().await?;
        let request =
            NetworkConnectRequest { container: container.to_owned(), endpoint_config: Some(endpoint_settings(to)) };
        self.call_with_timeout("connect a container", WRITE_TIMEOUT, client.connect_network(&to.network, request)).await
    }

    async fn network_disconnect(&self, container: &str, id: &str) -> Result<(), EngineError> {
        let client = self.client().await?;
        let request = NetworkDisconnectRequest { container: container.to_owned(), force: Some(true) };
        match self
            .call_with_timeout("disconnect a container", WRITE_TIMEOUT, client.disconnect_network(id, request))
            .await
        {
            Err(EngineError::NotFound(_)) => Ok(()),
            done => done,
        }
    }

    async fn network_members(&self, id: &str) -> Result<Vec<NetworkMember>, EngineError> {
        let client = self.client().await?;
        let call = client.inspect_network(id, None::<InspectNetworkOptions>);
        let attached = match self.call_with_timeout("inspect a network", READ_TIMEOUT, call).await {
            Ok(network) => network.containers.unwrap_or_default(),
            Err(EngineError::NotFound(_)) => return Ok(Vec::new()),
            Err(error) => return Err(error),
        };
        let mut members = Vec::new();
        for (container, end) in attached {
            let call = client.inspect_container(&container, None::<InspectContainerOptions>);
            // Inspecting a container may fail while it starts. Skip it; a later call will list it.
            let Ok(found) = self.call_with_timeout("inspect a container", READ_TIMEOUT, call).await else { continue };
            let endpoint = end.endpoint_id.unwrap_or_default();
            let endpoints = found.network_settings.and_then(|settings| settings.networks).unwrap_or_default();
            // While the container is joining a network, the network ID is empty. Use the network's name instead.
            let id = |(name, attachment): (&String, &EndpointSettings)| {
                attachment.network_id.clone().filter(|id| !id.is_empty()).unwrap_or_else(|| name.clone())
            };
            let networks = endpoints.iter().map(id).collect();
            let attachment =
                endpoints.into_values().find(|attachment| attachment.endpoint_id.as_ref() == Some(&endpoint));
            let name = found.name.unwrap_or_default().trim_start_matches('/').to_owned();
            // Prefer `DNSNames`: since API 1.45 (Docker 26), `Aliases` no longer includes the short ID and the
            // hostname.
            let names =
                attachment.and_then(|attachment| attachment.dns_names.or(attachment.aliases)).unwrap_or_default();
            members.push(NetworkMember {
                endpoint,
                container,
                aliases: names.into_iter().filter(|other| *other != name).collect(),
                networks,
                name,
                labels: found.config.and_then(|config| config.labels).unwrap_or_default().into_iter().collect(),
            });
        }
        Ok(members)
    }

    async fn network_failed_starts(&self, network: &str, reasons: &[&str]) -> Result<Vec<String>, EngineError> {
        let client = self.client().await?;
        let filters = [("network", vec![network]), ("status", vec!["created", "exited"])].into();
        let options = ListContainersOptionsBuilder::new().all(true).filters(&filters).build();
        let ended =
            self.call_with_timeout("list containers", READ_TIMEOUT, client.list_containers(Some(options))).await?;
        let mut found = Vec::new();
        for id in ended.into_iter().filter_map(|container| container.id) {
            let call = client.inspect_container(&id, None::<InspectContainerOptions>);
            // Inspecting a container may fail while it is being removed. Skip it, because it needs no restart.
            let Ok(container) = self.call_with_timeout("inspect a container", READ_TIMEOUT, call).await else {
                continue;
            };
            let policy = container.host_config.and_then(|config| config.restart_policy?.name);
            let restarts = matches!(policy, Some(Policy::ALWAYS | Policy::UNLESS_STOPPED | Policy::ON_FAILURE));
            let error = container.state.and_then(|state| state.error).unwrap_or_default();
            if restarts && reasons.iter().any(|reason| error.contains(reason)) {
                found.push(id);
            }
        }
        Ok(found)
    }

    async fn sockets(&self, container: &ContainerState) -> Option<Sockets> {
        match self.endpoint {
            Endpoint::Unix(_) => sockets::for_process(container.pid).await,
            Endpoint::Tcp(_) => None,
        }
    }

    async fn listeners(&self, container: &ContainerState) -> Option<model::Listeners> {
        match self.endpoint {
            Endpoint::Unix(_) if !container.is_sandboxed => sockets::listeners(container).await,
            Endpoint::Unix(_) | Endpoint::Tcp(_) => None,
        }
    }

    fn hosts_dir(&self) -> Option<PathBuf> {
        self.hosts_dir.lock().clone().filter(|_| matches!(self.endpoint, Endpoint::Unix(_)))
    }
}

/// Returns the directory that holds the containers' `/etc/hosts` files.
pub(super) fn hosts_dir(info: &SystemInfo) -> Option<PathBuf> {
    info.docker_root_dir.as_deref().map(|root| Path::new(root).join("containers"))
}

fn create_request(network: &NewNetwork) -> NetworkCreateRequest {
    let subnets = network.subnets.iter().map(|(subnet, gateway)| IpamConfig {
        subnet: Some(subnet.to_string()),
        gateway: Some(gateway.to_string()),
        ..IpamConfig::default()
    });
    let has_v6 = network.subnets.iter().any(|(subnet, _)| subnet.addr().is_ipv6());
    let options = || Some(network.options.clone().into_iter().collect());
    NetworkCreateRequest {
        name: network.name.clone(),
        driver: Some(network.driver.clone()),
        internal: Some(network.internal),
        // The driver also acts as the IPAM driver, and needs the options to identify the network.
        ipam: Some(Ipam { driver: Some(network.driver.clone()), config: Some(subnets.collect()), options: options() }),
        enable_ipv6: Some(has_v6),
        options: options(),
        labels: Some(network.labels.clone().into_iter().collect()),
        ..NetworkCreateRequest::default()
    }
}

/// Converts a network endpoint to Docker's settings.
pub(super) fn endpoint_settings(endpoint: &NetworkEndpoint) -> EndpointSettings {
    let address = |is_v6: bool| endpoint.addresses.iter().find(|a| a.is_ipv6() == is_v6).map(ToString::to_string);
    let (ipv4_address, ipv6_address) = (address(false), address(true));
    let has_address = ipv4_address.is_some() || ipv6_address.is_some();
    EndpointSettings {
        ipam_config: has_address.then_some(EndpointIpamConfig { ipv4_address, ipv6_address, link_local_ips: None }),
        driver_opts: (!endpoint.options.is_empty()).then(|| endpoint.options.clone().into_iter().collect()),
        ..EndpointSettings::default()
    }
}
