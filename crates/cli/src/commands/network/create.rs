//! The `network create` command.

use super::ipam;
use crate::client::decode;
use crate::context::Context;
use crate::error::CliError;
use crate::opts;
use clap::Args;
use docker_api::{ConfigFrom, Ipam, NetworkCreate, NetworkCreateResponse};

/// Arguments of `network create`.
#[derive(Args, Debug)]
pub(crate) struct CreateArgs {
    /// Enable manual container attachment
    #[arg(long)]
    attachable: bool,
    /// The network from which to copy the configuration
    #[arg(long, value_name = "string")]
    config_from: Option<String>,
    /// Create a configuration only network
    #[arg(long)]
    config_only: bool,
    /// Driver to manage the Network
    #[arg(short, long, value_name = "string", default_value = "bridge")]
    driver: String,
    /// Create swarm routing-mesh network
    #[arg(long)]
    ingress: bool,
    /// Restrict external access to the network
    #[arg(long)]
    internal: bool,
    /// IP Address Management Driver
    #[arg(long, value_name = "string", default_value = "default")]
    ipam_driver: String,
    /// Set IPAM driver specific options
    #[arg(long, value_name = "map", value_parser = opts::pair)]
    ipam_opt: Vec<(String, String)>,
    /// Enable or disable IPv4 address assignment (default true)
    #[arg(
        long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = opts::go_bool,
        value_name = "bool"
    )]
    ipv4: Option<bool>,
    /// Enable or disable IPv6 address assignment
    #[arg(
        long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = opts::go_bool,
        value_name = "bool"
    )]
    ipv6: Option<bool>,
    /// Set metadata on a network
    #[arg(long, value_name = "list", value_parser = opts::label)]
    label: Vec<(String, String)>,
    /// Set driver specific options
    #[arg(short, long, value_name = "map", value_parser = opts::pair)]
    opt: Vec<(String, String)>,
    /// Control the network's scope
    #[arg(long, value_name = "string", default_value = "", hide_default_value = true)]
    scope: String,
    #[command(flatten)]
    subnets: ipam::SubnetFlags,
    /// Network name
    #[arg(value_name = "NETWORK")]
    network: String,
}

/// Creates a network and prints its id.
pub(super) async fn create(ctx: &Context, args: CreateArgs) -> Result<(), CliError> {
    let body = request(args).map_err(CliError::Text)?;
    let reply = ctx.client.post("/networks/create", &[], &body).await?;
    let created: NetworkCreateResponse = decode("POST /networks/create", &reply)?;
    if !created.warning.is_empty() {
        ctx.note(created.warning);
    }
    ctx.line(created.id)
}

fn request(args: CreateArgs) -> Result<NetworkCreate, String> {
    let ipam = Ipam {
        driver: args.ipam_driver,
        options: Some(opts::to_map(&args.ipam_opt)),
        config: ipam::subnets(args.subnets)?,
    };
    Ok(NetworkCreate {
        name: args.network,
        driver: args.driver,
        scope: args.scope,
        enable_ipv4: args.ipv4,
        enable_ipv6: args.ipv6,
        ipam: Some(ipam),
        internal: args.internal,
        attachable: args.attachable,
        ingress: args.ingress,
        config_only: args.config_only,
        config_from: args.config_from.filter(|name| !name.is_empty()).map(|network| ConfigFrom { network }),
        options: opts::to_map(&args.opt),
        labels: opts::to_map(&args.label),
    })
}
