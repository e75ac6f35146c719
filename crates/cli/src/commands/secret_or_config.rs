//! The implementation shared by the `secret` and `config` commands. Error messages never quote the input file's
//! content, because it may be a secret.

use super::LsArgs;
use super::inspect::{self, InspectFlags};
use super::plan::{self, PlanFlag};
use crate::client::{decode, escape};
use crate::context::{Context, each};
use crate::error::CliError;
use crate::format::duration::{ago, pretty as pretty_time};
use crate::format::natural_cmp;
use crate::format::view::{Row, TableView, row};
use crate::opts;
use clap::{Arg, Args};
use docker_api::{Data, Driver, IdResponse, SecretOrConfig, SecretOrConfigSpec};
use model::DependencyKind;
use serde_json::json;
use std::fmt::{self, Write as _};
use std::path::Path;
use tokio::io::AsyncReadExt as _;

/// The maximum content size that the CLI reads. This is deliberately above the daemon's limits for secrets and configs,
/// so that users normally see the daemon's size error.
const MAX_CONTENT_BYTES: u64 = 2 << 20;

/// The settings that adapt the shared commands to either secrets or configs.
pub(crate) struct ObjectType {
    /// `secret` or `config`.
    pub(crate) name: &'static str,
    /// The API path.
    pub(crate) path: &'static str,
    /// The table layout for `ls`.
    pub(crate) view: TableView,
    /// The formatter for `inspect --pretty`.
    pub(crate) pretty: fn(&[u8]) -> Result<String, CliError>,
}

/// The options of `create`.
pub(crate) struct CreateOptions {
    pub(crate) name: String,
    pub(crate) labels: Vec<(String, String)>,
    pub(crate) plan: PlanFlag,
    pub(crate) file: Option<String>,
    pub(crate) template_driver: Option<String>,
    pub(crate) driver: Option<String>,
}

/// Arguments of `inspect`.
#[derive(Args, Debug)]
pub(crate) struct InspectArgs {
    #[command(flatten)]
    flags: InspectFlags,
    #[arg(required = true)]
    names: Vec<String>,
}

/// Arguments of `rm`.
#[derive(Args, Debug)]
pub(crate) struct RmArgs {
    #[command(flatten)]
    plan: PlanFlag,
    #[arg(required = true)]
    names: Vec<String>,
}

/// Arguments of `update`.
#[derive(Args, Debug)]
pub(crate) struct UpdateArgs {
    /// Add or update a label ("key=value")
    #[arg(long, value_parser = opts::label, value_name = "list")]
    label_add: Vec<(String, String)>,
    /// Remove a label if it exists
    #[arg(long, value_name = "list")]
    label_rm: Vec<String>,
    #[command(flatten)]
    plan: PlanFlag,
    name: String,
    /// File with the new content, or `-` to read from STDIN
    #[arg(value_name = "file|-")]
    file: Option<String>,
}

/// Adds the help of the arguments `name` and `names`, which differs between secrets and configs.
pub(crate) fn describe(arg: Arg, noun: &str, value_name: &'static str) -> Arg {
    let help = match arg.get_id().as_str() {
        "name" => format!("{noun} name or ID"),
        "names" => format!("{noun} names or IDs"),
        _ => return arg,
    };
    arg.help(help).value_name(value_name)
}

/// Runs `create`.
pub(crate) async fn create(ctx: &Context, kind: &ObjectType, args: CreateOptions) -> Result<(), CliError> {
    let driver = |name: String| Driver { name, ..Driver::default() };
    let data = match (&args.driver, &args.file) {
        (Some(_), Some(_)) => return Err(CliError::text("When using secret driver secret data must be empty")),
        (Some(_), None) => Vec::new(),
        (None, Some(file)) => read_content(ctx, file).await?,
        (None, None) => return Err(CliError::text(format!("{} file is required", kind.name))),
    };
    let spec = SecretOrConfigSpec {
        name: args.name,
        labels: opts::to_map(&args.labels),
        data: Data(data),
        driver: args.driver.map(driver),
        templating: args.template_driver.map(driver),
    };
    let path = format!("{}/create", kind.path);
    if args.plan.plan {
        return plan::post(ctx, &path, &[], &spec, &[]).await;
    }
    let created: IdResponse = decode(&format!("POST {path}"), &ctx.client.post(&path, &[], &spec).await?)?;
    ctx.line(created.id)
}

