//! The `node add` command, which sets up machines over SSH and joins them to a swarm.
//!
//! The command checks all machines before it changes any. It skips the steps that are already complete on a machine, so
//! you can resume an interrupted run by repeating the command.

mod firewall;
mod firewall_state;

use super::add_plan::{Setup, Target, keeps_software};
use super::facts::Facts;
use super::machine::{
    HEALTH_TIMEOUT, MAX_PARALLEL, Machine, POLL_INTERVAL, SSH_LABEL, parallel_logins, run_all, with_advice,
};
use super::software::Software;
use super::source::SourceFlags;
use super::{address, cloud_init, upgrade};
use crate::client::{Client, ClientError, DEFAULT_HOST, Host, escape};
use crate::commands::doctor;
use crate::commands::plan::{EXIT_CHANGES, PlanFlag};
use crate::commands::swarm::Info;
use crate::context::Context;
use crate::contexts::{self, Store};
use crate::error::{CliError, until_interrupted};
use crate::ssh::Destination;
use clap::{Args, ValueEnum};
use docker_api::Node;
use model::AddressFamily;
use seams::Tasks;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

/// The limit on machines in one command. Each has an open SSH connection.
const MAX_MACHINES: usize = 100;
/// The default name of the Docker context that is saved for a new swarm. `--new-swarm` overrides it.
pub(crate) const CONTEXT_NAME: &str = "swarmlite";
/// The default port of the control plane.
const CONTROL_PORT: u16 = 2377;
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
    /// What to do if a host's firewall lacks rules for the swarm: ask on a terminal, add them, or skip the check
    #[arg(long, value_enum, default_value = "ask", value_name = "string")]
    firewall: firewall::Mode,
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
    cloud_init: cloud_init::CloudInitFlags,
    /// SSH destinations of the machines
    #[arg(value_name = "[USER@]HOST[:PORT]", required_unless_present = "print_cloud_init")]
    machines: Vec<String>,
}

/// The value of `--encryption`.
#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
enum Encryption {
    Auto,
    All,
    PerNetwork,
}

/// A machine that has passed the checks, and its plan.
struct Job<'a> {
    machine: &'a Machine,
    facts: &'a Facts,
    setup: Setup<'a>,
    /// The address to advertise. `None` if the machine is already a swarm member, or if the daemon's configuration file
    /// sets the address.
    address: Option<IpAddr>,
    creates_swarm: bool,
    /// Whether the machine creates a swarm with the policy `encryption=all`.
    enables_encryption: bool,
    is_manager: bool,
}

/// Parses the value of `--new-swarm`.
pub(crate) fn context_name(name: &str) -> Result<String, &'static str> {
    let is_valid = contexts::is_valid_name(name);
    is_valid.then(|| name.to_owned()).ok_or(
        "a context name must have at least two characters (letters, digits or _.+-), start with a letter or digit, \
         and not be `default`",
    )
}

