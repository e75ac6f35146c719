//! The `backup setup` command.

use super::absolute;
use crate::commands::swarm::unlock;
use crate::commands::volume::operation::Output;
use crate::commands::volume::stack_backup::back_up;
use crate::context::{Context, MAX_FILE_BYTES, cannot_read};
use crate::error::{CliError, EXIT_INTERRUPTED, until_interrupted};
use crate::format::count;
use crate::terminal;
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use convert::backup_setup::{FILE_KEYS, PASSWORD, STATE_KEY, Values, storage_keys};
use deploy::backup::recovery_file::{ExistingFile, WriteTime, path_beside, write_time};
use deploy::backup::request;
use docker_api::{BackupPreparation, BackupSetupRequest, BackupSetupResponse, Secret, Swarm};
use std::path::{Path, PathBuf};

const FILE_NAME: &str = "swarmlite-recovery.env";

/// Arguments of `backup setup`.
#[derive(Args, Debug)]
pub(crate) struct SetupArgs {
    /// File that receives everything needed to recover (default: swarmlite-recovery.env in the home directory)
    #[arg(long, value_name = "FILE")]
    recovery_file: Option<PathBuf>,
    /// Where to store backups: s3:https://HOST/BUCKET (reads AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY),
    /// sftp:USER@HOST:/PATH (reads SSH_PRIVATE_KEY and SSH_KNOWN_HOSTS), or a directory that all nodes share
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    repository: String,
}

/// The place of this swarm's recovery file.
struct Destination {
    path: PathBuf,
    existing: Option<ExistingFile>,
    /// The values from the files that exist.
    defaults: Values,
}

pub(super) async fn setup(ctx: &Context, args: &SetupArgs) -> Result<(), CliError> {
    let path = until_interrupted(configure(ctx, args)).await?;
    ctx.line("\nBacking up all data and the swarm's state")?;
    let backup = back_up(ctx, None, &mut Output::new(false)).await.map(drop);
    ctx.line(format_args!(
        "\nThe recovery file is {0}.\nKeep a copy of it elsewhere, such as in a password manager: nothing can be \
         restored without it.\nIf all servers are lost, run `swarmlite recover {0} HOST…`.",
        path.display()
    ))?;
    backup
}

/// Stores the settings and the recovery file, and returns the file's path.
async fn configure(ctx: &Context, args: &SetupArgs) -> Result<PathBuf, CliError> {
    let swarm = ctx.client.get::<Swarm>("/swarm", &[]).await?.id;
    let Destination { path, existing, defaults } = destination(ctx, args, &swarm).await?;
    let mut sent =
        BackupSetupRequest { repository: args.repository.clone(), credentials: from_environment(args)?, defaults };
    let prepare = "/swarmlite/backup/prepare";
    ctx.line("Testing access to the repository from every node")?;
    let mut prepared: BackupPreparation = request(ctx, "POST", prepare, &[], Some(&sent)).await?;
    if !prepared.missing.is_empty() {
        sent.credentials.extend(prompt(ctx, &prepared.missing).await?);
        prepared = request(ctx, "POST", prepare, &[], Some(&sent)).await?;
    }
    if !prepared.missing.is_empty() {
        return Err(missing(&prepared.missing));
    }
    list_host_paths(ctx, &prepared.host_paths)?;
    let time = write_time(&path, existing.as_ref(), &swarm, &prepared.credentials)?;
    if time == WriteTime::BeforeSetup {
        write(ctx, &path, &prepared.recovery_file).await?;
    }
    let sent = BackupSetupRequest { credentials: prepared.credentials, defaults: Values::new(), ..sent };
    let response = request(ctx, "POST", "/swarmlite/backup/setup", &[], Some(&sent)).await.inspect_err(|_| {
        ctx.note(format_args!(
            "The setup has not finished. The next attempt reuses the password in {}.",
            path.display()
        ));
    })?;
    if time == WriteTime::AfterSetup {
        write(ctx, &path, &prepared.recovery_file).await?;
    }
    report(ctx, &args.repository, &response)?;
    if is_in_checkout(&path) {
        ctx.note(format_args!("Warning: {} is in a Git checkout; never commit it", path.display()));
    }
    Ok(path)
}

fn list_host_paths(ctx: &Context, paths: &[docker_api::HostPathSize]) -> Result<(), CliError> {
    if paths.is_empty() {
        return Ok(());
    }
    ctx.line("Backups include these host paths:")?;
    for docker_api::HostPathSize { stack, path, size } in paths {
        ctx.line(format_args!(
            "  {path} of {stack} ({})",
            size.map_or("size unknown".to_owned(), text::size::unsigned)
        ))?;
    }
    ctx.line("To leave one out, name it in its service's label swarmlite.backup.exclude.")
}

