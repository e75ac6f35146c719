//! The proxy process.

use super::wire::{ProxyCommand, ResponseCounts, Welcome};
use super::{POLL_INTERVAL, ports};
use crate::daemon::api_listener::{bind_socket, remove_socket};
use crate::daemon::data_dir::lock_file;
use crate::daemon::error::DaemonError;
use crate::daemon::tcp_port::TcpPort;
use crate::storage::state::Layout;
use futures::future::OptionFuture;
use network::linux::IngressNet;
use network::{frames, ipc};
use proxy::{Config, EntryPoint, Proxy};
use seams::{Tasks, ThreadPerCore, accept_with_retry};
use std::fs::{File, TryLockError};
use std::future::Future;
use std::io;
use std::net::TcpListener;
use std::os::unix::net::{UnixListener as UnixSocket, UnixStream as StdUnixStream};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::io::AsyncReadExt as _;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{Mutex, Notify, watch};
use tokio::time::{Instant, sleep, timeout};

/// How long existing connections may continue after another proxy takes over. Downloads and WebSockets can be
/// long-lived.
const TAKEOVER_DRAIN_TIMEOUT: Duration = Duration::from_secs(600);
/// How long existing connections may continue if no proxy takes over.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait for another proxy that is starting.
const LOCK_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a control message in flight may take at shutdown.
const CONTROL_TIMEOUT: Duration = Duration::from_secs(10);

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
    /// Returns a string that identifies the proxy's build and ports. A proxy with a different one is replaced.
    pub(super) fn name(&self) -> String {
        format!("{} {} {}", ipc::build_id(), self.http_port, self.https_port)
    }
}

/// The state of a running proxy.
struct ProxyState {
    proxy: Proxy,
    /// The HTTP port and the TLS port.
    ports: parking_lot::Mutex<Vec<TcpPort>>,
    /// Identifies the proxy's build and ports.
    name: String,
    /// The latest configuration.
    config: Mutex<Config>,
    /// Signals a change of the configuration.
    config_changed: Notify,
    /// The connection to the proxy that took over, which keeps sending the set of live containers.
    next: parking_lot::Mutex<Option<UnixStream>>,
    /// The number of daemons that need this proxy.
    daemon_count: AtomicUsize,
    exit: watch::Sender<Option<ProxyExit>>,
}

/// The reason why the proxy exits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ProxyExit {
    /// No node on this host serves routes any longer.
    Unneeded,
    /// Another proxy has taken over the ports.
    TakenOver,
}

/// A proxy that has bound its ports but is not serving yet.
pub struct BoundProxy {
    /// Identifies the proxy's build and ports. It is computed early, because an unprivileged process cannot read its
    /// own executable.
    name: String,
    https_port: u16,
    ports: Vec<TcpListener>,
    control: UnixSocket,
    socket: PathBuf,
    /// The connection to the previous proxy, which handed over its ports and may still have long-running requests.
    former: Option<StdUnixStream>,
    config: Config,
}

/// Opens the host's proxy. An existing proxy with a different build or different ports hands its ports over. Returns
/// `None` if a matching proxy is already running.
///
/// # Errors
/// Fails if the ports or the control socket cannot be bound.
pub async fn open_proxy(options: &ProxyOptions) -> Result<Option<BoundProxy>, DaemonError> {
    let layout = Layout::new(&options.dir);
    let socket = layout.proxy_socket();
    let _lock = acquire_lock(&layout).await?;
    let failed = |source| DaemonError::Socket { path: socket.clone(), source };
    let (before, config, former) = match super::handshake(&socket).await {
        Ok((_, Welcome { name })) if name == options.name() => {
            tracing::info!(socket = %socket.display(), "a proxy of this build is already running");
            return Ok(None);
        }
        Ok((mut former, _)) => {
            let (ports, config) = take_over(&mut former).await.map_err(failed)?;
            // The old proxy is exiting but may still accept connections briefly, which would make the socket look in
            // use.
            remove_socket(&socket);
            (ports, config, Some(former.into_std().map_err(failed)?))
        }
        Err(_) => (Vec::new(), Config::default(), None),
    };
    // Only root may connect, because a client decides where requests go.
    let control: UnixListener = bind_socket(&socket, Some("0")).await?.into();
    let port = |number| {
        let known = before.iter().find(|port| ports::number(port).is_ok_and(|known| known == number));
        let opened = known.map_or_else(|| ports::duplicate(&ports::open(number)?), ports::duplicate);
        opened.map_err(|source| DaemonError::RoutePort { port: number, source })
    };
    let ports: Result<Vec<_>, _> = [options.http_port, options.https_port].into_iter().map(port).collect();
    let ports = ports.inspect_err(|_| remove_socket(&socket))?;
    let (name, control) = (options.name(), control.into_std().map_err(failed)?);
    Ok(Some(BoundProxy { name, https_port: options.https_port, ports, control, socket, former, config }))
}

// === impl BoundProxy ===

