//! The `swarmlite node` commands, which list, inspect and manage the nodes of a swarm.

mod add;
mod reboot;
mod remove;
mod role_change;
mod upgrade;

use super::LsArgs;
use super::inspect::{self, InspectFlags};
use super::plan::{self, PlanFlag};
use super::rebalance;
use super::stats;
use super::swarm::Info;
use super::tasks::{self, PsFlags};
use crate::client::{decode, escape};
use crate::context::{Context, each};
use crate::error::CliError;
use crate::format::duration::pretty as pretty_time;
use crate::format::view::{Row, TableView, row};
use crate::format::{capitalized, natural_cmp, size};
use crate::opts;
use clap::{Args, Subcommand};
use docker_api::{GenericResource, Node, NodeSpec, SwarmVolume};
use labels::PUBLIC_ADDR;
use std::collections::BTreeMap;
use std::fmt::{self, Write as _};

/// Subcommands of `node`.
#[derive(Subcommand, Debug)]
#[command(subcommand_required = true, arg_required_else_help = true)]
pub(crate) enum NodeCommand {
    /// Set up machines over SSH and add them to the swarm, or create a swarm from them
    Add(add::AddArgs),
    /// Demote one or more nodes from manager in the swarm
    Demote(RoleChangeArgs),
    /// Display detailed information on one or more nodes
    Inspect(InspectArgs),
    /// List nodes in the swarm
    #[command(visible_alias = "list")]
    Ls(LsArgs),
    /// Promote one or more nodes to manager in the swarm
    Promote(RoleChangeArgs),
    /// List tasks running on one or more nodes, defaults to current node
    Ps(PsArgs),
    /// Move tasks to less loaded nodes, one task per service at a time
    Rebalance(rebalance::RebalanceArgs),
    /// Drain and reboot nodes over SSH, one at a time
    Reboot(reboot::RebootArgs),
    /// Remove one or more nodes from the swarm
    #[command(visible_alias = "remove")]
    Rm(RmArgs),
    /// Display the resource usage of nodes
    Stats(stats::NodeStatsArgs),
    /// Update a node
    Update(UpdateArgs),
    /// Upgrade Swarmlite on all nodes over SSH
    Upgrade(upgrade::UpgradeArgs),
}

/// Arguments of `node promote` and `node demote`.
#[derive(Args, Debug)]
pub(crate) struct RoleChangeArgs {
    #[command(flatten)]
    plan: PlanFlag,
    /// Node hostnames or IDs
    #[arg(required = true, value_name = "NODE")]
    nodes: Vec<String>,
}

/// Arguments of `node inspect`.
#[derive(Args, Debug)]
pub(crate) struct InspectArgs {
    #[command(flatten)]
    flags: InspectFlags,
    /// Node hostnames or IDs, or `self` for this node
    #[arg(required = true, value_name = "self|NODE")]
    nodes: Vec<String>,
}

/// Arguments of `node ps`.
#[derive(Args, Debug)]
pub(crate) struct PsArgs {
    #[command(flatten)]
    flags: PsFlags,
    /// Node hostnames or IDs, or `self` for this node
    #[arg(value_name = "NODE")]
    nodes: Vec<String>,
}

/// Arguments of `node rm`.
#[derive(Args, Debug)]
pub(crate) struct RmArgs {
    /// Force remove a node from the swarm
    #[arg(short, long)]
    force: bool,
    #[command(flatten)]
    plan: PlanFlag,
    /// Node hostnames or IDs
    #[arg(required = true, value_name = "NODE")]
    nodes: Vec<String>,
}

/// Arguments of `node update`.
#[derive(Args, Debug)]
pub(crate) struct UpdateArgs {
    /// Availability of the node ("active", "pause", "drain")
    #[arg(long, value_name = "string")]
    availability: Option<String>,
    /// Add or update a node label ("key=value")
    #[arg(long, value_parser = opts::label, value_name = "list")]
    label_add: Vec<(String, String)>,
    /// Remove a node label if exists
    #[arg(long, value_name = "list")]
    label_rm: Vec<String>,
    /// Comma-separated IP addresses that DNS failover publishes for the node, "none", or "" for its advertised address
    #[arg(long, value_name = "addresses")]
    public_addr: Option<String>,
    /// Role of the node ("worker", "manager")
    #[arg(long, value_name = "string")]
    role: Option<String>,
    #[command(flatten)]
    plan: PlanFlag,
    /// With --availability drain, the node that receives the volumes (default: the swarm chooses)
    #[arg(long, value_name = "node", requires = "availability")]
    to: Option<String>,
    /// With --availability drain, wait until the node's tasks and volumes have left
    #[arg(long, conflicts_with_all = ["plan", "role"], requires = "availability")]
    wait: bool,
    /// Node hostname or ID
    node: String,
}

