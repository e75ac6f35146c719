//! `docker stats` for a task container on any node.
//!
//! A node's agent serves a limited number of concurrent calls, so the manager polls it for single samples instead of
//! keeping a call open. Like the engine, the manager fills each sample's `preread` and `precpu_stats` fields with the
//! previous sample's time and CPU counters.

use crate::Api;
use crate::engine_proxy::exec::{find_remote_container, try_locally, unexpected_response};
use crate::engine_proxy::proxy::engine_knows;
use crate::swarm::exec::{ExecCall, ExecRequest, ExecResponse};
use crate::transport::reply::{Reply, json, lines, with_permit};
use crate::transport::request::Request;
use docker_api::Failure;
use model::NodeId;
use serde_json::Value;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until};

/// The time between the samples of a stream.
const STREAM_INTERVAL: Duration = Duration::from_secs(1);
/// The time between the two samples of a non-streaming response. The Docker CLI waits only 2 s for the response.
const SINGLE_INTERVAL: Duration = Duration::from_millis(500);

struct RemoteContainer {
    api: Api,
    node: NodeId,
    id: String,
}

/// `GET /containers/{id}/stats`: tries the local engine, then the node that runs the container.
pub(crate) async fn stats(api: &Api, mut request: Request, target: &str) -> Result<Reply, Failure> {
    let permit = request.stream_permit.take();
    let local = try_locally(api, target, api.proxy(&mut request)).await;
    if engine_knows(&local) {
        return Ok(with_permit(local?, permit));
    }
    let Some((node, id)) = find_remote_container(api, target).await? else { return local };
    let is_stream = request.query.get("stream").is_empty() || request.query.is_on("stream");
    let is_one_shot = request.query.is_on("one-shot");
    if is_stream && is_one_shot {
        return Err(Failure::bad_request("cannot have stream=true and one-shot=true"));
    }
    let container = RemoteContainer { api: api.clone(), node, id };
    let mut sample = container.sample(None).await?;
    if !is_stream {
        if !is_one_shot {
            sleep(SINGLE_INTERVAL).await;
            sample = container.sample(Some(sample)).await?;
        }
        return Ok(json(&sample));
    }
    let (sender, receiver) = mpsc::channel(1);
    api.deps().tasks.spawn("container stats", async move {
        let mut requested_at = Instant::now();
        while sender.send(format!("{sample}\n").into()).await.is_ok() {
            sleep_until(requested_at + STREAM_INTERVAL).await;
            requested_at = Instant::now();
            // The stream ends when the container or its node is gone.
            let Ok(next) = container.sample(Some(sample)).await else { return };
            sample = next;
        }
    });
    Ok(with_permit(lines(receiver), permit))
}

// === impl RemoteContainer ===

impl RemoteContainer {
    async fn sample(&self, previous: Option<Value>) -> Result<Value, Failure> {
        let request = ExecRequest { node: self.node.clone(), call: ExecCall::Stats { container: self.id.clone() } };
        let ExecResponse::Container(body) = self.api.deps().swarm.exec(request).await? else {
            return Err(unexpected_response());
        };
        let mut sample = serde_json::from_slice(&body).ok().filter(Value::is_object).ok_or_else(unexpected_response)?;
        if let Some(mut previous) = previous {
            sample["preread"] = previous["read"].take();
            sample["precpu_stats"] = previous["cpu_stats"].take();
        }
        Ok(sample)
    }
}
