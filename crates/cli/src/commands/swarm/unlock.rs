//! The `swarm unlock` and `swarm unlock-key` commands.

use crate::commands::swarm::{Info, Rotated, update_query};
use crate::context::Context;
use crate::error::{CliError, EXIT_INTERRUPTED};
use clap::Args;
use docker_api::{Swarm, UnlockKey};
use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};
use std::io::{IsTerminal as _, Stdin, Write as _};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};
use tokio::signal::unix::{SignalKind, signal};

/// The read limit for a key. It exceeds any valid key, and bounds the read if the wrong file is piped in.
const MAX_KEY_BYTES: u64 = 256;

/// Arguments of `swarm unlock`.
#[derive(Args, Debug)]
pub(crate) struct UnlockArgs {}

/// Arguments of `swarm unlock-key`.
#[derive(Args, Debug)]
pub(crate) struct UnlockKeyArgs {
    /// Only display token
    #[arg(short, long)]
    quiet: bool,
    /// Rotate unlock key
    #[arg(long)]
    rotate: bool,
}

/// Disables terminal echo until it is dropped.
struct NoEchoGuard<'a> {
    terminal: &'a Stdin,
    before: Termios,
}

/// Prompts for the unlock key, or reads it from a pipe, and unlocks this manager.
pub(crate) async fn unlock(ctx: &Context, _args: &UnlockArgs) -> Result<(), CliError> {
    let info: Info = ctx.client.get("/info", &[]).await?;
    match info.swarm.local_node_state.as_str() {
        "locked" => {}
        "inactive" => return Err(CliError::text("Error: This node is not part of a swarm")),
        _ => return Err(CliError::text("Error: swarm is not locked")),
    }
    let key = read_key("Enter unlock key: ").await;
    let key = key.map_err(|e| CliError::text(format!("cannot read the unlock key: {e}")))?;
    let key = key.ok_or(CliError::Silent(EXIT_INTERRUPTED))?;
    let request = UnlockKey { unlock_key: key.trim().to_owned().into() };
    ctx.client.post("/swarm/unlock", &[], &request).await?;
    Ok(())
}

/// Prints the unlock key, optionally rotating it first.
pub(crate) async fn unlock_key(ctx: &Context, args: &UnlockKeyArgs) -> Result<(), CliError> {
    if args.rotate {
        let swarm: Swarm = ctx.client.get("/swarm", &[]).await?;
        if !swarm.spec.encryption_config.auto_lock_managers {
            return Err(CliError::text("cannot rotate because autolock is not turned on"));
        }
        let query = update_query(&swarm, Some(Rotated::UnlockKey));
        ctx.client.post("/swarm/update", &query, &swarm.spec).await?;
        if !args.quiet {
            ctx.line("Successfully rotated manager unlock key.\n")?;
        }
    }
    let key = current(ctx).await?;
    if key.is_empty() {
        return Err(CliError::text("no unlock key is set"));
    }
    if args.quiet { ctx.line(key) } else { instructions(ctx, &key) }
}

/// Prints the unlock key with instructions, after `init --autolock` or `update --autolock`.
pub(crate) async fn show(ctx: &Context) -> Result<(), CliError> {
    let key = current(ctx).await?;
    instructions(ctx, &key)
}

async fn current(ctx: &Context) -> Result<String, CliError> {
    let response: UnlockKey = ctx.client.get("/swarm/unlockkey", &[]).await?;
    Ok(response.unlock_key.0)
}

fn instructions(ctx: &Context, key: &str) -> Result<(), CliError> {
    ctx.line(format!(
        "To unlock a swarm manager after it restarts, run the `swarmlite swarm unlock`\ncommand and provide the following key:\n\n    \
         {key}\n\nRemember to store this key in a password manager, since without it you\nwill not be able to restart the manager."
    ))
}

/// Reads a line from stdin. Returns `None` on Ctrl-C.
pub(crate) async fn read_key(prompt: &str) -> std::io::Result<Option<String>> {
    let terminal = std::io::stdin();
    let mut input = BufReader::new(tokio::io::stdin().take(MAX_KEY_BYTES));
    let mut line = String::new();
    if !terminal.is_terminal() {
        // Skip leading blank lines and a byte order mark.
        while input.read_line(&mut line).await? > 0 && line.trim().is_empty() {
            line.clear();
        }
        return Ok(Some(line.trim_start_matches('\u{feff}').to_owned()));
    }
    let mut screen = std::io::stderr();
    write!(screen, "{prompt}")?;
    screen.flush()?;
    // Handle SIGINT before disabling echo. Otherwise the signal would kill the process and leave echo off.
    let mut interrupted = signal(SignalKind::interrupt())?;
    let no_echo = NoEchoGuard::begin(&terminal)?;
    let read = tokio::select! {
        biased;
        _ = interrupted.recv() => None,
        read = input.read_line(&mut line) => Some(read),
    };
    drop(no_echo);
    // Print the newline that was not echoed.
    writeln!(screen)?;
    read.transpose().map(|read| read.map(|_| line))
}

// === impl NoEchoGuard ===

impl<'a> NoEchoGuard<'a> {
    fn begin(terminal: &'a Stdin) -> std::io::Result<NoEchoGuard<'a>> {
        let before = tcgetattr(terminal)?;
        let mut without = before.clone();
        without.local_modes.remove(LocalModes::ECHO);
        tcsetattr(terminal, OptionalActions::Flush, &without)?;
        Ok(NoEchoGuard { terminal, before })
    }
}

impl Drop for NoEchoGuard<'_> {
    fn drop(&mut self) {
        // The terminal may be gone, in which case there is nothing to restore.
        let _gone = tcsetattr(self.terminal, OptionalActions::Flush, &self.before);
    }
}
