//! The hidden `dial-stdio` command, which is the remote end of the CLI's SSH tunnel. It serves HTTP/2 on standard input
//! and output, and relays each stream to the daemon's Unix socket.
//!
//! The command runs as the SSH user. The socket's file permissions therefore control access, and the daemon identifies
//! the user by the socket's peer credentials. CLIs of other releases run this command, so its flags, exit codes and
//! protocol must stay compatible.
//!
//! With `--ssh-key`, it is the [forced command](forced_command) of a grant's key.

mod forced_command;

use crate::client::{Client, ClientError};
use crate::context::Context;
use crate::error::CliError;
use clap::Args;
use forced_command::Request;
use provision::ssh::READY_LINE;
use provision::ssh::relay::{EXIT_DENIED, EXIT_NO_LEADER, EXIT_UNAVAILABLE, serve, stdio};
use seams::Tasks;
use std::time::Duration;

/// The timeout for each of two checks: that the daemon is a manager, and that it can reach a leader.
const PING_TIMEOUT: Duration = Duration::from_secs(3);
/// The interval at which an open tunnel checks that the manager can still reach a leader.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// The number of consecutive failed checks after which the CLI is sent to another manager. An election is shorter.
const MAX_FAILED_LEADER_CHECKS: u32 = 2;

/// Arguments of `dial-stdio`.
#[derive(Args, Debug)]
pub(crate) struct DialStdioArgs {
    /// Fail unless the daemon responds promptly and is a manager that can reach the leader
    #[arg(long)]
    require_manager: bool,
    /// Fail if the daemon manages a swarm with another ID
    #[arg(long, value_name = "ID")]
    swarm_id: Option<String>,
    /// Serve the SSH client's request with the rights of this key (set by the daemon in `authorized_keys`)
    #[arg(long, value_name = "FINGERPRINT")]
    ssh_key: Option<String>,
}

/// Relays the connections that arrive on standard input to the daemon, until the input ends.
pub(crate) async fn run(ctx: &Context, args: DialStdioArgs) -> Result<(), CliError> {
    let Some(fingerprint) = &args.ssh_key else { return run_tunnel(ctx, args).await };
    let (request, preamble) = forced_command::read_session(fingerprint)?;
    let client = ctx.client.for_ssh_key(preamble).ok_or_else(|| CliError::text("--ssh-key requires a unix:// host"))?;
    let Ok(daemon) = client.connect().await else {
        ctx.note("its Swarmlite daemon is not running, or is not an active manager");
        return Err(CliError::Silent(EXIT_UNAVAILABLE));
    };
    match request {
        Request::Tunnel { require_manager, swarm_id } => {
            drop(daemon);
            let ctx = Context { client, ..ctx.clone() };
            run_tunnel(&ctx, DialStdioArgs { require_manager, swarm_id, ssh_key: None }).await
        }
        Request::Connection => {
            forced_command::relay_stdio(daemon).await;
            Ok(())
        }
    }
}

async fn run_tunnel(ctx: &Context, args: DialStdioArgs) -> Result<(), CliError> {
    let fail = |code: u8, reason: &str| {
        ctx.note(reason);
        Err(CliError::Silent(code))
    };
    match ctx.client.connect().await {
        Ok(_) => {}
        Err(ClientError::Denied(_)) => return fail(EXIT_DENIED, "permission denied"),
        Err(_) => return fail(EXIT_UNAVAILABLE, "its Swarmlite daemon is not running"),
    }
    // With socket activation, connecting succeeds even if the daemon fails to start, so also send a ping.
    if args.require_manager {
        match tokio::time::timeout(PING_TIMEOUT, ctx.client.ping_header("swarm")).await {
            Ok(Ok(status)) if status == "active/manager" => {}
            Ok(Ok(_)) => return fail(EXIT_UNAVAILABLE, "it is not an active manager"),
            _ => return fail(EXIT_UNAVAILABLE, "its Swarmlite daemon does not respond"),
        }
    }
    if let Some(expected) = &args.swarm_id {
        match ctx.client.get::<docker_api::ClusterInfo>("/swarm", &[("stale", "1".to_owned())]).await {
            Ok(swarm) if swarm.id != *expected => {
                return fail(EXIT_UNAVAILABLE, "it now manages a different swarm, so the context is out of date");
            }
            // A node responds with 503 if it is locked or outside a swarm. Accept that status, so that the user can
            // still run `swarm unlock` and `init`.
            Ok(_) | Err(ClientError::Daemon { status: 503, .. }) => {}
            Err(error) => return fail(EXIT_UNAVAILABLE, &error.to_string()),
        }
    }
    if args.require_manager && !reaches_leader(&ctx.client).await {
        return fail(EXIT_NO_LEADER, "it has no contact with a leader");
    }
    ctx.out(READY_LINE)?;
    let tasks = Tasks::new();
    // Either flag shows that the CLI uses a context, which may list other managers.
    let is_from_context = args.require_manager || args.swarm_id.is_some();
    let leader_lost = async {
        if is_from_context { wait_until_leader_is_lost(&ctx.client).await } else { std::future::pending().await }
    };
    let result = serve(stdio(), || ctx.client.connect(), &tasks, leader_lost).await;
    tasks.stop();
    result
}

/// Returns whether the daemon can reach a leader. This read omits the `stale` query parameter, so it succeeds only if
/// the leader confirms it.
async fn reaches_leader(client: &Client) -> bool {
    matches!(tokio::time::timeout(PING_TIMEOUT, client.get_raw("/swarm", &[])).await, Ok(Ok(_)))
}

async fn wait_until_leader_is_lost(client: &Client) {
    let mut failures = 0;
    while failures < MAX_FAILED_LEADER_CHECKS {
        tokio::time::sleep(LEADER_CHECK_INTERVAL).await;
        failures = if reaches_leader(client).await { 0 } else { failures + 1 };
    }
}
