//! Duplicates the DNS sockets of another data path process, so that this process can serve queries on them. A data path
//! process runs a node's container networking and opens DNS server sockets in each container's network namespace.

use super::container_dns::ContainerNet;
use crate::balance::DnsRedirect;
use crate::fabric::DnsSockets;
use crate::namespace::{inside, on_thread, open};
use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open};
use seams::Net;
use seams::real::{TokioDatagramSocket, TokioListener};
use std::collections::BTreeMap;
use std::io::{self, BufRead as _, BufReader};
use std::os::fd::{OwnedFd, RawFd};
use std::path::PathBuf;
use std::sync::Arc;
use tokio::net::{TcpListener, UdpSocket};

/// The state of a listening socket in `/proc/net/tcp`.
const LISTENING: &str = "0A";

/// The sockets of a process. Duplicating them requires Linux 5.6 and permission to trace the process.
pub(crate) struct ProcessSockets {
    process: OwnedFd,
    /// File descriptors in that process, by inode.
    descriptors: BTreeMap<u64, RawFd>,
}

// === impl ProcessSockets ===

impl ProcessSockets {
    /// Lists the sockets that a process has open.
    pub(crate) async fn list(pid: i32) -> io::Result<Arc<ProcessSockets>> {
        on_thread(move || {
            let process = pidfd_open(Pid::from_raw(pid).ok_or(io::ErrorKind::NotFound)?, PidfdFlags::empty())?;
            let socket = |entry: std::fs::DirEntry| {
                let target = std::fs::read_link(entry.path()).ok()?;
                let inode = target.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.parse().ok()?;
                Some((inode, entry.file_name().to_str()?.parse().ok()?))
            };
            let descriptors =
                std::fs::read_dir(format!("/proc/{pid}/fd"))?.flatten().filter_map(socket).collect::<BTreeMap<_, _>>();
            Ok(Arc::new(ProcessSockets { process, descriptors }))
        })
        .await
    }

    /// Duplicates the process's DNS sockets in one container. `sandbox` is the path of the container's network
    /// namespace. Returns `None` if the namespace is gone or the process has no DNS sockets in it.
    pub(crate) async fn share_dns(self: &Arc<Self>, sandbox: &str) -> io::Result<Option<(DnsSockets, Arc<dyn Net>)>> {
        let (path, this) = (PathBuf::from(sandbox), Arc::clone(self));
        let Some(namespace) = on_thread(move || open(&path)).await? else { return Ok(None) };
        let found = inside(&namespace, move || Ok(this.duplicate("udp")?.zip(this.duplicate("tcp")?))).await?;
        let Some((udp, tcp)) = found else { return Ok(None) };
        // `from_std` requires non-blocking sockets. The duplicates already share that flag with the original sockets.
        let (udp, tcp) = (UdpSocket::from_std(udp.into())?, TcpListener::from_std(tcp.into())?);
        Ok(Some((
            (Box::new(TokioDatagramSocket(udp)), Box::new(TokioListener(tcp))),
            Arc::new(ContainerNet(namespace)),
        )))
    }

    /// Duplicates the server socket that the process has bound to the DNS resolver address. Searches only the calling
    /// thread's network namespace.
    #[allow(clippy::disallowed_methods)] // /proc/thread-self must be read on the calling thread
    fn duplicate(&self, protocol: &str) -> io::Result<Option<OwnedFd>> {
        let address = format!("{:08X}:", u32::from_ne_bytes(DnsRedirect::ENGINE.octets()));
        let table = std::fs::File::open(format!("/proc/thread-self/net/{protocol}"))?;
        for line in BufReader::new(table).lines().skip(1) {
            let line = line?;
            let fields: Vec<&str> = line.split_whitespace().collect();
            let [_, local, _, state, _, _, _, _, _, inode, ..] = fields[..] else { continue };
            // The table lists listeners first. Stop after them, because a container may have very many connections.
            if protocol == "tcp" && state != LISTENING {
                break;
            }
            let known = inode.parse().ok().and_then(|inode| self.descriptors.get_key_value(&inode));
            let Some((inode, descriptor)) = known.filter(|_| local.starts_with(&address)) else { continue };
            let socket = pidfd_getfd(&self.process, *descriptor, PidfdGetfdFlags::empty())?;
            // The process may have reused the descriptor since it was listed.
            return Ok((rustix::fs::fstat(&socket)?.st_ino == *inode).then_some(socket));
        }
        Ok(None)
    }
}
