//! The address of a machine that is reached over SSH.

use std::fmt;
use std::net::Ipv6Addr;
use std::str::FromStr;

/// The path of the daemon's socket when the destination does not specify a path.
const DEFAULT_SOCKET: &str = "/run/swarmlite.sock";
/// The length limit of a destination.
const MAX_BYTES: usize = 512;

/// `[USER@]HOST[:PORT]` or `ssh://[USER@]HOST[:PORT][/SOCKET]`.
///
/// No part starts with `-` or contains a character that is special to a shell, because `ssh` may pass the user and the
/// host to a `ProxyCommand` without quoting them.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Destination {
    user: Option<String>,
    host: String,
    port: Option<u16>,
    socket: String,
}

/// The error for a string that is not a valid [`Destination`]. It omits the string, which may contain a password.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid SSH destination: {0}; expected [USER@]HOST[:PORT] or ssh://[USER@]HOST[:PORT][/SOCKET]")]
pub struct InvalidDestination(&'static str);

// === impl Destination ===

impl Destination {
    /// Returns the path of the daemon's socket on the machine.
    pub fn socket(&self) -> &str {
        &self.socket
    }

    /// Returns whether the user is the account to which the SSH keys of grants log in.
    pub(super) fn is_for_granted_keys(&self) -> bool {
        self.user.as_deref() == Some(docker_api::access_socket::SSH_USER)
    }

    /// Returns the destination with the same user and port on another machine.
    pub fn with_host(&self, host: std::net::IpAddr) -> Destination {
        Destination { host: host.to_string(), ..self.clone() }
    }

    /// Returns the host if it is an IP address.
    pub(crate) fn address(&self) -> Option<std::net::IpAddr> {
        self.host.parse().ok()
    }

    /// Returns the `ssh://` URL. It always includes the socket, because the `docker` CLI defaults to the Docker
    /// Engine's socket.
    pub fn url(&self) -> String {
        format!("ssh://{self}{}", self.socket)
    }

    /// Returns the `ssh` arguments `[-l USER] [-p PORT] -- HOST`. Only the remote command may follow them.
    pub(super) fn ssh_args(&self) -> Vec<String> {
        let user = self.user.iter().flat_map(|user| ["-l".to_owned(), user.clone()]);
        let port = self.port.iter().flat_map(|port| ["-p".to_owned(), port.to_string()]);
        user.chain(port).chain(["--".to_owned(), self.host.clone()]).collect()
    }

    /// Returns the command with which the user can log in to the machine.
    pub(super) fn login_command(&self) -> String {
        let port = self.port.map(|port| format!("-p {port} ")).unwrap_or_default();
        let user = self.user.as_ref().map(|user| format!("{user}@")).unwrap_or_default();
        format!("ssh {port}{user}{}", self.host)
    }
}

impl FromStr for Destination {
    type Err = InvalidDestination;

    fn from_str(text: &str) -> Result<Destination, InvalidDestination> {
        if text.len() > MAX_BYTES {
            return Err(InvalidDestination("it is longer than 512 bytes"));
        }
        let (authority, path) = match text.strip_prefix("ssh://") {
            Some(rest) => rest.split_at(rest.find('/').unwrap_or(rest.len())),
            None if text.contains("://") => return Err(InvalidDestination("the scheme is not ssh://")),
            None => (text, ""),
        };
        let (user, address) = authority.rsplit_once('@').map_or((None, authority), |(user, rest)| (Some(user), rest));
        if user.is_some_and(|user| user.contains(':')) {
            return Err(InvalidDestination("it must not contain a password"));
        }
        if user.is_some_and(|user| !is_plain(user, "@")) {
            return Err(InvalidDestination("the user must consist of letters, digits and ._-@, and not start with -"));
        }
        let (host, port) = parse_address(address)?;
        let socket = if matches!(path, "" | "/") { DEFAULT_SOCKET } else { path };
        if !is_plain(socket, "/") {
            return Err(InvalidDestination("the socket path must consist of letters, digits and ._-/"));
        }
        Ok(Destination { user: user.map(str::to_owned), host: host.to_owned(), port, socket: socket.to_owned() })
    }
}

/// Shows `[USER@]HOST[:PORT]`, without the socket.
impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let user = self.user.as_ref().map(|user| format!("{user}@")).unwrap_or_default();
        let port = self.port.map(|port| format!(":{port}")).unwrap_or_default();
        let (open, close) = if self.host.contains(':') { ("[", "]") } else { ("", "") };
        f.pad(&format!("{user}{open}{}{close}{port}", self.host))
    }
}

/// Parses `HOST[:PORT]`. An IPv6 address needs brackets only if a port follows.
fn parse_address(address: &str) -> Result<(&str, Option<u16>), InvalidDestination> {
    let is_ipv6 = |text: &str| text.parse::<Ipv6Addr>().is_ok();
    if is_ipv6(address) {
        return Ok((address, None));
    }
    let (host, port) = match address.rsplit_once(':') {
        Some((host, port)) if !address.ends_with(']') => (host, Some(port)),
        _ => (address, None),
    };
    let host = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        Some(ip) if is_ipv6(ip) => ip,
        _ if is_plain(host, "") => host,
        _ => return Err(InvalidDestination("the host is neither a hostname nor an IP address")),
    };
    let invalid_port = InvalidDestination("the port must be a number from 1 to 65535");
    let port = port.map(|port| port.parse::<u16>().ok().filter(|port| *port != 0).ok_or(invalid_port)).transpose()?;
    Ok((host, port))
}

/// Returns whether `text` contains only letters, digits, `._-` and the characters in `extra`. Also rejects an empty
/// string, and a leading `-`, which `ssh` would parse as an option.
fn is_plain(text: &str, extra: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c) || extra.contains(c);
    !text.is_empty() && !text.starts_with('-') && text.chars().all(is_allowed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn destinations_become_urls_and_arguments() {
        for (text, url, args) in [
            ("one", "ssh://one/run/swarmlite.sock", "-- one"),
            ("root@one:2222", "ssh://root@one:2222/run/swarmlite.sock", "-l root -p 2222 -- one"),
            ("root@fd00::1", "ssh://root@[fd00::1]/run/swarmlite.sock", "-l root -- fd00::1"),
            ("[fd00::1]:22", "ssh://[fd00::1]:22/run/swarmlite.sock", "-p 22 -- fd00::1"),
            ("ssh://a@corp@one/", "ssh://a@corp@one/run/swarmlite.sock", "-l a@corp -- one"),
            ("ssh://a@[::1]/tmp/x.sock", "ssh://a@[::1]/tmp/x.sock", "-l a -- ::1"),
        ] {
            let destination: Destination = text.parse().unwrap();
            assert_eq!((destination.url().as_str(), destination.ssh_args().join(" ").as_str()), (url, args));
            assert_eq!(url.parse(), Ok(destination));
        }
    }

    #[test]
    fn options_shell_syntax_and_passwords_are_rejected() {
        let hosts =
            ["", "-v", "a@-v", "-l@one", "@one", "a@", "a b", "$(id)", "a;b@one", "[one]", "one/x", "tcp://one"];
        let others = ["one:", "one:0", "one:65536", "ssh://", "ssh://one/a b", "ssh://one/x?y", "a:hunter2@one"];
        for text in hosts.into_iter().chain(others) {
            let error = text.parse::<Destination>().expect_err(text);
            assert!(!error.to_string().contains("hunter2"), "{error}");
        }
    }
}