/// Reads the content from a file, or from stdin for `-`.
async fn read_content(ctx: &Context, file: &str) -> Result<Vec<u8>, CliError> {
    let (source, bytes) = if file == "-" {
        let mut bytes = Vec::new();
        let read = tokio::io::stdin().take(MAX_CONTENT_BYTES + 1).read_to_end(&mut bytes).await;
        read.map_err(|e| CliError::text(format!("error reading from STDIN: {e}")))?;
        ("STDIN", bytes)
    } else {
        let failed = |reason: String| CliError::text(format!("error reading from {file}: {reason}"));
        let read = ctx.disk.read_prefix(Path::new(file), MAX_CONTENT_BYTES + 1).await;
        let read = read.map_err(|e| failed(e.to_string()))?;
        let bytes = read.ok_or_else(|| failed(format!("open {file}: no such file or directory")))?;
        (file, bytes.to_vec())
    };
    match bytes.len() as u64 {
        0 => Err(CliError::text(format!("error reading from {source}: data is empty"))),
        n if n > MAX_CONTENT_BYTES => Err(CliError::text(format!(
            "error reading from {source}: data is too large: a secret must be under {} KiB, a config under {} KiB",
            model::limits::SECRET_BYTES_LIMIT / 1024,
            model::limits::CONFIG_BYTES_LIMIT / 1024
        ))),
        _ => Ok(bytes),
    }
}

/// Updates the labels and, if a file is given, the content.
pub(crate) async fn update(ctx: &Context, kind: &ObjectType, args: UpdateArgs) -> Result<(), CliError> {
    let data = match &args.file {
        Some(file) => read_content(ctx, file).await?,
        None if args.label_add.is_empty() && args.label_rm.is_empty() => {
            return Err(CliError::text(format!(
                "nothing to update: specify a file with the {}'s new content (or - for STDIN), or use --label-add or --label-rm",
                kind.name
            )));
        }
        None => Vec::new(),
    };
    let current: SecretOrConfig = ctx.client.get(&format!("{}/{}", kind.path, escape(&args.name)), &[]).await?;
    let mut spec = current.spec.clone();
    // Empty data leaves the content unchanged.
    spec.data = Data(data);
    for label in &args.label_rm {
        if spec.labels.remove(opts::key(label)).is_none() {
            ctx.note(format!("--label-rm {label}: {} {} has no such label; nothing was removed", kind.name, args.name));
        }
    }
    spec.labels.extend(args.label_add);
    let version = [("version", current.version.index.to_string())];
    let path = format!("{}/{}/update", kind.path, current.id);
    if args.plan.plan {
        return plan::post(ctx, &path, &version, &spec, &[]).await;
    }
    let has_new_data = !spec.data.0.is_empty();
    let of_kind = if kind.name == "secret" { DependencyKind::Secret } else { DependencyKind::Config };
    let stack = if has_new_data { deploy::update_data(ctx, of_kind, &current, &spec).await? } else { None };
    match stack {
        Some(stack) => ctx.note(format_args!(
            "Stack {stack} returns to the old data if a service fails with the new one: see `swarmlite status {stack}`."
        )),
        None => _ = ctx.client.post(&path, &version, &spec).await?,
    }
    ctx.line(args.name)
}

