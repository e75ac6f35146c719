//! Sets up machines over SSH and joins them to a swarm, for `node add`.
//!
//! A [`Survey`] checks all machines before its [`Plan`] changes any. The plan skips the steps that are already complete
//! on a machine, so that repeating the command resumes an interrupted run.

mod firewall;
mod firewall_state;

use crate::context::Context;
use crate::error::with_advice;
use crate::facts::Facts;
use crate::machine::{HEALTH_TIMEOUT, MAX_PARALLEL, Machine, POLL_INTERVAL, SSH_LABEL, parallel_logins, run_all};
use crate::setup::{Setup, Target, keeps_software};
use crate::software::Software;
use crate::source::Source;
use crate::ssh::Destination;
use crate::{address, upgrade};
use deploy::CommandError;
use docker_api::Node;
use docker_api::client::escape;
use model::AddressFamily;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

/// The limit on machines in one command. Each has an open SSH connection.
const MAX_MACHINES: usize = 100;
/// The default port of the control plane.
const CONTROL_PORT: u16 = 2377;
/// The advice for an error before the first change.
pub(crate) const UNCHANGED: &str = "No machine was changed.";
/// The advice for an error after the first change.
pub const RESUMABLE: &str = "Correct the problem, and run the same command again to continue.";

/// The user's choices.
pub struct Options<'a> {
    /// The interface or address to advertise to other nodes.
    pub advertise_addr: Option<&'a str>,
    /// The encryption policy of a new swarm.
    pub encryption: Encryption,
    /// The treatment of missing firewall rules.
    pub firewall: FirewallMode,
    /// The machines join as managers until this many of them are managers.
    pub managers: usize,
    /// The name of the context to save, unless the user has selected a swarm. `None` leaves all contexts unchanged.
    pub context: Option<&'a str>,
    /// The nodes of a new swarm that run the reverse proxy.
    pub route_nodes: &'a str,
    /// The user for existing nodes that have no stored SSH destination.
    pub ssh_user: Option<&'a str>,
    /// Whether `recover` has created the swarm, so that its members are new to the user.
    pub is_recovery: bool,
}

/// The choice of a new swarm's encryption policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encryption {
    /// Encrypts all traffic if a node advertises a public address.
    Auto,
    /// Encrypts all traffic.
    All,
    /// Encrypts only the networks that request it.
    PerNetwork,
}

/// The treatment of missing firewall rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FirewallMode {
    /// Adds them if the user agrees.
    Ask,
    /// Adds them.
    Add,
    /// Does not check the firewalls.
    Skip,
}

/// The inspected machines, with open connections and the software for them.
pub struct Survey {
    pub(crate) machines: Vec<Machine>,
    pub(crate) facts: Vec<Facts>,
    pub(crate) target: Target,
    software: Vec<Software>,
    /// Whether the user chose the software.
    is_explicit: bool,
}

/// The changes to the machines of a [`Survey`].
pub struct Plan<'a> {
    options: &'a Options<'a>,
    target: &'a Target,
    jobs: Vec<Job<'a>>,
    firewalls: firewall::Plan,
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
    /// Whether the machine creates a swarm that never turns that policy on by itself.
    declines_encryption: bool,
    is_manager: bool,
}

/// Parses the destinations of the machines, and checks that they suit the options.
pub fn destinations(machines: &[String], options: &Options<'_>) -> Result<Vec<Destination>, CommandError> {
    let destinations: Result<Vec<Destination>, _> = machines.iter().map(|text| text.parse()).collect();
    let destinations = destinations.map_err(|error| CommandError::text(error.to_string()))?;
    if !(1..=MAX_MACHINES).contains(&destinations.len()) {
        return Err(CommandError::text(format!("specify between 1 and {MAX_MACHINES} machines")));
    }
    if destinations.len() > 1 && options.advertise_addr.and_then(address::literal).is_some() {
        return Err(CommandError::text(
            "machines cannot share one --advertise-addr: pass an interface name instead of an IP address, or add each machine separately",
        ));
    }
    Ok(destinations)
}

/// Returns whether the swarm's labels turn on the policy `encryption=all`.
pub fn encrypts_all(labels: &BTreeMap<String, String>) -> bool {
    labels.get(labels::POLICY_ENCRYPTION).is_some_and(|value| value == "all")
}

