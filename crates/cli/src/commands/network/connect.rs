//! The `network connect` and `network disconnect` commands.

use super::path;
use crate::context::Context;
use crate::error::CliError;
use crate::opts;
use clap::Args;
use docker_api::{EndpointIpamConfig, EndpointSettings, NetworkConnect, NetworkDisconnect};

/// Arguments of `network connect`.
#[derive(Args, Debug)]
pub(crate) struct ConnectArgs {
    /// Add network-scoped alias for the container
    #[arg(long, value_name = "strings", value_delimiter = ',')]
    alias: Vec<String>,
    /// Driver options for the network
    #[arg(long, value_name = "strings", value_delimiter = ',')]
    driver_opt: Vec<String>,
    /// Highest gw-priority provides the default gateway. Accepts positive and negative values
    #[arg(long, value_name = "int", default_value = "0", value_parser = opts::int, allow_hyphen_values = true)]
    gw_priority: i64,
    /// IPv4 address (e.g., "172.30.100.104")
    #[arg(long, value_name = "string", default_value = "", hide_default_value = true)]
    ip: String,
    /// IPv6 address (e.g., "2001:db8::33")
    #[arg(long, value_name = "string", default_value = "", hide_default_value = true)]
    ip6: String,
    /// Add link to another container
    #[arg(long, value_name = "list", value_parser = link)]
    link: Vec<String>,
    /// Add a link-local address for the container
    #[arg(long, value_name = "strings", value_delimiter = ',')]
    link_local_ip: Vec<String>,
    /// Network name or ID
    #[arg(value_name = "NETWORK")]
    network: String,
    /// Container name or ID
    #[arg(value_name = "CONTAINER")]
    container: String,
}

/// Arguments of `network disconnect`.
#[derive(Args, Debug)]
pub(crate) struct DisconnectArgs {
    /// Force the container to disconnect from a network
    #[arg(short, long)]
    force: bool,
    /// Network name or ID
    #[arg(value_name = "NETWORK")]
    network: String,
    /// Container name or ID
    #[arg(value_name = "CONTAINER")]
    container: String,
}

/// Connects a container.
pub(super) async fn connect(ctx: &Context, args: ConnectArgs) -> Result<(), CliError> {
    let driver_opts =
        opts::non_empty(args.driver_opt).iter().map(|text| driver_option(text)).collect::<Result<_, _>>()?;
    let ipam = EndpointIpamConfig {
        ipv4_address: args.ip,
        ipv6_address: args.ip6,
        link_local_ips: opts::non_empty(args.link_local_ip),
    };
    let settings = EndpointSettings {
        ipam_config: Some(ipam),
        links: (!args.link.is_empty()).then_some(args.link),
        aliases: Some(opts::non_empty(args.alias)),
        driver_opts: Some(driver_opts),
        gw_priority: args.gw_priority,
        ..EndpointSettings::default()
    };
    let request = NetworkConnect { container: args.container, endpoint_config: Some(settings) };
    ctx.client.post(&(path(&args.network) + "/connect"), &[], &request).await?;
    Ok(())
}

/// Disconnects a container.
pub(super) async fn disconnect(ctx: &Context, args: DisconnectArgs) -> Result<(), CliError> {
    let request = NetworkDisconnect { container: args.container, force: args.force };
    ctx.client.post(&(path(&args.network) + "/disconnect"), &[], &request).await?;
    Ok(())
}

fn driver_option(text: &str) -> Result<(String, String), CliError> {
    match text.split_once('=') {
        Some((key, value)) if !key.trim().is_empty() => Ok((key.trim().to_owned(), value.trim().to_owned())),
        _ => Err(CliError::text("invalid key/value pair format in driver options")),
    }
}

/// Validates a `--link` value: `container` or `container:alias`.
fn link(text: &str) -> Result<String, String> {
    match text.matches(':').count() {
        _ if text.is_empty() => Err("empty string specified for links".to_owned()),
        0 | 1 => Ok(text.to_owned()),
        _ => Err(format!("bad format for links: {text}")),
    }
}
