//! Turns a Docker swarm into a Swarmlite swarm, over SSH or through a [`mod@file`].

pub mod file;
mod host;
mod import;
mod migration;
mod prepare;
mod report;
mod switch;
mod undo;

use crate::context::Context;
use crate::error::with_advice;
use crate::machine::Machine;
use crate::source::SourceOptions;
use crate::ssh::Destination;
use deploy::CommandError;
use migration::{Migration, Phase};
use seal::{Key, KeyFormat};

/// The user's choices for a migration over SSH.
pub struct Options<'a> {
    /// The software to install.
    pub source: SourceOptions,
    /// The name of the context to save.
    pub new_swarm: &'a str,
    /// Nodes, each with its SSH destination.
    pub ssh: &'a [(String, String)],
    /// Whether data in anonymous volumes may stay behind.
    pub ignore_anonymous_volumes: bool,
    /// Whether `DOCKER-USER` rules may match different packets afterward.
    pub ignore_firewall_rules: bool,
    /// Whether to stop after the report.
    pub plan: bool,
    /// Whether to return to the Docker swarm.
    pub undo: bool,
    /// Whether an undo may start tasks without their latest data.
    pub force: bool,
    /// The lost nodes that an undo skips.
    pub skip_node: &'a [String],
}

/// The result of a migration or an import.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The changes were only reported.
    Planned,
    /// Swarmlite runs the services.
    Migrated,
    /// An earlier command has completed the migration.
    Unchanged,
    /// Docker runs the services again.
    Undone,
}

/// Starts, resumes or undoes a migration. `ctx` must log in to `manager` with its first request.
pub async fn run(ctx: &dyn Context, manager: &Destination, options: &Options<'_>) -> Result<Outcome, CommandError> {
    let manager = Machine::connect(ctx, manager).await?;
    let phase = Phase::read(&manager).await?;
    let migration = match (phase, options.undo) {
        (None, true) => {
            return Err(manager.error("there is no migration to undo: check that you named the right manager"));
        }
        (Some(phase), true) => {
            return undo::run(ctx, options, &Migration::load(ctx, manager, options).await?, phase).await;
        }
        (Some(Phase::Done), false) => {
            return manager.report(ctx, "the swarm has already been migrated").map(|()| Outcome::Unchanged);
        }
        (Some(Phase::Undoing | Phase::Restoring | Phase::Restored), false) => {
            return Err(manager.error("an undo was interrupted: complete it with --undo first"));
        }
        (Some(_), false) if options.plan => {
            manager.report(ctx, "would continue an interrupted migration")?;
            return Ok(Outcome::Planned);
        }
        (Some(Phase::Switching), false) => {
            let interrupted = Migration::load(ctx, manager, options).await?;
            interrupted.require_paused().await?;
            Some(interrupted)
        }
        (Some(Phase::Preparing), false) => {
            // The Docker swarm has kept running, so start over from its current state.
            let interrupted = Migration::load(ctx, manager, options).await?;
            prepare::cancel(&interrupted).await?;
            let manager = Machine::connect(ctx, &interrupted.manager().destination).await?;
            prepare::run(ctx, options, manager, interrupted.unlock_key().cloned()).await?
        }
        (None, false) => prepare::run(ctx, options, manager, None).await?,
    };
    let Some(migration) = migration else { return Ok(Outcome::Planned) };
    let problems = switch::run(ctx, options, &migration).await.map_err(with_advice(
        "Correct the problem, and run the same command again to continue. To return to Docker Swarm, add --undo.",
    ))?;
    import::require_started(&problems)?;
    Ok(Outcome::Migrated)
}

/// Parses the SSH destination of a node.
pub fn destination(text: &str) -> Result<Destination, CommandError> {
    text.parse::<Destination>().map_err(|error| CommandError::text(error.to_string()))
}

/// Asks the user for Docker's unlock key. The user will need this key to resume or undo the migration. The CLI could
/// fetch it from a running manager, but asking confirms that the user has a copy.
async fn ask_unlock_key(ctx: &dyn Context) -> Result<Key, CommandError> {
    ctx.ask_key("the Docker swarm's unlock key", KeyFormat::Unlock).await
}

fn find_docker_node<'a>(swarm: &'a migrate::DockerSwarm, name: &str) -> Result<&'a docker_api::Node, CommandError> {
    find_node(&swarm.nodes, name, "the Docker swarm")
}

/// Returns the only node that has this ID or hostname. `swarm` names the nodes' swarm in errors.
fn find_node<'a>(nodes: &'a [docker_api::Node], name: &str, swarm: &str) -> Result<&'a docker_api::Node, CommandError> {
    let found: Vec<_> = nodes.iter().filter(|node| node.id == name || node.description.hostname == name).collect();
    match found[..] {
        [node] => Ok(node),
        [] => Err(CommandError::text(format!("node {name} not found in {swarm}: use a hostname or a full node ID"))),
        _ => {
            let ids = Vec::from_iter(found.iter().map(|node| format!("{} ({})", node.id, node.status.addr))).join(", ");
            Err(CommandError::text(format!(
                "several nodes in {swarm} have the hostname {name}: use one of the IDs {ids}"
            )))
        }
    }
}
