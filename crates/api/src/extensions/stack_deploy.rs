//! `POST /swarmlite/stacks/{name}/deploy`: deploys a stack for a client that cannot run the CLI, such as the dashboard.
//!
//! A deployment is a sequence of API requests. The function that sends them, the *deployer*, is part of the CLI. The
//! binary registers it with [`install_stack_deployer`]. The handler runs the deployer and connects it to the API in
//! memory. The deployer's requests carry the original client's identity.

use crate::Api;
use crate::extensions::dry_run::run_bounded;
use crate::transport::reply::{Reply, json};
use crate::transport::request::Request;
use docker_api::{Failure, StackDeployRequest, StackDeployResponse};
use seams::BoxStream;
use serde_json::{Map, Value};
use std::sync::{Arc, OnceLock};
use tokio::sync::Semaphore;

/// The maximum size of the Compose text and its variables.
const INPUT_BYTES_MAX: usize = 512 << 10;
/// The fields of a request.
const FIELDS: [&str; 4] = ["Compose", "Env", "Prune", "Plan"];
/// The buffer size of an in-memory connection.
const PIPE_BYTES: usize = 64 << 10;

/// Opens a connection to the API.
pub type ApiConnector = Box<dyn Fn() -> BoxStream + Send + Sync>;
/// Deploys the named stack. It runs on the blocking pool.
pub type StackDeployer = fn(&str, StackDeployRequest, ApiConnector) -> StackDeployResponse;

/// The process's deployer, and a semaphore that allows one deployment at a time. Dry runs have a separate semaphore.
/// The deployer sends dry-run requests while it holds its permit, so a shared semaphore could deadlock.
static DEPLOYER: OnceLock<(StackDeployer, Arc<Semaphore>)> = OnceLock::new();

/// Installs the deployer for all APIs of this process. Later calls have no effect.
pub fn install_stack_deployer(deployer: StackDeployer) {
    DEPLOYER.get_or_init(|| (deployer, Arc::new(Semaphore::new(1))));
}

/// Parses the request and rejects unknown fields. If a misspelled `Plan` field were ignored, a request for a dry run
/// would deploy the stack.
fn parse_request(body: Map<String, Value>) -> Result<StackDeployRequest, Failure> {
    if let Some(key) = body.keys().find(|key| !FIELDS.iter().any(|field| field.eq_ignore_ascii_case(key))) {
        return Err(Failure::bad_request(format!("unknown field `{key:.64}`: expected {}", FIELDS.join(", "))));
    }
    serde_json::from_value(Value::Object(body)).map_err(Failure::invalid_json)
}

/// `POST /swarmlite/stacks/{name}/deploy`
pub(crate) async fn deploy(api: &Api, mut request: Request, name: &str) -> Result<Reply, Failure> {
    let sent = parse_request(request.json().await?)?;
    api.store()?;
    let variables: usize = sent.env.iter().map(|(name, value)| name.len() + value.0.len()).sum();
    if sent.compose.0.len() + variables > INPUT_BYTES_MAX {
        let limit = INPUT_BYTES_MAX >> 10;
        let text = format!("the Compose file and its variables exceed {limit} KiB: use `swarmlite stack deploy`");
        return Err(Failure::new(413, text));
    }
    let unsupported = || Failure::new(501, "this daemon does not support this endpoint: use `swarmlite stack deploy`");
    let (deployer, permit) = DEPLOYER.get().cloned().ok_or_else(unsupported)?;
    if permit.available_permits() == 0 {
        return Err(Failure::new(409, "this manager is planning or deploying another stack: retry when it is done"));
    }
    let (api, caller, name) = (api.clone(), request.caller.clone(), name.to_owned());
    let connect = move || -> BoxStream {
        let (client, server) = tokio::io::duplex(PIPE_BYTES);
        let (serving, caller) = (api.clone(), caller.clone());
        let serve = async move { serving.serve_as(Box::new(server), caller).await };
        api.deps().tasks.spawn_graceful("stack deployment request", serve);
        Box::new(client)
    };
    Ok(json(&run_bounded(permit, move || deployer(&name, sent, Box::new(connect))).await?))
}
