//! The `swarmlite swarm` command.

mod gossip_key;
pub(super) mod join_token;
mod root_ca;
pub(super) mod unlock;

use crate::client::{ClientError, decode};
use crate::commands::plan::{self, PlanFlag};
use crate::commands::swarm_policy::{PolicyFlags, route_dns_names};
use crate::commands::{network, route};
use crate::context::Context;
use crate::error::CliError;
use crate::opts::{self, ExternalCaFlag};
use clap::{Args, Subcommand};
use docker_api::{GoDuration, InitRequest, JoinRequest, Node, NodeRemoval, Swarm, SwarmInfo, SwarmSpec};
use provision::add::encrypts_all;
use serde::Deserialize;
use tokio::io::AsyncReadExt as _;

/// Subcommands of `swarm`.
#[derive(Subcommand, Debug)]
#[command(subcommand_required = true, arg_required_else_help = true)]
pub(crate) enum SwarmCommand {
    /// Display and rotate the root CA
    Ca(root_ca::CaArgs),
    /// Initialize a swarm
    Init(Box<InitArgs>),
    /// Join a swarm as a node and/or manager
    Join(JoinArgs),
    /// Manage join tokens
    JoinToken(join_token::JoinTokenArgs),
    /// Leave the swarm
    Leave(LeaveArgs),
    /// Rotate the key that encrypts gossip between nodes
    RotateGossipKey(gossip_key::RotateGossipKeyArgs),
    /// Unlock swarm
    Unlock(unlock::UnlockArgs),
    /// Manage the unlock key
    UnlockKey(unlock::UnlockKeyArgs),
    /// Update the swarm
    Update(Box<UpdateArgs>),
}

/// The flags that `init` and `update` share.
#[derive(Args, Debug)]
pub(crate) struct SpecFlags {
    /// Change manager autolocking setting (true|false)
    #[arg(
        long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = opts::go_bool,
        value_name = "bool"
    )]
    autolock: Option<bool>,
    /// Validity period for node certificates (ns|us|ms|s|m|h)
    #[arg(long, value_parser = opts::duration, value_name = "duration")]
    cert_expiry: Option<GoDuration>,
    /// Dispatcher heartbeat period (ns|us|ms|s|m|h)
    #[arg(long, value_parser = opts::duration, value_name = "duration")]
    dispatcher_heartbeat: Option<GoDuration>,
    /// Specifications of one or more certificate signing endpoints
    #[arg(long, value_parser = opts::external_ca, value_name = "external-ca")]
    external_ca: Vec<ExternalCaFlag>,
    /// Number of additional Raft snapshots to retain
    #[arg(long, value_parser = opts::uint, value_name = "uint")]
    max_snapshots: Option<u64>,
    /// Number of log entries between Raft snapshots
    #[arg(long, value_parser = opts::uint, value_name = "uint")]
    snapshot_interval: Option<u64>,
    /// Task history retention limit
    #[arg(long, value_parser = opts::int, value_name = "int", allow_hyphen_values = true)]
    task_history_limit: Option<i64>,
}

/// Arguments of `swarm init`.
#[derive(Args, Debug)]
pub(crate) struct InitArgs {
    /// Advertised address (format: "<ip|interface>[:port]")
    #[arg(long, value_name = "string", default_value = "", hide_default_value = true)]
    advertise_addr: String,
    /// Availability of the node ("active", "pause", "drain")
    #[arg(long, value_name = "string", default_value = "active")]
    availability: String,
    /// Address or interface to use for data path traffic (format: "<ip|interface>")
    #[arg(long, value_name = "string", default_value = "", hide_default_value = true)]
    data_path_addr: String,
    /// Port number to use for data path traffic (1024 - 49151); 0 uses the daemon's setting
    #[arg(long, value_name = "uint32", default_value = "0", value_parser = data_path_port)]
    data_path_port: u32,
    /// Default address pool in CIDR format
    #[arg(long, value_name = "ipNetSlice", value_delimiter = ',')]
    default_addr_pool: Vec<String>,
    /// Default address pool subnet mask length
    #[arg(long, value_name = "uint32", default_value = "24", value_parser = clap::value_parser!(u32).range(1..=29))]
    default_addr_pool_mask_length: u32,
    /// Force create a new cluster from current state
    #[arg(long)]
    force_new_cluster: bool,
    /// Listen address (format: "<ip|interface>[:port]"); defaults to the daemon's setting
    #[arg(long, value_name = "node-addr", default_value = "", hide_default_value = true)]
    listen_addr: String,
    #[command(flatten)]
    spec: SpecFlags,
}

