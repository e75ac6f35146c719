//! Validates requests that attach a container to a swarm network, before they are forwarded to the engine. A request is
//! rejected if it sets an endpoint option that swarm networks do not support.

use crate::transport::reply::{Reply, full};
use crate::transport::request::Request;
use crate::{Api, engine_proxy::attachable};
use docker_api::{ContainerCreate, EndpointSettings, Failure, NetworkConnect, unsupported_in_endpoint};
use serde::de::DeserializeOwned;

/// `POST /containers/create`
pub(crate) async fn create(api: &Api, mut request: Request) -> Result<Reply, Failure> {
    let sent: ContainerCreate = peek(&mut request).await?;
    for (network, endpoint) in &sent.networking_config.endpoints_config {
        check(api, network, endpoint.as_ref()).await?;
    }
    attachable::create(api, request).await
}

/// `POST /networks/{id}/connect`
pub(crate) async fn connect(api: &Api, mut request: Request, network: &str) -> Result<Reply, Failure> {
    let sent: NetworkConnect = peek(&mut request).await?;
    check(api, network, sent.endpoint_config.as_ref()).await?;
    attachable::connect(api, request, network).await
}

/// Parses the body and leaves it in the request. Returns the default value if the body is malformed. The request is
/// then still forwarded, and the engine reports the error.
pub(super) async fn peek<T: DeserializeOwned + Default>(request: &mut Request) -> Result<T, Failure> {
    let bytes = request.bytes().await?;
    let sent = serde_json::from_slice(&bytes).unwrap_or_default();
    request.body = full(bytes);
    Ok(sent)
}

async fn check(api: &Api, network: &str, endpoint: Option<&EndpointSettings>) -> Result<(), Failure> {
    let Some(unsupported) = endpoint.and_then(unsupported_in_endpoint) else { return Ok(()) };
    match api.resolve_swarm_network(network).await? {
        Some(network) => Err(Failure::bad_request(format_args!("network {}: {unsupported}", network.spec.name))),
        None => Ok(()),
    }
}
