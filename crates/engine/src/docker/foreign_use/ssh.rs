//! Finds the sockets of the host's SSH server, without connecting to any.
#![allow(clippy::disallowed_methods)] // `/proc` is kernel state, not files on disk

use crate::docker::sockets::listening;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::BufReader;
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;
use tokio::time::timeout;

/// The time for which a search may delay the node's description.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(1);
/// The process names of SSH servers.
const SERVERS: [&str; 2] = ["sshd", "dropbear"];
/// The units with which systemd listens until it starts a server.
const SOCKET_UNITS: [&str; 3] = ["ssh.socket", "sshd.socket", "dropbear.socket"];

type Listener = (IpAddr, u16);

/// Looks for the owners of the host's listening sockets whenever those change.
#[derive(Default)]
pub(super) struct Finder {
    /// All listening sockets, by inode.
    sockets: BTreeMap<u64, Listener>,
    found: BTreeSet<Listener>,
}

impl Finder {
    /// Returns the SSH server's addresses and ports. If the search fails, the next call repeats it.
    pub(super) async fn listeners(&mut self) -> BTreeSet<Listener> {
        if timeout(SEARCH_TIMEOUT, self.search()).await != Ok(Some(())) {
            tracing::debug!("failed to find the ports of the SSH server, retrying");
        }
        self.found.clone()
    }

    async fn search(&mut self) -> Option<()> {
        let proc = Path::new("/proc");
        let sockets = seams::spawn_blocking(move || listening_sockets(proc)).await.ok()?;
        if sockets == self.sockets {
            return Some(());
        }
        let owners = seams::spawn_blocking(move || (server_sockets(proc), sockets_of(&proc.join("1"))));
        let (of_servers, of_init) = owners.await.ok()?;
        let may_activate = of_init.difference(&of_servers).any(|inode| sockets.contains_key(inode));
        let activated = if may_activate { activation_ports().await } else { BTreeSet::new() };
        let found = sockets.iter().filter(|(inode, (_, port))| {
            of_servers.contains(*inode) || of_init.contains(*inode) && activated.contains(port)
        });
        self.found = found.map(|(_, listener)| *listener).collect();
        self.sockets = sockets;
        Some(())
    }
}

fn listening_sockets(proc: &Path) -> BTreeMap<u64, Listener> {
    let tables = ["net/tcp", "net/tcp6"].into_iter().filter_map(|name| fs::File::open(proc.join(name)).ok());
    let all = tables.map(BufReader::new).flat_map(listening);
    all.filter_map(|(listener, inode)| Some((inode?, listener))).collect()
}

/// Returns the socket inodes of the servers. The processes of sessions do not count: they listen on forwarded ports.
fn server_sockets(proc: &Path) -> BTreeSet<u64> {
    let is_session = |title: &str| title.starts_with("sshd: ") && !title.contains("[listener]");
    let processes = fs::read_dir(proc).into_iter().flatten().flatten().map(|entry| entry.path());
    let servers = processes.filter(|process| {
        let read = |name: &str| fs::read_to_string(process.join(name)).unwrap_or_default();
        SERVERS.contains(&read("comm").trim_end()) && !is_session(&read("cmdline"))
    });
    servers.flat_map(|process| sockets_of(&process)).collect()
}

fn sockets_of(process: &Path) -> BTreeSet<u64> {
    let inode = |file: fs::DirEntry| -> Option<u64> {
        fs::read_link(file.path()).ok()?.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.parse().ok()
    };
    fs::read_dir(process.join("fd")).into_iter().flatten().flatten().filter_map(inode).collect()
}

/// Asks systemd for the ports of its SSH sockets.
async fn activation_ports() -> BTreeSet<u16> {
    let mut command = tokio::process::Command::new("systemctl");
    command.args(["show", "--property=Listen"]).args(SOCKET_UNITS).kill_on_drop(true);
    command.output().await.map(|output| stream_ports(&String::from_utf8_lossy(&output.stdout))).unwrap_or_default()
}

fn stream_ports(properties: &str) -> BTreeSet<u16> {
    let port = |line: &str| line.strip_suffix(" (Stream)")?.rsplit_once(':')?.1.parse::<u16>().ok();
    properties.lines().filter_map(port).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_sockets_of_servers_count() {
        let proc = tempfile::tempdir().unwrap();
        for (id, name, title) in [
            (2, "sshd\n", "sshd: /usr/sbin/sshd -D [listener] 0 of 10-100 startups"),
            (3, "sshd\n", "/usr/sbin/sshd\0-D\0"),
            (4, "sshd\n", "sshd: ann@pts/0"),
            (5, "docker-proxy\n", "docker-proxy"),
        ] {
            let process = proc.path().join(id.to_string());
            fs::create_dir_all(process.join("fd")).unwrap();
            fs::write(process.join("comm"), name).unwrap();
            fs::write(process.join("cmdline"), title).unwrap();
            std::os::unix::fs::symlink(format!("socket:[{id}]"), process.join("fd/3")).unwrap();
        }
        assert_eq!(Vec::from_iter(server_sockets(proc.path())), [2, 3]);
    }

    #[test]
    fn ports_of_socket_units_are_read() {
        let shown = "Listen=0.0.0.0:22 (Stream)\nListen=[::]:2222 (Stream)\n\nListen=/run/ssh (Stream)\n";
        assert_eq!(Vec::from_iter(stream_ports(shown)), [22, 2222]);
    }
}
