//! The task table of `service ps`, `node ps` and `stack ps`.

pub(crate) use deploy::is_alive;

use crate::client::{Query, escape};
use crate::context::Context;
use crate::error::CliError;
use crate::format::duration::ago;
use crate::format::view::{Row, TableView, row};
use crate::format::{capitalized, natural_cmp, short_digests, short_id};
use crate::opts;
use clap::Args;
use deploy::project::short_name;
use docker_api::{Node, Service, Task};
use model::ImageReference;
use std::collections::BTreeMap;
use std::time::Duration;

/// The flags that `service ps`, `node ps` and `stack ps` share.
#[derive(Args, Debug)]
pub(crate) struct PsFlags {
    /// Filter output based on conditions provided
    #[arg(short, long, value_parser = opts::filter, value_name = "filter")]
    pub(crate) filter: Vec<(String, String)>,
    /// Pretty-print tasks using a Go template
    #[arg(long, value_name = "string")]
    pub(crate) format: Option<String>,
    /// Do not map IDs to Names
    #[arg(long)]
    pub(crate) no_resolve: bool,
    /// Do not truncate output
    #[arg(long)]
    pub(crate) no_trunc: bool,
    /// Only display task IDs
    #[arg(short, long)]
    pub(crate) quiet: bool,
}

const VIEW: TableView = TableView {
    table: "{{.ID}}\t{{.Name}}\t{{.Image}}\t{{.Node}}\t{{.DesiredState}}\t{{.CurrentState}}\t{{.Error}}\t{{.Ports}}",
    quiet: "{{.ID}}",
    headers: &[
        ("ID", "ID"),
        ("Name", "NAME"),
        ("Image", "IMAGE"),
        ("Node", "NODE"),
        ("DesiredState", "DESIRED STATE"),
        ("CurrentState", "CURRENT STATE"),
        ("Error", "ERROR"),
        ("Ports", "PORTS"),
    ],
};

/// The table of `ps`, which fits a terminal better than that of `stack ps`.
const PROJECT_VIEW: TableView =
    TableView { table: "{{.Name}}\t{{.Node}}\t{{.Image}}\t{{.CurrentState}}\t{{.Error}}", ..VIEW };

/// The maximum length of an error in the table.
const MAX_ERROR_CHARS: usize = 30;

/// The names of the tasks' services and nodes, by ID.
#[derive(Debug, Default)]
struct ObjectNames {
    services: BTreeMap<String, String>,
    nodes: BTreeMap<String, String>,
    /// The project's stack, if the names of its tasks and images are shortened for a terminal.
    project: Option<String>,
}

/// Lists the tasks that match `query`.
pub(crate) async fn list(ctx: &Context, flags: &PsFlags, query: Query<'_>) -> Result<(), CliError> {
    let tasks: Vec<Task> = ctx.client.get("/tasks", query).await?;
    let names = resolve(ctx, flags, &tasks).await;
    ctx.out(&VIEW.render(&rows(tasks, &names, flags, ctx.now()), flags.format.as_deref(), flags.quiet)?)
}

/// Prints the tasks of a project's stack.
pub(crate) async fn show_project(
    ctx: &Context,
    flags: &PsFlags,
    stack: &str,
    tasks: Vec<Task>,
) -> Result<(), CliError> {
    let mut names = resolve(ctx, flags, &tasks).await;
    names.project = (ctx.is_terminal() && flags.format.is_none() && !flags.no_trunc).then(|| stack.to_owned());
    ctx.list(&PROJECT_VIEW, &rows(tasks, &names, flags, ctx.now()), flags.format.as_deref(), flags.quiet)
}

/// Returns the tasks that should run. One that does not run yet shows the error of its predecessor, so that a crash loop
/// does not look like a start.
pub(crate) fn current(mut tasks: Vec<Task>) -> Vec<Task> {
    tasks.sort_by_key(|task| task.created_at);
    let mut last_errors = BTreeMap::new();
    for task in &mut tasks {
        let node = if task.slot == 0 { task.node_id.clone() } else { String::new() };
        let has_failed = matches!(task.status.state.as_str(), "failed" | "rejected");
        let error = has_failed.then(|| task.status.err.clone());
        let earlier = last_errors.insert((task.service_id.clone(), task.slot, node), error).flatten();
        if task.status.err.is_empty() && task.status.state != "running" {
            task.status.err = earlier.unwrap_or_default();
        }
    }
    // A task that is rejected during the restart delay is replaced only after that delay.
    tasks.retain(|task| match task.desired_state.as_str() {
        "shutdown" | "remove" => false,
        desired => desired == "ready" || is_alive(task),
    });
    tasks
}

