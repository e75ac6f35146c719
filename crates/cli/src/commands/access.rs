//! The `swarmlite access` command, which manages the grants of users.

use crate::client::{ClientError, decode, escape};
use crate::commands::ShowArgs;
use crate::context::{Context, MAX_FILE_BYTES, each};
use crate::error::CliError;
use crate::format::view::{Row, TableView, row};
use crate::opts;
use base64::Engine as _;
use clap::builder::NonEmptyStringValueParser;
use clap::{ArgAction, Args, Subcommand};
use deploy::compat;
use docker_api::AccessGrant;
use model::{InvalidPattern, InvalidPortRange, NamePattern, PortRange};
use std::path::Path;
use tokio::io::AsyncReadExt as _;

const PATH: &str = "/swarmlite/access";

const VIEW: TableView = TableView {
    table: "{{.User}}\t{{.Role}}\t{{.Stacks}}\t{{.Allowed}}\t{{.SSHKeys}}",
    quiet: "{{.User}}",
    headers: &[
        ("User", "USER"),
        ("Role", "ROLE"),
        ("Stacks", "STACKS"),
        ("Allowed", "ALSO ALLOWED"),
        ("SSHKeys", "SSH KEYS"),
    ],
};

/// Subcommands of `access`.
#[derive(Subcommand, Debug)]
#[command(subcommand_required = true, arg_required_else_help = true)]
pub(crate) enum AccessCommand {
    /// Give a user a role on some stacks, or add to the user's grant
    Grant(Box<GrantArgs>),
    /// List the grants
    #[command(visible_alias = "list")]
    Ls(ShowArgs),
    /// Take away the rights that the flags name, or all access if there are no flags
    Revoke(Box<RevokeArgs>),
    /// Take away all access of users, including that of their certificates, logins and Unix accounts
    #[command(visible_alias = "remove")]
    Rm(RmArgs),
    /// Show your user name and your rights
    Whoami(WhoamiArgs),
}

/// Arguments of `access grant`.
#[derive(Args, Debug)]
pub(crate) struct GrantArgs {
    /// Role of the user, which a new user needs; admin is equivalent to root on every node
    #[arg(long, value_parser = ["view", "plan", "deploy", "admin"], value_name = "role")]
    role: Option<String>,
    #[command(flatten)]
    rights: RightFlags,
    /// File with SSH public keys that identify the user, or - for standard input
    #[arg(long, value_name = "file")]
    ssh_key: Vec<String>,
    /// Name of the user, which also matches a Unix user, a certificate's common name and a dashboard login
    #[arg(value_name = "USER", value_parser = NonEmptyStringValueParser::new())]
    user: String,
}

/// Arguments of `access revoke`.
#[derive(Args, Debug)]
pub(crate) struct RevokeArgs {
    #[command(flatten)]
    rights: RightFlags,
    /// Fingerprint of an SSH key (SHA256:...), a file with public keys, or - for standard input
    #[arg(long, value_name = "key")]
    ssh_key: Vec<String>,
    /// Block a certificate or Unix user whose name has no grant and no dashboard login
    #[arg(long)]
    force: bool,
    /// Name of the user
    #[arg(value_name = "USER", value_parser = NonEmptyStringValueParser::new())]
    user: String,
}

/// Arguments of `access rm`.
#[derive(Args, Debug)]
pub(crate) struct RmArgs {
    /// Names of the users
    #[arg(required = true, value_name = "USER", value_parser = NonEmptyStringValueParser::new())]
    users: Vec<String>,
}

/// Arguments of `access whoami`.
#[derive(Args, Debug)]
pub(crate) struct WhoamiArgs {
    /// Format output: 'table', 'table TEMPLATE', 'json' or a Go template
    #[arg(long, value_name = "string")]
    format: Option<String>,
}

