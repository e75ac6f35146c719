//! The endpoint that imports the objects of a Docker swarm.

use crate::Api;
use crate::transport::reply::{Reply, empty};
use crate::transport::request::Request;
use docker_api::{Failure, ImportRequest};

/// `POST /swarmlite/import`
pub(crate) async fn import(api: &Api, mut request: Request) -> Result<Reply, Failure> {
    let mut sent: ImportRequest = request.json().await?;
    if let Some(service) = &mut sent.service
        && (service.spec.mode.global.is_some() || service.spec.mode.global_job.is_some())
    {
        // A global service identifies its tasks by node, not by slot number. Skip tasks that have no node.
        service.tasks.retain(|task| !task.node_id.is_empty());
    }
    api.change(|state, now| convert::import::build(state, sent.clone(), now)).await?;
    Ok(empty())
}