const VIEW: TableView = TableView {
    table: "{{.ID}} {{if .Self}}*{{else}} {{ end }}\t{{.Hostname}}\t{{.Status}}\t{{.Availability}}\t{{.ManagerStatus}}\t{{.EngineVersion}}",
    quiet: "{{.ID}}",
    headers: &[
        ("ID", "ID"),
        ("Self", ""),
        ("Hostname", "HOSTNAME"),
        ("Status", "STATUS"),
        ("Availability", "AVAILABILITY"),
        ("ManagerStatus", "MANAGER STATUS"),
        ("EngineVersion", "ENGINE VERSION"),
        ("TLSStatus", "TLS STATUS"),
    ],
};

/// Runs a subcommand.
pub(crate) async fn run(ctx: &Context, command: NodeCommand) -> Result<(), CliError> {
    match command {
        NodeCommand::Add(args) => add::run(ctx, &args).await,
        NodeCommand::Upgrade(args) => upgrade::run(ctx, &args).await,
        NodeCommand::Reboot(args) => reboot::run(ctx, &args).await,
        NodeCommand::Ls(args) => ls(ctx, &args).await,
        NodeCommand::Inspect(args) => {
            let mut paths = Vec::new();
            for name in &args.nodes {
                paths.push((name.clone(), format!("/nodes/{}", escape(&resolve(ctx, name).await?))));
            }
            inspect::run(ctx, "node", &paths, &args.flags, pretty).await
        }
        NodeCommand::Promote(args) => change_role(ctx, &args, "manager").await,
        NodeCommand::Demote(args) => change_role(ctx, &args, "worker").await,
        NodeCommand::Update(args) => update(ctx, &args).await,
        NodeCommand::Ps(args) => ps(ctx, args).await,
        NodeCommand::Rebalance(args) => rebalance::run(ctx, args).await,
        NodeCommand::Stats(args) => {
            let mut ids = Vec::new();
            for name in &args.nodes {
                let path = format!("/nodes/{}", escape(&resolve(ctx, name).await?));
                ids.push(ctx.client.get::<Node>(&path, &[]).await?.id);
            }
            stats::nodes(ctx, &args, &ids).await
        }
        NodeCommand::Rm(args) => {
            let query = if args.force { vec![("force", "1".to_owned())] } else { vec![] };
            each!(ctx, &args.nodes, async |name: &String| {
                let path = format!("/nodes/{}", escape(name));
                if args.plan.plan {
                    return plan::delete(ctx, &path, &query).await;
                }
                remove::remove(ctx, &path, &query).await?;
                ctx.line(name)
            })
        }
    }
}

/// Resolves `self` to the ID of the daemon's own node.
async fn resolve(ctx: &Context, name: &str) -> Result<String, CliError> {
    if name != "self" {
        return Ok(name.to_owned());
    }
    let info: Info = ctx.client.get("/info", &[]).await?;
    if info.swarm.node_id.is_empty() {
        // Send this request only to get the daemon's error, which is more specific than the fallback below.
        let _: Vec<Node> = ctx.client.get("/nodes", &[]).await?;
        return Err(CliError::text("this node is not part of a swarm"));
    }
    Ok(info.swarm.node_id)
}

async fn ls(ctx: &Context, args: &LsArgs) -> Result<(), CliError> {
    let mut nodes: Vec<Node> = ctx.client.get("/nodes", &opts::filters_query(&args.filter)).await?;
    let info: Info = if args.quiet { Info::default() } else { ctx.client.get("/info", &[]).await? };
    nodes.sort_by(|a, b| natural_cmp(&a.description.hostname, &b.description.hostname).then_with(|| a.id.cmp(&b.id)));
    let root = info.swarm.cluster.as_ref().map(|c| &c.tls_info);
    let rows: Vec<Row> = nodes.iter().map(|n| node_row(n, &info.swarm.node_id, root)).collect();
    ctx.out(&VIEW.render(&rows, args.format.as_deref(), args.quiet)?)?;
    // Printed to stderr, so that scripts that parse stdout are not affected.
    if !args.quiet && args.format.is_none() && args.filter.is_empty() {
        ctx.note(format!("\n{}", quorum_summary(&nodes, info.swarm.managers_may_fail)));
        if !info.swarm.error.is_empty() {
            ctx.note(format!("Warning: {}.", info.swarm.error));
        }
        for node in nodes.iter().filter(|node| node.status.is_disk_full()) {
            let name = &node.description.hostname;
            ctx.note(format!("Node {name} gets no new tasks, because its disk is nearly full. Free some space on it."));
        }
        for node in nodes.iter().filter(|node| node.status.cause == docker_api::NodeStatus::START_FAULT) {
            ctx.note(format!("Node {} {}", node.description.hostname, node.status.message));
        }
    }
    Ok(())
}

