//! The `service why` and `task why` commands, which explain why tasks are not in their desired state.

use crate::client::{Client, decode, escape};
use crate::context::Context;
use crate::error::CliError;
use crate::format::template::GoTemplate;
use crate::format::{short_id, table};
use clap::{Args, Subcommand};
use docker_api::{Diagnosis, RejectedNode, TaskDiagnosis};
use std::time::Duration;

/// Arguments of `service why` and `task why`.
#[derive(Args, Debug)]
pub(crate) struct WhyArgs {
    /// Format output: 'json' or a Go template
    #[arg(short, long, value_name = "string")]
    format: Option<String>,
    /// Name or ID of the service or task to diagnose
    #[arg(value_name = "NAME|ID")]
    pub(super) name: String,
}

/// Subcommands of `task`.
#[derive(Subcommand, Debug)]
#[command(subcommand_required = true, arg_required_else_help = true)]
pub(crate) enum TaskCommand {
    /// Explain why a task is not in its desired state
    Why(WhyArgs),
}

/// Explains a service or a task. `collection` is `services` or `tasks`.
pub(crate) async fn run(ctx: &Context, collection: &str, args: WhyArgs) -> Result<(), CliError> {
    let format = args.format.as_deref().unwrap_or_default();
    let template = if matches!(format, "" | "json") { None } else { Some(GoTemplate::new(format)?) };
    let path = path(collection, &args.name);
    let raw = ctx.client.get_raw(&path, &[("logs", "1".to_owned())]).await?;
    let operation = format!("GET {path}");
    match template {
        Some(template) => ctx.line(template.render(&decode(&operation, &raw)?)?),
        None if format == "json" => ctx.line(crate::format::json::compact(&decode(&operation, &raw)?)),
        None => ctx.out(&format_explanation(&decode(&operation, &raw)?)),
    }
}

fn path(collection: &str, name: &str) -> String {
    format!("/swarmlite/{collection}/{}/why", escape(name))
}

/// The maximum number of rejected nodes that are listed one per row. Longer lists are grouped by rejection reason.
const MAX_ROWS: usize = 20;
/// How many nodes of a group are listed by name.
const MAX_LISTED_NODES: usize = 3;
/// How long the progress display waits for an explanation.
const WHY_TIMEOUT: Duration = Duration::from_secs(2);

/// Requests the explanation for a service. Returns `None` on any error.
pub(crate) async fn request(client: &Client, service_id: &str) -> Option<Diagnosis> {
    client.get_with_timeout(&path("services", service_id), &[], WHY_TIMEOUT).await.ok()
}

/// Requests the explanation and returns its most relevant line.
pub(crate) async fn request_summary(client: &Client, service_id: &str) -> Option<String> {
    summary(&request(client, service_id).await?)
}

/// Returns the most relevant line of an explanation.
pub(crate) fn summary(why: &Diagnosis) -> Option<String> {
    let task = || why.tasks.iter().map(|t| t.line.as_str()).find(|l| !l.is_empty());
    let update = || Some(why.update.as_str()).filter(|l| !l.is_empty());
    let line = why.lines.first().map(String::as_str).filter(|l| !l.is_empty()).or_else(task).or_else(update)?;
    Some(why.exclusions.as_ref().map_or_else(|| line.to_owned(), |excluded| format!("{line}; {}", excluded.message)))
}

/// Returns the line that lists a global service's excluded nodes, if every node is excluded for a lasting reason.
/// Returns `None` if a node is merely down or an update is waiting, because the service may still get tasks.
pub(crate) fn permanent_exclusions(why: &Diagnosis) -> Option<&str> {
    why.exclusions.as_ref().filter(|excluded| !excluded.is_provisional).map(|excluded| excluded.message.as_str())
}

/// Formats an explanation for the terminal.
fn format_explanation(why: &Diagnosis) -> String {
    let mut out = format!("{} ({})\n", why.service.name, short_id(&why.service.id));
    if why.lines.is_empty() && why.update.is_empty() && why.tasks.is_empty() {
        out.push_str("No problems found.\n");
    }
    why.lines.iter().for_each(|line| out.push_str(&format!("{line}\n")));
    if !why.update.is_empty() && !why.lines.contains(&why.update) {
        out.push_str(&format!("Update: {}\n", why.update));
    }
    why.tasks.iter().for_each(|task| out.push_str(&format_task(task)));
    out.extend(format_last_failure(why).map(|text| format!("\n{text}\n")));
    out
}

/// Requests the last lines of the service's latest failed task. Returns `None` if the user may not read them.
pub(crate) async fn request_last_failure(client: &Client, service_id: &str) -> Option<String> {
    let path = format!("{}?logs=1", path("services", service_id));
    format_last_failure(&client.get_with_timeout(&path, &[], WHY_TIMEOUT).await.ok()?)
}

fn format_last_failure(why: &Diagnosis) -> Option<String> {
    let failure = why.last_failure.as_ref()?;
    let lines = String::from_iter(failure.lines.iter().map(|line| format!("\n  | {line}")));
    Some(format!("{}. Its last lines:{lines}", failure.message))
}

