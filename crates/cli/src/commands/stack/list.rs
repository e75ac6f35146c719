//! The `stack ls` command.

use crate::context::Context;
use crate::error::CliError;
use crate::format::view::{Row, TableView, row};
use crate::format::{duration, natural_cmp};
use clap::Args;
use docker_api::{Service, StackCopy};
use std::collections::BTreeMap;

/// Arguments of `stack ls`.
#[derive(Args, Debug)]
pub(crate) struct LsArgs {
    /// List only the copies, with their source and expiry
    #[arg(long)]
    copies: bool,
    /// Format output: 'table', 'table TEMPLATE', 'json' or a Go template
    #[arg(long, value_name = "string")]
    format: Option<String>,
}

const VIEW: TableView = TableView {
    table: "{{.Name}}\t{{.Services}}",
    quiet: "{{.Name}}",
    headers: &[("Name", "NAME"), ("Services", "SERVICES")],
};

const COPY_VIEW: TableView = TableView {
    table: "{{.Name}}\t{{.DataFrom}}\t{{.State}}\t{{.Expires}}",
    quiet: "{{.Name}}",
    headers: &[
        ("Name", "NAME"),
        ("DataFrom", "DATA FROM"),
        ("State", "STATE"),
        ("Expires", "EXPIRES"),
        ("ExpiresAt", "EXPIRES AT"),
    ],
};

pub(super) async fn run(ctx: &Context, args: &LsArgs) -> Result<(), CliError> {
    if args.copies {
        return list_copies(ctx, args).await;
    }
    let filters = [("label".to_owned(), stack::STACK_LABEL.to_owned())];
    let services: Vec<Service> = ctx.client.get("/services", &crate::opts::filters_query(&filters)).await?;
    let mut stacks: BTreeMap<&str, Vec<&Service>> = BTreeMap::new();
    for service in services.iter().filter(|service| service.one_off_of.is_empty()) {
        if let Some(name) = service.spec.labels.get(stack::STACK_LABEL) {
            stacks.entry(name).or_default().push(service);
        }
    }
    let mut stacks: Vec<(&str, Vec<&Service>)> = stacks.into_iter().collect();
    stacks.sort_by(|(one, _), (other, _)| natural_cmp(one, other));
    let rows: Vec<Row> = stacks
        .iter()
        .map(|(name, services)| row! { "Name": *name, "Services": services.len().to_string(), "Orchestrator": "Swarm" })
        .collect();
    ctx.out(&VIEW.render(&rows, args.format.as_deref(), false)?)?;
    // A column would change Docker's output format.
    for (name, _) in stacks.iter().filter(|(_, services)| services.iter().all(|service| service.is_stopped)) {
        ctx.note(format_args!("Stack {name} is stopped; `swarmlite stack start {name}` starts it"));
    }
    Ok(())
}

async fn list_copies(ctx: &Context, args: &LsArgs) -> Result<(), CliError> {
    let mut copies = deploy::list_copies(ctx).await?;
    copies.retain(|copy| !copy.drill);
    copies.sort_by(|one, other| natural_cmp(&one.name, &other.name));
    let to_row = |copy: &StackCopy| {
        row! {
            "Name": copy.name.as_str(),
            "DataFrom": copy.data_from.as_str(),
            "State": state(copy),
            "Expires": duration::expiry(copy.expires_at, ctx.now()),
            "ExpiresAt": copy.expires_at.map(duration::whole_seconds).unwrap_or_default(),
        }
    };
    let rows: Vec<Row> = copies.iter().map(to_row).collect();
    ctx.out(&COPY_VIEW.render(&rows, args.format.as_deref(), false)?)?;
    for copy in copies.iter().filter(|copy| !copy.waiting.is_empty()) {
        ctx.note(format_args!("Copy {} is waiting: {}", copy.name, copy.waiting));
    }
    Ok(())
}

/// Returns a copy's phase or, once it is deployed, the state of its data.
fn state(copy: &StackCopy) -> &str {
    if copy.phase != "deployed" {
        return &copy.phase;
    }
    let has = |state: &&str| copy.volumes.iter().any(|volume| volume.state == *state);
    ["failed", "backing-up", "restoring"].into_iter().find(has).unwrap_or("ready")
}