fn node_row(node: &Node, own_id: &str, root: Option<&docker_api::TlsInfo>) -> Row {
    let manager = node.manager_status.as_ref();
    let manager = manager.map(|m| if m.leader { "Leader".to_owned() } else { capitalized(&m.reachability) });
    let tls = match root {
        Some(root) if root.trust_root.is_empty() || node.description.tls_info.trust_root.is_empty() => "Unknown",
        Some(root) if *root == node.description.tls_info => "Ready",
        Some(_) => "Needs Rotation",
        None => "Unknown",
    };
    row! {
        "ID": node.id.as_str(),
        "Self": node.id == own_id,
        "Hostname": node.description.hostname.as_str(),
        "Status": capitalized(&node.status.state),
        "Availability": capitalized(&node.spec.availability),
        "ManagerStatus": manager.unwrap_or_default(),
        "EngineVersion": node.description.engine.engine_version.as_str(),
        "TLSStatus": tls,
    }
}

/// Describes how many more managers the cluster can lose without losing quorum.
/// `tolerated` is the manager's own figure, which ignores a manager that was lost before it got a vote.
fn quorum_summary(nodes: &[Node], tolerated: Option<u64>) -> String {
    let managers: Vec<_> = nodes.iter().filter_map(|n| n.manager_status.as_ref()).collect();
    let count_of = |reachability: &str| managers.iter().filter(|m| m.reachability == reachability).count();
    format_quorum_summary(managers.len(), count_of("reachable"), count_of("unknown"), tolerated)
}

fn format_quorum_summary(managers: usize, reachable: usize, unknown: usize, tolerated: Option<u64>) -> String {
    let quorum = managers / 2 + 1;
    let count = format!("{managers} manager{}, {reachable} reachable", if managers == 1 { "" } else { "s" });
    // The manager's figure assumes that voters with unknown status are reachable.
    match tolerated.filter(|_| unknown == 0).or(reachable.checked_sub(quorum).map(|spare| spare as u64)) {
        // The manager that responded has just started and has no status for its peers yet.
        None if reachable + unknown >= quorum => {
            format!("{count}, {unknown} with unknown status: try again in a moment.")
        }
        None => {
            format!("{count}: fewer than the {quorum} needed for quorum. Bring the missing managers back online.")
        }
        Some(spare) => format!("{count}: the cluster can lose {}.", format_spare_managers(spare)),
    }
}

/// Formats a number of managers as `no more managers`, `1 more manager` or `2 more managers`.
pub(crate) fn format_spare_managers(spare: u64) -> String {
    match spare {
        0 => "no more managers".to_owned(),
        1 => "1 more manager".to_owned(),
        n => format!("{n} more managers"),
    }
}

async fn ps(ctx: &Context, args: PsArgs) -> Result<(), CliError> {
    let names = if args.nodes.is_empty() { vec!["self".to_owned()] } else { args.nodes };
    let (mut filters, mut missing) = (args.flags.filter.clone(), Vec::new());
    for name in &names {
        match ctx.client.get::<Node>(&format!("/nodes/{}", escape(&resolve(ctx, name).await?)), &[]).await {
            Ok(node) => filters.push(("node".to_owned(), node.id)),
            Err(e) => missing.push(e.to_string()),
        }
    }
    if missing.len() < names.len() {
        tasks::list(ctx, &args.flags, &opts::filters_query(&filters)).await?;
    }
    if missing.is_empty() { Ok(()) } else { Err(CliError::text(missing.join("\n"))) }
}

