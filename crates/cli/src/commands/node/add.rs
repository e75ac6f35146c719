//! The `node add` command.

use crate::client::{ClientError, DEFAULT_HOST};
use crate::commands::doctor;
use crate::commands::plan::{EXIT_CHANGES, PlanFlag};
use crate::commands::provisioning::{CONTEXT_NAME, FirewallFlag, SourceFlags, context_name};
use crate::commands::stack::deploy::https;
use crate::commands::stack::status;
use crate::commands::swarm::Info;
use crate::context::Context;
use crate::contexts::Store;
use crate::error::{CliError, until_interrupted};
use crate::opts;
use clap::{Args, ValueEnum};
use docker_api::{GoDuration, Node};
use provision::add::{self, Options, RESUMABLE, Survey};
use provision::{cloud_init, with_advice};
use seams::Tasks;
use std::path::Path;

/// The file that a node has while it is a member of a swarm.
const MEMBERSHIP_FILE: &str = "/var/lib/swarmlite/node.json";

/// Arguments of `node add`.
#[derive(Args, Debug)]
pub(crate) struct AddArgs {
    /// Address to advertise to other nodes: an interface name, or an IP address if you add only one machine
    #[arg(long, value_name = "string")]
    advertise_addr: Option<String>,
    /// Encryption policy of a new swarm; "auto" encrypts all traffic if a node advertises a public address
    #[arg(long, value_enum, default_value = "auto", value_name = "string")]
    encryption: Encryption,
    #[command(flatten)]
    firewall: FirewallFlag,
    /// Add the machines as managers instead of workers
    #[arg(long)]
    manager: bool,
    /// Create a separate swarm even if you have one, and save it as a context with this name
    #[arg(long, value_name = "NAME", value_parser = context_name)]
    new_swarm: Option<String>,
    /// Nodes of a new swarm that run the reverse proxy on ports 80 and 443
    #[arg(long, default_value = "managers", value_parser = ["managers", "all", "off"], value_name = "string")]
    route_nodes: String,
    /// SSH user for the firewall check of existing nodes that `node add` did not set up
    #[arg(long, value_name = "USER")]
    ssh_user: Option<String>,
    #[command(flatten)]
    source: SourceFlags,
    #[command(flatten)]
    plan: PlanFlag,
    #[command(flatten)]
    cloud_init: CloudInitFlags,
    /// SSH destinations of the machines
    #[arg(value_name = "[USER@]HOST[:PORT]", required_unless_present = "print_cloud_init")]
    machines: Vec<String>,
}

/// The value of `--encryption`.
#[derive(ValueEnum, Clone, Copy, Debug)]
enum Encryption {
    Auto,
    All,
    PerNetwork,
}

/// The flags of `node add` for cloud-init.
#[derive(Args, Debug)]
struct CloudInitFlags {
    /// Print a cloud-init script that installs Swarmlite on a new machine and joins it as a worker
    #[arg(
        long,
        conflicts_with_all = [
            "machines", "manager", "new_swarm", "advertise_addr", "plan", "firewall", "ssh_user",
            "encryption",
        ]
    )]
    print_cloud_init: bool,
    /// With --print-cloud-init, the URL at which you serve this binary, the --package file or the release directory
    #[arg(long, value_name = "URL", conflicts_with = "machines")]
    package_url: Option<String>,
    /// With --print-cloud-init, how long the script's join token is valid (ns|us|ms|s|m|h) (default 720h)
    #[arg(long, value_name = "duration", value_parser = positive_duration, conflicts_with = "machines")]
    token_ttl: Option<GoDuration>,
}

fn positive_duration(text: &str) -> Result<GoDuration, String> {
    match opts::duration(text)? {
        GoDuration(0) => Err("must be greater than 0".to_owned()),
        duration => Ok(duration),
    }
}

