//! The `backup` commands.

mod project;
mod setup;

use super::volume::{self, WaitFlags};
use crate::context::Context;
use crate::error::CliError;
use crate::format::count;
use backup_file::{BACKUP_BYTES_MAX, Backup, BackupKey};
use bytes::{Bytes, BytesMut};
use clap::{Args, Subcommand};
use std::path::{Path, PathBuf};
use tokio::io::AsyncReadExt as _;

/// Subcommands of `backup`.
#[derive(Subcommand, Debug)]
#[command(subcommand_required = true, arg_required_else_help = true)]
pub(crate) enum BackupCommand {
    /// Read all data in the backup repository now, and fail if any is missing or corrupt
    Check(WaitFlags),
    /// Write the swarm's state to an encrypted file while the swarm is running (run on a manager)
    Create(CreateArgs),
    /// Print a new backup key, for --key-file or for SWARM_BACKUP_KEY in the backup secret (needs no daemon)
    GenerateKey,
    /// List the points in time to which the data of a project can return
    #[command(visible_alias = "list")]
    Ls(project::ListArgs),
    /// Return all data of a project to one backup; the replaced data is kept
    Restore(project::RestoreArgs),
    /// Back up all data of a project, and the swarm's state, now
    Run(project::RunArgs),
    /// Turn on nightly backups of all data and of the swarm's state, and write the recovery file
    Setup(setup::SetupArgs),
    /// Return a project to the data from before its last restore or rollback with data
    Undo(project::UndoArgs),
    /// Back up the swarm's state, and the pushed images that services use, to the backup repository now
    Upload(WaitFlags),
    /// Check that a backup can be restored (needs no daemon)
    Verify(VerifyArgs),
}

/// Arguments of `backup create`.
#[derive(Args, Debug)]
pub(crate) struct CreateArgs {
    /// File with the encryption key (SWMBAK-1-…); by default, a new key is generated and shown once
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// File to write; must not exist yet
    #[arg(value_name = "FILE")]
    file: PathBuf,
}

/// The environment variable that supplies the backup key if no flag does.
const KEY_ENV: &str = "SWARMLITE_BACKUP_KEY";

/// The flags that supply the key of an existing backup.
#[derive(Args, Debug)]
#[group(multiple = false)]
pub(crate) struct KeyArgs {
    /// Backup key (SWMBAK-1-…); visible to other users of this host, so prefer --key-file [env: SWARMLITE_BACKUP_KEY]
    #[arg(long, value_name = "KEY")]
    key: Option<String>,
    /// File with the backup key
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
}

/// Arguments of `backup verify`.
#[derive(Args, Debug)]
pub(crate) struct VerifyArgs {
    #[command(flatten)]
    key: KeyArgs,
    /// Backup file, or - for standard input
    #[arg(value_name = "FILE")]
    file: PathBuf,
}

/// Runs a subcommand of `backup`.
pub(crate) async fn run(ctx: &Context, command: BackupCommand) -> Result<(), CliError> {
    match command {
        BackupCommand::Check(flags) => volume::check_repository(ctx, flags).await,
        BackupCommand::Create(args) => create(ctx, &args).await,
        BackupCommand::GenerateKey => ctx.line(BackupKey::generate(&*seams::real::env().rand).to_text()),
        BackupCommand::Ls(args) => project::list(ctx, &args).await,
        BackupCommand::Restore(args) => project::restore(ctx, &args).await,
        BackupCommand::Run(args) => project::run(ctx, &args).await,
        BackupCommand::Setup(args) => setup::setup(ctx, &args).await,
        BackupCommand::Undo(args) => project::undo(ctx, &args).await,
        BackupCommand::Upload(flags) => volume::upload_state(ctx, flags).await,
        BackupCommand::Verify(args) => {
            let backup = open(ctx, &args.file, &args.key).await?;
            ctx.line(describe(&backup))?;
            ctx.note("The backup is valid.");
            Ok(())
        }
    }
}

