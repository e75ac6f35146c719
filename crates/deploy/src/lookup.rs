//! Finds objects by their exact names.

use crate::context::Context;
use docker_api::client::{ClientError, escape};
use docker_api::{Network, SecretOrConfig};
use serde::de::DeserializeOwned;

/// Finds a network by exact name.
pub(crate) async fn find_network(ctx: &dyn Context, name: &str) -> Result<Option<Network>, ClientError> {
    find(ctx, "networks", name, |network: &Network| &network.name).await
}

/// Finds a `secret` or `config` by exact name.
pub(crate) async fn find_secret_or_config(
    ctx: &dyn Context,
    kind: &str,
    name: &str,
) -> Result<Option<SecretOrConfig>, ClientError> {
    find(ctx, &format!("{kind}s"), name, |object: &SecretOrConfig| &object.spec.name).await
}

async fn find<T: DeserializeOwned>(
    ctx: &dyn Context,
    kind: &str,
    name: &str,
    name_of: impl Fn(&T) -> &String,
) -> Result<Option<T>, ClientError> {
    match ctx.client().get(&format!("/{kind}/{}", escape(name)), &[]).await {
        // Compare the name, because the daemon may have matched `name` as the ID prefix of another object.
        Ok(found) => Ok(Some(found).filter(|found| name_of(found) == name)),
        Err(ClientError::Daemon { status: 404, .. }) => Ok(None),
        Err(error) => Err(error),
    }
}
