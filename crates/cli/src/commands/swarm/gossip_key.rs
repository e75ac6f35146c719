//! The `swarm rotate-gossip-key` command.

use crate::client::decode;
use crate::context::Context;
use crate::error::CliError;
use clap::Args;
use serde::Deserialize;
use std::time::Duration;
use tokio::time::Instant;

/// How long `rotate-gossip-key` waits. A rotation has two phases: distributing the new key, and switching to it. An
/// unresponsive node delays each phase by ten minutes.
const ROTATION_WAIT_TIMEOUT: Duration = Duration::from_secs(25 * 60);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Arguments of `swarm rotate-gossip-key`.
#[derive(Args, Debug)]
pub(crate) struct RotateGossipKeyArgs {
    /// Exit immediately instead of waiting until every node uses the new key
    #[arg(short, long)]
    detach: bool,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct GossipStatus {
    keys: Vec<u32>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct GossipKeyRotation {
    replaces: u32,
}

/// Runs `swarm rotate-gossip-key`.
pub(crate) async fn rotate_gossip_key(ctx: &Context, args: &RotateGossipKeyArgs) -> Result<(), CliError> {
    let response = ctx.client.post("/swarmlite/gossip/rotate", &[], &serde_json::json!({})).await?;
    let rotation: GossipKeyRotation = decode("POST /swarmlite/gossip/rotate", &response)?;
    if args.detach {
        return ctx.line("Gossip key rotation started.");
    }
    let (started, mut last_step) = (Instant::now(), None);
    loop {
        let gossip: GossipStatus = ctx.client.get("/swarmlite/gossip", &[]).await?;
        let step = match gossip.keys[..] {
            [only] if only > rotation.replaces => {
                return ctx.line(format!("Gossip key {only} has replaced key {}.", rotation.replaces));
            }
            [first, ..] if first > rotation.replaces => "for all nodes to encrypt with the new key",
            [_, _, ..] => "for all nodes to receive the new key",
            _ => "for a new key to be generated",
        };
        if last_step.replace(step) != Some(step) {
            ctx.note(format_args!("waiting {step}"));
        }
        if started.elapsed() > ROTATION_WAIT_TIMEOUT {
            return Err(CliError::text(format!(
                "timed out after {ROTATION_WAIT_TIMEOUT:?} waiting {step}; the rotation continues in the background (the API shows its progress at GET /swarmlite/gossip)"
            )));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
