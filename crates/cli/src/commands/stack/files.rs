//! Loads Compose files from disk, and implements `stack config`. The loader in the `stack` crate does the parsing.

use crate::context::{Context, MAX_FILE_BYTES, cannot_read};
use crate::error::CliError;
use clap::Args;
use deploy::{CopyFlags, load_project, print_notes};
use stack::{BuildMode, Dialect, FileSource, LoadedProject, ProjectDirectory, Source, Stack};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Read as _};
use std::path::{Path, PathBuf};
use tokio::io::AsyncReadExt as _;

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

/// Gives the loader access to the disk and the environment. Each path is read once, because it may be a pipe.
#[derive(Default)]
struct DiskFiles(RefCell<BTreeMap<String, io::Result<Vec<u8>>>>);

/// Prints the merged Compose configuration.
pub(super) async fn config(ctx: &Context, args: &ConfigArgs) -> Result<(), CliError> {
    let files = DiskFiles::default();
    let (sources, profiles) = (sources(ctx, &args.files).await?, &args.files.profile);
    let loaded = stack::load(&sources, profiles, &files)?;
    print_notes(ctx, &loaded.notes);
    let directory = directory(&loaded)?;
    // Use absolute paths, so that the output is valid in any directory.
    ctx.out(&stack::to_yaml(&stack::with_absolute_paths(&loaded.tree, &directory)))?;
    // In a deployment, an unset `COMPOSE_PROJECT_NAME` is the stack's name.
    let named = stack::load_with(
        &sources,
        stack::LoadOptions { profiles, stack_name: Some("stack"), dialect: Dialect::Swarm },
        &files,
    )?;
    let errors = match stack::convert_with("stack", &named, &directory, &files, BuildMode::IfNoImage, Dialect::Swarm) {
        Ok((stack, notes)) => {
            print_notes(ctx, &notes);
            deploy::validate_offline(&stack, ctx.now())
        }
        Err(errors) => errors,
    };
    if errors.is_empty() {
        return Ok(());
    }
    ctx.note(format_args!("this Compose configuration cannot be deployed:\n{}", CliError::from(errors)));
    Err(CliError::Silent(1))
}

/// The Compose files of a command.
pub(super) struct Project<'a> {
    flags: &'a FileFlags,
    sources: Vec<Source>,
    files: DiskFiles,
}

/// The stack that a project defines, before its relative mounts and the commands of its secrets are resolved.
pub(super) struct ConvertedProject {
    pub(super) stack: Stack,
    pub(super) directory: PathBuf,
    /// The variables from `.env`.
    pub(super) variables: BTreeMap<String, String>,
}

impl<'a> Project<'a> {
    pub(super) async fn open(ctx: &Context, flags: &'a FileFlags) -> Result<Project<'a>, CliError> {
        Ok(Project { flags, sources: sources(ctx, flags).await?, files: DiskFiles::default() })
    }

    /// Returns the stack that the user has named, or else the project's name. Returns `None` outside a project.
    pub(super) fn find_name(&self, named: Option<&str>) -> Result<Option<String>, CliError> {
        if let Some(named) = named {
            return Ok(Some(named.to_owned()));
        }
        let name = stack::project_name(&self.sources, &working_directory()?.display().to_string(), &self.files)?;
        if name.as_deref() == Some("") {
            return Err(CliError::text(
                "the project's name has no ASCII letter or digit: set `name` in the Compose file",
            ));
        }
        Ok(name)
    }

    /// Like [`Project::find_name`], but fails outside a project. `alternative` is the other remedy.
    pub(super) fn name(&self, named: Option<&str>, alternative: &str) -> Result<String, CliError> {
        self.find_name(named)?.ok_or_else(|| {
            CliError::text(format!(
                "no compose.yaml found in this directory: change to the project's directory, or {alternative}"
            ))
        })
    }

    /// Loads the files and converts them to the stack `name`. In Compose's dialect, the stack may have problems.
    pub(super) async fn convert(
        &self,
        ctx: &Context,
        name: &str,
        copy: &CopyFlags,
        builds: BuildMode,
        dialect: Dialect,
    ) -> Result<ConvertedProject, CliError> {
        let loaded = load_project(ctx, name, copy, &self.sources, &self.flags.profile, &self.files, dialect).await?;
        print_notes(ctx, &loaded.notes);
        let directory = directory(&loaded)?;
        let (stack, notes) = stack::convert_leniently(name, &loaded, &directory, &self.files, builds, dialect);
        if !stack.problems.is_empty() && (dialect == Dialect::Swarm || stack.services.is_empty()) {
            return Err(stack.problems.into());
        }
        print_notes(ctx, &notes);
        Ok(ConvertedProject { stack, directory: directory.path.into(), variables: loaded.default_variables().clone() })
    }
}

async fn sources(ctx: &Context, flags: &FileFlags) -> Result<Vec<Source>, CliError> {
    let mut sources = Vec::new();
    for name in &flags.compose_file {
        let text = if name == "-" {
            let mut text = Vec::new();
            let read = tokio::io::stdin().take(MAX_FILE_BYTES as u64 + 1).read_to_end(&mut text).await;
            read.map_err(|error| CliError::text(format!("cannot read standard input: {error}")))?;
            text
        } else {
            let path = Path::new(name);
            ctx.read_file(path).await.map_err(|reason| cannot_read(path, reason))?.to_vec()
        };
        sources.push(Source { name: name.clone(), text });
    }
    Ok(sources)
}

/// Returns the absolute path of the first file's directory. Nodes cannot resolve relative paths.
fn directory(loaded: &LoadedProject) -> Result<ProjectDirectory, CliError> {
    let parent = Path::new(&loaded.first_file).parent().map(Path::to_path_buf).unwrap_or_default();
    let path = working_directory()?.join(parent);
    Ok(ProjectDirectory { path: path.display().to_string(), home: std::env::var("HOME").unwrap_or_default() })
}

/// Returns the working directory, keeping symlinks as the user's shell does (`$PWD`).
fn working_directory() -> Result<PathBuf, CliError> {
    let real = std::env::current_dir()
        .map_err(|error| CliError::text(format!("failed to get the working directory: {error}")))?;
    let logical = std::env::var_os("PWD").map(PathBuf::from).filter(|logical| logical.is_absolute());
    let is_same_dir = |logical: &PathBuf| logical.canonicalize().is_ok_and(|path| path == real);
    Ok(logical.filter(is_same_dir).unwrap_or(real))
}

/// Reads at most [`MAX_FILE_BYTES`] bytes, so that a path such as `/dev/zero` cannot exhaust the memory.
#[allow(clippy::disallowed_methods)] // `FileSource` is the loader's I/O trait, and this is its implementation.
fn read_bounded(path: &str) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    std::fs::File::open(path)?.take(MAX_FILE_BYTES as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > MAX_FILE_BYTES {
        return Err(io::Error::other(format!("the file is larger than {} MiB", MAX_FILE_BYTES >> 20)));
    }
    Ok(bytes)
}

impl FileSource for DiskFiles {
    fn read(&self, path: &str) -> io::Result<Vec<u8>> {
        match self.0.borrow_mut().entry(path.to_owned()).or_insert_with(|| read_bounded(path)) {
            Ok(bytes) => Ok(bytes.clone()),
            Err(error) if error.kind() == ErrorKind::NotFound => {
                Err(io::Error::new(error.kind(), "no such file or directory"))
            }
            Err(error) => Err(io::Error::new(error.kind(), error.to_string())),
        }
    }

    fn variable(&self, name: &str) -> Option<String> {
        std::env::var(name).ok()
    }
}