/// Arguments of `swarm join`.
#[derive(Args, Debug)]
pub(crate) struct JoinArgs {
    /// Advertised address (format: "<ip|interface>[:port]")
    #[arg(long, value_name = "string", default_value = "", hide_default_value = true)]
    advertise_addr: String,
    /// Availability of the node ("active", "pause", "drain")
    #[arg(long, value_name = "string", default_value = "active")]
    availability: String,
    /// Address or interface to use for data path traffic (format: "<ip|interface>")
    #[arg(long, value_name = "string", default_value = "", hide_default_value = true)]
    data_path_addr: String,
    /// Listen address (format: "<ip|interface>[:port]"); defaults to the daemon's setting
    #[arg(long, value_name = "node-addr", default_value = "", hide_default_value = true)]
    listen_addr: String,
    /// Token for entry into the swarm
    #[arg(long, value_name = "string", default_value = "", hide_default_value = true)]
    token: String,
    /// Read the token from standard input
    #[arg(long, conflicts_with = "token")]
    token_stdin: bool,
    /// IP address or host name of a manager, with an optional port; a name is resolved only once
    #[arg(value_name = "HOST:PORT")]
    remote: String,
}

/// Arguments of `swarm leave`.
#[derive(Args, Debug)]
pub(crate) struct LeaveArgs {
    /// Force this node to leave the swarm, ignoring warnings
    #[arg(short, long)]
    force: bool,
}

/// Arguments of `swarm update`.
#[derive(Args, Debug)]
pub(crate) struct UpdateArgs {
    #[command(flatten)]
    spec: SpecFlags,
    #[command(flatten)]
    policy: PolicyFlags,
    /// Turn encryption=all on or off without first testing for closed ports or workers behind NAT
    #[arg(long)]
    skip_port_check: bool,
    #[command(flatten)]
    plan: PlanFlag,
}

/// The swarm section of `/info`.
#[derive(Debug, Deserialize, Default)]
#[serde(default)]
pub(crate) struct Info {
    #[serde(rename = "Swarm")]
    pub(crate) swarm: SwarmInfo,
}

fn data_path_port(text: &str) -> Result<u32, String> {
    match opts::uint(text)? {
        0 => Ok(0),
        port @ 1024..=49151 => Ok(port as u32),
        port => Err(format!("invalid data path port number: {port}: it must be between 1024 and 49151")),
    }
}

/// Runs a subcommand.
pub(crate) async fn run(ctx: &Context, command: SwarmCommand) -> Result<(), CliError> {
    match command {
        SwarmCommand::Init(args) => init(ctx, *args).await,
        SwarmCommand::Join(args) => join(ctx, args).await,
        SwarmCommand::JoinToken(args) => join_token::run(ctx, args).await,
        SwarmCommand::Leave(args) => {
            let query = if args.force { vec![("force", "1".to_owned())] } else { vec![] };
            let response = ctx.client.post("/swarm/leave", &query, &serde_json::json!({})).await?;
            warn_about_data(ctx, &response);
            ctx.line("Node left the swarm.")
        }
        SwarmCommand::Update(args) => update(ctx, &args).await,
        SwarmCommand::Ca(args) => root_ca::run(ctx, &args).await,
        SwarmCommand::RotateGossipKey(args) => gossip_key::rotate_gossip_key(ctx, &args).await,
        SwarmCommand::Unlock(args) => unlock::unlock(ctx, &args).await,
        SwarmCommand::UnlockKey(args) => unlock::unlock_key(ctx, &args).await,
    }
}