/// Applies `change` to a node's spec and sends the update. With `--plan`, prints the effect of the update instead. If
/// `change` returns `false`, sends nothing and returns `false`. With `sets_role`, waits until the role is in effect.
async fn modify_node(
    ctx: &Context,
    name: &str,
    plan: PlanFlag,
    sets_role: bool,
    change: impl FnOnce(&mut NodeSpec) -> Result<bool, CliError>,
) -> Result<bool, CliError> {
    let mut node: Node = ctx.client.get(&format!("/nodes/{}", escape(&resolve(ctx, name).await?)), &[]).await?;
    let (availability, labels) = (node.spec.availability.clone(), node.spec.labels.clone());
    if !change(&mut node.spec)? {
        if sets_role && !plan.plan {
            role_change::confirm(ctx, &node).await?;
        }
        return Ok(false);
    }
    let (path, version) = (format!("/nodes/{}/update", node.id), [("version", node.version.index.to_string())]);
    if plan.plan {
        plan::post(ctx, &path, &version, &node.spec, &[]).await?;
    } else {
        let becomes = |new: &str| availability != new && node.spec.availability == new;
        if becomes("drain") || becomes("pause") || node.spec.labels != labels {
            // The update can separate tasks from their data, so show which. The update itself reports any error.
            let report = deploy::plan::request(ctx, &path, &version, &node.spec, &[]).await.unwrap_or_default();
            report.warnings.iter().for_each(|warning| ctx.note(format_args!("Warning: {warning}")));
        }
        let query = Vec::from_iter(version.into_iter().chain(sets_role.then(|| ("confirm", "1".to_owned()))));
        let confirmation = ctx.client.post(&path, &query, &node.spec).await?;
        if sets_role && confirmation.is_empty() {
            role_change::confirm(ctx, &node).await?;
        }
    }
    Ok(true)
}

/// Warns if a drained node still stores volumes that services use. The node must stay up until the data has moved.
async fn note_volumes(ctx: &Context, id: &str) {
    // The drain has succeeded, so ignore an error. Docker does not have this endpoint.
    let volumes: Vec<SwarmVolume> = ctx.client.get("/swarmlite/volumes", &[]).await.unwrap_or_default();
    let is_on_node = |volume: &&SwarmVolume| volume.copies.iter().any(|copy| copy.node.id == id);
    let in_use = volumes.iter().filter(is_on_node).filter(|volume| !volume.services.is_empty());
    let names: Vec<&str> = in_use.map(|volume| volume.name.as_str()).collect();
    if !names.is_empty() {
        ctx.note(format_args!(
            "The drained node still stores these volumes: {}. Those that can move do so in the background. Before \
             you shut the node down, check with `swarmlite volume ls` that they have moved.",
            names.join(", ")
        ));
    }
}

async fn change_role(ctx: &Context, args: &RoleChangeArgs, role: &str) -> Result<(), CliError> {
    let (mut planned, mut names) = (Ok(()), args.nodes.clone());
    if role == "worker" && names.len() > 1 && !args.plan.plan {
        role_change::put_own_node_last(ctx, &mut names).await?;
    }
    for name in &names {
        let set = |spec: &mut NodeSpec| {
            let already = spec.role == role;
            spec.role = role.to_owned();
            Ok(!already)
        };
        let changed = match modify_node(ctx, name, args.plan, true, set).await {
            Err(changes @ CliError::Silent(_)) if args.plan.plan => {
                planned = Err(changes);
                continue;
            }
            changed => changed?,
        };
        if changed && args.plan.plan {
            continue;
        }
        ctx.line(match (changed, role) {
            (false, role) => format!("Node {name} is already a {role}."),
            (true, "manager") => format!("Node {name} promoted to a manager in the swarm."),
            (true, _) => format!("Manager {name} demoted in the swarm."),
        })?;
    }
    planned
}