fn report(ctx: &Context, repository: &str, response: &BackupSetupResponse) -> Result<(), CliError> {
    let BackupSetupResponse { nodes, secret, replaced, volume_schedule, state_schedule, check_schedule, warnings } =
        response;
    ctx.line(format_args!(
        "Backups go to {repository}, which {} can use. The secret {secret} has the credentials.",
        count(nodes.len(), "node")
    ))?;
    if !replaced.is_empty() {
        ctx.line(format_args!("Replaced {}. Update your copies of the recovery file.", replaced.join(", ")))?;
    }
    ctx.line(format_args!(
        "Schedules, in UTC:\n  volumes  {volume_schedule}\n  state    {state_schedule}\n  check    {check_schedule} \
         (each reads a seventh of the data)"
    ))?;
    warnings.iter().for_each(|warning| ctx.note(format_args!("Warning: {warning}")));
    Ok(())
}

/// Finds the path of the recovery file. Another swarm's file stays, because it is the way to that swarm's backups.
async fn destination(ctx: &Context, args: &SetupArgs, swarm: &str) -> Result<Destination, CliError> {
    let first = args.recovery_file.as_deref().map_or_else(default_path, absolute)?;
    let mut found = Destination { existing: read(ctx, &first).await?, defaults: Values::new(), path: first };
    let beside = path_beside(&found.path, swarm);
    let is_default = args.recovery_file.is_none();
    let is_taken = |file: &ExistingFile| !file.is_of(swarm) && (is_default || file.leads_to(&args.repository));
    if let Some(other) = found.existing.take_if(|file| is_taken(file)) {
        ctx.note(format_args!("Note: {} belongs to another swarm, and stays as it is.", found.path.display()));
        let defaults = other.defaults(swarm, &args.repository);
        found = Destination { existing: read(ctx, &beside).await?, defaults, path: beside };
    }
    found.defaults.extend(found.existing.iter().flat_map(|file| file.defaults(swarm, &args.repository)));
    Ok(found)
}

fn default_path() -> Result<PathBuf, CliError> {
    let home = std::env::var_os("HOME").map(PathBuf::from).filter(|home| home.is_absolute());
    home.map(|home| home.join(FILE_NAME)).filter(|path| !is_in_checkout(path)).ok_or_else(|| {
        CliError::text(
            "the recovery file has no safe default place, because the home directory is unknown or in a Git checkout: \
             name a file with --recovery-file",
        )
    })
}

fn is_in_checkout(path: &Path) -> bool {
    path.ancestors().skip(1).any(|directory| directory.join(".git").exists())
}

/// Reads a recovery file. An empty file counts as none.
async fn read(ctx: &Context, path: &Path) -> Result<Option<ExistingFile>, CliError> {
    let bytes = ctx.disk.read_prefix(path, MAX_FILE_BYTES as u64).await;
    let bytes = bytes.map_err(|error| cannot_read(path, error.to_string()))?;
    let Some(bytes) = bytes.filter(|bytes| !bytes.is_empty()) else { return Ok(None) };
    ExistingFile::parse(path, &text::decode(&bytes).map_err(|reason| cannot_read(path, reason))?).map(Some)
}

async fn write(ctx: &Context, path: &Path, Secret(text): &Secret) -> Result<(), CliError> {
    ctx.disk.write_atomic(path, text.clone().into(), 0o600).await.map_err(|error| {
        CliError::text(format!(
            "cannot write the recovery file {}: {error}; run the command again with another --recovery-file",
            path.display()
        ))
    })
}

/// Reads the variables that this kind of storage uses, and an existing repository's password and key.
fn from_environment(args: &SetupArgs) -> Result<Values, CliError> {
    let (required, optional) = storage_keys(args.repository.trim());
    let mut values = Values::new();
    for key in required.iter().chain(optional).chain(&[PASSWORD, STATE_KEY]) {
        let Some(value) = std::env::var_os(key) else { continue };
        let value = value.into_string().map_err(|_| CliError::text(format!("the variable {key} is not UTF-8 text")))?;
        values.insert((*key).to_owned(), Secret(value));
    }
    Ok(values)
}

/// Asks for credentials without showing them.
async fn prompt(ctx: &Context, keys: &[String]) -> Result<Values, CliError> {
    if !terminal::stdin_is_terminal() {
        return Err(missing(keys));
    }
    let mut values = Values::new();
    for key in keys {
        let is_file = FILE_KEYS.contains(&key.as_str());
        let question = if is_file { format!("Path of the file with {key} (not shown): ") } else { format!("{key}: ") };
        let answer = unlock::read_key(&question).await;
        let answer = answer.map_err(|error| CliError::text(format!("cannot read {key}: {error}")))?;
        let answer = answer.ok_or(CliError::Silent(EXIT_INTERRUPTED))?.trim().to_owned();
        // The error must not repeat the answer, which may be a pasted key.
        let unreadable = |_| CliError::text(format!("cannot read the file with {key}: enter its absolute path"));
        let value = if is_file { ctx.read_text(Path::new(&answer)).await.map_err(unreadable)? } else { answer };
        values.insert(key.clone(), Secret(value));
    }
    Ok(values)
}

fn missing(keys: &[String]) -> CliError {
    CliError::text(format!(
        "the storage needs {}: set each in the environment, or enter it when the command asks in a terminal",
        keys.join(" and ")
    ))
}
