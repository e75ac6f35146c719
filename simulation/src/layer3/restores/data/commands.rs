//! The user's commands. They run the production client code, and send the other requests as the CLI does.

use super::rows::Mount;
use crate::layer3::deployment_user::{DATABASE, DeploymentUser, NoFiles, STACK, options};
use crate::layer3::volume_user::wait_for_operation;
use deploy::project::Definitions;
use deploy::removal::{self, Scope};
use deploy::{CommandError, Context, CopyFlags, Options, StackSession};
use docker_api::RetiredVolumeList;
use docker_api::client::{Transport, decode};
use serde_json::Value;
use stack::{BuildMode, Dialect, ProjectDirectory, Source, Stack};
use std::collections::BTreeSet;
use std::rc::Rc;

pub(super) const RETIRED_PATH: &str = "/swarmlite/retired-volumes";

/// The parts of the Compose file that the user changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ComposeFile {
    pub mount: Option<Mount>,
    pub replicas: u64,
}

/// `swarmlite deploy` with a file, or `swarmlite rollback` without one.
pub(super) async fn deploy(
    user: Rc<DeploymentUser>,
    file: Option<ComposeFile>,
    released: Option<String>,
) -> Result<(), CommandError> {
    let (client, options) = (user.client(), Options { released_data: Vec::from_iter(released), ..options() });
    let session = StackSession::open(&client, STACK).await?;
    match file {
        Some(file) => deploy::deploy(&session, file.to_stack()?, options, &CopyFlags::default(), None).await?,
        None => deploy::rollback(&session, None, options).await?,
    };
    Ok(())
}

/// `swarmlite down`, with `-v` if the file's `volume` is given. Returns the names in the printed `volume undelete`.
pub(super) async fn down(user: Rc<DeploymentUser>, volume: Option<String>) -> Result<Vec<String>, CommandError> {
    let (client, stacks) = (user.client(), [STACK.to_owned()]);
    let api = client.client();
    let scope = volume.map(|volume| {
        let defined =
            Definitions { services: [DATABASE.to_owned()].into(), files: [].into(), volumes: [volume].into() };
        Scope::Compose { defined: Some(defined), external: Vec::new() }
    });
    let removals = removal::plan(&client, &stacks, scope.as_ref()).await?;
    removal::commit(&client, &removal::objects(&removals)).await?;
    removal::wait_for_tasks(&client, STACK, &BTreeSet::new()).await?;
    if scope.is_none() {
        return Ok(Vec::new());
    }
    let before = retired(api).await?;
    for volume in &removals[0].volumes.recorded {
        follow(&user, &api.delete_raw(&format!("/swarmlite/volumes/{}", volume.name), &[]).await?).await?;
    }
    for volume in removals[0].unrecorded_volumes(&client, false).await? {
        if volume.keep_reason.is_empty() {
            let query = [("name", volume.name), ("node", volume.node.id)];
            api.delete(&format!("/swarmlite/stacks/{STACK}/volumes"), &query).await?;
        }
    }
    Ok(retired(api).await?.into_iter().filter(|name| !before.contains(name)).collect())
}

/// Starts an operation on a volume, and waits for its success.
pub(super) async fn operate(user: Rc<DeploymentUser>, path: String, body: Value) -> Result<(), CommandError> {
    let response = user.client().client().post(&path, &[], &body).await?;
    // A stale copy comes back without an operation.
    if response.is_empty() { Ok(()) } else { follow(&user, &response).await }
}

async fn follow(user: &DeploymentUser, response: &[u8]) -> Result<(), CommandError> {
    let started = decode("an operation", response)?;
    let operation = wait_for_operation(user.managers[0], started).await.map_err(CommandError::text)?;
    if operation["Outcome"] == "succeeded" { Ok(()) } else { Err(CommandError::text(operation.to_string())) }
}

async fn retired(api: &dyn Transport) -> Result<Vec<String>, CommandError> {
    let list: RetiredVolumeList = api.get(RETIRED_PATH, &[]).await?;
    Ok(list.volumes.into_iter().map(|volume| volume.name).collect())
}

// === impl ComposeFile ===

impl ComposeFile {
    /// The database stays off the manager, whose disk cannot be restored without an operator.
    fn to_stack(&self) -> Result<Stack, CommandError> {
        let (mounts, volumes) = self.mount.as_ref().map_or_else(Default::default, |Mount { volume, target }| {
            let key = deploy::project::short_name(STACK, volume);
            (format!("'{key}:{target}'"), format!("{key}: {{}}"))
        });
        let replicas = self.replicas;
        let text = format!(
            "
services:
  db:
    image: db:1
    volumes: [{mounts}]
    deploy:
      replicas: {replicas}
      placement: {{constraints: [node.role == worker]}}
      restart_policy: {{delay: 500ms}}
      update_config: {{monitor: 300ms}}
volumes: {{{volumes}}}
"
        );
        let loaded = stack::load(&[Source { name: "compose.yaml".into(), text: text.into_bytes() }], &[], &NoFiles)?;
        Ok(stack::convert_with(STACK, &loaded, &ProjectDirectory::NONE, &NoFiles, BuildMode::Never, Dialect::Compose)?
            .0)
    }
}