async fn update(ctx: &Context, args: &UpdateArgs) -> Result<(), CliError> {
    let is_drain = args.availability.as_ref().is_some_and(|value| value.eq_ignore_ascii_case("drain"));
    if (args.wait || args.to.is_some()) && !is_drain {
        return Err(CliError::text("--wait and --to apply only to a drain: use them with --availability drain"));
    }
    let target = match &args.to {
        Some(name) => Some(node_id(ctx, name).await?),
        None => None,
    };
    let drained = if is_drain { Some(node_id(ctx, &args.node).await?) } else { None };
    if target.is_some() && target == drained {
        return Err(CliError::text("--to names the drained node itself: choose another node"));
    }
    modify_node(ctx, &args.node, args.plan, args.role.is_some(), |spec| {
        if let Some(role) = &args.role {
            let role = role.to_ascii_lowercase();
            if role != "worker" && role != "manager" {
                return Err(CliError::text(format!("invalid role {role:?}, only worker and manager are supported")));
            }
            spec.role = role;
        }
        if let Some(availability) = &args.availability {
            spec.availability = opts::availability(availability).map_err(CliError::Text)?;
            spec.labels.remove(labels::DRAIN_TO);
            spec.labels.extend(target.clone().map(|id| (labels::DRAIN_TO.to_owned(), id)));
        }
        spec.labels.extend(args.label_add.iter().cloned());
        match args.public_addr.as_deref() {
            Some("") => drop(spec.labels.remove(PUBLIC_ADDR)),
            Some(addresses) => drop(spec.labels.insert(PUBLIC_ADDR.to_owned(), addresses.to_owned())),
            None => {}
        }
        for key in args.label_rm.iter().map(|named| opts::key(named)) {
            if spec.labels.remove(key).is_none() {
                return Err(CliError::text(format!("key {key} doesn't exist in node's labels")));
            }
        }
        Ok(true)
    })
    .await?;
    match drained.filter(|_| !args.plan.plan) {
        Some(id) if args.wait => {
            provision::reboot::wait_until_empty(ctx, &id).await?;
            ctx.note("All tasks and volumes have left the node.");
        }
        Some(id) => note_volumes(ctx, &id).await,
        None => {}
    }
    if args.plan.plan { Ok(()) } else { ctx.line(&args.node) }
}

async fn node_id(ctx: &Context, name: &str) -> Result<String, CliError> {
    Ok(ctx.client.get::<Node>(&format!("/nodes/{}", escape(&resolve(ctx, name).await?)), &[]).await?.id)
}

fn pretty(raw: &[u8]) -> Result<String, CliError> {
    let node: Node = decode("node inspect", raw)?;
    let mut out = String::new();
    write_node(&mut out, &node).map_err(|e| CliError::text(format!("failed to format the node: {e}")))?;
    Ok(out)
}

fn write_node(out: &mut String, node: &Node) -> fmt::Result {
    writeln!(out, "ID:\t\t\t{}", node.id)?;
    if !node.spec.name.is_empty() {
        writeln!(out, "Name:\t\t\t{}", node.spec.name)?;
    }
    write_labels(out, "Labels", &node.spec.labels)?;
    let d = &node.description;
    writeln!(
        out,
        "Hostname:              \t{}\nJoined at:             \t{}",
        d.hostname,
        pretty_time(node.created_at)
    )?;
    writeln!(out, "Status:\n State:\t\t\t{}", capitalized(&node.status.state))?;
    if !node.status.message.is_empty() {
        writeln!(out, " Message:              \t{}", capitalized(&node.status.message))?;
    }
    writeln!(out, " Availability:         \t{}", capitalized(&node.spec.availability))?;
    if !node.status.addr.is_empty() {
        writeln!(out, " Address:\t\t{}", node.status.addr)?;
    }
    if let Some(m) = &node.manager_status {
        let leader = if m.leader { "Yes" } else { "No" };
        writeln!(
            out,
            "Manager Status:\n Address:\t\t{}\n Raft Status:\t\t{}\n Leader:\t\t{leader}",
            m.addr,
            capitalized(&m.reachability)
        )?;
    }
    writeln!(out, "Platform:\n Operating System:\t{}\n Architecture:\t\t{}", d.platform.os, d.platform.architecture)?;
    // Round down to whole CPUs, as Docker does.
    let cpus = d.resources.nano_cpus / 1_000_000_000;
    writeln!(out, "Resources:\n CPUs:\t\t\t{cpus}\n Memory:\t\t{}", size::binary(d.resources.memory_bytes))?;
    let generic = format_generic_resources(&d.resources.generic_resources);
    if !generic.is_empty() {
        // Docker does not show generic resources.
        writeln!(out, " Generic:\t\t{generic}")?;
    }
    let mut plugins: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    d.engine.plugins.iter().for_each(|p| plugins.entry(&p.kind).or_default().push(&p.name));
    if !plugins.is_empty() {
        out.push_str("Plugins:\n");
        plugins.iter().try_for_each(|(kind, names)| writeln!(out, " {kind}:\t\t{}", names.join(", ")))?;
    }
    writeln!(out, "Engine Version:\t\t{}", d.engine.engine_version)?;
    write_labels(out, "Engine Labels", &d.engine.labels)?;
    let tls = &d.tls_info;
    if !tls.trust_root.is_empty() {
        writeln!(
            out,
            "TLS Info:\n TrustRoot:\n{}\n Issuer Subject:\t{}\n Issuer Public Key:\t{}",
            tls.trust_root, tls.cert_issuer_subject, tls.cert_issuer_public_key
        )?;
    }
    Ok(())
}