/// Runs `rm`.
pub(crate) async fn rm(ctx: &Context, kind: &ObjectType, args: &RmArgs) -> Result<(), CliError> {
    let RmArgs { plan, names } = args;
    each!(ctx, names, async |name: &String| {
        let path = format!("{}/{}", kind.path, escape(name));
        if plan.plan {
            return plan::delete(ctx, &path, &[]).await;
        }
        ctx.client.delete(&path, &[]).await?;
        ctx.line(name)
    })
}

/// Runs `inspect`.
pub(crate) async fn inspect(ctx: &Context, kind: &ObjectType, args: &InspectArgs) -> Result<(), CliError> {
    let paths: Vec<_> = args.names.iter().map(|n| (n.clone(), format!("{}/{}", kind.path, escape(n)))).collect();
    inspect::run(ctx, kind.name, &paths, &args.flags, kind.pretty).await
}

/// Runs `ls`.
pub(crate) async fn ls(ctx: &Context, kind: &ObjectType, args: &LsArgs) -> Result<(), CliError> {
    let mut found: Vec<SecretOrConfig> = ctx.client.get(kind.path, &opts::filters_query(&args.filter)).await?;
    found.sort_by(|a, b| natural_cmp(&a.spec.name, &b.spec.name));
    let rows: Vec<Row> = found.iter().map(|s| to_row(s, ctx.now())).collect();
    ctx.out(&kind.view.render(&rows, args.format.as_deref(), args.quiet)?)
}

fn to_row(s: &SecretOrConfig, now: std::time::Duration) -> Row {
    let labels: Vec<String> = s.spec.labels.iter().map(|(k, v)| format!("{k}={v}")).collect();
    row! {
        "ID": s.id.as_str(),
        "Name": s.spec.name.as_str(),
        "Driver": s.spec.driver.as_ref().map(|d| d.name.as_str()).unwrap_or_default(),
        "CreatedAt": ago(s.created_at, now),
        "UpdatedAt": ago(s.updated_at, now),
        "Labels": labels.join(","),
        "Label": json!(s.spec.labels),
    }
}

/// Formats a secret for `inspect --pretty`.
pub(crate) fn pretty_secret(raw: &[u8]) -> Result<String, CliError> {
    let s: SecretOrConfig = decode("secret inspect", raw)?;
    let driver = s.spec.driver.as_ref().map(|d| d.name.as_str()).unwrap_or_default();
    write_to_string(|out| {
        writeln!(out, "ID:              {}\nName:              {}", s.id, s.spec.name)?;
        write_labels(out, &s)?;
        writeln!(out, "Driver:            {driver}\nCreated at:        {}", pretty_time(s.created_at))?;
        writeln!(out, "Updated at:        {}", pretty_time(s.updated_at))
    })
}

/// Formats a config for `inspect --pretty`.
pub(crate) fn pretty_config(raw: &[u8]) -> Result<String, CliError> {
    let s: SecretOrConfig = decode("config inspect", raw)?;
    write_to_string(|out| {
        writeln!(out, "ID:\t\t\t{}\nName:\t\t\t{}", s.id, s.spec.name)?;
        write_labels(out, &s)?;
        writeln!(out, "Created at:            \t{}", pretty_time(s.created_at))?;
        writeln!(out, "Updated at:            \t{}", pretty_time(s.updated_at))?;
        writeln!(out, "Data:\n{}", String::from_utf8_lossy(&s.spec.data.0))
    })
}

fn write_to_string(write: impl FnOnce(&mut String) -> fmt::Result) -> Result<String, CliError> {
    let mut out = String::new();
    write(&mut out).map_err(|e| CliError::text(format!("failed to format the output: {e}")))?;
    Ok(out)
}

fn write_labels(out: &mut String, s: &SecretOrConfig) -> fmt::Result {
    if s.spec.labels.is_empty() {
        return Ok(());
    }
    out.push_str("Labels:\n");
    let line = |k: &str, v: &str| if v.is_empty() { format!(" - {k}") } else { format!(" - {k}={v}") };
    s.spec.labels.iter().try_for_each(|(k, v)| writeln!(out, "{}", line(k, v)))
}