/// Prints the warnings in the response to `leave` or `node rm`. It is empty if the node has no data.
pub(crate) fn warn_about_data(ctx: &Context, response: &[u8]) {
    for warning in serde_json::from_slice::<NodeRemoval>(response).unwrap_or_default().warnings {
        ctx.note(format_args!("Warning: {warning}"));
    }
}

// === impl SpecFlags ===

impl SpecFlags {
    /// Applies the flags to `spec`. `root` is the current root CA certificate, or empty if the swarm does not exist
    /// yet.
    async fn apply(&self, ctx: &Context, spec: &mut SwarmSpec, root: &str) -> Result<(), CliError> {
        if !self.external_ca.is_empty() {
            spec.ca_config.external_cas = opts::external_cas(ctx, &self.external_ca, root).await?;
        }
        let autolock = &mut spec.encryption_config.auto_lock_managers;
        *autolock = self.autolock.unwrap_or(*autolock);
        spec.ca_config.node_cert_expiry = self.cert_expiry.unwrap_or(spec.ca_config.node_cert_expiry);
        spec.dispatcher.heartbeat_period = self.dispatcher_heartbeat.unwrap_or(spec.dispatcher.heartbeat_period);
        spec.raft.keep_old_snapshots = self.max_snapshots.or(spec.raft.keep_old_snapshots);
        spec.raft.snapshot_interval = self.snapshot_interval.unwrap_or(spec.raft.snapshot_interval);
        spec.orchestration.task_history_retention_limit =
            self.task_history_limit.or(spec.orchestration.task_history_retention_limit);
        Ok(())
    }

    fn is_empty(&self) -> bool {
        self.autolock.is_none()
            && self.cert_expiry.is_none()
            && self.dispatcher_heartbeat.is_none()
            && self.external_ca.is_empty()
            && self.max_snapshots.is_none()
            && self.snapshot_interval.is_none()
            && self.task_history_limit.is_none()
    }
}

async fn init(ctx: &Context, args: InitArgs) -> Result<(), CliError> {
    let mut spec = SwarmSpec::default();
    args.spec.apply(ctx, &mut spec, "").await?;
    let request = InitRequest {
        listen_addr: Some(args.listen_addr).filter(|addr| !addr.is_empty()),
        advertise_addr: args.advertise_addr,
        data_path_addr: args.data_path_addr,
        data_path_port: args.data_path_port,
        force_new_cluster: args.force_new_cluster,
        auto_lock_managers: spec.encryption_config.auto_lock_managers,
        spec,
        availability: opts::availability(&args.availability).map_err(CliError::Text)?,
        default_addr_pool: Some(args.default_addr_pool),
        subnet_size: args.default_addr_pool_mask_length,
    };
    if request.force_new_cluster {
        confirm_outdated_state(ctx).await?;
    }
    let autolock = request.auto_lock_managers;
    let response = ctx.client.post("/swarm/init", &[], &request).await.map_err(with_address_hint)?;
    let id: String = decode("POST /swarm/init", &response)?;
    ctx.line(format!("Swarm initialized: current node ({id}) is now a manager.\n"))?;
    print_join_command(ctx, &id, "worker", &request_token(ctx, "worker").await?).await?;
    ctx.line("To add a manager to this swarm, run 'swarmlite swarm join-token manager' and follow the instructions.")?;
    if autolock {
        ctx.line("")?;
        unlock::show(ctx).await?;
    }
    Ok(())
}

