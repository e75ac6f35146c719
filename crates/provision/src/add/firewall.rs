//! Plans and adds the firewall rules that the machines of `node add` and the swarm's other nodes need.

use super::firewall_state::State;
use super::{CONTROL_PORT, FirewallMode, Job, MAX_MACHINES, Options, encrypts_all};
use crate::context::Context;
use crate::facts::Facts;
use crate::firewall::{Addition, Firewall, Rule};
use crate::machine::{MAX_PARALLEL, Machine, SSH_LABEL, parallel_logins, run_all};
use crate::setup::Target;
use crate::ssh::Destination;
use crate::{address, upgrade};
use deploy::CommandError;
use docker_api::{ClusterInfo, Node};
use labels::ROUTE_NODES;
use model::limits::{DATA_PATH_PORT, GOSSIP_PORT};
use model::{AddressFamily, Protocol, encrypted_port};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use text::count;

const INSPECT: &str = include_str!("../scripts/firewall.sh");
/// Runs the commands on standard input, which can be too long for an argument, and stops at the first that fails.
const RUN_COMMANDS: &str = r#"commands=$(cat); eval "$commands""#;
const BYPASS_WARNING: &str = "\
    Warning: published ports bypass a host's firewall, so any IPv4 client that reaches a node can connect to them. To \
    restrict a port to source addresses, give its service a label such as \
    `swarmlite.publish.allow-from=5432=203.0.113.0/24`.";

/// The firewall rules that are missing on the nodes.
#[derive(Default)]
pub(super) struct Plan {
    changes: Vec<Change>,
    /// The firewalls that are active on at least one node.
    active: Vec<Firewall>,
    /// The nodes that could not be checked, each with the reason, grouped by the rules that they need.
    unchecked: BTreeMap<Vec<Rule>, Vec<String>>,
}

/// The rules to add on one machine.
struct Change {
    destination: Destination,
    /// The interface and the address at which other nodes reach the machine.
    local: Option<(String, IpAddr)>,
    missing: Vec<Addition>,
    /// Whether the swarm cannot work without the rules.
    is_essential: bool,
}

/// The ports on which a node receives traffic from other nodes.
#[derive(Clone, Copy)]
struct Ports {
    control: u16,
    gossip: u16,
    data_path: u16,
}

// === impl Plan ===

