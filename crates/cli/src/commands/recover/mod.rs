//! The `recover` command, which rebuilds a lost swarm on new machines from its recovery file.

#[cfg(daemon)]
pub(crate) mod host;
mod summary;

use super::provisioning::{CONTEXT_NAME, FirewallFlag, SourceFlags};
use super::swarm::Info;
use crate::context::Context;
use crate::contexts::{self, Store};
use crate::error::{CliError, until_interrupted};
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use control::backup_settings::RecoveryFile;
use futures::future::{join_all, try_join};
use model::Recovery;
use provision::add::RESUMABLE;
use provision::recover::{self, Machines, Options};
use provision::ssh::Destination;
use provision::with_advice;
use seams::Tasks;
use std::path::PathBuf;
use std::time::Duration;

/// The time that an old manager has to answer over SSH.
const OLD_MANAGER_TIMEOUT: Duration = Duration::from_secs(5);

/// Arguments of `recover`.
#[derive(Args, Debug)]
pub(crate) struct RecoverArgs {
    /// Address to advertise to other nodes: an interface name, or an IP address if you name only one machine
    #[arg(long, value_name = "string")]
    advertise_addr: Option<String>,
    #[command(flatten)]
    firewall: FirewallFlag,
    /// Backup history to recover, if several continue the swarm
    #[arg(long, value_name = "ID", value_parser = NonEmptyStringValueParser::new())]
    history: Option<String>,
    /// Recover an isolated copy beside the live swarm, which changes neither backups nor DNS records
    #[arg(long)]
    rehearsal: bool,
    #[command(flatten)]
    source: SourceFlags,
    /// Recovery file that `backup setup` wrote
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// SSH destinations of the new machines
    #[arg(value_name = "[USER@]HOST[:PORT]", required = true)]
    machines: Vec<String>,
}

/// Runs the command.
pub(crate) async fn run(ctx: &Context, args: &RecoverArgs) -> Result<(), CliError> {
    let text = ctx.read_text(&args.file).await?;
    let invalid = |reason| CliError::text(format!("invalid recovery file {}: {reason}", args.file.display()));
    let file = RecoveryFile::parse(&text).map_err(invalid)?;
    let options = Options {
        file: &text,
        swarm: file.swarm.as_str(),
        history: args.history.as_deref(),
        is_rehearsal: args.rehearsal,
        advertise_addr: args.advertise_addr.as_deref(),
        firewall: args.firewall.mode(),
    };
    let destinations = recover::destinations(&args.machines, &options)?;
    let source = args.source.options().open(ctx).await?;
    let machines = Machines::inspect(ctx, &destinations, source, &options).await?;
    let tasks = Tasks::new();
    // A prompt replaces the default action of Ctrl-C for the rest of the process.
    let result = until_interrupted(recover_on(ctx, machines, &destinations, &options, &tasks)).await;
    tasks.stop();
    result
}

async fn recover_on(
    ctx: &Context,
    mut machines: Machines<'_>,
    destinations: &[Destination],
    options: &Options<'_>,
    tasks: &Tasks,
) -> Result<(), CliError> {
    let saved = if options.is_rehearsal { Vec::new() } else { contexts_of(options.swarm).await };
    if !machines.is_resumed() {
        let old = saved.iter().flat_map(|(_, managers)| managers).filter(|old| !destinations.contains(old));
        let (address, ()) = try_join(machines.set_up(ctx), require_silence(ctx, old, options.swarm)).await?;
        machines.restore_state(ctx, &address).await?;
    }
    let (recovery, manager) = machines.recovery()?;
    let swarm = &ctx.over_ssh(manager, tasks);
    let managers = machines.join(swarm).await?;
    if !options.is_rehearsal {
        save_contexts(ctx, saved.into_iter().map(|(name, _)| name).collect(), options.swarm, &managers).await?;
    }
    let resumable = with_advice(RESUMABLE);
    let data = recover::restore(swarm, recovery).await.map_err(&resumable)?;
    let sites = machines.wait_for_sites(swarm, &data).await.map_err(&resumable)?;
    ctx.out(&summary::format(recovery, &data, &sites, manager, ctx.now()))?;
    let mut problems = [data.failures, sites.problems].concat();
    if !options.is_rehearsal {
        ctx.line("")?;
        problems.extend(recover::back_up(swarm, recovery).await.map_err(&resumable)?);
    }
    if !problems.is_empty() {
        return Err(resumable(CliError::text(format!("The recovery is incomplete:\n  {}", problems.join("\n  ")))));
    }
    ctx.line(if options.is_rehearsal { "\nThe rehearsal has succeeded." } else { "The swarm is recovered." })
}

/// Returns the saved contexts of a swarm, each with its managers.
async fn contexts_of(swarm: &str) -> Vec<(String, Vec<Destination>)> {
    let (store, mut found) = (Store::of_user(), Vec::new());
    for name in store.saved_names().await {
        let endpoint = store.endpoint(&name).await.ok().filter(|own| own.swarm_id.as_deref() == Some(swarm));
        found.extend(endpoint.map(|endpoint| (name, endpoint.managers())));
    }
    found
}

/// Fails if one of the machines is still a manager of the swarm. The first new machine asks the old managers too, but a
/// firewall or a private network can hide them from it.
async fn require_silence(
    ctx: &Context,
    managers: impl Iterator<Item = &Destination>,
    swarm: &str,
) -> Result<(), CliError> {
    let tasks = &Tasks::new();
    let probes = managers.map(|manager| async move {
        let client = ctx.over_ssh(manager, tasks).client;
        let info: Info = tokio::time::timeout(OLD_MANAGER_TIMEOUT, client.get("/info", &[])).await.ok()?.ok()?;
        (info.swarm.cluster?.id == swarm).then_some(manager)
    });
    let answering = join_all(probes).await.into_iter().flatten().next();
    tasks.stop();
    answering.map_or(Ok(()), |manager| Err(CliError::text(Recovery::old_manager_error(&manager.to_string()))))
}

/// Points the swarm's contexts at the new managers. If it has none, saves one under a name that is free.
async fn save_contexts(
    ctx: &Context,
    mut names: Vec<String>,
    swarm: &str,
    managers: &[Destination],
) -> Result<(), CliError> {
    if names.is_empty() {
        let is_taken = Store::of_user().endpoint(CONTEXT_NAME).await.is_ok();
        let name = if is_taken { format!("{CONTEXT_NAME}-{swarm:.8}") } else { CONTEXT_NAME.to_owned() };
        if is_taken {
            ctx.note(format_args!(
                "Note: context {CONTEXT_NAME} is another swarm. Select this one with `--context {name}`."
            ));
        }
        names.push(name);
    }
    for name in names {
        match contexts::save(&name, swarm, managers).await {
            Ok(()) => ctx.line(format_args!("Saved the swarm as context {name}."))?,
            Err(error) => ctx.note(format_args!("Warning: {error}. Select the swarm with `-H ssh://USER@HOST`.")),
        }
    }
    Ok(())
}