/// Shows what a forced cluster gives up. Asks only on a terminal, because scripts already pass a flag that forces.
async fn confirm_outdated_state(ctx: &Context) -> Result<(), CliError> {
    let Info { swarm, .. } = ctx.client.get("/info", &[]).await?;
    let question = "The swarm has split into two. Keep this side, and discard the changes that were made on the other?";
    if !swarm.fork.is_empty() && crate::terminal::stdin_is_terminal() && !ctx.confirm(question).await? {
        return Err(CliError::text("nothing was changed: answer y, or run the command on the other side to keep that"));
    }
    if swarm.newer_than_state.is_empty() {
        return Ok(());
    }
    ctx.line(format!(
        "The swarm's state was restored from an older copy. This is newer:\n  {}\n",
        swarm.newer_than_state.join("\n  ")
    ))?;
    if swarm.managers > 1 {
        ctx.line("The other managers will become workers. Promote them again afterward.\n")?;
    }
    if crate::terminal::stdin_is_terminal() && !ctx.confirm("Continue from the restored state?").await? {
        return Err(CliError::text("nothing was changed: answer y to continue, or put the manager's newer disk back"));
    }
    Ok(())
}

/// Docker's errors for a daemon that cannot determine its address. The API has no error codes, so these phrases are
/// part of its protocol, and daemons of every release send them.
const NO_ADDRESS: [&str; 2] = ["could not choose an IP address to advertise", "could not find the system's IP address"];
/// Docker's error for a wrong join token. Like [`NO_ADDRESS`], it is part of the protocol.
const WRONG_TOKEN: &str = "A valid join token is necessary to join this cluster";

/// Adds a hint about `--advertise-addr` if the daemon cannot determine its address. As in Docker, the client adds the
/// hint, because the daemon knows nothing about CLI flags.
fn with_address_hint(error: ClientError) -> CliError {
    match &error {
        ClientError::Daemon { message, .. } if NO_ADDRESS.into_iter().any(|phrase| message.contains(phrase)) => {
            CliError::text(format!("{error} - specify one with --advertise-addr"))
        }
        _ => error.into(),
    }
}

/// Adds a hint to the error of a failed join. The daemon's message for a wrong token is copied from Docker and does not
/// say what to do next.
fn with_join_hint(error: ClientError) -> CliError {
    if !matches!(&error, ClientError::Daemon { message, .. } if message.contains(WRONG_TOKEN)) {
        return with_address_hint(error);
    }
    CliError::text(format!(
        "{error}\nThe token is missing, incorrect or no longer valid. On a manager, run \
         'swarmlite swarm join-token worker' (or 'manager'), then run the command that it prints on this node."
    ))
}

async fn read_token() -> Result<String, CliError> {
    const MAX_TOKEN_BYTES: u64 = 1024;
    let mut token = String::new();
    let read = tokio::io::stdin().take(MAX_TOKEN_BYTES).read_to_string(&mut token).await;
    read.map_err(|e| CliError::text(format!("cannot read the token from standard input: {e}")))?;
    Ok(token.trim().to_owned())
}

async fn join(ctx: &Context, args: JoinArgs) -> Result<(), CliError> {
    let token = if args.token_stdin { read_token().await? } else { args.token };
    let request = JoinRequest {
        listen_addr: Some(args.listen_addr).filter(|addr| !addr.is_empty()),
        advertise_addr: args.advertise_addr,
        data_path_addr: args.data_path_addr,
        remote_addrs: vec![args.remote],
        join_token: token.into(),
        availability: opts::availability(&args.availability).map_err(CliError::Text)?,
    };
    ctx.client.post("/swarm/join", &[], &request).await.map_err(with_join_hint)?;
    let info: Info = ctx.client.get("/info", &[]).await?;
    let role = if info.swarm.control_available { "manager" } else { "worker" };
    ctx.line(format!("This node joined a swarm as a {role}."))
}

/// Returns a role's permanent join token, which the daemon shows only to administrators.
pub(crate) fn token<'a>(swarm: &'a Swarm, role: &str) -> Result<&'a str, CliError> {
    let tokens = &swarm.join_tokens;
    let token = if role == "worker" { &tokens.worker.0 } else { &tokens.manager.0 };
    match token.as_str() {
        "" => Err(CliError::text(
            "join tokens are not available with a viewer's certificate: use an administrator's certificate",
        )),
        token => Ok(token),
    }
}