/// Runs the command.
pub(super) async fn run(ctx: &Context, args: &AddArgs) -> Result<(), CliError> {
    if args.cloud_init.print_cloud_init {
        return cloud_init::print(ctx, &args.cloud_init, args.source.open(ctx).await?).await;
    }
    let destinations: Result<Vec<Destination>, _> = args.machines.iter().map(|text| text.parse()).collect();
    let destinations = destinations.map_err(|error| CliError::text(error.to_string()))?;
    if !(1..=MAX_MACHINES).contains(&destinations.len()) {
        return Err(CliError::text(format!("specify between 1 and {MAX_MACHINES} machines")));
    }
    if destinations.len() > 1 && args.advertise_addr.as_deref().and_then(address::literal).is_some() {
        return Err(CliError::text(
            "machines cannot share one --advertise-addr: pass an interface name instead of an IP address, or add each machine separately",
        ));
    }
    let source = args.source.open(ctx).await?;
    let selected = if args.new_swarm.is_some() { None } else { selected_swarm(ctx).await? };

    let unchanged = with_advice("No machine was changed.");
    let machines = run_all(parallel_logins(), destinations.iter().map(Machine::connect)).await.map_err(&unchanged)?;
    let inspections = machines.iter().map(|machine| async move {
        machine.report(ctx, "checking")?;
        machine.inspect(ctx).await
    });
    let facts = run_all(MAX_PARALLEL, inspections).await.map_err(&unchanged)?;
    let target = selected.map_or_else(|| Target::among(&facts), Target::Selected);
    let is_explicit = source.is_explicit;
    let inspected = destinations.iter().zip(&facts);
    let to_install: Vec<_> = inspected.filter(|(_, facts)| !keeps_software(facts, is_explicit)).collect();
    let software = source.fetch(ctx, &to_install).await.map_err(&unchanged)?;
    let mut jobs = plan(args, &machines, &facts, &target, &software, is_explicit).map_err(&unchanged)?;
    choose_addresses(args, &mut jobs, &target).await.map_err(&unchanged)?;
    choose_encryption(ctx, args.encryption, &mut jobs);
    let name = args.new_swarm.as_deref().unwrap_or(CONTEXT_NAME);
    if target.first_manager().is_some() {
        check_context_is_free(name, &jobs).await.map_err(&unchanged)?;
    }
    let firewalls = firewall::Plan::new(ctx, args, &jobs, &target).await.map_err(&unchanged)?;
    firewalls.print(ctx)?;
    if args.plan.plan {
        if !firewalls.has_changes() {
            check_manager_is_reachable(&jobs, &target).await.map_err(&unchanged)?;
        }
        return print_plan(ctx, &jobs, firewalls.has_changes());
    }

    let resumable = with_advice("Correct the problem, and run the same command again to continue.");
    let tasks = Tasks::new();
    // A prompt replaces the default action of Ctrl-C for the rest of the process.
    let result = until_interrupted(async {
        if firewalls.confirm(ctx, args.firewall, jobs.iter().any(Job::joins)).await.map_err(&unchanged)? {
            firewalls.apply(ctx, &jobs).await.map_err(&resumable)?;
            check_manager_is_reachable(&jobs, &target).await.map_err(&resumable)?;
        } else {
            check_manager_is_reachable(&jobs, &target).await.map_err(&unchanged)?;
        }
        apply(ctx, &jobs, &target, name, &args.route_nodes, &tasks).await.map_err(&resumable)
    })
    .await;
    tasks.stop();
    result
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

fn plan<'a>(
    args: &AddArgs,
    machines: &'a [Machine],
    facts: &'a [Facts],
    target: &Target,
    software: &'a [Software],
    is_explicit: bool,
) -> Result<Vec<Job<'a>>, CliError> {
    let (mut jobs, mut errors, mut seen) = (Vec::new(), Vec::new(), BTreeMap::new());
    for (index, (machine, facts)) in machines.iter().zip(facts).enumerate() {
        if let Some(other) = seen.insert(&facts.boot_id, &machine.destination) {
            errors.push(machine.error(format!("it is the same machine as {other}: name it only once")).to_string());
        }
        let creates_swarm = index == 0 && matches!(target, Target::New);
        let is_manager = facts.membership().map_or(args.manager || creates_swarm, |swarm| swarm.control_available);
        match Setup::plan(facts, target, software, is_explicit) {
            Ok(setup) => jobs.push(Job {
                machine,
                facts,
                setup,
                address: None,
                creates_swarm,
                enables_encryption: false,
                is_manager,
            }),
            Err(problems) => errors.extend(problems.iter().map(|problem| machine.error(problem).to_string())),
        }
    }
    if errors.is_empty() { Ok(jobs) } else { Err(CliError::text(errors.join("\n"))) }
}

