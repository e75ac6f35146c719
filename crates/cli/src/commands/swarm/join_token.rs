//! The `swarmlite swarm join-token` command: Docker's two permanent tokens, and tokens that expire.

use crate::client::{decode, escape};
use crate::commands::ShowArgs;
use crate::commands::swarm::{self, Info, Rotated};
use crate::context::{Context, each};
use crate::error::CliError;
use crate::format::duration;
use crate::format::view::{Row, TableView, row};
use crate::opts;
use clap::{Args, Subcommand};
use docker_api::{GoDuration, Node, Swarm, TokenCreateRequest, TokenCreateResponse, TokenSummary};
use std::time::Duration;

/// Arguments of `swarm join-token`.
#[derive(Args, Debug)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(crate) struct JoinTokenArgs {
    #[command(subcommand)]
    verb: Option<JoinTokenCommand>,
    /// Only display token
    #[arg(short, long)]
    quiet: bool,
    /// Rotate join token
    #[arg(long)]
    rotate: bool,
    /// Role of the joining node: worker or manager
    #[arg(value_name = "worker|manager", required = true)]
    role: Option<String>,
}

/// Subcommands that Docker does not have.
#[derive(Subcommand, Debug)]
enum JoinTokenCommand {
    /// Create a revocable token, optionally limited by time or number of uses
    Create(CreateArgs),
    /// List the tokens from `join-token create` that are still valid
    #[command(visible_alias = "list")]
    Ls(ShowArgs),
    /// Revoke one or more tokens; nodes that joined with them are not affected
    Revoke(RevokeArgs),
}

/// Arguments of `swarm join-token create`.
#[derive(Args, Debug)]
struct CreateArgs {
    /// Label to set on nodes that join with this token
    #[arg(long, value_parser = opts::label, value_name = "list")]
    label: Vec<(String, String)>,
    /// Only display token
    #[arg(short, long)]
    quiet: bool,
    /// How long the token is valid (ns|us|ms|s|m|h) (default no expiry)
    #[arg(long, value_parser = ttl, value_name = "duration")]
    ttl: Option<GoDuration>,
    /// Number of nodes that can join with the token (default unlimited)
    #[arg(long, value_parser = uses, value_name = "uint")]
    uses: Option<u64>,
    /// Role of the joining node: worker or manager
    #[arg(value_name = "worker|manager")]
    role: String,
}

/// Arguments of `swarm join-token revoke`.
#[derive(Args, Debug)]
struct RevokeArgs {
    /// Token IDs or ID prefixes
    #[arg(value_name = "TOKEN", required = true)]
    ids: Vec<String>,
}

const VIEW: TableView = TableView {
    table: "{{.ID}}\t{{.Role}}\t{{.Created}}\t{{.Expires}}\t{{.UsesLeft}}\t{{.Labels}}\t{{.Note}}",
    quiet: "{{.ID}}",
    headers: &[
        ("ID", "ID"),
        ("Role", "ROLE"),
        ("Created", "CREATED"),
        ("Expires", "EXPIRES"),
        ("UsesLeft", "USES LEFT"),
        ("Labels", "LABELS"),
        ("Note", "NOTE"),
    ],
};

/// Parses a `--ttl` value, which must be positive.
pub(crate) fn ttl(text: &str) -> Result<GoDuration, String> {
    match opts::duration(text)? {
        GoDuration(0) => Err("must be greater than 0; omit the flag for no expiry".to_owned()),
        ttl => Ok(ttl),
    }
}

fn uses(text: &str) -> Result<u64, String> {
    match opts::uint(text)? {
        0 => Err("must be at least 1; omit the flag for unlimited uses".to_owned()),
        uses if uses > u64::from(u32::MAX) => Err(format!("must be at most {}", u32::MAX)),
        uses => Ok(uses),
    }
}

/// Runs the command.
pub(crate) async fn run(ctx: &Context, args: JoinTokenArgs) -> Result<(), CliError> {
    match args.verb {
        Some(JoinTokenCommand::Create(create)) => self::create(ctx, create).await,
        Some(JoinTokenCommand::Ls(list)) => self::list(ctx, &list).await,
        Some(JoinTokenCommand::Revoke(revoke)) => each!(ctx, &revoke.ids, async |id: &String| {
            ctx.client.delete(&format!("/swarmlite/tokens/{}", escape(id)), &[]).await?;
            ctx.line(id)
        }),
        None => show_permanent(ctx, args.role.as_deref().unwrap_or_default(), args.rotate, args.quiet).await,
    }
}

fn check_role(role: &str) -> Result<(), CliError> {
    match role {
        "worker" | "manager" => Ok(()),
        _ => Err(CliError::text(format!("unknown role {role}: must be worker or manager"))),
    }
}

/// Prints, and optionally rotates, a permanent token, like `docker swarm join-token`.
async fn show_permanent(ctx: &Context, role: &str, rotate: bool, quiet: bool) -> Result<(), CliError> {
    check_role(role)?;
    if rotate {
        let swarm: Swarm = ctx.client.get("/swarm", &[]).await?;
        let rotated = if role == "worker" { Rotated::WorkerToken } else { Rotated::ManagerToken };
        let query = swarm::update_query(&swarm, Some(rotated));
        ctx.client.post("/swarm/update", &query, &swarm.spec).await?;
        if !quiet {
            ctx.line(format!("Successfully rotated {role} join token.\n"))?;
        }
    }
    // Always request `/swarm` before `/info`. On a worker or a locked manager, only `/swarm` fails with a useful error.
    let token = swarm::request_token(ctx, role).await?;
    if quiet {
        return ctx.line(token);
    }
    let info: Info = ctx.client.get("/info", &[]).await?;
    swarm::print_join_command(ctx, &info.swarm.node_id, role, &token).await
}