/// Requests a role's permanent join token. The audit log records that.
pub(crate) async fn request_token(ctx: &Context, role: &str) -> Result<String, CliError> {
    let swarm: Swarm = ctx.client.get("/swarm", &[("token", role.to_owned())]).await?;
    token(&swarm, role).map(str::to_owned)
}

pub(crate) async fn print_join_command(ctx: &Context, node_id: &str, role: &str, token: &str) -> Result<(), CliError> {
    let node: Node = ctx.client.get(&format!("/nodes/{node_id}"), &[]).await?;
    if let Some(manager) = &node.manager_status {
        ctx.line(format!(
            "To add a {role} to this swarm, run the following command:\n\n    swarmlite swarm join --token {token} {}\n",
            manager.addr
        ))?;
    }
    Ok(())
}

/// A token or key that an update of the swarm replaces.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Rotated {
    WorkerToken,
    ManagerToken,
    UnlockKey,
}

/// Returns the query of `POST /swarm/update`.
pub(super) fn update_query(swarm: &Swarm, rotated: Option<Rotated>) -> [(&'static str, String); 4] {
    let flag = |secret: Rotated| (rotated == Some(secret)).to_string();
    [
        ("version", swarm.version.index.to_string()),
        ("rotateWorkerToken", flag(Rotated::WorkerToken)),
        ("rotateManagerToken", flag(Rotated::ManagerToken)),
        ("rotateManagerUnlockKey", flag(Rotated::UnlockKey)),
    ]
}

async fn update(ctx: &Context, args: &UpdateArgs) -> Result<(), CliError> {
    let flags = &args.spec;
    if flags.is_empty() && args.policy.is_empty() {
        return Err(CliError::text(
            "nothing to update: specify at least one flag (see `swarmlite swarm update --help`)",
        ));
    }
    let swarm: Swarm = ctx.client.get("/swarm", &[]).await?;
    let mut spec = swarm.spec.clone();
    flags.apply(ctx, &mut spec, &swarm.tls_info.trust_root).await?;
    args.policy.apply(ctx, &mut spec.labels).await?;
    let mut query = update_query(&swarm, None);
    if args.plan.plan {
        return plan::post(ctx, "/swarm/update", &query, &spec, &[]).await;
    }
    let switches_encryption = encrypts_all(&spec.labels) != encrypts_all(&swarm.spec.labels);
    if switches_encryption && !args.skip_port_check {
        if encrypts_all(&spec.labels) {
            network::check::before_encryption(ctx).await?;
        } else {
            network::check::before_plain_text(ctx).await?;
        }
        // The check takes seconds, in which the leader's own writes may have changed the version.
        let current: Swarm = ctx.client.get("/swarm", &[]).await?;
        if current.spec == swarm.spec {
            query = update_query(&current, None);
        }
    }
    ctx.client.post("/swarm/update", &query, &spec).await?;
    ctx.line("Swarm updated.")?;
    let dropped = &route_dns_names(&swarm.spec.labels) - &route_dns_names(&spec.labels);
    if !dropped.is_empty() {
        ctx.note(format!(
            "The DNS records of {} stay as they are and no longer fail over. Change or delete them at the DNS provider.",
            Vec::from_iter(dropped).join(", ")
        ));
    }
    if !route_dns_names(&spec.labels).is_subset(&route_dns_names(&swarm.spec.labels)) {
        route::dns::warn(ctx).await;
    }
    if switches_encryption {
        ctx.note(
            "The nodes are switching their encryption. Follow the progress with `swarmlite info`, and then check the \
             ports between them with `swarmlite network check`.",
        );
    }
    if spec.encryption_config.auto_lock_managers && !swarm.spec.encryption_config.auto_lock_managers {
        unlock::show(ctx).await?;
    }
    Ok(())
}
