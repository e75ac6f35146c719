//! The command that `sshd` runs for the SSH key of a grant, whatever the client requests.
//!
//! The requested command is only compared with the commands of known clients. It is never run, and the socket that it
//! names is ignored.

use crate::error::CliError;
use docker_api::access_socket::{Preamble, is_fingerprint};
use seams::BoxStream;
use std::os::fd::AsFd as _;
use tokio::io::{AsyncWriteExt as _, Interest};
use tokio::net::unix::pipe;

/// The service that a client has requested.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Request {
    /// The tunnel of the `swarmlite` CLI, with the flags of `dial-stdio`.
    Tunnel { require_manager: bool, swarm_id: Option<String> },
    /// One connection of the `docker` CLI.
    Connection,
}

/// Returns the client's request and identity, from the variables that `sshd` sets.
pub(super) fn read_session(fingerprint: &str) -> Result<(Request, Preamble), CliError> {
    if !is_fingerprint(fingerprint) {
        return Err(CliError::text("invalid --ssh-key: expected a fingerprint that starts with SHA256:"));
    }
    let variable = |name: &str| std::env::var(name).unwrap_or_default();
    let request = parse_request(&variable("SSH_ORIGINAL_COMMAND")).ok_or_else(|| {
        CliError::text(
            "this SSH key has no shell: it can only reach the swarm's API; use `swarmlite -H ssh://USER@HOST COMMAND` \
             or `docker -H ssh://USER@HOST COMMAND`",
        )
    })?;
    let address = variable("SSH_CONNECTION").split(' ').next().and_then(|address| address.parse().ok());
    Ok((request, Preamble { fingerprint: fingerprint.to_owned(), address }))
}

/// Recognizes the commands that `swarmlite` and `docker` send. Their words have no spaces, but may be in single quotes.
fn parse_request(command: &str) -> Option<Request> {
    let words: Vec<&str> = command.split(' ').map(|word| word.trim_matches('\'')).collect();
    match words.as_slice() {
        ["swarmlite", "-H", _, "dial-stdio", flags @ ..] => {
            let (require_manager, flags) = match flags {
                ["--require-manager", rest @ ..] => (true, rest),
                _ => (false, flags),
            };
            match flags {
                [] => Some(Request::Tunnel { require_manager, swarm_id: None }),
                ["--swarm-id", id] => Some(Request::Tunnel { require_manager, swarm_id: Some((*id).to_owned()) }),
                _ => None,
            }
        }
        ["docker", "system", "dial-stdio"] | ["docker", "--host" | "-H", _, "system", "dial-stdio"] => {
            Some(Request::Connection)
        }
        ["docker", host, "system", "dial-stdio"] if host.starts_with("--host=") => Some(Request::Connection),
        _ => None,
    }
}

/// Copies standard input to the daemon and the daemon's output back, until that output ends or the client is gone.
pub(super) async fn relay_stdio(daemon: BoxStream) {
    let (mut from_daemon, mut to_daemon) = tokio::io::split(daemon);
    let (mut stdin, mut stdout) = (tokio::io::stdin(), tokio::io::stdout());
    let input = async {
        // The daemon may stop reading before it has sent all of its output.
        let _ = tokio::io::copy(&mut stdin, &mut to_daemon).await;
        let _ = to_daemon.shutdown().await;
        wait_until_stdout_is_closed().await;
    };
    tokio::select! {
        biased;
        _ = tokio::io::copy(&mut from_daemon, &mut stdout) => {}
        () = input => {}
    }
}

/// Resolves when `sshd` closes its end of the pipe. Otherwise, a silent event stream would outlive its client.
async fn wait_until_stdout_is_closed() {
    // The unchecked constructor leaves the pipe in blocking mode, which the writes to standard output need.
    let copy = std::io::stdout().as_fd().try_clone_to_owned();
    match copy.and_then(pipe::Sender::from_owned_fd_unchecked) {
        Ok(stdout) => {
            let _ = stdout.ready(Interest::ERROR).await;
        }
        Err(_) => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_of_released_clients_are_recognized() {
        for (flags, require_manager, swarm_id) in [
            ("", false, None),
            (" '--require-manager'", true, None),
            (" '--swarm-id' 'abc'", false, Some("abc")),
            (" '--require-manager' '--swarm-id' 'abc'", true, Some("abc")),
        ] {
            let command = format!("'swarmlite' '-H' 'unix:///run/swarmlite.sock' 'dial-stdio'{flags}");
            let expected = Request::Tunnel { require_manager, swarm_id: swarm_id.map(str::to_owned) };
            assert_eq!(parse_request(&command), Some(expected), "{command}");
        }
        for host in ["", " --host unix:///run/swarmlite.sock", " '--host=unix:///run/swarmlite.sock'"] {
            assert_eq!(parse_request(&format!("docker{host} system dial-stdio")), Some(Request::Connection), "{host}");
        }
    }

    #[test]
    fn other_commands_are_rejected() {
        for command in [
            "",
            "sh",
            "internal-sftp",
            "swarmlite node ls",
            "swarmlite -H unix:///s dial-stdio --ssh-key SHA256:other",
            "swarmlite -H unix:///s dial-stdio; id",
            "docker system dial-stdio && id",
            "docker run system dial-stdio",
        ] {
            assert_eq!(parse_request(command), None, "{command}");
        }
    }
}
