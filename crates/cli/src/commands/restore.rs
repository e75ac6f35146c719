//! The `restore` command.

use super::backup::{KeyArgs, absolute, describe, read};
use crate::context::Context;
use crate::error::CliError;
use crate::local_daemon::DEFAULT_DATA_DIR;
use backup_file::Backup;
use clap::Args;
use node::backup::RestoreError;
use node::{AddrError, DATA_PATH_PORT, GOSSIP_PORT, NodeConfig};
use std::path::{Path, PathBuf};

/// Arguments of `restore`.
#[derive(Args, Debug)]
pub(crate) struct RestoreArgs {
    #[command(flatten)]
    key: KeyArgs,
    /// Data directory for the new manager; must be empty or not exist
    #[arg(long, env = "SWARMLITE_DATA_DIR", value_name = "DIR", default_value = DEFAULT_DATA_DIR)]
    data_dir: PathBuf,
    /// Listen address for connections from other nodes, as <ip|interface>[:port]
    #[arg(long, env = "SWARMLITE_LISTEN_ADDR", value_name = "ADDR", default_value = "0.0.0.0:2377")]
    listen_addr: String,
    /// Address advertised to other nodes, as <ip|interface>[:port]; workers reconnect automatically if it is the
    /// address of a former manager
    #[arg(long, env = "SWARMLITE_ADVERTISE_ADDR", value_name = "ADDR", default_value = "", hide_default_value = true)]
    advertise_addr: String,
    /// UDP port for gossip between nodes, on the listen address
    #[arg(long, env = "SWARMLITE_GOSSIP_PORT", value_name = "PORT", default_value_t = GOSSIP_PORT)]
    gossip_port: u16,
    /// Backup file, or - for standard input
    #[arg(value_name = "FILE")]
    file: PathBuf,
}

/// Adds the flag that corrects the error, if there is one.
pub(super) fn explain(error: RestoreError) -> CliError {
    let needs_address = matches!(error, RestoreError::Addr(AddrError::Ambiguous(_) | AddrError::NoAddress));
    let hint = if needs_address { " - specify one with --advertise-addr" } else { "" };
    CliError::text(format!("{error}{hint}"))
}

/// Prepares a data directory from a backup. This command does not need a daemon. The directory must not be in use.
pub(crate) async fn run(ctx: &Context, args: RestoreArgs) -> Result<(), CliError> {
    let key = args.key.read(ctx).await?;
    let file = read(ctx, &args.file).await?;
    let data_dir = absolute(&args.data_dir)?;
    let config = NodeConfig {
        listen_addr: args.listen_addr,
        advertise_addr: args.advertise_addr,
        gossip_port: args.gossip_port,
        data_path_port: DATA_PATH_PORT,
        ..NodeConfig::new(&data_dir)
    };
    let restored = node::backup::restore_on_host(&file, &key, &config).await.map_err(explain)?;
    // Decrypt the file again to list the former managers. The restored state lists only the new manager.
    let backup = Backup::decrypt(&file, &key).map_err(|e| CliError::text(e.to_string()))?;
    ctx.line(describe(&backup))?;
    let start = if data_dir == Path::new(DEFAULT_DATA_DIR) {
        format!("systemctl start swarmlite     # or swarmlite daemon --data-dir {}", data_dir.display())
    } else {
        format!("swarmlite daemon --data-dir {}", data_dir.display())
    };
    ctx.line(format_args!(
        "Restored into {}: node {} is the swarm's only manager, at {}.\n\n\
         Start the daemon on that directory:\n\n    {start}\n",
        data_dir.display(),
        restored.node_id,
        restored.advertise_addr
    ))?;
    if backup.state.volumes().next().is_some() {
        ctx.err_bytes(
            b"Warning: the backup records the node of each volume. If a volume was moved or restored to another node after the backup was created, its service will start with the stale copy on the old node. Restore the newest backup, and check the locations with `swarmlite volume ls`.\n",
        )?;
    }
    if backup.state.images().next().is_some() {
        ctx.note(
            "The manager downloads the pushed images that services use from the backup repository, if they are there. \
             Push an image again if `swarmlite image ls` keeps showing no copy of it.",
        );
    }
    if backup.state.cluster().is_some_and(|c| c.security.unlock_key.is_some()) {
        ctx.line("The swarm is locked: unlock the manager with `swarmlite swarm unlock` after it starts.")?;
    }
    ctx.line(
        "Keep the former managers stopped until you reset them (see \"Starting over\" in the recovery guide). \
         Otherwise they can run the old swarm alongside the restored one.",
    )
}