fn plan_jobs<'a>(options: &Options<'_>, survey: &'a Survey) -> Result<Vec<Job<'a>>, CommandError> {
    let Survey { machines, facts, target, software, is_explicit } = survey;
    let (mut jobs, mut errors, mut seen) = (Vec::new(), Vec::new(), BTreeMap::new());
    let mut managers = facts.iter().filter_map(Facts::membership).filter(|swarm| swarm.control_available).count();
    for (index, (machine, facts)) in machines.iter().zip(facts).enumerate() {
        if let Some(other) = seen.insert(&facts.boot_id, &machine.destination) {
            errors.push(machine.error(format!("it is the same machine as {other}: name it only once")).to_string());
        }
        let creates_swarm = index == 0 && matches!(target, Target::New);
        let becomes_manager = facts.membership().is_none() && (creates_swarm || managers < options.managers);
        managers += usize::from(becomes_manager);
        let is_manager = facts.membership().map_or(becomes_manager, |swarm| swarm.control_available);
        match Setup::plan(facts, target, software, *is_explicit) {
            Ok(setup) => jobs.push(Job {
                machine,
                facts,
                setup,
                address: None,
                creates_swarm,
                enables_encryption: false,
                declines_encryption: false,
                is_manager,
            }),
            Err(problems) => errors.extend(problems.iter().map(|problem| machine.error(problem).to_string())),
        }
    }
    if errors.is_empty() { Ok(jobs) } else { Err(CommandError::text(errors.join("\n"))) }
}

