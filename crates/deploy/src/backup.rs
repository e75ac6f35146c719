//! The CLI's decisions about the backups of a project: its [`recovery_file`], the [`points`] in time to which its
//! data can return, and the moment of a [`rollback`] with data.

pub mod points;
pub mod recovery_file;
pub mod rollback;

use crate::context::Context;
use crate::error::CommandError;
use docker_api::client::{ClientError, Query, decode, encode, escape, request_head};
use docker_api::{BackupScope, VolumeBackup};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use points::ListedBackup;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::time::Duration;

/// How long the manager may take for a request that makes nodes contact the repository.
const REPOSITORY_TIMEOUT: Duration = Duration::from_mins(5);
/// The maximum number of volumes whose backups are listed at a time.
const CONCURRENT_LISTS_MAX: usize = 4;

/// Returns the data of a stack, or of all services.
///
/// # Errors
/// Fails if the swarm has no repository, or if the stack is not deployed.
pub async fn scope(ctx: &dyn Context, stack: Option<&str>) -> Result<BackupScope, CommandError> {
    let query = [("stack", stack.unwrap_or_default().to_owned())];
    request(ctx, "GET", "/swarmlite/backup/volumes", &query, None::<&()>).await
}

/// Returns the backups of a volume, oldest first.
///
/// # Errors
/// Fails if no node can read the repository.
pub async fn of_volume(ctx: &dyn Context, volume: &str) -> Result<Vec<VolumeBackup>, CommandError> {
    request(ctx, "GET", &format!("/swarmlite/volumes/{}/backups", escape(volume)), &[], None::<&()>).await
}

/// Returns the backups of all volumes of a scope.
///
/// # Errors
/// Fails if no node can read the repository.
pub async fn list(ctx: &dyn Context, scope: &BackupScope) -> Result<Vec<ListedBackup>, CommandError> {
    let listed = async |volume: &String| {
        let backups = of_volume(ctx, volume).await?.into_iter();
        Ok(Vec::from_iter(backups.map(|backup| ListedBackup { volume: volume.clone(), backup })))
    };
    let volumes = scope.groups.iter().flat_map(|group| &group.volumes);
    stream::iter(volumes.map(&listed)).buffered(CONCURRENT_LISTS_MAX).try_concat().await
}

/// Sends a request that may have to wait for the repository, and that Docker does not know.
///
/// # Errors
/// Fails if the manager does.
pub async fn request<T: DeserializeOwned>(
    ctx: &dyn Context,
    method: &str,
    path: &str,
    query: Query<'_>,
    body: Option<&impl Serialize>,
) -> Result<T, CommandError> {
    let (operation, head) = (format!("{method} {path}"), request_head(method, path, query, &[]));
    let body = body.map(|body| encode(path, body)).transpose()?.unwrap_or_default();
    match ctx.client().exchange(&operation, head, body, REPOSITORY_TIMEOUT).await {
        Err(ClientError::Daemon { status: 404, .. }) => Err(crate::compat::unsupported("this command", None)),
        response => Ok(decode(&operation, response?.body())?),
    }
}
