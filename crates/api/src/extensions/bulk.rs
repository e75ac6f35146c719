//! The endpoints that validate the objects of a stack, and that import the objects of a Docker swarm.

use crate::Api;
use crate::transport::reply::{Reply, empty, json};
use crate::transport::request::Request;
use docker_api::{Failure, ImportRequest, ValidateRequest, ValidateResponse};

/// `POST /swarmlite/validate`
pub(crate) async fn validate(api: &Api, mut request: Request) -> Result<Reply, Failure> {
    let changes: ValidateRequest = request.json().await?;
    let (_, state) = api.read_for_write().await?;
    let now = api.now();
    let errors = api.compute(move || convert::validate::against(state, changes, now)).await?;
    Ok(json(&ValidateResponse { errors }))
}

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
