//! `POST /swarmlite/stacks/{name}/deploy` and `rollback`: for a client that cannot run the CLI, such as the dashboard.
//!
//! The `deploy` crate builds the change set and commits it through the API. The handler connects that crate to the API
//! in memory. The requests carry the original client's identity.

use crate::Api;
use crate::state::compute::run_bounded;
use crate::transport::caller::Caller;
use crate::transport::reply::{Reply, json};
use crate::transport::request::Request;
use async_trait::async_trait;
use bytes::Bytes;
use deploy::{deploy_inline, rollback_inline};
use docker_api::client::{ClientError, MAX_RESPONSE_BYTES, Transport};
use docker_api::{Failure, StackDeployRequest, StackDeployResponse, StackRollbackRequest};
use http::Response;
use http::request::Builder;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper_util::rt::TokioIo;
use seams::{Clock, Tasks};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

/// The maximum size of the Compose text and its variables.
const INPUT_BYTES_MAX: usize = 512 << 10;
/// The fields of a request to deploy.
const DEPLOY_FIELDS: [&str; 11] = [
    "Compose",
    "Env",
    "Prune",
    "Plan",
    "SafeDefaults",
    "Service",
    "ServiceVersion",
    "Restart",
    "AllowEmpty",
    "Yes",
    "Preview",
];
/// The fields of a request to roll back.
const ROLLBACK_FIELDS: [&str; 6] = ["Version", "Force", "Plan", "SafeDefaults", "WithSecrets", "Preview"];
/// The buffer size of an in-memory connection.
const PIPE_BYTES: usize = 64 << 10;
/// How errors name the other end of an in-memory connection.
const HOST: &str = "this manager";

/// Allows one stack deployment at a time. Dry runs have a separate semaphore. A deployment sends dry-run requests while
/// it holds its permit, so a shared semaphore could deadlock.
#[derive(Clone)]
pub struct DeploymentLimit(Arc<Semaphore>);

/// Sends a deployment's requests to the API, each on its own in-memory connection.
struct InMemory {
    api: Api,
    caller: Caller,
    /// Owns the client side of the connections.
    tasks: Tasks,
}

/// Parses the request and rejects unknown fields. If a misspelled `Plan` field were ignored, a request for a dry run
/// would deploy the stack.
fn parse_request<T: DeserializeOwned>(body: Map<String, Value>, fields: &[&str]) -> Result<T, Failure> {
    if let Some(key) = body.keys().find(|key| !fields.iter().any(|field| field.eq_ignore_ascii_case(key))) {
        return Err(Failure::bad_request(format!("unknown field `{key:.64}`: expected {}", fields.join(", "))));
    }
    serde_json::from_value(Value::Object(body)).map_err(Failure::invalid_json)
}

/// `POST /swarmlite/stacks/{name}/deploy`
pub(crate) async fn deploy(api: &Api, mut request: Request, name: &str) -> Result<Reply, Failure> {
    let sent: StackDeployRequest = parse_request(request.json().await?, &DEPLOY_FIELDS)?;
    api.store()?;
    let variables: usize = sent.env.iter().map(|(name, value)| name.len() + value.0.len()).sum();
    if sent.compose.0.len() + variables > INPUT_BYTES_MAX {
        let limit = INPUT_BYTES_MAX >> 10;
        let text = format!("the Compose file and its variables exceed {limit} KiB: use `swarmlite stack deploy`");
        return Err(Failure::new(413, text));
    }
    let name = name.to_owned();
    run(api, move |client, clock| Handle::current().block_on(deploy_inline(client, clock, &name, &sent))).await
}

/// `POST /swarmlite/stacks/{name}/rollback`
pub(crate) async fn rollback(api: &Api, mut request: Request, name: &str) -> Result<Reply, Failure> {
    let sent: StackRollbackRequest = parse_request(request.json().await?, &ROLLBACK_FIELDS)?;
    api.store()?;
    let name = name.to_owned();
    run(api, move |client, clock| Handle::current().block_on(rollback_inline(client, clock, &name, &sent))).await
}

/// Runs a deployment with the caller's rights, unless another one is running.
async fn run(
    api: &Api,
    deployment: impl FnOnce(&dyn Transport, &dyn Clock) -> StackDeployResponse + Send + 'static,
) -> Result<Reply, Failure> {
    let permit = api.deps().deployments.0.clone();
    if permit.available_permits() == 0 {
        return Err(Failure::new(409, "this manager is planning or deploying another stack: retry when it is done"));
    }
    let clock = api.deps().env.clock.clone();
    let transport = InMemory { api: api.clone(), caller: api.caller().clone(), tasks: Tasks::new().isolated() };
    // Use the blocking pool, because parsing and validating a large file takes long.
    let work = move || {
        let response = deployment(&transport, &*clock);
        transport.tasks.stop();
        response
    };
    Ok(json(&run_bounded(permit, work).await?))
}

impl Default for DeploymentLimit {
    fn default() -> DeploymentLimit {
        DeploymentLimit(Arc::new(Semaphore::new(1)))
    }
}

// === impl InMemory ===

impl InMemory {
    async fn send(&self, request: http::Request<Full<Bytes>>) -> Result<Response<Bytes>, Box<dyn Error + Send + Sync>> {
        let (client, server) = tokio::io::duplex(PIPE_BYTES);
        let (api, caller) = (self.api.clone(), self.caller.clone());
        let serve = async move { api.serve_as(Box::new(server), caller).await };
        self.api.deps().tasks.spawn_graceful("stack deployment request", serve);
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(client)).await?;
        self.tasks.spawn("http connection", async move {
            // A connection error can be ignored here, because the pending request also receives it.
            let _ = connection.await;
        });
        let (parts, body) = sender.send_request(request).await?.into_parts();
        Ok(Response::from_parts(parts, Limited::new(body, MAX_RESPONSE_BYTES).collect().await?.to_bytes()))
    }
}

#[async_trait]
impl Transport for InMemory {
    async fn exchange(
        &self,
        operation: &str,
        head: Builder,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Response<Bytes>, ClientError> {
        let request = head.body(Full::new(body)).map_err(|e| ClientError::connection(HOST, operation, e))?;
        match tokio::time::timeout(timeout, self.send(request)).await {
            Ok(Ok(response)) if response.status().is_success() => Ok(response),
            Ok(Ok(response)) => Err(ClientError::from_response(response.status(), response.body())),
            Ok(Err(error)) => Err(ClientError::interrupted(HOST, operation, error)),
            Err(_) => Err(ClientError::timeout(HOST, operation, timeout)),
        }
    }
}
