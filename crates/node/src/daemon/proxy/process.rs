//! Starts the reverse proxy process that serves HTTP routes: locks its directory, and binds its sockets or takes them
//! over from a running proxy.

use super::POLL_INTERVAL;
use crate::daemon::api_listener::{bind_socket, remove_socket};
use crate::daemon::data_dir::lock_file;
use crate::daemon::error::DaemonError;
use crate::storage::state::Layout;
use futures::future::BoxFuture;
use network::ipc;
use proxy::Config;
use proxy::process::{ProxyProcess, Welcome, handshake, ports, take_over};
use std::fs::{File, TryLockError};
use std::path::PathBuf;
use std::time::Duration;
use tokio::net::UnixListener;
use tokio::time::{Instant, sleep};

/// How long to wait for another proxy that is starting.
const LOCK_TIMEOUT: Duration = Duration::from_secs(10);

/// The options of the proxy process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProxyOptions {
    /// The directory of the socket that daemons connect to.
    pub dir: PathBuf,
    /// The port for plain HTTP.
    pub http_port: u16,
    /// The port for TLS.
    pub https_port: u16,
}

// === impl ProxyOptions ===

impl ProxyOptions {
    /// Returns a string that identifies the proxy's build and ports. A running proxy whose string differs is replaced.
    pub(super) fn name(&self) -> String {
        format!("{} {} {}", ipc::build_id(), self.http_port, self.https_port)
    }
}

/// A proxy that has bound its ports but is not serving yet.
pub struct BoundProxy {
    process: ProxyProcess,
    /// The path of the control socket, for error messages.
    socket: PathBuf,
}

/// Binds the sockets for a new proxy on this host. If a proxy with a different build or different ports is running,
/// takes over its listening sockets. Returns `None` if a matching proxy is already running.
///
/// # Errors
/// Fails if the ports or the control socket cannot be bound.
pub fn open_proxy(options: &ProxyOptions) -> BoxFuture<'_, Result<Option<BoundProxy>, DaemonError>> {
    Box::pin(async move {
        let layout = Layout::new(&options.dir);
        let socket = layout.proxy_socket();
        let _lock = acquire_lock(&layout).await?;
        let failed = |source| DaemonError::Socket { path: socket.clone(), source };
        let (before, config, former) = match handshake(&socket).await {
            Ok((_, Welcome { name })) if name == options.name() => {
                tracing::info!(
                    socket = %socket.display(),
                    "an HTTP proxy of the same build is already running; this one is exiting"
                );
                return Ok(None);
            }
            Ok((mut former, _)) => {
                let (ports, config) = take_over(&mut former).await.map_err(failed)?;
                // The old proxy may briefly keep accepting connections. Remove its socket file, or `bind_socket` would
                // report that the socket is in use.
                remove_socket(&socket);
                (ports, config, Some(former.into_std().map_err(failed)?))
            }
            Err(_) => (Vec::new(), Config::default(), None),
        };
        // Only root may connect, because a client of the control socket can change the routes.
        let control: UnixListener = bind_socket(&socket, Some("0")).await?.into();
        let port = |number| {
            let known = before.iter().find(|port| ports::number(port).is_ok_and(|known| known == number));
            let opened = known.map_or_else(|| ports::duplicate(&ports::open(number)?), ports::duplicate);
            opened.map_err(|source| DaemonError::RoutePort { port: number, source })
        };
        let ports: Result<Vec<_>, _> = [options.http_port, options.https_port].into_iter().map(port).collect();
        let ports = ports.inspect_err(|_| remove_socket(&socket))?;
        let (name, control) = (options.name(), control.into_std().map_err(failed)?);
        let process = ProxyProcess { name, https_port: options.https_port, ports, control, former, config };
        Ok(Some(BoundProxy { process, socket }))
    })
}

// === impl BoundProxy ===

impl BoundProxy {
    /// Serves HTTP routes until `stop` resolves, or until no daemon on this host needs the proxy. The only privilege
    /// required is `CAP_NET_ADMIN`.
    ///
    /// # Errors
    /// Fails if the system cannot provide randomness or threads.
    pub async fn serve(self, stop: impl Future<Output = ()> + Send + 'static) -> Result<(), DaemonError> {
        self.process.serve(Box::pin(stop)).await.map_err(|source| DaemonError::Socket { path: self.socket, source })
    }
}