/// Runs the command.
pub(super) async fn run(ctx: &Context, args: &AddArgs) -> Result<(), CliError> {
    if args.cloud_init.print_cloud_init {
        return print_cloud_init(ctx, args).await;
    }
    let options = args.options();
    let destinations = add::destinations(&args.machines, &options)?;
    let source = args.source.options().open(ctx).await?;
    let selected = if args.new_swarm.is_some() { None } else { selected_swarm(ctx).await? };
    let survey = Survey::new(ctx, &destinations, source, selected).await?;
    let plan = survey.plan(ctx, &options).await?;
    let print_advice = || survey.takeover_advice().for_each(|advice| ctx.note(format_args!("\n{advice}")));
    if args.plan.plan {
        let has_changes = plan.preview(ctx).await?;
        print_advice();
        return if has_changes { Err(CliError::Silent(EXIT_CHANGES)) } else { Ok(()) };
    }
    let tasks = Tasks::new();
    let swarm = plan.first_manager().map_or_else(|| ctx.clone(), |manager| ctx.over_ssh(manager, &tasks));
    // A prompt replaces the default action of Ctrl-C for the rest of the process.
    let result = until_interrupted(async {
        plan.apply(&swarm).await?;
        ctx.line("")?;
        let checked = doctor::after_node_add(&swarm).await;
        // The machines are ready, so a failure of this optional request is no failure of the command.
        let report = status::request(&swarm, None).await.unwrap_or_default();
        https::dns_advice(&report.proxy_addresses).iter().for_each(|advice| ctx.note(format_args!("\n{advice}")));
        print_advice();
        checked.map_err(with_advice(RESUMABLE))
    })
    .await;
    tasks.stop();
    result
}

async fn print_cloud_init(ctx: &Context, args: &AddArgs) -> Result<(), CliError> {
    let (source, flags) = (args.source.options().open(ctx).await?, &args.cloud_init);
    let script = cloud_init::create(ctx, source, flags.package_url.clone(), flags.token_ttl).await?;
    ctx.out(&script.text)?;
    ctx.note(format!(
        "The script contains a join token. To revoke it, run `swarmlite swarm join-token revoke {}`.",
        script.token_id
    ));
    Ok(())
}

/// Returns the nodes of the swarm that the CLI is connected to, or `None` if the user appears to have no swarm.
async fn selected_swarm(ctx: &Context) -> Result<Option<Vec<Node>>, CliError> {
    let is_local = ctx.client.host().to_string() == DEFAULT_HOST;
    let has_no_swarm = match ctx.client.get::<Info>("/info", &[]).await {
        Ok(info) => is_local && info.swarm.local_node_state == "inactive",
        Err(ClientError::NoDaemon(_)) => is_local && matches!(Path::new(MEMBERSHIP_FILE).try_exists(), Ok(false)),
        Err(_) => false,
    };
    let advice =
        with_advice("Select a manager with --context or -H, or create a separate swarm with --new-swarm NAME.");
    if !has_no_swarm {
        return ctx.client.get("/nodes", &[]).await.map(Some).map_err(|error| advice(error.into()));
    }
    match Store::of_user().saved_names().await.as_slice() {
        [] => Ok(None),
        names => Err(advice(CliError::text(format!(
            "no swarm is selected, but you have Docker contexts for existing swarms: {}",
            names.join(", ")
        )))),
    }
}

// === impl AddArgs ===

impl AddArgs {
    fn options(&self) -> Options<'_> {
        Options {
            advertise_addr: self.advertise_addr.as_deref(),
            encryption: match self.encryption {
                Encryption::Auto => add::Encryption::Auto,
                Encryption::All => add::Encryption::All,
                Encryption::PerNetwork => add::Encryption::PerNetwork,
            },
            firewall: self.firewall.mode(),
            managers: if self.manager { usize::MAX } else { 0 },
            context: Some(self.new_swarm.as_deref().unwrap_or(CONTEXT_NAME)),
            route_nodes: &self.route_nodes,
            ssh_user: self.ssh_user.as_deref(),
            is_recovery: false,
        }
    }
}