impl Plan {
    /// Inspects the firewalls of the machines in `jobs`, and of the swarm's other nodes.
    pub(super) async fn new(
        ctx: &dyn Context,
        options: &Options<'_>,
        jobs: &[Job<'_>],
        target: &Target,
    ) -> Result<Plan, CommandError> {
        let mut plan = Plan::default();
        if options.firewall == FirewallMode::Skip {
            return Ok(plan);
        }
        let states = run_all(MAX_PARALLEL, jobs.iter().map(|job| inspect(job.machine))).await?;
        let Some(first) = states.first() else { return Ok(plan) };
        let (nodes, cluster) = read_swarm(ctx, jobs, target).await?;
        let route_nodes = cluster
            .as_ref()
            .map_or(options.route_nodes, |cluster| cluster.spec.labels.get(ROUTE_NODES).map_or("off", String::as_str));
        let data_path = cluster.as_ref().and_then(|cluster| u16::try_from(cluster.data_path_port).ok());
        let data_path = data_path.filter(|port| *port != 0).unwrap_or(first.port("data-path-port", DATA_PATH_PORT));
        let is_encrypted = jobs.iter().any(|job| job.enables_encryption)
            || cluster.as_ref().is_some_and(|cluster| {
                // The swarm turns encryption on by itself once a node has a public address.
                let joining = jobs.iter().filter_map(|job| job.address);
                let mut addresses = joining.chain(nodes.iter().flat_map(addresses_of));
                let is_unset = !cluster.spec.labels.contains_key(labels::POLICY_ENCRYPTION);
                encrypts_all(&cluster.spec.labels) || is_unset && addresses.any(model::is_internet_address)
            });

        // The addresses of each machine in `jobs`.
        let mut addresses = Vec::new();
        let manager = target.manager_address().map(|manager| manager.ip()).or(jobs.first().and_then(|job| job.address));
        let family = manager.map_or(AddressFamily::Ipv4, AddressFamily::of);
        for (job, state) in jobs.iter().zip(&states) {
            let own = match nodes.iter().find(|node| is_node(job.facts, node)) {
                Some(node) => addresses_of(node),
                None => job
                    .address
                    .or_else(|| configured_address(job.facts, state, family))
                    .into_iter()
                    .collect::<BTreeSet<_>>(),
            };
            if own.is_empty() {
                let destination = &job.machine.destination;
                ctx.warn(&format!("Warning: the address of {destination} is unknown, so no firewall rule allows it."));
            }
            addresses.push(own);
        }
        let named: BTreeSet<IpAddr> = addresses.iter().flatten().copied().collect();
        let all: BTreeSet<IpAddr> = nodes.iter().flat_map(addresses_of).chain(named.iter().copied()).collect();
        for ((job, state), own) in jobs.iter().zip(&states).zip(&addresses) {
            let ports = Ports::of(state, nodes.iter().find(|node| is_node(job.facts, node)), data_path);
            let mut wanted = ports.rules(all.difference(own));
            if serves_routes(route_nodes, job.is_manager) {
                let public = [state.port("http-port", 80), state.port("https-port", 443)];
                wanted.extend(public.map(|port| Rule { port, protocol: Protocol::Tcp, source: None }));
            }
            let is_essential = |rule: &Rule| ports.is_essential(rule, job.is_manager, is_encrypted);
            plan.add(&job.machine.destination, local_end(job.facts, own), state, &wanted, is_essential);
        }

        let others: Vec<&Node> = nodes.iter().filter(|node| !jobs.iter().any(|job| is_node(job.facts, node))).collect();
        let visits = others.iter().enumerate().map(|(index, node)| async move {
            if index >= MAX_MACHINES {
                return Ok(Err(CommandError::text(format!("at most {MAX_MACHINES} other nodes are checked"))));
            }
            Ok(visit(ctx, node, options.ssh_user).await)
        });
        let visits = run_all(parallel_logins(), visits).await?;
        for (node, visit) in others.iter().copied().zip(visits) {
            let own = addresses_of(node);
            match visit {
                Ok((destination, facts, state)) => {
                    let ports = Ports::of(&state, Some(node), data_path);
                    let is_essential =
                        |rule: &Rule| ports.is_essential(rule, node.manager_status.is_some(), is_encrypted);
                    let wanted = ports.rules(named.difference(&own));
                    plan.add(&destination, local_end(&facts, &own), &state, &wanted, is_essential);
                }
                Err(error) => {
                    let wanted = Ports::of(first, Some(node), data_path).rules(named.difference(&own));
                    let error = error.to_string();
                    let line = format!("{} ({})", node.description.hostname, error.lines().next().unwrap_or_default());
                    plan.unchecked.entry(wanted).or_default().push(line);
                }
            }
        }
        Ok(plan)
    }

    /// Records which of the `wanted` rules a machine lacks.
    fn add(
        &mut self,
        destination: &Destination,
        local: Option<(String, IpAddr)>,
        state: &State,
        wanted: &[Rule],
        is_essential: impl Fn(&Rule) -> bool,
    ) {
        for firewall in &state.active {
            if !self.active.contains(firewall) {
                self.active.push(*firewall);
            }
        }
        let missing = state.additions(local.as_ref(), wanted);
        if !missing.is_empty() {
            let is_essential = missing.iter().flat_map(|missing| &missing.rules).any(is_essential);
            self.changes.push(Change { destination: destination.clone(), local, missing, is_essential });
        }
    }

    pub(super) fn has_changes(&self) -> bool {
        !self.changes.is_empty()
    }

    /// Reports the commands for all nodes, and the warnings.
    pub(super) fn report(&self, ctx: &dyn Context) -> Result<(), CommandError> {
        self.listing().lines().try_for_each(|line| ctx.step(line))?;
        self.warnings().iter().for_each(|warning| ctx.warn(warning));
        Ok(())
    }

    fn listing(&self) -> String {
        let mut out = String::new();
        for change in &self.changes {
            for Addition { program, commands, .. } in &change.missing {
                let commands = indented(commands);
                out.push_str(&format!(
                    "{}: {program} is active and needs these rules:{commands}\n",
                    change.destination
                ));
            }
        }
        out
    }

    fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for (rules, nodes) in self.unchecked.iter().filter(|(rules, _)| !rules.is_empty()) {
            warnings.push(format!("Warning: cannot check the firewall of these nodes over SSH:{}", indented(nodes)));
            // The nodes of a swarm usually have the same firewall.
            let is_likely = |firewall: &Firewall| self.active.is_empty() || self.active.contains(firewall);
            for firewall in [Firewall::Ufw, Firewall::Firewalld].into_iter().filter(is_likely) {
                let commands = indented(&firewall.commands(rules));
                warnings.push(format!("If {firewall} is active on them, run this on each as root:{commands}"));
            }
            warnings.push(format!(
                "To let this command reach a node, pass --ssh-user, or run \
                 `swarmlite node update --label-add {SSH_LABEL}=USER@HOST NODE`."
            ));
        }
        for Change { destination, missing, .. } in &self.changes {
            warnings.extend(missing.iter().filter(|own| own.is_temporary).map(|Addition { program, .. }| {
                format!(
                    "Warning: a reboot of {destination} removes these rules, because the file from which it loads its \
                     {program} rules is unknown. Add them to that file too."
                )
            }));
        }
        if !self.active.is_empty() || self.has_changes() {
            warnings.push(BYPASS_WARNING.to_owned());
        }
        warnings
    }