/// Acquires the lock that serializes proxy starts. If several proxies start together, each then finds its predecessor
/// running and takes the ports over from it.
async fn acquire_lock(layout: &Layout) -> Result<File, DaemonError> {
    let (file, since) = (lock_file(layout.root(), &layout.proxy_lock())?, Instant::now());
    let failed = |source| DaemonError::DataDir { path: layout.root().to_owned(), source };
    loop {
        match file.try_lock() {
            Ok(()) => return Ok(file),
            Err(TryLockError::WouldBlock) if since.elapsed() < LOCK_TIMEOUT => sleep(POLL_INTERVAL).await,
            Err(error) => return Err(failed(error.into())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use network::frames;
    use proxy::process::{CONTROL_TIMEOUT, ProxyCommand, TAKEOVER_DRAIN_TIMEOUT};
    use seams::Tasks;
    use std::collections::BTreeSet;
    use std::future::pending;
    use std::net::IpAddr;
    use tokio::time::timeout;

    // Promise: proxy-update
    #[tokio::test]
    #[ignore = "requires root"]
    async fn concurrent_takeovers_are_serialized() {
        let directory = tempfile::tempdir().unwrap();
        let unused = |_| ports::open(0).and_then(|port| ports::number(&port)).unwrap();
        let ports: Vec<u16> = (0..4).map(unused).collect();
        let tasks = Tasks::new();
        let open = async |https_port| {
            let options = ProxyOptions { dir: directory.path().to_owned(), http_port: 0, https_port };
            let open = open_proxy(&options).await.unwrap().expect("no matching proxy is running");
            let stopped = tasks.clone();
            tasks.spawn_graceful("a proxy", async move {
                open.serve(async move { stopped.stopped().await }).await.unwrap()
            });
        };
        open(ports[0]).await;
        futures::future::join_all(ports[1..].iter().map(|port| open(*port))).await;
        assert!(tasks.shutdown(CONTROL_TIMEOUT).await);
    }

    // Promise: rollout-lost
    #[tokio::test]
    #[ignore = "requires root"]
    async fn replaced_proxies_receive_container_updates() {
        let directory = tempfile::tempdir().unwrap();
        let socket = Layout::new(directory.path()).proxy_socket();
        let port = ports::open(0).unwrap();
        let options =
            ProxyOptions { dir: directory.path().to_owned(), http_port: ports::number(&port).unwrap(), https_port: 0 };
        let listener = UnixListener::bind(&socket).unwrap();
        // Three proxies replace each other in turn. The test simulates the first and the third; the second is real.
        let hand_over = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            frames::write(&mut stream, &Welcome { name: "the first one".into() }).await.unwrap();
            assert!(matches!(frames::read::<ProxyCommand>(&mut stream).await.unwrap(), ProxyCommand::TakeOver));
            ports::hand_over(&stream, std::slice::from_ref(&port)).await.unwrap();
            frames::write(&mut stream, &Config::default()).await.unwrap();
            stream
        };
        let (open, mut first) = tokio::join!(open_proxy(&options), hand_over);
        let open = open.unwrap().expect("no matching proxy is running");
        let serving = async move { open.serve(pending()).await.unwrap() };
        let second = Tasks::new().spawn_graceful("the second one", serving);
        let (mut third, _) = handshake(&socket).await.unwrap();
        take_over(&mut third).await.unwrap();
        // The second proxy must exit as soon as the first does, without waiting for the drain timeout. Allow half of
        // that timeout. This tolerates scheduling delays, but fails a proxy that waits for the full timeout.
        let limit = TAKEOVER_DRAIN_TIMEOUT / 2;
        // The second proxy is idle, but must keep running to forward all of these updates to the first.
        for number in 1..=100 {
            let containers = Some(BTreeSet::from([IpAddr::from([10, 0, 0, number])]));
            frames::write(&mut third, &ProxyCommand::Containers(containers.clone())).await.unwrap();
            let received = timeout(limit, frames::read::<ProxyCommand>(&mut first)).await.unwrap().unwrap();
            assert!(matches!(received, ProxyCommand::Containers(received) if received == containers));
        }
        drop(first);
        timeout(limit, second).await.unwrap().unwrap();
    }
}
