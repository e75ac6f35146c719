//! The last step of `stack deploy --wait`: checks that the built-in reverse proxy can reach a service's tasks through
//! the service's routes.

use crate::context::Context;
use crate::error::CommandError;
use docker_api::Diagnosis;
use docker_api::client::ClientError;
use std::time::Duration;

/// Interval between two checks while a task may still be starting.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Waits until the service's routes have no faults. The wait continues only for provisional faults, which may clear
/// once a task has finished starting. Any other fault fails the wait immediately.
pub async fn wait(ctx: &dyn Context, name: &str, id: &str) -> Result<(), CommandError> {
    let mut printed = String::new();
    loop {
        let faults = match ctx.client().get::<Diagnosis>(&format!("/swarmlite/services/{id}/why"), &[]).await {
            Ok(why) => why.route_faults,
            // Docker Swarm has no routes.
            Err(ClientError::Daemon { status: 404, .. }) => Vec::new(),
            Err(error) => return Err(error.into()),
        };
        if faults.is_empty() {
            return Ok(());
        }
        let messages = faults.iter().map(|fault| fault.message.as_str()).collect::<Vec<_>>().join("; ");
        if !faults.iter().all(|fault| fault.is_provisional) {
            return Err(CommandError::text(format!("service {name} runs, but its routes fail: {messages}")));
        }
        if messages != printed {
            ctx.warn(&format!("Waiting for the routes of {name}: {messages}"));
            printed = messages;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