/// Chooses the address of each new node. By default, a joining node advertises the address from which it reaches a
/// manager.
async fn choose_addresses(options: &Options<'_>, jobs: &mut [Job<'_>], target: &Target) -> Result<(), CommandError> {
    let running = target.manager_address();
    let machines: Vec<&Facts> = jobs.iter().map(|job| job.facts).collect();
    let family = match running {
        Some(manager) => AddressFamily::of(manager.ip()),
        None => address::family_of_new_swarm(&machines, options.advertise_addr),
    };
    for job in jobs.iter_mut().filter(|job| job.facts.membership().is_none()) {
        let address = match options.advertise_addr {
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
fn choose_encryption(ctx: &dyn Context, choice: Encryption, jobs: &mut [Job<'_>]) {
    let is_wanted = choice.encrypts_all(jobs.iter().filter_map(|job| job.address));
    let Some(first) = jobs.iter_mut().find(|job| job.creates_swarm) else {
        if choice != Encryption::Auto {
            ctx.warn(
                "Warning: --encryption applies only to a new swarm. To change this swarm, run \
                 `swarmlite swarm update --policy encryption=VALUE`.",
            );
        }
        return;
    };
    (first.enables_encryption, first.declines_encryption) = (is_wanted, choice == Encryption::PerNetwork);
    if is_wanted && choice == Encryption::Auto {
        ctx.warn(
            "The nodes advertise public addresses, so the new swarm encrypts all traffic between them. To opt out, \
             pass `--encryption per-network`.",
        );
    }
}

/// Checks that the joining machines can connect to a manager, if one is running.
async fn check_manager_is_reachable(jobs: &[Job<'_>], target: &Target) -> Result<(), CommandError> {
    let Some(manager) = target.manager_address() else { return Ok(()) };
    let checks = jobs.iter().filter(|job| job.joins()).map(|job| job.machine.source_address(manager, true));
    run_all(MAX_PARALLEL, checks).await.map(drop)
}

/// Fails if saving the context `name` would overwrite an unrelated context. A context counts as related if one of its
/// managers is among the machines in `jobs` and is already a swarm member.
async fn check_context_is_free(ctx: &dyn Context, name: &str, jobs: &[Job<'_>]) -> Result<(), CommandError> {
    let Some(managers) = ctx.saved_managers(name).await else { return Ok(()) };
    if jobs.iter().any(|job| job.facts.membership().is_some() && managers.contains(&job.machine.destination)) {
        return Ok(());
    }
    Err(CommandError::text(format!(
        "context {name:?} already exists: choose another name with --new-swarm, or run `docker context rm {name}`"
    )))
}

/// Reports the steps for each machine, and returns whether there are any.
fn report_steps(ctx: &dyn Context, jobs: &[Job<'_>]) -> Result<bool, CommandError> {
    let mut has_changes = false;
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
    Ok(has_changes)
}

async fn set_up_all(
    ctx: &dyn Context,
    jobs: &[Job<'_>],
    target: &Target,
    options: &Options<'_>,
) -> Result<(), CommandError> {
    let Options { context, route_nodes, is_recovery, .. } = *options;
    run_all(MAX_PARALLEL, jobs.iter().map(|job| job.machine.set_up(ctx, &job.setup))).await?;
    if let Some(first) = target.first_manager().and_then(|index| jobs.get(index)) {
        if first.creates_swarm {
            first.machine.report(ctx, "creating a new swarm")?;
            // Run all commands in one script, which keeps running if `node add` is interrupted. If only `init` ran,
            // the next `node add` would find the swarm and skip this step, leaving the settings unset.
            let mut script = r#"swarmlite init "$1" --default-addr-pool "$3" >/dev/null"#.to_owned();
            script.push_str(r#"; swarmlite swarm update --route-nodes "$2""#);
            if first.enables_encryption {
                script.push_str("; swarmlite swarm update --policy encryption=all --skip-port-check");
            } else if first.declines_encryption {
                script.push_str("; swarmlite swarm update --policy encryption=per-network --skip-port-check");
            }
            let (flag, pool) = (first.address_flag(), address_pool(jobs));
            first.machine.run("create the swarm", &script, &[flag.as_str(), route_nodes, pool.as_str()], b"").await?;
        }
        if let Some(name) = context {
            add_to_context(ctx, name, &first.machine.destination).await?;
            ctx.step(&format!("Saved the swarm as context {name}."))?;
        }
    }
    let mut names = Vec::new();
    if let Some(current) = ctx.ssh_destination().filter(|_| context.is_some()) {
        for name in ctx.saved_contexts().await {
            names.extend(
                ctx.saved_managers(&name).await.is_some_and(|managers| managers.contains(&current)).then_some(name),
            );
        }
    }
    // Each new manager changes the quorum, so wait until that manager is reachable before adding the next one.
    for job in jobs.iter().filter(|job| job.is_manager) {
        job.enter_swarm(ctx, is_recovery).await?;
        for name in &names {
            add_to_context(ctx, name, &job.machine.destination).await?;
        }
    }
    run_all(MAX_PARALLEL, jobs.iter().filter(|job| !job.is_manager).map(|job| job.enter_swarm(ctx, is_recovery)))
        .await?;
    Ok(())
}

async fn add_to_context(ctx: &dyn Context, name: &str, manager: &Destination) -> Result<(), CommandError> {
    let mut managers = ctx.saved_managers(name).await.unwrap_or_default();
    if !managers.contains(manager) {
        managers.push(manager.clone());
    }
    let swarm: docker_api::ClusterInfo = ctx.client().get("/swarm", &[]).await?;
    let saved = ctx.save_context(name, &swarm.id, &managers).await;
    saved
        .map_err(|error| CommandError::text(format!("{error}\nThe swarm exists, with a manager at {}.", manager.url())))
}

// === impl Survey ===

impl Survey {
    /// Inspects the machines and fetches their software. `selected` has the nodes of the swarm that the user selected.
    pub async fn new(
        ctx: &dyn Context,
        destinations: &[Destination],
        source: Source,
        selected: Option<Vec<Node>>,
    ) -> Result<Survey, CommandError> {
        let unchanged = with_advice(UNCHANGED);
        let logins = destinations.iter().map(|destination| Machine::connect(ctx, destination));
        let machines = run_all(parallel_logins(), logins).await.map_err(&unchanged)?;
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
        Ok(Survey { machines, facts, target, software, is_explicit })
    }

    /// Checks the machines, plans their changes, and reports the missing firewall rules.
    pub async fn plan<'a>(&'a self, ctx: &dyn Context, options: &'a Options<'a>) -> Result<Plan<'a>, CommandError> {
        let (target, unchanged) = (&self.target, with_advice(UNCHANGED));
        let mut jobs = plan_jobs(options, self).map_err(&unchanged)?;
        choose_addresses(options, &mut jobs, target).await.map_err(&unchanged)?;
        choose_encryption(ctx, options.encryption, &mut jobs);
        if let Some(name) = options.context.filter(|_| target.first_manager().is_some()) {
            check_context_is_free(ctx, name, &jobs).await.map_err(&unchanged)?;
        }
        let firewalls = firewall::Plan::new(ctx, options, &jobs, target).await.map_err(&unchanged)?;
        firewalls.report(ctx)?;
        Ok(Plan { options, target, jobs, firewalls })
    }

    /// Checks the machines for a new swarm, and only installs their software. Returns the first one's address.
    pub(crate) async fn set_up(
        &self,
        ctx: &dyn Context,
        options: &Options<'_>,
    ) -> Result<Option<IpAddr>, CommandError> {
        let unchanged = with_advice(UNCHANGED);
        let mut jobs = plan_jobs(options, self).map_err(&unchanged)?;
        choose_addresses(options, &mut jobs, &self.target).await.map_err(&unchanged)?;
        let setups = jobs.iter().map(|job| job.machine.set_up(ctx, &job.setup));
        run_all(MAX_PARALLEL, setups).await.map_err(with_advice(RESUMABLE))?;
        Ok(jobs.first().and_then(|job| job.address))
    }

    /// Inspects the machines after a change, and looks for a swarm among them.
    pub(crate) async fn inspect_again(&mut self, ctx: &dyn Context) -> Result<(), CommandError> {
        self.facts = run_all(MAX_PARALLEL, self.machines.iter().map(|machine| machine.inspect(ctx))).await?;
        self.target = Target::among(&self.facts);
        Ok(())
    }

    /// Returns a paragraph for each Compose project on the machines, on how to move it into the swarm.
    pub fn takeover_advice(&self) -> impl Iterator<Item = String> {
        self.machines.iter().zip(&self.facts).flat_map(|(machine, facts)| {
            facts.compose_projects.advice(&machine.destination.to_string(), facts.membership().is_some())
        })
    }
}

// === impl Plan ===

impl Plan<'_> {
    /// Reports the steps without taking them, and returns whether anything would change.
    pub async fn preview(&self, ctx: &dyn Context) -> Result<bool, CommandError> {
        if !self.firewalls.has_changes() {
            check_manager_is_reachable(&self.jobs, self.target).await.map_err(with_advice(UNCHANGED))?;
        }
        Ok(report_steps(ctx, &self.jobs)? || self.firewalls.has_changes())
    }

    /// Returns the machine through which to manage the swarm, unless the user has selected a swarm.
    pub fn first_manager(&self) -> Option<&Destination> {
        Some(&self.jobs.get(self.target.first_manager()?)?.machine.destination)
    }

    /// Returns the machines that are or become managers.
    pub(crate) fn managers(&self) -> Vec<Destination> {
        self.jobs.iter().filter(|job| job.is_manager).map(|job| job.machine.destination.clone()).collect()
    }

    /// Changes the machines. If there is a [`Plan::first_manager`], `ctx` must log in to it with its first request: the
    /// setup may add the user to the group `swarmlite`, which applies only to later logins.
    pub async fn apply(&self, ctx: &dyn Context) -> Result<(), CommandError> {
        let Plan { options, target, jobs, firewalls } = self;
        let (unchanged, resumable) = (with_advice(UNCHANGED), with_advice(RESUMABLE));
        if firewalls.confirm(ctx, options.firewall, jobs.iter().any(Job::joins)).await.map_err(&unchanged)? {
            firewalls.apply(ctx, jobs).await.map_err(&resumable)?;
            check_manager_is_reachable(jobs, target).await.map_err(&resumable)?;
        } else {
            check_manager_is_reachable(jobs, target).await.map_err(&unchanged)?;
        }
        set_up_all(ctx, jobs, target, options).await.map_err(&resumable)
    }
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
    async fn enter_swarm(&self, ctx: &dyn Context, is_recovery: bool) -> Result<(), CommandError> {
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
        let state = if self.facts.membership().is_some() && !is_recovery { "already" } else { "ready as" };
        machine.report(ctx, format!("{state} a {}", self.role()))
    }

    /// Stores the SSH destination in the node's label. Fails if the node is not healthy yet, or if another update of
    /// the node conflicts with this write.
    async fn register(&self, ctx: &dyn Context, id: &str) -> Result<(), CommandError> {
        let path = format!("/nodes/{}", escape(id));
        let mut node: Node = ctx.client().get(&path, &[]).await?;
        if let Some(problem) = upgrade::health_problem(&node) {
            return Err(CommandError::text(problem));
        }
        let destination = self.machine.destination.to_string();
        if node.spec.labels.insert(SSH_LABEL.into(), destination.clone()) != Some(destination) {
            let version = [("version", node.version.index.to_string())];
            ctx.client().post(&format!("{path}/update"), &version, &node.spec).await?;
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
