//! The `network ls` command.

use crate::commands;
use crate::context::Context;
use crate::error::CliError;
use crate::format::duration::pretty as pretty_time;
use crate::format::view::{Row, TableView, row};
use crate::format::{natural_cmp, short_id};
use crate::opts;
use clap::Args;
use docker_api::Network;
use serde_json::json;

/// Arguments of `network ls`.
#[derive(Args, Debug)]
pub(crate) struct ListArgs {
    #[command(flatten)]
    flags: commands::LsArgs,
    /// Do not truncate the output
    #[arg(long)]
    no_trunc: bool,
}

const VIEW: TableView = TableView {
    table: "{{.ID}}\t{{.Name}}\t{{.Driver}}\t{{.Scope}}",
    quiet: "{{.ID}}",
    headers: &[
        ("ID", "NETWORK ID"),
        ("Name", "NAME"),
        ("Driver", "DRIVER"),
        ("Scope", "SCOPE"),
        ("IPv4", "IPV4"),
        ("IPv6", "IPV6"),
        ("Internal", "INTERNAL"),
        ("Labels", "LABELS"),
        ("CreatedAt", "CREATED AT"),
    ],
};

/// Lists networks.
pub(super) async fn ls(ctx: &Context, args: &ListArgs) -> Result<(), CliError> {
    let mut networks: Vec<Network> = ctx.client.get("/networks", &opts::filters_query(&args.flags.filter)).await?;
    networks.sort_by(|a, b| natural_cmp(&a.name, &b.name));
    let rows: Vec<Row> = networks.iter().map(|n| to_row(n, args.no_trunc)).collect();
    ctx.out(&render(&rows, args.flags.format.as_deref(), args.flags.quiet)?)
}

fn render(rows: &[Row], format: Option<&str>, quiet: bool) -> Result<String, CliError> {
    let format = match (format, quiet) {
        (Some("raw"), true) => Some("network_id: {{.ID}}"),
        (Some("raw"), false) => {
            Some("network_id: {{.ID}}\nname: {{.Name}}\ndriver: {{.Driver}}\nscope: {{println .Scope}}")
        }
        (format, _) => format,
    };
    Ok(VIEW.render(rows, format, quiet)?)
}

fn to_row(network: &Network, full_id: bool) -> Row {
    let labels: Vec<String> = network.labels.iter().flatten().map(|(k, v)| format!("{k}={v}")).collect();
    row! {
        "ID": if full_id { &network.id } else { short_id(&network.id) },
        "Name": network.name.as_str(),
        "Driver": network.driver.as_str(),
        "Scope": network.scope.as_str(),
        "IPv4": network.enable_ipv4.to_string(),
        "IPv6": network.enable_ipv6.to_string(),
        "Internal": network.internal.to_string(),
        "Labels": labels.join(","),
        "Label": json!(network.labels.clone().unwrap_or_default()),
        "CreatedAt": pretty_time(network.created).replace("utc", "UTC"),
    }
}
