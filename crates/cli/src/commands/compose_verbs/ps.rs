//! The `ps` command.

use super::project::{DeployedProject, ServicesArgs};
use crate::commands::service::exec::container_of;
use crate::commands::tasks::{self, PsFlags};
use crate::context::Context;
use crate::error::CliError;
use crate::opts;
use clap::{Args, ValueEnum};
use deploy::project::short_name;
use docker_api::Task;
use std::collections::{BTreeMap, BTreeSet};

/// The flags of `ps`.
#[derive(Args, Debug)]
pub(crate) struct ListFlags {
    /// Also list the tasks that have ended
    #[arg(short, long)]
    all: bool,
    /// Format output: 'table', 'table TEMPLATE', 'json' or a Go template
    #[arg(long, value_name = "string")]
    format: Option<String>,
    /// Do not truncate output
    #[arg(long)]
    no_trunc: bool,
    /// Only display the IDs of the containers
    #[arg(short, long)]
    quiet: bool,
    /// Only display the names of the services that run, or with --all of all services
    #[arg(long = "services")]
    only_services: bool,
    /// Only list the replicas whose container has this status
    #[arg(long, value_name = "string", value_delimiter = ',')]
    status: Vec<Status>,
}

/// The status of a replica's container. Compose's other statuses are accepted, and match nothing.
#[derive(ValueEnum, Debug, Clone, Copy, PartialEq, Eq)]
enum Status {
    Created,
    Exited,
    Restarting,
    Running,
    #[value(hide = true, aliases = ["dead", "removing"])]
    Paused,
}

/// Returns the status of each replica, with the task that shows it: the one that runs, or else the last that ran.
fn replicas(tasks: Vec<Task>, stopped: &BTreeSet<&String>) -> Vec<(Status, Task)> {
    let mut slots: BTreeMap<_, Vec<Task>> = BTreeMap::new();
    for task in tasks {
        let node = if task.slot == 0 { task.node_id.clone() } else { String::new() };
        slots.entry((task.service_id.clone(), task.slot, node)).or_default().push(task);
    }
    let status = |mut tasks: Vec<Task>| {
        let is_due = tasks.iter().any(|task| deploy::is_alive(task) && !stopped.contains(&task.service_id));
        tasks.sort_by_key(|task| (container_of(task).is_some(), !deploy::is_alive(task), task.created_at));
        let task = tasks.pop()?;
        let status = match (container_of(&task), deploy::is_alive(&task)) {
            (Some(_), _) => Status::Running,
            (None, true) => Status::Created,
            (None, false) if is_due => Status::Restarting,
            (None, false) => Status::Exited,
        };
        Some((status, task))
    };
    slots.into_values().filter_map(status).collect()
}

/// Lists the tasks that should run, or with `--all` all tasks.
pub(crate) async fn ps(ctx: &Context, args: ServicesArgs<ListFlags>) -> Result<(), CliError> {
    let ListFlags { all, format, no_trunc, quiet, only_services, status } = args.flags;
    let project = DeployedProject::find_or_note(ctx).await?;
    let services = project.select_deployed(&args.services)?;
    // A stopped service keeps a task that has not started.
    let stopped =
        services.iter().filter(|service| service.is_stopped).map(|service| &service.id).collect::<BTreeSet<_>>();
    let filters = Vec::from_iter(services.iter().map(|service| ("service".to_owned(), service.id.clone())));
    let mut tasks: Vec<Task> =
        if filters.is_empty() { Vec::new() } else { ctx.client.get("/tasks", &opts::filters_query(&filters)).await? };

    // Scripts expect one container for each replica.
    if !status.is_empty() || quiet || only_services {
        let by_default = |own: Status| all || own == Status::Running || own == Status::Restarting && quiet;
        let is_listed = |own: Status| if status.is_empty() { by_default(own) } else { status.contains(&own) };
        tasks =
            replicas(tasks, &stopped).into_iter().filter(|(own, _)| is_listed(*own)).map(|(_, task)| task).collect();
    } else if !all {
        tasks.retain(|task| !stopped.contains(&task.service_id));
        tasks = tasks::current(tasks);
    }

    if only_services {
        let with_task = tasks.iter().map(|task| &task.service_id).collect::<BTreeSet<_>>();
        let mut listed = services.iter().filter(|service| all && status.is_empty() || with_task.contains(&service.id));
        return listed.try_for_each(|service| ctx.line(short_name(&project.stack, &service.spec.name)));
    }
    if quiet {
        let names = services.iter().map(|service| (&service.id, &service.spec.name)).collect::<BTreeMap<_, _>>();
        tasks.sort_by_key(|task| (names.get(&task.service_id).copied(), task.slot));
        let containers = tasks.iter().flat_map(|task| &task.status.container_status);
        return containers.filter(|own| !own.container_id.is_empty()).try_for_each(|own| ctx.line(&own.container_id));
    }
    let flags = PsFlags { filter: Vec::new(), format, no_resolve: false, no_trunc, quiet };
    tasks::show_project(ctx, &flags, &project.stack, tasks).await
}
