//! Opens a TCP connection from inside a container's network namespace.

use crate::{ContainerPhase, ContainerState, EngineError};
use rustix::fs::{Mode, OFlags};
use rustix::thread::LinkNameSpaceType;
use seams::BoxStream;
use std::fs::File;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream};
use std::os::fd::{AsFd as _, OwnedFd};
use std::time::Duration;
use tokio::sync::oneshot;

/// The timeout for connecting. All addresses are local, so it expires only if the server accepts no connections.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of addresses that are tried besides the loopback addresses.
const ADDRESSES_MAX: usize = 64;

/// Connects to a port on the container's loopback address, or else on one of its own addresses.
pub(super) async fn connect(container: ContainerState, port: u16) -> Result<BoxStream, EngineError> {
    let context = format!("cannot connect to port {port} of container {}", container.name);
    let failed = |error: io::Error| EngineError::Failed(format!("{context}: {error}"));
    let (done, outcome) = oneshot::channel();
    let thread_context = context.clone();
    // The thread ends in the container's namespace, so it must not belong to a pool. The socket stays in that namespace.
    let thread = std::thread::Builder::new().name("swarmlite-connect".into());
    thread.spawn(move || drop(done.send(connect_blocking(&container, port, &thread_context)))).map_err(failed)?;
    let stream = outcome.await.map_err(|_| failed(io::Error::other("internal error (thread panicked)")))??;
    stream.set_nodelay(true).and_then(|()| stream.set_nonblocking(true)).map_err(failed)?;
    Ok(Box::new(tokio::net::TcpStream::from_std(stream).map_err(failed)?))
}

fn connect_blocking(container: &ContainerState, port: u16, context: &str) -> Result<TcpStream, EngineError> {
    let cannot_enter =
        |error: io::Error| EngineError::Failed(format!("{context}: failed to enter its network namespace: {error}"));
    let is_running = container.phase == ContainerPhase::Running && container.pid > 0;
    let namespace = match is_running.then(|| network_namespace(container.pid, &container.id)) {
        Some(Ok(namespace)) => namespace,
        Some(Err(error)) if !is_gone(&error) => return Err(cannot_enter(error)),
        _ => return Err(EngineError::Conflict(format!("{context}: it is not running on the daemon's host"))),
    };
    rustix::thread::move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))
        .map_err(|errno| cannot_enter(errno.into()))?;
    let loopback = [IpAddr::from(Ipv4Addr::LOCALHOST), IpAddr::from(Ipv6Addr::LOCALHOST)];
    for address in loopback.into_iter().chain(std::iter::once_with(own_addresses).flatten()) {
        match TcpStream::connect_timeout(&SocketAddr::new(address, port), CONNECT_TIMEOUT) {
            Ok(stream) => return Ok(stream),
            Err(error) if error.kind() == io::ErrorKind::TimedOut => {
                return Err(EngineError::Failed(format!(
                    "{context}: its server accepted no connection within {CONNECT_TIMEOUT:?}; check the task's logs"
                )));
            }
            // The port is closed, or the container has no IPv6.
            Err(_) => {}
        }
    }
    let advice = if container.is_sandboxed {
        "a runtime with its own kernel, such as gVisor, hides the container's ports"
    } else {
        "check that the task listens on that port"
    };
    Err(EngineError::Rejected(format!("{context}: connection refused; {advice}")))
}

fn network_namespace(pid: i64, container_id: &str) -> io::Result<OwnedFd> {
    let process = open_process(pid, container_id)?;
    Ok(rustix::fs::openat(process, "ns/net", OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty())?)
}

/// Opens `/proc/PID`. Fails with `NotFound` unless the process belongs to the container.
///
/// The container may have exited since it was inspected, and another process may have its PID. An open `/proc/PID`
/// refers to one process even after the PID is reused, and both cgroup drivers name the cgroup after the container.
pub(super) fn open_process(pid: i64, container_id: &str) -> io::Result<OwnedFd> {
    let flags = OFlags::RDONLY | OFlags::CLOEXEC;
    let process = rustix::fs::open(format!("/proc/{pid}"), flags | OFlags::DIRECTORY, Mode::empty())?;
    let cgroups = io::read_to_string(File::from(rustix::fs::openat(&process, "cgroup", flags, Mode::empty())?))?;
    if container_id.is_empty() || !cgroups.contains(container_id) {
        return Err(io::ErrorKind::NotFound.into());
    }
    Ok(process)
}

fn is_gone(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::NotFound || error.raw_os_error() == Some(rustix::io::Errno::SRCH.raw_os_error())
}

/// Returns the addresses of the calling thread's network namespace, apart from the loopback addresses.
fn own_addresses() -> Vec<IpAddr> {
    let addresses = if_addrs::get_if_addrs().unwrap_or_default().into_iter().map(|interface| interface.ip());
    addresses.filter(|address| !address.is_loopback()).take(ADDRESSES_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn process_that_reuses_the_pid_is_not_entered() {
        let (id, pid) = ("5f".repeat(32), i64::from(std::process::id()));
        assert!(network_namespace(pid, &id).is_err_and(|error| is_gone(&error)));
        assert!(network_namespace(pid, "").is_err());
        let container = ContainerState { id, pid, phase: ContainerPhase::Running, ..ContainerState::default() };
        assert!(matches!(connect(container, 1).await, Err(EngineError::Conflict(_))));
    }
}