/// Looks up the names. An object that no longer exists is shown by its ID.
async fn resolve(ctx: &Context, flags: &PsFlags, tasks: &[Task]) -> ObjectNames {
    let mut names = ObjectNames::default();
    if flags.quiet || flags.no_resolve {
        return names;
    }
    for task in tasks {
        if !task.service_id.is_empty() && !names.services.contains_key(&task.service_id) {
            let service = ctx.client.get::<Service>(&format!("/services/{}", escape(&task.service_id)), &[]).await;
            let name =
                service.map(|s| s.spec.name).ok().filter(|n| !n.is_empty()).unwrap_or_else(|| task.service_id.clone());
            names.services.insert(task.service_id.clone(), name);
        }
        if !task.node_id.is_empty() && !names.nodes.contains_key(&task.node_id) {
            let node = ctx.client.get::<Node>(&format!("/nodes/{}", escape(&task.node_id)), &[]).await;
            let name = node.map(|n| if n.spec.name.is_empty() { n.description.hostname } else { n.spec.name });
            let name = name.ok().filter(|n| !n.is_empty()).unwrap_or_else(|| task.node_id.clone());
            names.nodes.insert(task.node_id.clone(), name);
        }
    }
    names
}

fn rows(tasks: Vec<Task>, names: &ObjectNames, flags: &PsFlags, now: Duration) -> Vec<Row> {
    let mut named: Vec<(String, Task)> = tasks.into_iter().map(|t| (task_name(&t, names), t)).collect();
    // Within a slot, the newest task comes first.
    named.sort_by(|(a, x), (b, y)| {
        natural_cmp(a, b).then_with(|| y.created_at.cmp(&x.created_at)).then_with(|| x.id.cmp(&y.id))
    });
    let format = flags.format.as_deref();
    let is_table = format.is_none_or(|f| f.starts_with("table"));
    let mut previous = None;
    named
        .iter()
        .map(|(name, task)| {
            let is_history = previous.replace(name) == Some(name);
            let shown_name = match &names.project {
                Some(stack) => short_task_name(stack, task, name),
                None if is_history && is_table => format!(" \\_ {name}"),
                None => name.clone(),
            };
            task_row(task, shown_name, names, flags, now)
        })
        .collect()
}

fn task_row(task: &Task, name: String, names: &ObjectNames, flags: &PsFlags, now: Duration) -> Row {
    let full = flags.no_trunc || flags.quiet;
    let image = task.spec.container_spec.as_ref().map(|c| c.image.as_str()).unwrap_or_default();
    let image = match without_digest(image) {
        _ if full => image.to_owned(),
        tagged if names.project.is_some() => short_digests(tagged.rsplit('/').next().unwrap_or(tagged)),
        tagged => tagged.to_owned(),
    };
    let error = match task.status.err.as_str() {
        "" => String::new(),
        err if !full && err.chars().count() > MAX_ERROR_CHARS => {
            format!("\"{}…\"", err.chars().take(MAX_ERROR_CHARS - 1).collect::<String>())
        }
        err => format!("\"{err}\""),
    };
    let ports: Vec<String> = task
        .status
        .port_status
        .ports
        .iter()
        .flat_map(|p| crate::opts::host_prefixes(p).into_iter().map(move |host| (host, p)))
        .map(|(host, p)| format!("{host}:{}->{}/{}", p.published_port, p.target_port, p.protocol))
        .collect();
    row! {
        "ID": if full { task.id.as_str() } else { short_id(&task.id) },
        "Name": name,
        "Image": image,
        "Node": names.nodes.get(&task.node_id).unwrap_or(&task.node_id).as_str(),
        "DesiredState": capitalized(&task.desired_state),
        "CurrentState": format!("{} {}", capitalized(&task.status.state), ago(task.status.timestamp, now).to_lowercase()),
        "Error": error,
        "Ports": ports.join(","),
    }
}

fn task_name(task: &Task, names: &ObjectNames) -> String {
    let service = names.services.get(&task.service_id).unwrap_or(&task.service_id);
    match (task.slot, service.as_str()) {
        (_, "") => task.id.clone(),
        (0, service) => format!("{service}.{}", task.node_id),
        (slot, service) => format!("{service}.{slot}"),
    }
}

/// Omits the stack from a task's name, and the ID of its node, whose name has a column.
fn short_task_name(stack: &str, task: &Task, name: &str) -> String {
    let name = short_name(stack, name);
    name.strip_suffix(&format!(".{}", task.node_id)).unwrap_or(name).to_owned()
}