impl BoundProxy {
    /// Serves HTTP routes until `stop` resolves, or until no daemon on this host needs the proxy. The only privilege
    /// required is `CAP_NET_ADMIN`.
    ///
    /// # Errors
    /// Fails if the system cannot provide randomness or threads.
    pub async fn serve(self, stop: impl Future<Output = ()>) -> Result<(), DaemonError> {
        let BoundProxy { name, https_port, ports, control, socket, former, config } = self;
        let failed = |source| DaemonError::Socket { path: socket.clone(), source };
        let env = seams::real::env();
        let (net, threads) = (Arc::new(IngressNet), ThreadPerCore::start("proxy").map_err(failed)?);
        let proxy = Proxy::new(net, https_port, threads, env.clock, &*env.rand).map_err(failed)?;
        proxy.configure(config.clone());
        let ports: io::Result<Vec<TcpPort>> = ports.into_iter().map(|port| ports::from_fd(port.into())).collect();
        let (config, daemon_count, exit) = (Mutex::new(config), AtomicUsize::new(0), watch::Sender::new(None));
        let ports = parking_lot::Mutex::new(ports.map_err(failed)?);
        let (config_changed, next) = (Notify::new(), parking_lot::Mutex::default());
        let state = Arc::new(ProxyState { proxy, ports, name, config, config_changed, next, daemon_count, exit });
        let (entry_points, daemons, others) = (Tasks::new(), Tasks::new(), Tasks::new());
        for (port, with_tls) in state.ports.lock().iter().zip([false, true]) {
            let number = ports::number(port).map_err(failed)?;
            let (state, entry_point) =
                (Arc::clone(&state), EntryPoint { listener: Box::new(port.clone()), port: number, with_tls });
            entry_points.spawn("route port", async move { state.proxy.serve(entry_point).await });
        }
        let control = UnixListener::from_std(control).map_err(failed)?;
        daemons.spawn("daemons", Arc::clone(&state).listen(control, daemons.clone()));
        let former = former.map(UnixStream::from_std).transpose().map_err(failed)?;
        let forwarding =
            former.map(|former| others.spawn("update previous proxy", Arc::clone(&state).update_former(former)));
        tracing::info!(https_port, "the proxy is serving HTTP routes");
        let mut exit = state.exit.subscribe();
        let is_taken_over = tokio::select! {
            biased;
            () = stop => false,
            end = exit.wait_for(Option::is_some) => end.is_ok_and(|end| *end == Some(ProxyExit::TakenOver)),
        };
        tracing::info!(is_taken_over, "the proxy is stopping");
        // The control socket's file stays until the next proxy replaces it.
        entry_points.stop();
        daemons.shutdown(CONTROL_TIMEOUT).await;
        // From now on, new connections go to the next proxy or are refused immediately.
        state.ports.lock().clear();
        entry_points.shutdown(CONTROL_TIMEOUT).await;
        others.spawn("follow next proxy", Arc::clone(&state).follow_next(others.clone()));
        let limit = if is_taken_over { TAKEOVER_DRAIN_TIMEOUT } else { DRAIN_TIMEOUT };
        // The previous proxy receives the next one's updates only through this one, so this one must stay even if it is
        // otherwise idle.
        let forwarded = timeout(limit, OptionFuture::from(forwarding.filter(|_| is_taken_over)));
        let ((), _elapsed) = tokio::join!(state.proxy.stop(limit), forwarded);
        others.stop();
        Ok(())
    }
}

/// Acquires the lock that serializes proxy starts. The running proxy hands its ports to the first new one, and the next
/// new one then finds that one.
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

/// Receives the previous proxy's ports and configuration.
async fn take_over(former: &mut UnixStream) -> io::Result<(Vec<TcpPort>, Config)> {
    frames::write(former, &ProxyCommand::TakeOver).await?;
    let ports = ports::take_over(former).await?;
    Ok((ports, frames::read(former).await?))
}

// === impl ProxyState ===

impl ProxyState {
    /// Serves daemons and any proxy that takes over.
    async fn listen(self: Arc<Self>, listener: UnixListener, tasks: Tasks) {
        let mut exit = self.exit.subscribe();
        loop {
            let (stream, _) = tokio::select! {
                biased;
                // After a takeover, the new proxy listens instead.
                _ = exit.wait_for(Option::is_some) => return,
                accepted = accept_with_retry("a daemon's connection", || listener.accept()) => accepted,
            };
            let (state, stops) = (Arc::clone(&self), tasks.clone());
            // A message that is being written is always completed.
            tasks.spawn_graceful("daemon connection", async move {
                if let Err(error) = state.handle_connection(stream, stops).await {
                    tracing::debug!(%error, "a daemon disconnected");
                }
            });
        }
    }

    async fn handle_connection(&self, mut stream: UnixStream, stops: Tasks) -> io::Result<()> {
        frames::write(&mut stream, &Welcome { name: self.name.clone() }).await?;
        self.handle_messages(stream, stops).await
    }

