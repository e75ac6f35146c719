//! Loads Compose files from disk, and implements `stack config`. The loader in the `stack` crate does the parsing.

use crate::commands::disk_files::DiskFiles;
use crate::context::{Context, MAX_FILE_BYTES, cannot_read};
use crate::error::CliError;
use crate::project_flags::ProjectFlags;
use clap::Args;
use deploy::project::Project;
use stack::{FileSource as _, Source};
use std::path::Path;
use tokio::io::AsyncReadExt as _;

const NAME_ADVICE: &str = "name the stack with `swarmlite -p NAME`";

/// The flags of every command that reads Compose files.
#[derive(Args, Debug, Default)]
pub(super) struct FileFlags {
    /// Path to a Compose file, or "-" to read from stdin
    #[arg(short, long, value_name = "strings", value_delimiter = ',')]
    compose_file: Vec<String>,
    /// Enable a Compose profile (default: the profiles in COMPOSE_PROFILES)
    #[arg(long, value_name = "strings", value_delimiter = ',')]
    profile: Vec<String>,
}

/// Arguments of `stack config`.
#[derive(Args, Debug)]
pub(crate) struct ConfigArgs {
    #[command(flatten)]
    files: FileFlags,
}

/// Prints the merged Compose configuration.
pub(super) async fn config(ctx: &Context, args: &ConfigArgs) -> Result<(), CliError> {
    let project = open(ctx, &args.files).await?;
    let (loaded, directory) = project.load(ctx)?;
    // Use absolute paths, so that the output is valid in any directory.
    ctx.out(&stack::to_yaml(&stack::with_absolute_paths(&loaded.tree, &directory)))?;
    let errors = project.validate(ctx, &directory)?;
    if errors.is_empty() {
        return Ok(());
    }
    ctx.note(format_args!("this Compose configuration cannot be deployed:\n{}", CliError::from(errors)));
    Err(CliError::Silent(1))
}

/// Reads the files that the flags name. Without any, the project is the one in the working directory.
pub(super) async fn open(ctx: &Context, flags: &FileFlags) -> Result<Project, CliError> {
    let mut sources = Vec::new();
    for name in ctx.project.files.iter().chain(&flags.compose_file) {
        let text = if name == "-" {
            let mut text = Vec::new();
            let read = tokio::io::stdin().take(MAX_FILE_BYTES as u64 + 1).read_to_end(&mut text).await;
            read.map_err(|error| CliError::text(format!("cannot read standard input: {error}")))?;
            text
        } else {
            let path = Path::new(name);
            ctx.read_file(path).await.map_err(|reason| cannot_read(path, reason))?.to_vec()
        };
        // Relative paths start beside the first file, so that must appear to be in the project's directory.
        let in_directory = Path::new(name).file_name().filter(|_| ctx.project.directory.is_some());
        sources.push(Source { name: in_directory.map_or(name.clone(), |own| own.display().to_string()), text });
    }
    if let Some(directory) = ctx.project.directory.as_ref().filter(|path| !Path::new(path).is_dir()) {
        return Err(CliError::text(format!("invalid --project-directory: {directory} is not a directory")));
    }
    let files = DiskFiles::new(&ctx.project);
    let env_files = ctx.project.variable("COMPOSE_ENV_FILES");
    for name in env_files.iter().flat_map(|list| list.split(',')) {
        files.read(name).map_err(|error| cannot_read(Path::new(name), error.to_string()))?;
    }
    Ok(Project::new(sources, [&ctx.project.profiles[..], &flags.profile].concat(), Box::new(files)))
}

/// Returns the selected project and its stack. A file can be a pipe, so a command that needs both opens it only once.
pub(super) async fn open_with_name(ctx: &Context) -> Result<(Project, String), CliError> {
    let project = open(ctx, &FileFlags::default()).await?;
    let name = project.name(ctx.project.name.as_deref(), NAME_ADVICE)?;
    Ok((project, name))
}

/// Returns the stack that an argument or `-p` names. Both must agree, because `-p` also sets `COMPOSE_PROJECT_NAME`.
pub(super) fn named_stack<'a>(ctx: &'a Context, named: Option<&'a str>) -> Result<Option<&'a str>, CliError> {
    match (named, ctx.project.name.as_deref()) {
        (Some(named), Some(flag)) if named != flag => Err(CliError::text(format!(
            "the command names the stack {named}, but -p names {flag}: give only one of them"
        ))),
        (named, flag) => Ok(named.or(flag)),
    }
}

/// Returns the stack that the user has named, or else that of the selected project, if there is one.
pub(super) async fn project_name(ctx: &Context, named: Option<&str>) -> Result<Option<String>, CliError> {
    match named_stack(ctx, named)? {
        Some(name) => Ok(Some(name.to_owned())),
        None => open(ctx, &FileFlags::default()).await?.find_name(None),
    }
}

/// Like [`project_name`], but fails outside a project.
pub(super) async fn required_project_name(ctx: &Context, named: Option<&str>) -> Result<String, CliError> {
    match named_stack(ctx, named)? {
        Some(name) => Ok(name.to_owned()),
        None => Ok(open_with_name(ctx).await?.1),
    }
}

/// Returns the project in which short names are looked up. A broken Compose file in the working directory must not prevent
/// the use of full names.
pub(super) async fn optional_project(ctx: &Context) -> Result<Option<String>, CliError> {
    project_name(ctx, None)
        .await
        .or_else(|error| if ctx.project == ProjectFlags::default() { Ok(None) } else { Err(error) })
}