async fn create(ctx: &Context, args: &CreateArgs) -> Result<(), CliError> {
    let path = absolute(&args.file)?;
    let disk = |e: std::io::Error| CliError::text(format!("cannot write {}: {e}", path.display()));
    if ctx.disk.read_prefix(&path, 1).await.map_err(disk)?.is_some() {
        return Err(CliError::text(format!("{} already exists: specify a new file name", path.display())));
    }
    let (key, is_new) = match &args.key_file {
        Some(file) => (parse_key(&ctx.read_text(file).await?)?, false),
        None => (BackupKey::generate(&*seams::real::env().rand), true),
    };
    let request = serde_json::json!({ "Key": key.to_text() });
    let mut response = ctx.client.post_stream("/swarmlite/backup", &request).await?;
    let mut file = BytesMut::new();
    while let Some(chunk) = response.next().await? {
        if file.len() + chunk.len() > BACKUP_BYTES_MAX {
            let max = BACKUP_BYTES_MAX >> 20;
            return Err(CliError::text(format!(
                "the backup exceeds the fixed limit of {max} MiB: nothing was written"
            )));
        }
        file.extend_from_slice(&chunk);
    }
    ctx.disk.write_atomic(&path, file.freeze(), 0o600).await.map_err(disk)?;
    // Verify the file on disk, not the bytes that were received.
    let written = ctx.disk.read(&path).await.map_err(disk)?.unwrap_or_default();
    let backup = Backup::decrypt(&written, &key).map_err(|e| {
        CliError::text(format!("{} was written but failed verification: {e}; remove it and try again", path.display()))
    })?;
    ctx.line(format_args!(
        "{}\nWritten to {} ({} bytes) and verified.",
        describe(&backup),
        path.display(),
        written.len()
    ))?;
    ctx.line(
        "The encrypted backup contains the entire swarm state, including the root CA key, the join tokens, the \
         unlock key and all secrets.",
    )?;
    if is_new {
        ctx.line(format_args!(
            "\nYou need this key to restore the backup. It is not stored anywhere and will not be shown again:\n\n    {}\n\nStore the key separately from the backup file.",
            key.to_text()
        ))?;
    }
    Ok(())
}

// === impl KeyArgs ===

impl KeyArgs {
    /// Reads the key from a flag or, if there is none, from the environment.
    pub(super) async fn read(&self, ctx: &Context) -> Result<BackupKey, CliError> {
        match (&self.key, &self.key_file) {
            (Some(text), _) => parse_key(text),
            (None, Some(file)) => parse_key(&ctx.read_text(file).await?),
            (None, None) => match std::env::var(KEY_ENV).ok().filter(|text| !text.is_empty()) {
                Some(text) => parse_key(&text),
                None => Err(CliError::text(format!("a backup key is required: set --key, --key-file or {KEY_ENV}"))),
            },
        }
    }
}

fn parse_key(text: &str) -> Result<BackupKey, CliError> {
    BackupKey::parse(text).map_err(|e| CliError::text(e.to_string()))
}

pub(super) fn absolute(path: &Path) -> Result<PathBuf, CliError> {
    std::path::absolute(path).map_err(|e| CliError::text(format!("invalid path {}: {e}", path.display())))
}

/// Reads a backup file, or standard input for `-`.
pub(super) async fn read(ctx: &Context, path: &Path) -> Result<Bytes, CliError> {
    if path == Path::new("-") {
        return read_stdin().await;
    }
    let fail = |reason: String| CliError::text(format!("cannot read {}: {reason}", path.display()));
    match ctx.disk.read_prefix(path, BACKUP_BYTES_MAX as u64 + 1).await.map_err(|e| fail(e.to_string()))? {
        None => Err(fail("no such file or directory".into())),
        Some(bytes) if bytes.len() > BACKUP_BYTES_MAX => {
            Err(fail(format!("the file exceeds the maximum backup size of {} MiB", BACKUP_BYTES_MAX >> 20)))
        }
        Some(bytes) => Ok(bytes),
    }
}

async fn read_stdin() -> Result<Bytes, CliError> {
    let fail = |reason: &str| CliError::text(format!("cannot read the backup from standard input: {reason}"));
    let mut bytes = Vec::new();
    let read = tokio::io::stdin().take(BACKUP_BYTES_MAX as u64 + 1).read_to_end(&mut bytes).await;
    match read.map_err(|e| fail(&e.to_string()))? {
        0 => Err(fail("the input is empty; check the command that writes it")),
        length if length > BACKUP_BYTES_MAX => {
            Err(fail(&format!("the input exceeds the maximum backup size of {} MiB", BACKUP_BYTES_MAX >> 20)))
        }
        _ => Ok(bytes.into()),
    }
}

async fn open(ctx: &Context, path: &Path, key: &KeyArgs) -> Result<Backup, CliError> {
    let (key, file) = (key.read(ctx).await?, read(ctx, path).await?);
    let source = if path == Path::new("-") { Path::new("standard input") } else { path };
    Backup::decrypt(&file, &key).map_err(|e| CliError::text(format!("{}: {e}", source.display())))
}

pub(super) fn describe(backup: &Backup) -> String {
    let (head, state) = (&backup.header, &backup.state);
    let at = i64::try_from(head.created_at).ok().and_then(|s| jiff::Timestamp::from_second(s).ok());
    let managers: Vec<&str> = state.managers().map(|(_, m)| m.addr.as_str()).collect();
    let contents: Vec<String> = backup.contents().map(|(n, kind)| count(n, kind)).collect();
    format!(
        "Backup of swarm {}, created {} by node {} (version {}) at Raft log index {}: {}. Manager addresses: {}.",
        head.cluster_id,
        at.map_or_else(|| "at an unknown time".to_owned(), |at| at.to_string()),
        head.node_id,
        head.version,
        head.index,
        contents.join(", "),
        managers.join(", ")
    )
}
