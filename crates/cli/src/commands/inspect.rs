//! The `inspect` subcommand shared by all object types. It prints the daemon's JSON without changing it.

use crate::client::{ClientError, decode};
use crate::context::Context;
use crate::error::CliError;
use crate::format::json::indent;
use crate::format::template::{GoTemplate, TemplateError};
use bytes::Bytes;
use clap::Args;
use serde_json::Value;

/// The flags of `inspect`.
#[derive(Args, Debug)]
pub(crate) struct InspectFlags {
    /// Format output using a custom template: 'json' or a Go template
    #[arg(short, long, value_name = "string")]
    pub(crate) format: Option<String>,
    /// Print the information in a human friendly format
    #[arg(long)]
    pub(crate) pretty: bool,
}

/// Fields that the daemon omits when they are unset. In the Docker CLI, a `--format` template can still refer to these
/// fields, and gets nil.
const OPTIONAL_FIELDS: [(&str, &[&str]); 3] = [
    ("service", &["PreviousSpec", "UpdateStatus", "ServiceStatus", "JobStatus"]),
    ("node", &["ManagerStatus"]),
    ("network", &["Peers", "Services"]),
];

/// Formats an object for `--pretty`.
pub(crate) type PrettyPrinter<'a> = &'a dyn Fn(&[u8]) -> Result<String, CliError>;

/// Inspects the objects in `paths` (pairs of name and API path). Prints the objects that exist even if others do not.
pub(crate) async fn run(
    ctx: &Context,
    kind: &str,
    paths: &[(String, String)],
    flags: &InspectFlags,
    pretty: impl Fn(&[u8]) -> Result<String, CliError>,
) -> Result<(), CliError> {
    if flags.pretty && flags.format.is_some() {
        return Err(CliError::text("--format is incompatible with human friendly format"));
    }
    show(ctx, kind, paths, flags.format.as_deref(), flags.pretty.then_some(&pretty as PrettyPrinter<'_>)).await
}

/// Like [`run`], for object types with their own flags. `pretty` overrides `format`.
pub(crate) async fn show(
    ctx: &Context,
    kind: &str,
    paths: &[(String, String)],
    format: Option<&str>,
    pretty: Option<PrettyPrinter<'_>>,
) -> Result<(), CliError> {
    let format = format.unwrap_or_default();
    let template = if format.is_empty() || format == "json" { None } else { Some(GoTemplate::new(format)?) };
    let mut found: Vec<Bytes> = Vec::new();
    let mut failures = Vec::new();
    for (name, path) in paths {
        match ctx.client.get_raw(path, &[]).await {
            Ok(bytes) => found.push(bytes),
            // The Docker CLI has its own "not found" message for services. For nodes, it prints the daemon's error.
            Err(ClientError::Daemon { status: 404, .. }) if kind == "service" => {
                failures.push(format!("Error: no such service: {name}"));
            }
            Err(e) => failures.push(e.to_string()),
        }
    }
    let text = found.iter().map(|b| std::str::from_utf8(b).map(str::trim)).collect::<Result<Vec<_>, _>>();
    let text = text.map_err(|e| CliError::text(format!("the daemon's response is not valid UTF-8: {e}")))?;
    // Make sure that everything printed below is valid JSON.
    for object in &found {
        decode::<serde::de::IgnoredAny>("inspect", object)?;
    }
    match (pretty, template) {
        (Some(pretty), _) => found.iter().try_for_each(|object| ctx.out(&pretty(object)?))?,
        (None, Some(template)) => {
            for object in &found {
                ctx.line(render_template(&template, kind, decode("inspect", object)?)?)?;
            }
            if found.is_empty() {
                ctx.line("")?;
            }
        }
        (None, None) if format == "json" => ctx.line(format!("[{}]", text.join(",")))?,
        (None, None) if text.is_empty() => ctx.line("[]")?,
        (None, None) => {
            let objects: Vec<String> = text.iter().map(|object| format!("    {}", indent(object, 1))).collect();
            ctx.line(format!("[\n{}\n]", objects.join(",\n")))?;
        }
    }
    if failures.is_empty() { Ok(()) } else { Err(CliError::text(failures.join("\n"))) }
}

/// Renders a template. Templates are written for Docker's Go structs, which have more fields than the JSON. If
/// rendering fails, it is retried with those fields added: first `ID`, which a network's JSON spells `Id`, and then
/// [`OPTIONAL_FIELDS`].
fn render_template(template: &GoTemplate, kind: &str, mut object: Value) -> Result<String, TemplateError> {
    let rendered = match (template.render(&object), object.get("Id").cloned()) {
        (Err(_), Some(id)) => {
            object["ID"] = id;
            template.render(&object)
        }
        (rendered, _) => rendered,
    };
    rendered.or_else(|error| {
        if let Some(fields) = object.as_object_mut() {
            for name in OPTIONAL_FIELDS.iter().filter(|(of, _)| *of == kind).flat_map(|(_, names)| *names) {
                fields.entry(*name).or_insert(Value::Null);
            }
        }
        template.render(&object).map_err(|_| error)
    })
}