fn format_task(task: &TaskDiagnosis) -> String {
    let node = if task.node_id.is_empty() { String::new() } else { format!(" on node {}", short_id(&task.node_id)) };
    let mut out =
        format!("\n{} ({}){node}: {}, should be {}\n", task.name, short_id(&task.id), task.state, task.desired_state);
    if !task.line.is_empty() {
        out.push_str(&format!("  {}\n", task.line));
    }
    if !task.rejected.is_empty() {
        let rows = rejections(&task.rejected)
            .into_iter()
            .map(|(nodes, filter, reason)| format!("  {nodes}\t{filter}\t{}\n", reason.replace(['\n', '\t'], " ")));
        let rows: String = ["  NODE\tREJECTED BY\tWHY\n".to_owned()].into_iter().chain(rows).collect();
        out.push_str(&table::align(&rows, table::MIN_WIDTH, table::PADDING));
    }
    out
}

/// Returns table rows as (node names, scheduler filter, reason). In a large swarm, nodes with the same reason share a
/// row.
fn rejections(rejected: &[RejectedNode]) -> Vec<(String, &str, &str)> {
    let host = |r: &'_ RejectedNode| {
        if r.hostname.is_empty() { short_id(&r.node_id).to_owned() } else { r.hostname.clone() }
    };
    let rows = rejected.iter().map(|r| (host(r), r.filter.as_str(), r.reason.as_str()));
    if rejected.len() <= MAX_ROWS {
        return rows.collect();
    }
    let mut groups: Vec<(Vec<String>, &str, &str)> = Vec::new();
    for (host, filter, reason) in rows {
        match groups.iter_mut().find(|(_, f, r)| (*f, *r) == (filter, reason)) {
            Some((hosts, ..)) => hosts.push(host),
            None => groups.push((vec![host], filter, reason)),
        }
    }
    let named = |hosts: &[String]| match hosts.len().checked_sub(MAX_LISTED_NODES) {
        None | Some(0) => hosts.join(", "),
        Some(more) => format!("{} and {more} more", hosts[..MAX_LISTED_NODES].join(", ")),
    };
    groups.iter().map(|(hosts, filter, reason)| (named(hosts), *filter, *reason)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn tasks_are_listed_with_rejected_nodes() {
        let why: Diagnosis = serde_json::from_value(json!({
            "Service": {"ID": "s".repeat(25), "Name": "web"}, "Lines": ["1 of 3 tasks has no node"], "Update": "waits for web.2 to run",
            "Tasks": [
                {"ID": "t".repeat(25), "Name": "web.3", "Slot": 3, "NodeID": "", "DesiredState": "running", "State": "pending", "Line": "no suitable node",
                    "Rejected": [
                        {"NodeID": "n2", "Hostname": "node2", "Filter": "resources", "Reason": "512 MiB short of 1 GiB"},
                        {"NodeID": "n3", "Hostname": "", "Filter": "constraint", "Reason": "label disk=ssd missing"},
                    ]},
                {"ID": "u", "Name": "web.2", "Slot": 2, "NodeID": "n".repeat(25), "DesiredState": "running", "State": "failed", "Line": "restarts in 4s", "Rejected": []},
            ],
        }))
        .unwrap();
        let want = "\
web (ssssssssssss)
1 of 3 tasks has no node
Update: waits for web.2 to run

web.3 (tttttttttttt): pending, should be running
  no suitable node
  NODE    REJECTED BY   WHY
  node2   resources     512 MiB short of 1 GiB
  n3      constraint    label disk=ssd missing

web.2 (u) on node nnnnnnnnnnnn: failed, should be running
  restarts in 4s
";
        assert_eq!(format_explanation(&why), want);
        let fine = Diagnosis {
            service: docker_api::DiagnosedService { id: "s".into(), name: "web".into() },
            ..Diagnosis::default()
        };
        assert_eq!(format_explanation(&fine), "web (s)\nNo problems found.\n");
    }

    #[test]
    fn only_lasting_exclusions_are_permanent() {
        for is_provisional in [false, true] {
            let exclusions = Some(docker_api::Exclusions { message: "left out: a".into(), is_provisional });
            let why = Diagnosis { lines: vec!["it runs on 0 of 0 nodes".into()], exclusions, ..Diagnosis::default() };
            assert_eq!(permanent_exclusions(&why), (!is_provisional).then_some("left out: a"));
            assert_eq!(summary(&why).unwrap(), "it runs on 0 of 0 nodes; left out: a");
        }
    }

    #[test]
    fn nodes_with_same_reason_share_a_row() {
        let node = |n: usize| RejectedNode {
            hostname: format!("node{n}"),
            filter: "resources".into(),
            reason: if n == 7 { "1 CPU short".into() } else { "2 CPUs short".into() },
            ..RejectedNode::default()
        };
        let few: Vec<_> = (0..20).map(node).collect();
        assert_eq!(rejections(&few).len(), 20);
        let many: Vec<_> = (0..1000).map(node).collect();
        let want = [("node0, node1, node2 and 996 more", "2 CPUs short"), ("node7", "1 CPU short")];
        assert_eq!(rejections(&many), want.map(|(nodes, why)| (nodes.to_owned(), "resources", why)));
    }
}
