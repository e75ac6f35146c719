//! The `stack history` command.

use crate::context::Context;
use crate::error::CliError;
use crate::format::duration;
use crate::format::view::{Row, TableView, row};
use clap::Args;
use docker_api::StackVersion;
use docker_api::client::{ClientError, escape};

/// The flags of `stack history`.
#[derive(Args, Debug)]
pub(crate) struct HistoryFlags {
    /// Show how this version differs from the one before it
    #[arg(long, value_name = "version")]
    diff: Option<u64>,
    /// Format output: 'table', 'table TEMPLATE', 'json' or a Go template
    #[arg(long, value_name = "string")]
    format: Option<String>,
}

const VIEW: TableView = TableView {
    table: "{{.Version}}\t{{.Created}}\t{{.User}}\t{{.Summary}}",
    quiet: "{{.Version}}",
    headers: &[
        ("Version", "VERSION"),
        ("Created", "CREATED"),
        ("CreatedAt", "CREATED AT"),
        ("User", "USER"),
        ("Kind", "KIND"),
        ("Outcome", "OUTCOME"),
        ("Cause", "CAUSE"),
        ("Commit", "COMMIT"),
        ("Backup", "BACKUP"),
        ("Summary", "SUMMARY"),
        ("Changes", "CHANGES"),
    ],
};

/// Returns the summary for the default table, whose columns scripts rely on.
fn with_outcome(version: &StackVersion) -> String {
    let backup = if version.backup.is_some() { "backed up before" } else { "" };
    let details = [version.outcome.clone(), super::git::short(&version.commit), backup.to_owned()];
    let details = Vec::from_iter(details.into_iter().filter(|detail| !detail.is_empty())).join(", ");
    if details.is_empty() { version.summary.clone() } else { format!("{} ({details})", version.summary) }
}

/// Requests the versions of a stack, newest first. Fails if there are none.
pub(super) async fn request(ctx: &Context, stack: &str) -> Result<Vec<StackVersion>, CliError> {
    let path = format!("/swarmlite/stacks/{}/history", escape(stack));
    let versions: Vec<StackVersion> = match ctx.client.get(&path, &[]).await {
        Err(ClientError::Daemon { status: 404, .. }) => {
            return Err(::deploy::compat::unsupported("`stack history`", None));
        }
        result => result?,
    };
    if versions.is_empty() {
        return Err(CliError::text(format!(
            "no version of stack {stack} is recorded: it does not exist, or was deployed by a client that records none, \
             such as `docker stack deploy`"
        )));
    }
    Ok(versions)
}

/// Names the version and the commit that the version `number` restored, if the history shows a rollback.
pub(super) async fn restored_by(ctx: &Context, stack: &str, number: u64) -> Option<String> {
    let version = request(ctx, stack).await.ok()?.into_iter().find(|version| version.version == number)?;
    Some(match super::git::short(&version.commit).as_str() {
        "" => format!("version {}", version.restores?),
        commit => format!("version {} (commit {commit})", version.restores?),
    })
}

pub(super) async fn run(ctx: &Context, stack: &str, args: &HistoryFlags) -> Result<(), CliError> {
    let mut versions = request(ctx, stack).await?;
    if let Some(number) = args.diff {
        versions.retain(|version| version.version == number);
        let Some(version) = versions.first() else {
            return Err(CliError::text(format!(
                "version {number} of stack {stack} is not recorded: run `swarmlite stack history {stack}` to list the \
                 versions"
            )));
        };
        if args.format.is_none() {
            if version.previous.is_none() {
                ctx.note("Note: no earlier version is recorded, so all objects are shown as new");
            } else if version.changes.is_empty() {
                ctx.note("No differences.");
            }
            return version.changes.iter().try_for_each(|line| ctx.line(line));
        }
    }
    let to_row = |version: &StackVersion| {
        row! {
            "Version": version.version,
            "Created": version.created_at.map(|at| duration::ago(at, ctx.now())).unwrap_or_default(),
            "CreatedAt": version.created_at.map(duration::whole_seconds).unwrap_or_default(),
            "User": version.user.as_str(),
            "Kind": version.kind.as_str(),
            "Outcome": version.outcome.as_str(),
            "Cause": version.cause.as_str(),
            "Commit": version.commit.as_str(),
            "Backup": version.backup.as_ref().map(|backup| duration::whole_seconds(backup.time)).unwrap_or_default(),
            "Summary": if args.format.is_none() { with_outcome(version) } else { version.summary.clone() },
            "Changes": version.changes.clone(),
        }
    };
    let rows: Vec<Row> = versions.iter().map(to_row).collect();
    ctx.list(&VIEW, &rows, args.format.as_deref(), false)
}
