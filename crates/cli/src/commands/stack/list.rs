//! The `stack ls` command.

use crate::context::Context;
use crate::error::CliError;
use crate::format::natural_cmp;
use crate::format::view::{Row, TableView, row};
use clap::Args;
use docker_api::Service;
use std::collections::BTreeMap;

/// Arguments of `stack ls`.
#[derive(Args, Debug)]
pub(crate) struct LsArgs {
    /// Format output: 'table', 'table TEMPLATE', 'json' or a Go template
    #[arg(long, value_name = "string")]
    format: Option<String>,
}

const VIEW: TableView = TableView {
    table: "{{.Name}}\t{{.Services}}",
    quiet: "{{.Name}}",
    headers: &[("Name", "NAME"), ("Services", "SERVICES")],
};

pub(super) async fn run(ctx: &Context, args: &LsArgs) -> Result<(), CliError> {
    let filters = [("label".to_owned(), stack::STACK_LABEL.to_owned())];
    let services: Vec<Service> = ctx.client.get("/services", &crate::opts::filters_query(&filters)).await?;
    let mut stacks: BTreeMap<&str, usize> = BTreeMap::new();
    for name in services.iter().filter_map(|service| service.spec.labels.get(stack::STACK_LABEL)) {
        *stacks.entry(name).or_default() += 1;
    }
    let mut stacks: Vec<(&str, usize)> = stacks.into_iter().collect();
    stacks.sort_by(|(one, _), (other, _)| natural_cmp(one, other));
    let rows: Vec<Row> = stacks
        .into_iter()
        .map(|(name, services)| row! { "Name": name, "Services": services.to_string(), "Orchestrator": "Swarm" })
        .collect();
    ctx.out(&VIEW.render(&rows, args.format.as_deref(), false)?)
}