    /// Returns whether to add the rules, and asks the user if necessary. Fails if a machine would join the swarm
    /// without a rule that the swarm needs.
    pub(super) async fn confirm(
        &self,
        ctx: &dyn Context,
        mode: FirewallMode,
        has_joins: bool,
    ) -> Result<bool, CommandError> {
        if !self.has_changes() {
            return Ok(false);
        }
        if mode == FirewallMode::Add || ctx.agrees("Add these firewall rules?").await? {
            return Ok(true);
        }
        if has_joins && self.changes.iter().any(|change| change.is_essential) {
            return Err(CommandError::text(
                "a firewall blocks ports between the nodes: pass `--firewall add` to add the rules above, run those \
                 commands as root, or pass `--firewall skip` to continue without them",
            ));
        }
        ctx.warn(
            "Warning: the firewall rules above were not added. To add them, repeat the command with `--firewall add`.",
        );
        Ok(false)
    }

    /// Adds the rules, and checks that the firewalls have them.
    pub(super) async fn apply(&self, ctx: &dyn Context, jobs: &[Job<'_>]) -> Result<(), CommandError> {
        let changes = self.changes.iter().map(|change| async move {
            match jobs.iter().find(|job| job.machine.destination == change.destination) {
                Some(job) => change.apply(ctx, job.machine).await,
                None => change.apply(ctx, &Machine::connect(ctx, &change.destination).await?).await,
            }
        });
        run_all(parallel_logins(), changes).await.map(drop)
    }
}

// === impl Change ===

impl Change {
    async fn apply(&self, ctx: &dyn Context, machine: &Machine) -> Result<(), CommandError> {
        let mut added = Vec::new();
        for Addition { program, rules, commands, .. } in &self.missing {
            let subject = if rules.is_empty() { "forwarding rules".to_owned() } else { count(rules.len(), "rule") };
            machine.report(ctx, format!("adding {subject} to {program}"))?;
            let commands = commands.join("\n");
            machine.run(&format!("add rules to {program}"), RUN_COMMANDS, &[], commands.as_bytes()).await?;
            added.extend_from_slice(rules);
        }
        // `firewall-cmd` reports success if it has added at least one of several rules.
        match inspect(machine).await?.additions(self.local.as_ref(), &added).first() {
            None => Ok(()),
            Some(Addition { program, commands, .. }) => Err(machine.error(format!(
                "{program} did not add all rules: to see why, run this on the machine as root:{}",
                indented(commands)
            ))),
        }
    }
}

// === impl Ports ===

impl Ports {
    /// Returns the ports of a machine. `node` is `None` if the machine has not joined yet.
    fn of(state: &State, node: Option<&Node>, data_path: u16) -> Ports {
        let advertised = node.and_then(manager_address).map(|address| address.port());
        let control = state.port("listen-addr", advertised.unwrap_or(CONTROL_PORT));
        Ports { control, gossip: state.port("gossip-port", GOSSIP_PORT), data_path }
    }

    /// Returns the rules that open the ports to `peers`. Workers get the control port too, so that they can be
    /// promoted.
    fn rules<'a>(self, peers: impl Iterator<Item = &'a IpAddr>) -> Vec<Rule> {
        let ports = [
            (self.control, Protocol::Tcp),
            (self.gossip, Protocol::Udp),
            (self.data_path, Protocol::Udp),
            (encrypted_port(self.data_path), Protocol::Udp),
        ];
        peers.flat_map(|peer| ports.map(|(port, protocol)| Rule { port, protocol, source: Some(*peer) })).collect()
    }

    /// Returns whether the swarm needs the rule, whichever services it runs. `is_encrypted` is whether it has the policy
    /// `encryption=all`.
    fn is_essential(self, rule: &Rule, is_manager: bool, is_encrypted: bool) -> bool {
        match rule.protocol {
            Protocol::Tcp => is_manager && rule.port == self.control,
            Protocol::Udp if rule.port == encrypted_port(self.data_path) => is_encrypted,
            Protocol::Udp => rule.port == self.gossip || rule.port == self.data_path,
            Protocol::Sctp => false,
        }
    }
}