/// The flags that `grant` and `revoke` share.
#[derive(Args, Debug)]
struct RightFlags {
    /// Stack to which the role applies; in all names, * matches any text
    #[arg(long, value_parser = pattern, value_name = "name")]
    stack: Vec<String>,
    /// Host that routes may use
    #[arg(long, value_parser = pattern, value_name = "name")]
    host: Vec<String>,
    /// Port or range that services may publish, such as 8000-8099; 0 stands for automatically assigned ports
    #[arg(long, value_parser = port_range, value_name = "port")]
    port: Vec<String>,
    /// Image outside the stacks that the user may push and run, without its tag
    #[arg(long, value_parser = pattern, value_name = "name")]
    image: Vec<String>,
    /// Network outside the stacks that services may join
    #[arg(long, value_parser = pattern, value_name = "name")]
    network: Vec<String>,
    /// Secret outside the stacks that services may use
    #[arg(long, value_parser = pattern, value_name = "name")]
    secret: Vec<String>,
    /// Config outside the stacks that services may use
    #[arg(long, value_parser = pattern, value_name = "name")]
    config: Vec<String>,
    /// Volume outside the stacks that services may mount
    #[arg(long, value_parser = pattern, value_name = "name")]
    volume: Vec<String>,
    /// Other stack whose data the user may copy with `stack deploy --data-from`
    #[arg(long, value_parser = pattern, value_name = "name")]
    data_from: Vec<String>,
    /// Permission to read the logs of the stacks
    #[arg(long, action = ArgAction::Set, num_args = 0..=1, require_equals = true, default_missing_value = "true",
        value_parser = only_true, value_name = "bool")]
    logs: Option<bool>,
    /// Permission to run commands in the containers of the stacks
    #[arg(long, action = ArgAction::Set, num_args = 0..=1, require_equals = true, default_missing_value = "true",
        value_parser = only_true, value_name = "bool")]
    exec: Option<bool>,
}

fn pattern(text: &str) -> Result<String, InvalidPattern> {
    text.parse::<NamePattern>().map(|_| text.to_owned())
}

fn port_range(text: &str) -> Result<String, InvalidPortRange> {
    text.parse::<PortRange>().map(|range| range.to_string())
}

/// Rejects `false`. With it, `grant` would silently keep the permission, and `revoke` would take away all access.
fn only_true(text: &str) -> Result<bool, &'static str> {
    match opts::go_bool(text) {
        Ok(true) => Ok(true),
        _ => Err("omit the value; `access grant` adds the permission, and `access revoke` takes it away"),
    }
}

/// Fails if the user's grant hides the stack, or, with `changes`, has a role that cannot change it. The daemon treats a
/// hidden stack as missing, and names only the role that the first request needs.
pub(super) async fn check_grant(ctx: &Context, stack: &str, changes: bool) -> Result<(), CliError> {
    // Without an answer, the daemon's own response to the command stands.
    let own: AccessGrant = ctx.client.get("/swarmlite/whoami", &[]).await.unwrap_or_default();
    missing_grant_flags(&own, stack, changes).map_or(Ok(()), |flags| {
        let user = &own.user;
        Err(CliError::text(format!(
            "permission denied: user {user} may not {} stack {stack}; ask an administrator to run `swarmlite access \
             grant {user} {flags}`",
            if changes { "change" } else { "see" }
        )))
    })
}

fn missing_grant_flags(own: &AccessGrant, stack: &str, changes: bool) -> Option<String> {
    let is_read_only = match own.role.as_str() {
        "view" | "plan" => true,
        "deploy" => false,
        _ => return None,
    };
    let has_stack =
        own.stacks.iter().flat_map(|text| text.parse::<NamePattern>()).any(|pattern| pattern.matches(stack));
    let role = (changes && is_read_only).then(|| "--role deploy".to_owned());
    let flags = Vec::from_iter(role.into_iter().chain((!has_stack).then(|| format!("--stack {stack}"))));
    (!flags.is_empty()).then(|| flags.join(" "))
}

