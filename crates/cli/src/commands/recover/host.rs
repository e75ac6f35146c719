//! The hidden command `recover-host`, which `recover` runs on the new machines over SSH.

use crate::commands::restore::explain;
use crate::context::{Context, MAX_FILE_BYTES};
use crate::error::CliError;
use crate::local_daemon::DEFAULT_DATA_DIR;
use clap::{Args, Subcommand};
use control::backup_settings::RecoveryFile;
use http::Uri;
use model::{RouteAnswer, RouteProbe};
use node::NodeConfig;
use node::backup::{Recovered, RecoveryRequest};
use seams::{BoxStream, Env};
use std::net::{Ipv4Addr, SocketAddr};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

/// The steps of `recover` on a machine.
#[derive(Subcommand, Debug)]
pub(crate) enum HostCommand {
    /// Restore the swarm's state without its old nodes; standard input has the recovery file
    Restore(RestoreArgs),
    /// Request URLs from this machine's proxy, and print the answers as JSON
    Probe {
        /// URLs to request
        urls: Vec<String>,
    },
}

/// Arguments of `recover-host restore`.
#[derive(Args, Debug)]
pub(crate) struct RestoreArgs {
    /// Address to advertise to other nodes
    #[arg(long)]
    advertise_addr: String,
    /// Backup history to recover
    #[arg(long)]
    history: Option<String>,
    /// Host name of a new machine; repeat the flag for each, beginning with this one
    #[arg(long, required = true)]
    hostname: Vec<String>,
    /// Make the swarm a rehearsal
    #[arg(long)]
    rehearsal: bool,
}

/// Runs the command.
pub(crate) async fn run(ctx: &Context, command: HostCommand) -> Result<(), CliError> {
    match command {
        HostCommand::Restore(args) => restore(ctx, args).await,
        HostCommand::Probe { urls } => {
            let env = seams::real::env();
            let answers = futures::future::join_all(urls.iter().map(|url| probe(&env, url))).await;
            ctx.line(serde_json::json!(answers))
        }
    }
}

/// Prints the line `choices=JSON` if nothing was restored, or the line `unlock-key=KEY` if the manager starts locked.
async fn restore(ctx: &Context, args: RestoreArgs) -> Result<(), CliError> {
    let mut text = String::new();
    let read = tokio::io::stdin().take(MAX_FILE_BYTES as u64).read_to_string(&mut text).await;
    read.map_err(|error| CliError::text(format!("cannot read the recovery file from standard input: {error}")))?;
    let file =
        RecoveryFile::parse(&text).map_err(|reason| CliError::text(format!("invalid recovery file: {reason}")))?;
    let request =
        RecoveryRequest { file, history: args.history, is_rehearsal: args.rehearsal, hostnames: args.hostname };
    let config = NodeConfig { advertise_addr: args.advertise_addr, ..NodeConfig::new(DEFAULT_DATA_DIR) };
    let work_dir = tempfile::tempdir();
    let work_dir = work_dir.map_err(|error| CliError::text(format!("cannot create a temporary directory: {error}")))?;
    match node::backup::recover_on_host(request, work_dir.path(), &config).await.map_err(explain)? {
        Recovered::Choices(choices) => ctx.line(format_args!("choices={}", serde_json::json!(choices))),
        Recovered::Restored { unlock_key: Some(key) } => {
            ctx.line(format_args!("unlock-key={}", key.to_text(seal::KeyFormat::Unlock)))
        }
        Recovered::Restored { unlock_key: None } => Ok(()),
    }
}

async fn probe(env: &Env, url: &str) -> RouteAnswer {
    match tokio::time::timeout(RouteProbe::TIMEOUT, request(env, url)).await {
        Ok(status) => status.map_or(RouteAnswer::Closed, RouteAnswer::Status),
        Err(_elapsed) => RouteAnswer::Silent,
    }
}

/// Returns the status of the response. The certificate is not verified, because it may be a private CA's.
async fn request(env: &Env, url: &str) -> Option<u16> {
    let url: Uri = url.parse().ok()?;
    let (host, is_https) = (url.host()?, url.scheme_str() == Some("https"));
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, if is_https { 443 } else { 80 }));
    let stream: BoxStream = env.net.connect(address).await.ok()?;
    let head = format!("GET {} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n", url.path());
    if !is_https {
        return read_status(stream, &head).await;
    }
    let connector = tokio_rustls::TlsConnector::from(ca::unverified_web_config(env.clock.clone(), b"http/1.1").ok()?);
    read_status(connector.connect(host.to_owned().try_into().ok()?, stream).await.ok()?, &head).await
}

async fn read_status(mut stream: impl AsyncRead + AsyncWrite + Unpin, head: &str) -> Option<u16> {
    stream.write_all(head.as_bytes()).await.ok()?;
    stream.flush().await.ok()?;
    let mut start = [0; "HTTP/1.1 200".len()];
    stream.read_exact(&mut start).await.ok()?;
    std::str::from_utf8(&start).ok()?.strip_prefix("HTTP/1.1 ")?.parse().ok()
}
