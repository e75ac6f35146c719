//! A client for the APIs of a dev cluster's nodes.

use super::state::DevNode;
use crate::client::{Client, ClientError, Host};
use seams::Tasks;
use serde_json::Value;

/// Sends requests to any node of a dev cluster, through its Unix socket.
#[derive(Clone)]
pub(crate) struct DevClient {
    net: std::sync::Arc<dyn seams::Net>,
    tasks: Tasks,
}

// === impl DevClient ===

impl DevClient {
    /// Creates a client whose connections run on `tasks`.
    pub(crate) fn new(net: std::sync::Arc<dyn seams::Net>, tasks: Tasks) -> Self {
        Self { net, tasks }
    }

    fn client(&self, node: &DevNode) -> Client {
        Client::new(Host::Unix(node.socket()), None, self.net.clone(), self.tasks.clone())
    }

    /// Checks that the node's API responds.
    pub(super) async fn ping(&self, node: &DevNode) -> Result<(), String> {
        self.client(node).get_raw("/_ping", &[]).await.map(drop).map_err(error_message)
    }

    /// Sends a `GET` request to a node.
    pub(super) async fn get(&self, node: &DevNode, path: &str) -> Result<Value, String> {
        self.client(node).get(path, &[]).await.map_err(error_message)
    }

    /// Sends a `POST` request to a node.
    pub(super) async fn post(&self, node: &DevNode, path: &str, body: &Value) -> Result<(), String> {
        self.client(node).post(path, &[], body).await.map(drop).map_err(error_message)
    }
}

/// Returns an error's message, without the `Error response from daemon` prefix.
fn error_message(error: ClientError) -> String {
    match error {
        ClientError::Daemon { message, .. } => message,
        other => other.to_string(),
    }
}