/// Runs an `access` subcommand.
pub(crate) async fn run(ctx: &Context, command: AccessCommand) -> Result<(), CliError> {
    match command {
        AccessCommand::Grant(args) => grant(ctx, *args).await,
        AccessCommand::Ls(args) => {
            let grants: Vec<AccessGrant> = ctx.client.get(PATH, &[]).await.map_err(unsupported)?;
            let rows: Vec<Row> = grants.iter().map(to_row).collect();
            ctx.out(&VIEW.render(&rows, args.format.as_deref(), args.quiet)?)
        }
        AccessCommand::Revoke(args) => revoke(ctx, *args).await,
        AccessCommand::Rm(args) => each!(ctx, &args.users, async |user: &String| {
            ctx.client.delete(&format!("{PATH}/{}", escape(user)), &[]).await.map_err(unsupported)?;
            ctx.line(user)
        }),
        AccessCommand::Whoami(args) => {
            let own: AccessGrant = ctx.client.get("/swarmlite/whoami", &[]).await.map_err(unsupported)?;
            ctx.out(&VIEW.render(&[to_row(&own)], args.format.as_deref(), false)?)
        }
    }
}

/// Explains the response of a daemon that has neither grants nor an audit log. Other errors stay unchanged.
pub(super) fn unsupported(error: ClientError) -> CliError {
    if compat::is_unknown_route(&error) { compat::unsupported("grants or the audit log", None) } else { error.into() }
}

async fn grant(ctx: &Context, args: GrantArgs) -> Result<(), CliError> {
    let mut request = AccessGrant { role: args.role.unwrap_or_default(), ..args.rights.into_request() };
    for file in &args.ssh_key {
        request.ssh_keys.extend(read_keys(ctx, file).await?);
    }
    change(ctx, &args.user, "grant", false, &request).await?;
    if request.ssh_keys.is_empty() {
        return Ok(());
    }
    ctx.line(
        "\nTo connect with the key, replace MANAGER with the address of any manager (unless the managers set another ssh-user):\n\n    \
         swarmlite -H ssh://swarmlite-ssh@MANAGER access whoami",
    )
}

async fn revoke(ctx: &Context, args: RevokeArgs) -> Result<(), CliError> {
    let mut request = args.rights.into_request();
    for key in args.ssh_key {
        if key.starts_with("SHA256:") {
            request.ssh_keys.push(key);
        } else {
            request.ssh_keys.extend(read_keys(ctx, &key).await?);
        }
    }
    change(ctx, &args.user, "revoke", args.force, &request).await
}

/// Sends a change, and prints the resulting grant.
async fn change(ctx: &Context, user: &str, verb: &str, is_forced: bool, request: &AccessGrant) -> Result<(), CliError> {
    let path = format!("{PATH}/{}/{verb}", escape(user));
    let query = Vec::from_iter(is_forced.then(|| ("force", "1".to_owned())));
    let response = ctx.client.post(&path, &query, request).await.map_err(unsupported)?;
    let grant: AccessGrant = decode(&format!("POST {path}"), &response)?;
    ctx.out(&VIEW.render(&[to_row(&grant)], None, false)?)
}

fn to_row(grant: &AccessGrant) -> Row {
    let switches = [("logs", grant.logs), ("exec", grant.exec)];
    let mut allowed: Vec<String> = switches.iter().filter(|(_, on)| *on).map(|(flag, _)| flag.to_string()).collect();
    for (flag, names) in [
        ("host", &grant.hosts),
        ("port", &grant.ports),
        ("image", &grant.images),
        ("network", &grant.networks),
        ("secret", &grant.secrets),
        ("config", &grant.configs),
        ("volume", &grant.volumes),
        ("data-from", &grant.data_from),
    ] {
        allowed.extend(names.iter().map(|name| format!("{flag}={name}")));
    }
    row! {
        "User": grant.user.as_str(),
        "Role": grant.role.as_str(),
        "Stacks": grant.stacks.join(","),
        "Allowed": allowed.join(","),
        "SSHKeys": grant.ssh_keys.join(","),
    }
}

