//! Requests restore drills and reports their progress. The leader runs them.

use super::volumes::operations::failure;
use crate::Api;
use crate::transport::reply::{Reply, json, json_with};
use crate::transport::request::Request;
use convert::lookup;
use docker_api::{DrillSummary, Failure};
use http::StatusCode;

/// `POST /swarmlite/volumes/{id}/verify`
pub(crate) async fn start(api: &Api, name: &str) -> Result<Reply, Failure> {
    let state = api
        .change_and_read(|state, now| {
            Ok(features::drills::request(state, lookup::volume(state, name)?, now).map_err(failure)?)
        })
        .await?;
    Ok(json_with(StatusCode::ACCEPTED, &convert::drill_summary(&state, lookup::volume(&state, name)?, api.now())))
}

/// `GET /swarmlite/volumes/{id}/verify`
pub(crate) async fn inspect(api: &Api, request: &Request, name: &str) -> Result<Reply, Failure> {
    let state = api.read(request).await?;
    let volume = lookup::volume(&state, name)?;
    let logs = volume.drill.last_failure.iter().flat_map(|last| last.last_lines.lines()).map(str::to_owned).collect();
    Ok(json(&DrillSummary { logs, ..convert::drill_summary(&state, volume, api.now()) }))
}