async fn inspect(machine: &Machine) -> Result<State, CommandError> {
    let purpose = "inspect the firewall (pass `--firewall skip` to leave it alone)";
    Ok(State::parse(&machine.run(purpose, INSPECT, &[], b"").await?))
}

/// Inspects a node that is not among the machines of the command.
async fn visit(
    ctx: &dyn Context,
    node: &Node,
    user: Option<&str>,
) -> Result<(Destination, Facts, State), CommandError> {
    if node.status.state == "down" {
        return Err(CommandError::text("the node is down"));
    }
    let destination = upgrade::destination(node, user)?;
    let machine = Machine::connect(ctx, &destination).await?;
    let facts = machine.inspect(ctx).await?;
    if !is_node(&facts, node) {
        return Err(machine.error(format!("the SSH host is not swarm node {}", node.id)));
    }
    let state = inspect(&machine).await?;
    Ok((destination, facts, state))
}

/// Returns the nodes and the settings of the swarm. A new swarm has neither.
async fn read_swarm(
    ctx: &dyn Context,
    jobs: &[Job<'_>],
    target: &Target,
) -> Result<(Vec<Node>, Option<ClusterInfo>), CommandError> {
    match target {
        Target::New => Ok((Vec::new(), None)),
        Target::Selected(nodes) => Ok((nodes.clone(), Some(ctx.client().get::<ClusterInfo>("/swarm", &[]).await?))),
        Target::Found(index, swarm) => {
            let Some(job) = jobs.get(*index) else { return Ok((Vec::new(), None)) };
            let script = "ids=$(swarmlite node ls --quiet); swarmlite node inspect $ids";
            let output = job.machine.run("list the nodes", script, &[], b"").await?;
            let nodes = serde_json::from_slice::<Vec<Node>>(output.as_bytes());
            let nodes = nodes.map_err(|error| job.machine.error(format!("cannot read the list of nodes: {error}")))?;
            Ok((nodes, swarm.cluster.clone()))
        }
    }
}

fn is_node(facts: &Facts, node: &Node) -> bool {
    facts.membership().is_some_and(|swarm| swarm.node_id == node.id)
}

fn manager_address(node: &Node) -> Option<SocketAddr> {
    node.manager_status.as_ref()?.addr.parse().ok()
}

fn addresses_of(node: &Node) -> BTreeSet<IpAddr> {
    let addresses = [node.status.addr.parse::<IpAddr>().ok(), manager_address(node).map(|address| address.ip())];
    addresses.into_iter().flatten().map(|ip| ip.to_canonical()).filter(|ip| !ip.is_unspecified()).collect()
}

/// Returns the address that `advertise-addr` in the daemon's configuration file selects.
fn configured_address(facts: &Facts, state: &State, family: AddressFamily) -> Option<IpAddr> {
    let value = state.settings.get("advertise-addr")?;
    let without_port = || address::requested(facts, value.rsplit_once(':')?.0, family).ok();
    address::requested(facts, value, family).ok().or_else(without_port)
}

/// Returns the interface that has one of a node's `addresses`, and that address.
fn local_end(facts: &Facts, addresses: &BTreeSet<IpAddr>) -> Option<(String, IpAddr)> {
    facts.addresses.iter().find(|(_, address)| addresses.contains(address)).cloned()
}

/// Returns whether `--route-nodes` selects a node by its role alone. Other constraints usually name labels, which a new
/// node does not have yet.
fn serves_routes(route_nodes: &str, is_manager: bool) -> bool {
    match route_nodes.replace(' ', "").as_str() {
        "all" => true,
        "managers" | "node.role==manager" => is_manager,
        "node.role==worker" => !is_manager,
        _ => false,
    }
}

/// Puts each of `lines` on a new, indented line.
fn indented(lines: &[String]) -> String {
    lines.iter().flat_map(|line| ["\n  ", line.as_str()]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    const PORTS: Ports = Ports { control: 2377, gossip: 7946, data_path: 4789 };

    fn wanted() -> Vec<Rule> {
        PORTS.rules([IpAddr::from([10, 0, 0, 1])].iter())
    }

    fn plan_for(output: &str, is_manager: bool) -> Plan {
        let mut plan = Plan::default();
        let destination: Destination = "root@two".parse().unwrap();
        plan.add(&destination, None, &State::parse(output), &wanted(), |rule| {
            PORTS.is_essential(rule, is_manager, false)
        });
        plan
    }

    #[test]
    fn all_rules_are_listed_at_once() {
        let want = "\
root@two: ufw is active and needs these rules:
  ufw allow from 10.0.0.1 to any port 2377 proto tcp
  ufw allow from 10.0.0.1 to any port 7946 proto udp
  ufw allow from 10.0.0.1 to any port 4789 proto udp
  ufw allow from 10.0.0.1 to any port 4790 proto udp
";
        let plan = plan_for("active=ufw", false);
        assert_eq!(plan.listing(), want);
        assert_eq!(plan.warnings(), [BYPASS_WARNING]);
        let without_firewall = plan_for("", false);
        assert!(!without_firewall.has_changes() && without_firewall.warnings().is_empty());
    }

    #[test]
    fn only_ports_that_every_swarm_needs_are_essential() {
        let output = "active=ufw\nufw-rule=allow udp 7946,4789 0.0.0.0/0 any 10.0.0.0/24 in";
        assert!(!plan_for(output, false).changes[0].is_essential);
        assert!(plan_for(output, true).changes[0].is_essential);
        assert!(plan_for("active=ufw", false).changes[0].is_essential);
        let encrypted = Rule { port: 4790, protocol: Protocol::Udp, source: None };
        assert!(PORTS.is_essential(&encrypted, false, true) && !PORTS.is_essential(&encrypted, false, false));
    }

    #[test]
    fn unchecked_nodes_get_commands_for_the_likely_firewall() {
        for (output, has_firewalld) in [("active=ufw", false), ("", true)] {
            let mut plan = plan_for(output, false);
            plan.unchecked.insert(wanted(), vec!["three (the node is down)".into()]);
            let text = plan.warnings().join("\n");
            let want = "over SSH:\n  three (the node is down)\nIf ufw is active on them, run this on each as root:\n  \
                        ufw allow from 10.0.0.1 to any port 2377 proto tcp\n";
            assert!(text.contains(want), "{text}");
            assert_eq!(text.contains("firewall-cmd"), has_firewalld, "{text}");
        }
    }

    #[test]
    fn addresses_and_ports_come_from_the_node_and_its_settings() {
        let node = json!({"Status": {"Addr": "0.0.0.0"}, "ManagerStatus": {"Addr": "10.0.0.1:3000"}});
        let node: Node = serde_json::from_value(node).unwrap();
        assert_eq!(addresses_of(&node), BTreeSet::from([IpAddr::from([10, 0, 0, 1])]));
        let ports = Ports::of(&State::parse("setting=gossip-port=7000"), Some(&node), 5000);
        let numbers: Vec<u16> = ports.rules(addresses_of(&node).iter()).iter().map(|rule| rule.port).collect();
        assert_eq!(numbers, [3000, 7000, 5000, 5001]);
        let facts = Facts::sample("address=eth1 fd00::5/64");
        for value in ["eth1", "eth1:2377", "fd00::5", "[fd00::5]:2377"] {
            let state = State::parse(&format!("setting=advertise-addr={value}"));
            assert_eq!(
                configured_address(&facts, &state, AddressFamily::Ipv4).unwrap().to_string(),
                "fd00::5",
                "{value}"
            );
        }
    }

    #[test]
    fn route_ports_follow_the_role() {
        let roles = |value: &str| (serves_routes(value, true), serves_routes(value, false));
        assert_eq!(["all", "managers", "off"].map(roles), [(true, true), (true, false), (false, false)]);
        assert_eq!(roles("node.labels.edge==true"), (false, false));
    }

    #[tokio::test]
    async fn firewall_that_does_not_answer_is_not_taken_for_inactive() {
        let fakes = r#"set -eu; fail() { echo "$*"; exit 1; }; ufw() { :; }; timeout() { return 124; }"#;
        let script = format!("{fakes}\n{INSPECT}");
        let output = tokio::process::Command::new("sh").args(["-c", script.as_str()]).output().await.unwrap();
        assert_eq!(String::from_utf8_lossy(&output.stdout), "'ufw status' did not finish within 120 s\n");
        assert_eq!(output.status.code(), Some(1));
    }

    #[tokio::test]
    async fn busy_or_failed_firewalld_is_not_taken_for_inactive() {
        for (code, is_running) in [(251, true), (252, false), (254, true)] {
            let fakes = r#"set -eu; fail() { echo "$*"; exit 1; }; command() { [ "$2" = firewall-cmd ]; }"#;
            let script = format!("{fakes}; timeout() {{ return {code}; }}\n{INSPECT}");
            let output = tokio::process::Command::new("sh").args(["-c", script.as_str()]).output().await.unwrap();
            let is_reported = output.stdout.starts_with(b"firewalld runs, but 'firewall-cmd --state' failed");
            assert_eq!((is_reported, output.status.success()), (is_running, !is_running), "{code}");
        }
    }
}