    async fn handle_messages(&self, mut stream: UnixStream, stops: Tasks) -> io::Result<()> {
        let mut registration = None;
        loop {
            let message = tokio::select! {
                biased;
                message = frames::read(&mut stream) => message?,
                () = stops.stopped() => return Ok(()),
            };
            match message {
                ProxyCommand::Configure(new_config) => {
                    registration.get_or_insert_with(|| DaemonRegistration::new(&self.daemon_count));
                    let mut message = self.config.lock().await;
                    message.clone_from(&new_config);
                    self.proxy.configure(new_config);
                    self.config_changed.notify_one();
                }
                ProxyCommand::Containers(containers) => {
                    let mut message = self.config.lock().await;
                    self.proxy.set_containers(containers.as_ref());
                    message.containers = containers;
                    self.config_changed.notify_one();
                }
                ProxyCommand::Leave => {
                    drop(registration.take());
                    if self.daemon_count.load(Ordering::Relaxed) == 0 {
                        self.exit.send_replace(Some(ProxyExit::Unneeded));
                    }
                    return Ok(());
                }
                ProxyCommand::Count => {
                    frames::write(&mut stream, &ResponseCounts { answered: self.proxy.response_counts() }).await?
                }
                ProxyCommand::TakeOver => {
                    // Holds the lock, so that no update reaches this proxy that the next one would miss.
                    let message = self.config.lock().await;
                    self.exit.send_replace(Some(ProxyExit::TakenOver));
                    let ports = self.ports.lock().clone();
                    ports::hand_over(&stream, &ports).await?;
                    frames::write(&mut stream, &*message).await?;
                    *self.next.lock() = Some(stream);
                    return Ok(());
                }
            }
        }
    }

    /// Sends the set of live containers to the previous proxy until it exits, so that it can abort requests to
    /// containers that are gone.
    async fn update_former(self: Arc<Self>, mut former: UnixStream) {
        loop {
            tokio::select! {
                biased;
                // The previous proxy sends nothing more, so a completed read means that it has exited.
                _ = former.read_u8() => return,
                () = self.config_changed.notified() => {}
            }
            let update = ProxyCommand::Containers(self.config.lock().await.containers.clone());
            if frames::write(&mut former, &update).await.is_err() {
                return;
            }
        }
    }

    /// Receives the same updates from the proxy that took over.
    async fn follow_next(self: Arc<Self>, stops: Tasks) {
        let next = self.next.lock().take();
        if let Some(next) = next {
            let _ended = self.handle_messages(next, stops).await;
        }
    }
}

/// Counts a daemon as needing the proxy until dropped.
struct DaemonRegistration<'a>(&'a AtomicUsize);

// === impl DaemonRegistration ===

impl DaemonRegistration<'_> {
    fn new(daemon_count: &AtomicUsize) -> DaemonRegistration<'_> {
        daemon_count.fetch_add(1, Ordering::Relaxed);
        DaemonRegistration(daemon_count)
    }
}

impl Drop for DaemonRegistration<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;
    use std::future::pending;
    use std::net::IpAddr;

    // Promise: proxy-update
    #[tokio::test]
    async fn concurrent_takeovers_are_serialized() {
        let directory = tempfile::tempdir().unwrap();
        let unused = |_| ports::open(0).and_then(|port| ports::number(&port)).unwrap();
        let ports: Vec<u16> = (0..4).map(unused).collect();
        let tasks = Tasks::new();
        let open = async |https_port| {
            let options = ProxyOptions { dir: directory.path().to_owned(), http_port: 0, https_port };
            let open = open_proxy(&options).await.unwrap().expect("it is another one");
            let stopped = tasks.clone();
            tasks.spawn_graceful("a proxy", async move { open.serve(stopped.stopped()).await.unwrap() });
        };
        open(ports[0]).await;
        futures::future::join_all(ports[1..].iter().map(|port| open(*port))).await;
        assert!(tasks.shutdown(CONTROL_TIMEOUT).await);
    }

    // Promise: rollout-lost
    #[tokio::test]
    async fn replaced_proxies_receive_container_updates() {
        let directory = tempfile::tempdir().unwrap();
        let socket = Layout::new(directory.path()).proxy_socket();
        let port = ports::open(0).unwrap();
        let options =
            ProxyOptions { dir: directory.path().to_owned(), http_port: ports::number(&port).unwrap(), https_port: 0 };
        let listener = UnixListener::bind(&socket).unwrap();
        let hand_over = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            frames::write(&mut stream, &Welcome { name: "the first one".into() }).await.unwrap();
            assert!(matches!(frames::read::<ProxyCommand>(&mut stream).await.unwrap(), ProxyCommand::TakeOver));
            ports::hand_over(&stream, std::slice::from_ref(&port)).await.unwrap();
            frames::write(&mut stream, &Config::default()).await.unwrap();
            stream
        };
        let (open, mut first) = tokio::join!(open_proxy(&options), hand_over);
        let open = open.unwrap().expect("it is another one");
        let serving = async move { open.serve(pending()).await.unwrap() };
        let second = Tasks::new().spawn_graceful("the second one", serving);
        let (mut third, _) = super::super::handshake(&socket).await.unwrap();
        take_over(&mut third).await.unwrap();
        // Longer than any stall. If the first proxy did not exit, the second would stay twice as long.
        let limit = TAKEOVER_DRAIN_TIMEOUT / 2;
        // The second proxy is idle, so it would exit before the last update unless it stayed for the first.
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
