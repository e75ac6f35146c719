//! Sends volume requests to agents through the exec relay, which forwards a manager's calls to any node.

use dispatcher::{ExecCalls, Relay, RelayedRequest};
use futures::{Stream, StreamExt as _};
use model::{NodeId, VolumeCall, VolumeFailure, VolumeMessage, VolumeResponse, persisted};
use rpc::proto::exec::agent_message::Body;
use rpc::proto::exec::call::What;
use rpc::proto::exec::{AgentMessage, Call, Failure};
use std::time::Duration;
use tonic::Status;

/// How long an agent may be silent during a request. It reports progress every second. The timeout is short because the
/// tasks that use the volume may have to stay stopped until the request ends.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs a request on a node and returns its result. Dropping the future abandons the request.
pub(crate) async fn call(
    relay: &Relay<ExecCalls>,
    node: &NodeId,
    call: &VolumeCall,
) -> Result<VolumeResponse, VolumeFailure> {
    let encoded = rmp_serde::to_vec_named(call).expect("a request is plain data, which always encodes");
    let relayed = relay.call(node, Call { id: String::new(), what: Some(What::Volume(encoded)) }).await;
    // Keep `input` open until the result arrives. Closing it makes the agent abandon the request.
    let RelayedRequest { input: _open, output } = relayed.map_err(|e| VolumeFailure::transient(e.to_string()))?;
    read_result(output).await
}

/// Reads the agent's messages up to the result.
async fn read_result(
    mut messages: impl Stream<Item = Result<AgentMessage, Status>> + Unpin,
) -> Result<VolumeResponse, VolumeFailure> {
    loop {
        let message = tokio::time::timeout(SILENCE_TIMEOUT, messages.next())
            .await
            .map_err(|_elapsed| {
                VolumeFailure::transient(format!("the node has not responded for {} s", SILENCE_TIMEOUT.as_secs()))
            })?
            .ok_or_else(|| VolumeFailure::transient("the connection to the node was lost"))?
            .map_err(|status| {
                VolumeFailure::transient(format!("the connection to the node failed: {}", rpc::describe(&status)))
            })?;
        match message.body {
            Some(Body::VolumeProgress(_)) => {}
            Some(Body::VolumeResult(encoded)) => {
                let Ok(VolumeMessage::Result(result)) = persisted::decode(&encoded) else {
                    return Err(invalid_response());
                };
                return result;
            }
            Some(Body::Failure(failure)) => return Err(convert_failure(failure)),
            _ => return Err(invalid_response()),
        }
    }
}

/// Converts the failure of a call that did not reach the agent's volume handler.
fn convert_failure(failure: Failure) -> VolumeFailure {
    match failure.status {
        // An agent responds with 501 if it is too old to support volume requests. A current agent also does so if an
        // old manager relayed the request, because that manager drops the request body.
        501 => VolumeFailure::permanent(
            "the node, or the manager that it is connected to, runs a release that cannot move or back up volumes; upgrade Swarmlite there",
        ),
        429 | 500.. => VolumeFailure::transient(failure.message),
        _ => VolumeFailure::permanent(failure.message),
    }
}

fn invalid_response() -> VolumeFailure {
    VolumeFailure::permanent("invalid response from the node; check that all nodes run the same release")
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::stream;
    use tokio::time::{Instant, sleep};

    /// Reads the result of an agent that sends one message per second and then stays silent.
    async fn result_of(bodies: Vec<Body>) -> Result<VolumeResponse, VolumeFailure> {
        let messages = stream::iter(bodies).then(async |body| {
            sleep(Duration::from_secs(1)).await;
            Ok(AgentMessage { body: Some(body) })
        });
        read_result(Box::pin(messages.chain(stream::pending()))).await
    }

    #[tokio::test(start_paused = true)]
    async fn request_runs_for_as_long_as_the_agent_reports_progress() {
        let mut bodies = vec![Body::VolumeProgress(Vec::new()); 600];
        let began = Instant::now();
        assert!(result_of(bodies.clone()).await.unwrap_err().retryable);
        assert_eq!(began.elapsed(), Duration::from_secs(600) + SILENCE_TIMEOUT);

        let done = VolumeMessage::Result(Ok(VolumeResponse::Done));
        bodies.push(Body::VolumeResult(rmp_serde::to_vec_named(&done).unwrap()));
        assert_eq!(result_of(bodies).await, Ok(VolumeResponse::Done));
    }

    #[tokio::test(start_paused = true)]
    async fn only_connection_problems_are_retryable() {
        let failure = |status| vec![Body::Failure(Failure { status, message: "busy".into() })];
        let outdated = result_of(failure(501)).await.unwrap_err();
        assert!(!outdated.retryable && outdated.message.contains("upgrade"), "{outdated}");
        assert_eq!(result_of(failure(503)).await, Err(VolumeFailure::transient("busy")));
        assert_eq!(result_of(vec![Body::VolumeResult(vec![0xc1])]).await, Err(invalid_response()));
        assert!(read_result(stream::empty()).await.unwrap_err().retryable);
    }
}