async fn create(ctx: &Context, args: CreateArgs) -> Result<(), CliError> {
    check_role(&args.role)?;
    let request = TokenCreateRequest {
        role: args.role.clone(),
        ttl: args.ttl.unwrap_or_default(),
        uses: args.uses.unwrap_or_default(),
        labels: args.label.into_iter().collect(),
    };
    let response = ctx.client.post("/swarmlite/tokens", &[], &request).await?;
    let created: TokenCreateResponse = decode("POST /swarmlite/tokens", &response)?;
    if args.quiet {
        return ctx.line(&created.token.0);
    }
    let info: Info = ctx.client.get("/info", &[]).await?;
    let node: Node = ctx.client.get(&format!("/nodes/{}", info.swarm.node_id), &[]).await?;
    let addr = node.manager_status.map_or_else(|| "MANAGER:2377".to_owned(), |m| m.addr);
    let validity = match (args.uses, args.ttl.and_then(GoDuration::to_std)) {
        (None, None) => "until it is revoked".to_owned(),
        (None, Some(ttl)) => format!("for {}", duration::lowercase_first(&duration::human(ttl))),
        (Some(uses), None) => format!("for {}", nodes(uses)),
        (Some(uses), Some(ttl)) => {
            format!("for {} within {}", nodes(uses), duration::lowercase_first(&duration::human(ttl)))
        }
    };
    ctx.line(format!(
        "To add a {} to this swarm, run the following command:\n\n    swarmlite swarm join --token {} {addr}\n\n\
         The token is valid {validity}. It will not be shown again. Its ID is {}.",
        args.role, created.token.0, created.id
    ))
}

fn nodes(count: u64) -> String {
    if count == 1 { "1 node".to_owned() } else { format!("{count} nodes") }
}

async fn list(ctx: &Context, args: &ShowArgs) -> Result<(), CliError> {
    let tokens: Vec<TokenSummary> = ctx.client.get("/swarmlite/tokens", &[]).await?;
    let rows: Vec<Row> = tokens.iter().map(|token| token_row(token, ctx.now())).collect();
    ctx.out(&VIEW.render(&rows, args.format.as_deref(), args.quiet)?)
}

fn token_row(token: &TokenSummary, now: Duration) -> Row {
    let labels: Vec<String> = token.labels.iter().map(|(k, v)| format!("{k}={v}")).collect();
    row! {
        "ID": token.id.as_str(),
        "Role": token.role.as_str(),
        "Created": duration::ago(token.created_at, now),
        "Expires": duration::expiry(token.expires_at, now),
        "UsesLeft": token.uses_left.map_or("any".to_owned(), |n| n.to_string()),
        "Labels": labels.join(","),
        "Note": if token.old_root { "predates CA rotation: revoke it" } else { "" },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use docker_api::GoTime;

    #[test]
    fn tokens_are_listed() {
        let hour = 3_600_000_000_000;
        let token = TokenSummary {
            id: "a".repeat(25),
            role: "worker".into(),
            created_at: GoTime::from_unix_ns(hour),
            expires_at: Some(GoTime::from_unix_ns(4 * hour)),
            uses_left: Some(1),
            labels: [("zone".to_owned(), "a".to_owned())].into(),
            old_root: false,
        };
        let permanent = TokenSummary {
            expires_at: None,
            uses_left: None,
            labels: Default::default(),
            old_root: true,
            ..token.clone()
        };
        let rows = [&token, &permanent].map(|t| token_row(t, Duration::from_secs(3 * 3600)));
        let want = "\
ID                          ROLE      CREATED       EXPIRES            USES LEFT   LABELS    NOTE
aaaaaaaaaaaaaaaaaaaaaaaaa   worker    2 hours ago   in about an hour   1           zone=a
aaaaaaaaaaaaaaaaaaaaaaaaa   worker    2 hours ago   never              any                   predates CA rotation: revoke it
";
        let shown = VIEW.render(&rows, None, false).unwrap();
        let trimmed = |s: &str| s.lines().map(|l| l.trim_end().to_owned()).collect::<Vec<_>>();
        assert_eq!(trimmed(&shown), trimmed(want));
    }

    #[test]
    fn viewer_gets_error_for_hidden_tokens() {
        let mut shown = Swarm::default();
        let error = swarm::token(&shown, "worker").unwrap_err().to_string();
        assert!(error.contains("a viewer's certificate"), "{error}");
        shown.join_tokens.manager = "SWMTKN-1-a-b".to_owned().into();
        assert_eq!(swarm::token(&shown, "manager").unwrap(), "SWMTKN-1-a-b");
        assert!(swarm::token(&shown, "worker").is_err());
    }

    #[test]
    fn zero_ttl_and_uses_are_rejected() {
        assert!(ttl("0s").is_err() && ttl("-1h").is_err() && ttl("1h").is_ok());
        assert!(uses("0").is_err() && uses("4294967296").is_err() && uses("1").is_ok());
    }
}
