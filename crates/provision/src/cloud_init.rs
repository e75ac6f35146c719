//! The cloud-init script of `node add --print-cloud-init`. A new machine runs it to install Swarmlite and join the
//! swarm as a worker.

use crate::context::Context;
use crate::machine::{COMMON, INSTALL, PREREQUISITES, RESTIC, ROUTE};
use crate::release::{Location, Release};
use crate::setup::manager_addresses;
use crate::software::{ARCHITECTURES, Kind, Software};
use crate::source::Source;
use deploy::CommandError;
use docker_api::client::decode;
use docker_api::{GoDuration, Node, TokenCreateRequest, TokenCreateResponse};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use text::shell_quote;

/// How long the token is valid by default: 30 days.
const DEFAULT_TTL: GoDuration = GoDuration(30 * 24 * 3_600_000_000_000);

/// A cloud-init script.
pub struct Script {
    /// The script, which contains a join token.
    pub text: String,
    /// The ID of that token.
    pub token_id: String,
}

/// Creates a join token that is valid for `ttl`, and its script. `url` is where the user serves the software.
pub async fn create(
    ctx: &dyn Context,
    mut source: Source,
    mut url: Option<String>,
    ttl: Option<GoDuration>,
) -> Result<Script, CommandError> {
    let (software, archives) = if source.local.is_empty()
        && let Some(release) = source.release(ctx).await?
    {
        if let Location::Url(location) = release.location() {
            url = url.or_else(|| location.if_public().map(str::to_owned));
        }
        url = url.map(|url| url.trim_end_matches('/').to_owned());
        // The script computes the binary's checksum after it has verified the archive.
        (Software::default(), archives_of(release)?)
    } else {
        let software = source.local.pop().filter(|_| source.local.is_empty());
        let software = software.ok_or_else(|| CommandError::text("--print-cloud-init takes only one --package"))?;
        let archive = software.archive_checksum.as_ref().map(|sum| format!("{} {sum}", software.architecture));
        (software, archive.unwrap_or_default())
    };
    let url = url.filter(|url| url.starts_with("https://") || url.starts_with("http://")).ok_or_else(|| {
        CommandError::text(
            "--print-cloud-init needs --package-url with an http:// or https:// URL to download Swarmlite from",
        )
    })?;
    let managers = manager_addresses(&ctx.client().get::<Vec<Node>>("/nodes", &[]).await?);
    if managers.is_empty() {
        return Err(CommandError::text("the swarm lists no manager as reachable: see `swarmlite node ls`"));
    }
    let ttl = ttl.unwrap_or(DEFAULT_TTL);
    let request = TokenCreateRequest { role: "worker".into(), ttl, uses: 0, labels: BTreeMap::new() };
    let response = ctx.client().post("/swarmlite/tokens", &[], &request).await?;
    let token: TokenCreateResponse = decode("POST /swarmlite/tokens", &response)?;
    Ok(Script { text: user_data(&software, &url, &archives, &managers, &token.token.0), token_id: token.id })
}

/// Returns a line for each architecture of a release, in the format of `$archives` in `scripts/cloud-init.sh`.
fn archives_of(release: &Release) -> Result<String, CommandError> {
    let lines = ARCHITECTURES.into_iter().filter_map(|(architecture, _, _)| {
        let name = Kind::Binary.release_file(architecture)?;
        Some(format!("{architecture} {} /{name}", release.checksums().get(&name)?))
    });
    let lines: Vec<String> = lines.collect();
    if lines.is_empty() {
        return Err(CommandError::text(format!(
            "the release at {} has no archive for nodes: use a complete release, or pass a build with --package",
            release.location()
        )));
    }
    Ok(lines.join("\n"))
}

/// Returns the script. If `archives` is not empty, the download is an archive that contains the binary.
pub(crate) fn user_data(
    software: &Software,
    url: &str,
    archives: &str,
    managers: &[SocketAddr],
    token: &str,
) -> String {
    let managers = managers.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ");
    let values = [("url", url), ("managers", managers.as_str()), ("token", token), ("archives", archives)];
    let values = values.map(|(name, value)| format!("{name}={}\n", shell_quote(value))).concat();
    let scripts = [
        ("common", COMMON),
        ("prerequisites", PREREQUISITES),
        ("restic", RESTIC),
        ("install", INSTALL),
        ("route", ROUTE),
    ];
    let scripts = scripts.map(|(name, script)| format!("{name}={}\n", shell_quote(&compact(script)))).concat();
    let main = compact(include_str!("scripts/cloud-init.sh"));
    let arguments = software.install_arguments().into_iter().map(|word| shell_quote(&without_comments(word)));
    let arguments = arguments.collect::<Vec<_>>().join(" ");
    // `set -f` disables globbing, so that the shell does not treat the brackets of an IPv6 address as a pattern.
    format!("#!/bin/sh\nset -euf\n{values}{scripts}set -- {arguments}\n{main}")
}

/// Removes the comment lines of a systemd unit, and leaves other arguments as they are.
fn without_comments(argument: &str) -> String {
    argument.split_inclusive('\n').filter(|line| !line.starts_with('#')).collect()
}

/// Removes the comment lines and the indentation of a script, because cloud providers limit the size of user data.
fn compact(script: &str) -> String {
    let lines = script.lines().map(str::trim_start).filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines.flat_map(|line| [line, "\n"]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_data_quotes_values_and_fits_the_limit_of_ec2() {
        let managers = ["10.0.0.1:2377".parse().unwrap(), "[fd00::1]:2377".parse().unwrap()];
        let archives = format!("aarch64 {} /swarmlite-10.10.10-aarch64-linux.tar.gz\n", "0".repeat(64)).repeat(2);
        let script =
            user_data(&Software::default(), "https://example.org/a'b?c&d", &archives, &managers, "SWMTKN-1-a-b");
        let want = r"#!/bin/sh
set -euf
url='https://example.org/a'\''b?c&d'
managers='10.0.0.1:2377 [fd00::1]:2377'
token='SWMTKN-1-a-b'
";
        assert!(script.starts_with(want), "{script}");
        assert!(script.len() < 15 << 10, "{} bytes is too close to EC2's user data limit of 16 KiB", script.len());
    }
}