/// Shortens `nginx:1@sha256:…` to `nginx:1`. A reference without a tag keeps its digest.
pub(crate) fn without_digest(image: &str) -> &str {
    let reference = ImageReference::new(image);
    if reference.tag().is_some() { reference.without_digest() } else { image }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn task(id: &str, slot: u64, node: &str, states: (&str, &str), error: &str, minute: u64) -> Task {
        serde_json::from_value(json!({
            "ID": format!("{id:t<25}"), "Slot": slot, "ServiceID": "s", "NodeID": node, "DesiredState": states.1,
            "CreatedAt": format!("2026-01-01T00:{minute:02}:00Z"),
            "Spec": {"ContainerSpec": {"Image": "nginx:1@sha256:aa"}},
            "Status": {"Timestamp": "2026-01-01T00:57:00Z", "State": states.0, "Err": error,
                "PortStatus": {"Ports": [{"Protocol": "tcp", "TargetPort": 80, "PublishedPort": 8080, "PublishMode": "host"}]}}
        }))
        .unwrap()
    }

    fn listed(flags: PsFlags) -> String {
        let names = ObjectNames {
            services: [("s".to_owned(), "web".to_owned())].into(),
            nodes: [("n1".to_owned(), "host1".to_owned())].into(),
            project: None,
        };
        let tasks = vec![
            task("d", 10, "", ("pending", "running"), "no suitable node (insufficient resources on 3 nodes)", 1),
            task("b", 2, "n1", ("failed", "shutdown"), "task: non-zero exit (1)", 1),
            task("a", 2, "n1", ("running", "running"), "", 2),
        ];
        // 2026-01-01T01:00:00Z.
        let rows = rows(tasks, &names, &flags, Duration::from_secs(1_767_229_200));
        VIEW.render(&rows, flags.format.as_deref(), flags.quiet).unwrap()
    }

    fn flags() -> PsFlags {
        PsFlags { filter: vec![], format: None, no_resolve: false, no_trunc: false, quiet: false }
    }

    #[test]
    fn current_tasks_show_a_crash_loop() {
        let tasks = vec![
            task("b", 1, "n", ("ready", "ready"), "", 2),
            task("a", 1, "m", ("failed", "shutdown"), "exit 1", 1),
            task("c", 2, "n", ("failed", "shutdown"), "exit 2", 1),
            task("d", 2, "n", ("running", "running"), "", 3),
            task("e", 3, "n", ("rejected", "ready"), "no image", 4),
            task("f", 0, "n", ("failed", "shutdown"), "exit 3", 1),
            task("g", 0, "m", ("starting", "running"), "", 5),
            task("h", 4, "n", ("complete", "complete"), "", 6),
        ];
        let shown = Vec::from_iter(current(tasks).iter().map(|task| format!("{}:{}", &task.id[..1], task.status.err)));
        assert_eq!(shown, ["b:exit 1", "d:", "e:no image", "g:"]);
    }

    #[test]
    fn history_is_indented_under_current_task() {
        let want = "\
ID             NAME        IMAGE     NODE      DESIRED STATE   CURRENT STATE           ERROR                              PORTS
attttttttttt   web.2       nginx:1   host1     Running         Running 3 minutes ago                                      *:8080->80/tcp
bttttttttttt    \\_ web.2   nginx:1   host1     Shutdown        Failed 3 minutes ago    \"task: non-zero exit (1)\"          *:8080->80/tcp
dttttttttttt   web.10      nginx:1             Running         Pending 3 minutes ago   \"no suitable node (insufficien…\"   *:8080->80/tcp
";
        assert_eq!(listed(flags()), want);
    }

    #[test]
    fn project_history_fits_80_columns() {
        let node = "n".repeat(25);
        let names = ObjectNames {
            services: [("s".to_owned(), "shop_migrate".to_owned())].into(),
            nodes: [(node.clone(), "host1".to_owned())].into(),
            project: Some("shop".to_owned()),
        };
        let mut failed = task("a", 0, &node, ("failed", "shutdown"), "task: non-zero exit (1)", 1);
        failed.spec.container_spec.as_mut().unwrap().image = "registry.example.org/team/shop:2@sha256:aa".into();
        let rows = rows(vec![failed.clone(), failed], &names, &flags(), Duration::from_secs(1_767_229_200));
        let screen = crate::format::screen::Screen { columns: Some(80), has_color: false };
        let table = PROJECT_VIEW.render_for(screen, &rows, None, false).unwrap();
        let row = "migrate  host1  shop:2  Failed 3 minutes ago  \"task: non-zero exit (1)\"";
        let words = |text: &str| Vec::from_iter(text.split_whitespace()).join(" ");
        assert!(table.lines().skip(1).all(|line| line.len() <= 80 && words(line) == words(row)), "{table}");
    }

    #[test]
    fn no_trunc_shows_full_values() {
        let full = listed(PsFlags { no_trunc: true, ..flags() });
        assert!(full.contains("attttttttttttttttttttttttt ") || full.contains(&format!("{:t<25} ", "a")), "{full}");
        assert!(
            full.contains("nginx:1@sha256:aa")
                && full.contains("\"no suitable node (insufficient resources on 3 nodes)\""),
            "{full}"
        );
        assert_eq!(listed(PsFlags { quiet: true, ..flags() }).lines().next(), Some(format!("{:t<25}", "a").as_str()));
        assert_eq!(listed(PsFlags { format: Some("{{.Name}}".into()), ..flags() }), "web.2\nweb.2\nweb.10\n");
    }
}
