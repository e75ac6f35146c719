//! The `debug bundle` command, which writes an archive without secrets for a bug report.
//!
//! [`api`] and [`hosts`] collect the parts. [`fields`] lists the fields that are kept, and [`redact`] cleans the text
//! that remains. A part that cannot be collected is recorded in the index, and does not fail the command.

mod api;
mod fields;
mod hosts;
mod redact;

use crate::client::API_VERSION;
use crate::context::Context;
use crate::error::{CliError, until_interrupted};
use crate::format::count;
use clap::{Args, Subcommand};
use docker_api::GoTime;
use fields::Rule;
use flate2::Compression;
use flate2::write::GzEncoder;
use redact::Redactor;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use tempfile::NamedTempFile;

/// The directory that holds all files of the archive.
const ROOT: &str = "swarmlite-debug";

/// Subcommands of `debug`.
#[derive(Subcommand, Debug)]
#[command(subcommand_required = true, arg_required_else_help = true)]
pub(crate) enum DebugCommand {
    /// Write versions, settings, states and recent daemon logs to an archive, without secrets
    Bundle(BundleArgs),
}

/// Arguments of `debug bundle`.
#[derive(Args, Debug)]
pub(crate) struct BundleArgs {
    /// File to write; must not exist yet [default: swarmlite-debug-TIME.tar.gz]
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Do not log in to the other nodes over SSH for their logs and settings
    #[arg(long)]
    no_ssh: bool,
}

/// A part of the bundle, before redaction.
struct Part {
    /// The path in the archive.
    name: String,
    /// The content, or the reason why it is missing.
    content: Result<Content, String>,
    /// Why the content is incomplete or may be out of date.
    note: Option<String>,
}

/// The content of a part. Its variant decides how it is redacted.
enum Content {
    /// A response of the API, and the fields to keep.
    Json(Value, Rule),
    /// Facts about a host, which contain no text from users.
    Facts(String),
    /// The daemon's configuration file.
    Settings(String),
    /// Lines of the journal.
    Log(String),
}

impl Part {
    fn new(name: impl Into<String>, content: Result<Content, String>) -> Part {
        Part { name: name.into(), content, note: None }
    }
}

/// Runs a subcommand of `debug`.
pub(crate) async fn run(ctx: &Context, command: DebugCommand) -> Result<(), CliError> {
    let DebugCommand::Bundle(args) = command;
    // Ctrl-C drops the future, which removes the temporary file.
    until_interrupted(bundle(ctx, args)).await
}

async fn bundle(ctx: &Context, args: BundleArgs) -> Result<(), CliError> {
    let now = ctx.now();
    let created = GoTime::from_unix_ns(u64::try_from(now.as_nanos()).unwrap_or_default());
    let default_name = format!("{ROOT}-{}.tar.gz", created.timestamp().strftime("%Y%m%dT%H%M%SZ"));
    let path = args.output.unwrap_or_else(|| PathBuf::from(default_name));
    let cannot_write = |error: io::Error| {
        CliError::text(format!("cannot write {}: {error}; specify another file with --output", path.display()))
    };
    let temporary = prepare(&path).map_err(cannot_write)?;

    ctx.note("Collecting the swarm's state and the daemons' logs. This can take a few minutes if nodes are down.");
    let mut parts = api::collect(ctx).await;
    let from_hosts = hosts::collect(ctx, &parts, !args.no_ssh).await;
    parts.extend(from_hosts);

    let mut redactor = Redactor::default();
    for part in &parts {
        if let Ok(Content::Json(value, rule)) = &part.content {
            fields::learn(*rule, value, &mut redactor);
        }
    }
    let (mut files, mut entries) = (Vec::new(), Vec::new());
    // The names of the parts that are missing, by reason.
    let mut missing: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for part in &parts {
        let mut entry = json!({"Name": part.name});
        match &part.content {
            Ok(content) => files.push((part.name.as_str(), render(content, &redactor))),
            Err(error) => {
                let error = redactor.text(error);
                missing.entry(error.clone()).or_default().push(&part.name);
                entry["Error"] = Value::String(error);
            }
        }
        if let Some(note) = &part.note {
            ctx.note(format_args!("WARNING: {}: {note}", part.name));
            entry["Note"] = Value::String(note.clone());
        }
        entries.push(entry);
    }
    for (error, names) in missing {
        let verb = if names.len() == 1 { "was" } else { "were" };
        ctx.note(format_args!("WARNING: {} {verb} not collected: {error}", names.join(", ")));
    }
    let mut summary = format!("{} of {}.", files.len(), count(parts.len(), "part"));
    let lacking = Vec::from_iter(parts.iter().filter(|part| part.content.is_err()).map(|part| part.name.as_str()));
    if !lacking.is_empty() {
        summary.push_str(&format!(
            "\nThe bundle is incomplete (its index.json says why). It lacks: {}",
            lacking.join(", ")
        ));
    }
    let client = json!({
        "Version": env!("CARGO_PKG_VERSION"), "ApiVersion": API_VERSION, "Os": std::env::consts::OS,
        "Arch": std::env::consts::ARCH, "HasDaemon": cfg!(daemon),
        "Host": redact::credentials(&ctx.client.host().to_string()),
    });
    let index = json!({"Created": created.to_string(), "Client": client, "Parts": entries});
    files.insert(0, ("index.json", format!("{index:#}\n")));

    write_archive(temporary.as_file(), &files, now.as_secs()).map_err(cannot_write)?;
    temporary.persist_noclobber(&path).map_err(|failure| cannot_write(failure.error))?;
    ctx.line(format_args!(
        "Wrote {} with {summary}\n\
         Secrets, environment values, commands and most label values were removed. The file still contains host\n\
         names, addresses, user names, paths, the names of objects and images, and error messages.\n\
         Review it before you share it: `tar -xzOf FILE | less` shows all of it.",
        path.display()
    ))
}

/// Creates a temporary file with mode 0600 next to `path`, so that an unusable path fails before the collection.
fn prepare(path: &Path) -> io::Result<NamedTempFile> {
    if path == Path::new("-") {
        return Err(io::Error::other("the bundle cannot go to standard output"));
    }
    if path.symlink_metadata().is_ok() {
        return Err(io::Error::other("it already exists"));
    }
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    NamedTempFile::new_in(directory.unwrap_or(Path::new(".")))
}

/// Returns the redacted text of a file.
fn render(content: &Content, redactor: &Redactor) -> String {
    match content {
        Content::Json(value, rule) => format!("{:#}\n", fields::keep(*rule, value, redactor)),
        Content::Facts(text) => redact::credentials(text),
        Content::Settings(text) => fields::daemon_settings(text),
        Content::Log(text) => redactor.log(text),
    }
}

fn write_archive(file: &File, files: &[(&str, String)], unix_time: u64) -> io::Result<()> {
    let mut archive = tar::Builder::new(GzEncoder::new(file, Compression::default()));
    for (name, text) in files {
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(tar::EntryType::Regular);
        header.set_size(text.len() as u64);
        header.set_mode(0o600);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(unix_time);
        archive.append_data(&mut header, format!("{ROOT}/{name}"), text.as_bytes())?;
    }
    archive.into_inner()?.finish()?.sync_all()
}