/// Reads at least one public key from a file, or from standard input for `-`.
async fn read_keys(ctx: &Context, file: &str) -> Result<Vec<String>, CliError> {
    let (source, bytes) = match file {
        "-" => ("standard input", read_stdin().await),
        _ => (file, ctx.read_file(Path::new(file)).await.map(|bytes| bytes.to_vec())),
    };
    let content = bytes.and_then(|bytes| text::decode(&bytes).map_err(|error| error.to_string()));
    content
        .and_then(|content| parse_keys(&content))
        .map_err(|reason| CliError::text(format!("cannot read SSH keys from {source}: {reason}")))
}

async fn read_stdin() -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    let read = tokio::io::stdin().take(MAX_FILE_BYTES as u64 + 1).read_to_end(&mut bytes).await;
    if read.map_err(|error| error.to_string())? > MAX_FILE_BYTES {
        return Err(format!("it is larger than {} MiB", MAX_FILE_BYTES >> 20));
    }
    Ok(bytes)
}

/// Returns each key as `TYPE BASE64`. An error never quotes the content, which might be secret.
fn parse_keys(content: &str) -> Result<Vec<String>, String> {
    let mut keys = Vec::new();
    for (index, line) in content.lines().map(|line| line.trim_start_matches('\u{feff}').trim()).enumerate() {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        if (line.starts_with("----") && line.contains("PRIVATE KEY")) || line.starts_with("PuTTY-User-Key-File") {
            return Err("it contains a private key, which was not sent; use the public key, whose file name usually \
                        ends in .pub"
                .to_owned());
        }
        keys.push(public_key(line).ok_or_else(|| {
            format!(
                "line {} is not a public key in OpenSSH's format; write each key on one line, as in `ssh-ed25519 \
                 AAAA... COMMENT`, without options before it",
                index + 1
            )
        })?);
    }
    if keys.is_empty() {
        return Err("it contains no key; create one with `ssh-keygen -t ed25519`, and use its .pub file".to_owned());
    }
    Ok(keys)
}

/// Returns the line without its comment, if it is a public key. The data of such a key starts with the length and the
/// name of its type (RFC 4253, section 6.6). The daemon checks the rest.
fn public_key(line: &str) -> Option<String> {
    let mut words = line.split_whitespace();
    let (kind, encoded) = (words.next()?, words.next()?);
    let data = base64::engine::general_purpose::STANDARD.decode(encoded).ok()?;
    let length = u32::try_from(kind.len()).ok()?.to_be_bytes();
    data.strip_prefix(length.as_slice())?.starts_with(kind.as_bytes()).then(|| format!("{kind} {encoded}"))
}

// === impl RightFlags ===

impl RightFlags {
    fn into_request(self) -> AccessGrant {
        AccessGrant {
            stacks: self.stack,
            hosts: self.host,
            ports: self.port,
            images: self.image,
            networks: self.network,
            secrets: self.secret,
            configs: self.config,
            volumes: self.volume,
            data_from: self.data_from,
            logs: self.logs.is_some(),
            exec: self.exec.is_some(),
            ..AccessGrant::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_has_all_that_a_grant_lacks() {
        for (role, stack, changes, expected) in [
            ("deploy", "shop-pr-1", true, None),
            ("view", "shop-pr-1", false, None),
            ("admin", "blog", true, None),
            ("view", "shop-pr-1", true, Some("--role deploy")),
            ("deploy", "blog", true, Some("--stack blog")),
            ("plan", "blog", true, Some("--role deploy --stack blog")),
        ] {
            let own = AccessGrant { role: role.into(), stacks: vec!["shop-*".into()], ..AccessGrant::default() };
            assert_eq!(missing_grant_flags(&own, stack, changes).as_deref(), expected, "{role} {stack}");
        }
    }
}