/// Formats generic resources as `ssd=3, gpu=a, gpu=b`.
fn format_generic_resources(resources: &[GenericResource]) -> String {
    let one = |r: &GenericResource| match (&r.discrete, &r.named) {
        (Some(d), _) => Some(format!("{}={}", d.kind, d.value)),
        (_, Some(n)) => Some(format!("{}={}", n.kind, n.value)),
        (None, None) => None,
    };
    resources.iter().filter_map(one).collect::<Vec<_>>().join(", ")
}

fn write_labels(out: &mut String, title: &str, labels: &BTreeMap<String, String>) -> fmt::Result {
    if labels.is_empty() {
        return Ok(());
    }
    writeln!(out, "{title}:")?;
    labels
        .iter()
        .try_for_each(|(k, v)| if v.is_empty() { writeln!(out, " - {k}") } else { writeln!(out, " - {k}={v}") })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn node(id: &str, hostname: &str, manager: serde_json::Value) -> Node {
        serde_json::from_value(json!({
            "ID": format!("{id:x<25}"), "Spec": {"Role": "manager", "Availability": "active"},
            "Description": {"Hostname": hostname, "Engine": {"EngineVersion": "28.2.2"}},
            "Status": {"State": "ready"}, "ManagerStatus": manager,
        }))
        .unwrap()
    }

    #[test]
    fn node_list_matches_docker() {
        let leader = node("a", "host10", json!({"Leader": true, "Reachability": "reachable"}));
        let other = node("b", "host2", json!({"Reachability": "unreachable"}));
        let worker = node("c", "host3", json!(null));
        let rows: Vec<Row> = [&leader, &other, &worker].map(|n| node_row(n, &leader.id, None)).into();
        let want = "\
ID                            HOSTNAME   STATUS    AVAILABILITY   MANAGER STATUS   ENGINE VERSION
axxxxxxxxxxxxxxxxxxxxxxxx *   host10     Ready     Active         Leader           28.2.2
bxxxxxxxxxxxxxxxxxxxxxxxx     host2      Ready     Active         Unreachable      28.2.2
cxxxxxxxxxxxxxxxxxxxxxxxx     host3      Ready     Active                          28.2.2
";
        assert_eq!(VIEW.render(&rows, None, false).unwrap(), want);
        assert_eq!(
            quorum_summary(&[leader, other, worker], None),
            "2 managers, 1 reachable: fewer than the 2 needed for quorum. Bring the missing managers back online."
        );
    }

    /// The golden file pairs each node with the recorded output of Docker 28.2.2.
    #[test]
    fn pretty_output_matches_docker() {
        for part in include_str!("../../tests/golden/node.txt").split("=== ").skip(1) {
            let (json, want) = part.split_once('\n').unwrap();
            assert_eq!(pretty(json.as_bytes()).unwrap(), want, "{json}");
        }
        let resources = json!([{"DiscreteResourceSpec": {"Kind": "ssd", "Value": 3}}, {"NamedResourceSpec": {"Kind": "gpu", "Value": "a"}}]);
        assert_eq!(format_generic_resources(&serde_json::from_value::<Vec<_>>(resources).unwrap()), "ssd=3, gpu=a");
    }

    // Promise: cli-quorum
    #[test]
    fn summary_reports_fault_tolerance() {
        for (managers, reachable, unknown, tolerated, want) in [
            (1, 1, 0, Some(0), "1 manager, 1 reachable: the cluster can lose no more managers."),
            (2, 1, 0, Some(0), "2 managers, 1 reachable: the cluster can lose no more managers."),
            (3, 3, 0, Some(1), "3 managers, 3 reachable: the cluster can lose 1 more manager."),
            (5, 5, 0, None, "5 managers, 5 reachable: the cluster can lose 2 more managers."),
            (5, 3, 0, None, "5 managers, 3 reachable: the cluster can lose no more managers."),
            (3, 1, 2, Some(1), "3 managers, 1 reachable, 2 with unknown status: try again in a moment."),
        ] {
            assert_eq!(format_quorum_summary(managers, reachable, unknown, tolerated), want);
        }
    }
}