/// Chooses the address of each new node. By default, a joining node advertises the address from which it reaches a
/// manager.
async fn choose_addresses(args: &AddArgs, jobs: &mut [Job<'_>], target: &Target) -> Result<(), CliError> {
    let running = target.manager_address();
    let machines: Vec<&Facts> = jobs.iter().map(|job| job.facts).collect();
    let family = match running {
        Some(manager) => AddressFamily::of(manager.ip()),
        None => address::family_of_new_swarm(&machines, args.advertise_addr.as_deref()),
    };
    for job in jobs.iter_mut().filter(|job| job.facts.membership().is_none()) {
        let address = match &args.advertise_addr {
            Some(value) => address::requested(job.facts, value, family),
            None if job.creates_swarm && !job.facts.has("advertise-addr") => address::of_first_node(job.facts, family),
            None => continue,
        };
        job.address = Some(address.map_err(|problem| job.machine.error(problem))?);
    }
    let planned = jobs.iter().find(|job| job.creates_swarm).and_then(|job| job.address);
    let Some(manager) = running.or(planned.map(|address| SocketAddr::new(address, CONTROL_PORT))) else {
        return Ok(());
    };
    let checks = jobs.iter_mut().filter(|job| job.joins()).map(|job| async move {
        address::check_family(job.facts, job.address, manager.ip()).map_err(|problem| job.machine.error(problem))?;
        let source = job.machine.source_address(manager, false).await?;
        job.address = job.address.or((!job.facts.has("advertise-addr")).then_some(source));
        Ok(())
    });
    run_all(MAX_PARALLEL, checks).await.map(drop)
}

/// Chooses the address pool of a new swarm. The first manager alone would not know the networks of the other machines.
fn address_pool(jobs: &[Job<'_>]) -> String {
    let own = jobs.iter().flat_map(|job| &job.facts.addresses).map(|(_, address)| *address);
    let addresses = own.chain(jobs.iter().filter_map(|job| job.address));
    let routes = jobs.iter().flat_map(|job| &job.facts.routes).filter_map(|route| route.parse().ok());
    model::distant_pool(addresses.map(Into::into).chain(routes)).to_string()
}

/// Decides whether a new swarm encrypts all traffic. The policy of an existing swarm does not change.
fn choose_encryption(ctx: &Context, choice: Encryption, jobs: &mut [Job<'_>]) {
    let is_wanted = choice.encrypts_all(jobs.iter().filter_map(|job| job.address));
    let Some(first) = jobs.iter_mut().find(|job| job.creates_swarm) else {
        if choice != Encryption::Auto {
            ctx.note(
                "Warning: --encryption applies only to a new swarm. To change this swarm, run \
                 `swarmlite swarm update --policy encryption=VALUE`.",
            );
        }
        return;
    };
    first.enables_encryption = is_wanted;
    if is_wanted && choice == Encryption::Auto {
        ctx.note(
            "The nodes advertise public addresses, so the new swarm encrypts all traffic between them. To opt out, \
             pass `--encryption per-network`.",
        );
    }
}

/// Checks that the joining machines can connect to a manager, if one is running.
async fn check_manager_is_reachable(jobs: &[Job<'_>], target: &Target) -> Result<(), CliError> {
    let Some(manager) = target.manager_address() else { return Ok(()) };
    let checks = jobs.iter().filter(|job| job.joins()).map(|job| job.machine.source_address(manager, true));
    run_all(MAX_PARALLEL, checks).await.map(drop)
}

/// Returns the managers of a context, or `None` if the context cannot be read.
pub(crate) async fn managers_of(name: &str) -> Option<Vec<Destination>> {
    Some(Store::of_user().endpoint(name).await.ok()?.managers())
}

/// Fails if saving the context `name` would overwrite an unrelated context. A context counts as related if one of its
/// managers is among the machines in `jobs` and is already a swarm member.
async fn check_context_is_free(name: &str, jobs: &[Job<'_>]) -> Result<(), CliError> {
    let Some(managers) = managers_of(name).await else { return Ok(()) };
    if jobs.iter().any(|job| job.facts.membership().is_some() && managers.contains(&job.machine.destination)) {
        return Ok(());
    }
    Err(CliError::text(format!(
        "context {name:?} already exists: choose another name with --new-swarm, or run `docker context rm {name}`"
    )))
}

fn print_plan(ctx: &Context, jobs: &[Job<'_>], has_firewall_changes: bool) -> Result<(), CliError> {
    let mut has_changes = has_firewall_changes;
    for job in jobs {
        let at = job.address.map(|address| format!(" at {address}")).unwrap_or_default();
        let steps = [
            job.setup.prerequisites.then(|| "set up Docker Engine and nftables".to_owned()),
            job.setup.restic.then(|| "install restic, if a suitable package is available".to_owned()),
            job.setup.software.map(|_| "install Swarmlite".to_owned()),
            job.setup.user.as_ref().map(|user| format!("add {user} to the group swarmlite")),
            job.creates_swarm.then(|| format!("create a new swarm{at}")),
            job.enables_encryption.then(|| "turn on the policy encryption=all".to_owned()),
            job.joins().then(|| format!("join the swarm as a {}{at}", job.role())),
        ];
        if job.facts.membership().is_some() {
            job.machine.report(ctx, format!("already a {}", job.role()))?;
        }
        for step in steps.iter().flatten() {
            has_changes = true;
            job.machine.report(ctx, format!("would {step}"))?;
        }
    }
    note_compose_projects(ctx, jobs);
    if has_changes { Err(CliError::Silent(EXIT_CHANGES)) } else { Ok(()) }
}

fn note_compose_projects(ctx: &Context, jobs: &[Job<'_>]) {
    for Job { machine, facts, .. } in jobs {
        for advice in facts.compose_projects.advice(&machine.destination.to_string(), facts.membership().is_some()) {
            ctx.note(format_args!("\n{advice}"));
        }
    }
}

async fn apply(
    ctx: &Context,
    jobs: &[Job<'_>],
    target: &Target,
    name: &str,
    route_nodes: &str,
    tasks: &Tasks,
) -> Result<(), CliError> {
    run_all(MAX_PARALLEL, jobs.iter().map(|job| job.machine.set_up(ctx, &job.setup))).await?;
    let mut client = ctx.client.clone();
    if let Some(first) = target.first_manager().and_then(|index| jobs.get(index)) {
        if first.creates_swarm {
            first.machine.report(ctx, "creating a new swarm")?;
            // Run all commands in one script, which keeps running if `node add` is interrupted. If only `init` ran,
            // the next `node add` would find the swarm and skip this step, leaving the settings unset.
            let mut script = r#"swarmlite init "$1" --default-addr-pool "$3" >/dev/null"#.to_owned();
            script.push_str(r#"; swarmlite swarm update --route-nodes "$2""#);
            if first.enables_encryption {
                script.push_str("; swarmlite swarm update --policy encryption=all --skip-port-check");
            }
            let (flag, pool) = (first.address_flag(), address_pool(jobs));
            first.machine.run("create the swarm", &script, &[flag.as_str(), route_nodes, pool.as_str()], b"").await?;
        }
        let destination = &first.machine.destination;
        // Open a new SSH connection. The setup may have added the user to the `swarmlite` group, and group changes
        // apply only to new logins.
        client = Client::new(Host::Ssh(Box::new(destination.clone())), None, seams::real::env().net, tasks.clone());
        add_to_context(&client, name, destination).await?;
        ctx.line(format!("Saved the swarm as context {name}."))?;
    }
    let ctx = &Context { client, ..ctx.clone() };
    let mut names = Vec::new();
    if let Host::Ssh(current) = ctx.client.host() {
        for name in Store::of_user().saved_names().await {
            names.extend(managers_of(&name).await.is_some_and(|managers| managers.contains(&current)).then_some(name));
        }
    }
    // Each new manager changes the quorum, so wait until that manager is reachable before adding the next one.
    for job in jobs.iter().filter(|job| job.is_manager) {
        job.enter_swarm(ctx).await?;
        for name in &names {
            add_to_context(&ctx.client, name, &job.machine.destination).await?;
        }
    }
    run_all(MAX_PARALLEL, jobs.iter().filter(|job| !job.is_manager).map(|job| job.enter_swarm(ctx))).await?;
    ctx.line("")?;
    let checked = doctor::after_node_add(ctx).await;
    note_compose_projects(ctx, jobs);
    checked
}

async fn add_to_context(client: &Client, name: &str, manager: &Destination) -> Result<(), CliError> {
    let mut managers = managers_of(name).await.unwrap_or_default();
    if !managers.contains(manager) {
        managers.push(manager.clone());
    }
    let swarm: docker_api::ClusterInfo = client.get("/swarm", &[]).await?;
    let saved = contexts::save(name, &swarm.id, &managers).await;
    saved.map_err(|error| CliError::text(format!("{error}\nThe swarm exists, with a manager at {}.", manager.url())))
}

// === impl Encryption ===

impl Encryption {
    /// Returns whether a new swarm whose nodes advertise these addresses gets the policy `encryption=all`.
    fn encrypts_all(self, mut addresses: impl Iterator<Item = IpAddr>) -> bool {
        match self {
            Encryption::Auto => addresses.any(model::is_internet_address),
            Encryption::All => true,
            Encryption::PerNetwork => false,
        }
    }
}

// === impl Job ===

impl Job<'_> {
    fn joins(&self) -> bool {
        !self.creates_swarm && self.facts.membership().is_none()
    }

    fn role(&self) -> &'static str {
        if self.is_manager { "manager" } else { "worker" }
    }

    /// Returns the flag for `init` and `join`. An empty value leaves the choice to the daemon.
    fn address_flag(&self) -> String {
        format!("--advertise-addr={}", self.address.map(|address| address.to_string()).unwrap_or_default())
    }

    /// Joins the swarm if necessary, waits until the node is healthy, and records its SSH destination.
    async fn enter_swarm(&self, ctx: &Context) -> Result<(), CliError> {
        let machine = self.machine;
        if self.joins() {
            machine.report(ctx, "joining the swarm")?;
            machine.join(ctx, self.role(), &[self.address_flag()]).await?;
        }
        let id = machine.swarmlite("read the node ID", &["info", "--format", "{{.Swarm.NodeID}}"], "").await?;
        let deadline = tokio::time::Instant::now() + HEALTH_TIMEOUT;
        while let Err(error) = self.register(ctx, id.trim()).await {
            if tokio::time::Instant::now() >= deadline {
                return Err(machine.error(format!(
                    "the node is not ready after {HEALTH_TIMEOUT:?} ({error}): see `journalctl -u swarmlite` on it"
                )));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let state = if self.facts.membership().is_some() { "already" } else { "ready as" };
        machine.report(ctx, format!("{state} a {}", self.role()))
    }

    /// Stores the SSH destination in the node's label. Fails if the node is not healthy yet, or if another update of
    /// the node conflicts with this write.
    async fn register(&self, ctx: &Context, id: &str) -> Result<(), CliError> {
        let path = format!("/nodes/{}", escape(id));
        let mut node: Node = ctx.client.get(&path, &[]).await?;
        if let Some(problem) = upgrade::health_problem(&node) {
            return Err(CliError::text(problem));
        }
        let destination = self.machine.destination.to_string();
        if node.spec.labels.insert(SSH_LABEL.into(), destination.clone()) != Some(destination) {
            let version = [("version", node.version.index.to_string())];
            ctx.client.post(&format!("{path}/update"), &version, &node.spec).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // Promise: encryption-default
    #[test]
    fn new_swarm_with_a_public_address_is_encrypted_unless_the_user_opts_out() {
        let choices = |addresses: [&str; 2]| {
            let addresses = addresses.map(|address| address.parse::<IpAddr>().unwrap());
            [Encryption::Auto, Encryption::All, Encryption::PerNetwork]
                .map(|choice| choice.encrypts_all(addresses.into_iter()))
        };
        assert_eq!(choices(["10.0.0.1", "5.9.0.1"]), [true, true, false]);
        assert_eq!(choices(["10.0.0.1", "203.0.113.5"]), [false, true, false]);
    }
}
