//! The proxy's own process.

use super::wire::{ProxyCommand, ResponseCounts, Welcome};
use super::{POLL_INTERVAL, ports};
use crate::api_listener::{bind_socket, remove_socket};
use crate::data_dir::lock_file;
use crate::error::DaemonError;
use crate::state::Layout;
use crate::tcp_port::TcpPort;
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

/// For connections that are there when another proxy takes over: downloads and WebSockets may go on for long.
const TAKEOVER_DRAIN_TIMEOUT: Duration = Duration::from_secs(600);
/// The same when there is no other.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
/// For another proxy that is being opened.
const LOCK_TIMEOUT: Duration = Duration::from_secs(10);
/// For whoever is just being told something.
const CONTROL_TIMEOUT: Duration = Duration::from_secs(10);

/// How a proxy is kept.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProxyOptions {
    /// Where it is reached by daemons.
    pub dir: PathBuf,
    /// The port for plain HTTP.
    pub http_port: u16,
    /// The port for TLS.
    pub https_port: u16,
}

// === impl ProxyOptions ===

impl ProxyOptions {
    /// What tells a proxy from others: another program's, or one with other ports, gives way to it.
    pub(super) fn name(&self) -> String {
        format!("{} {} {}", ipc::build_id(), self.http_port, self.https_port)
    }
}

/// What a proxy is at the moment.
struct ProxyState {
    proxy: Proxy,
    /// The one for plain HTTP, and the one for TLS.
    ports: parking_lot::Mutex<Vec<TcpPort>>,
    /// What tells it from others.
    name: String,
    /// What it was told last.
    config: Mutex<Config>,
    /// There is something new in that.
    config_changed: Notify,
    /// The one that has taken over. It goes on to say whose containers there are.
    next: parking_lot::Mutex<Option<UnixStream>>,
    /// Daemons that want it there.
    daemon_count: AtomicUsize,
    exit: watch::Sender<Option<ProxyExit>>,
}

/// Why it ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ProxyExit {
    /// No node of this machine takes requests any more.
    Unneeded,
    /// Another one has the ports.
    TakenOver,
}

/// A proxy whose ports are open, and which answers nobody yet.
pub struct BoundProxy {
    /// What tells it from others: whoever has no privileges cannot read its own program's file.
    name: String,
    https_port: u16,
    ports: Vec<TcpListener>,
    control: UnixSocket,
    socket: PathBuf,
    /// The one that has given its ports, and may have something under way for long.
    former: Option<StdUnixStream>,
    config: Config,
}

/// Opens a machine's proxy. One that is there with another program, or other ports, gives its ports to this one; `None` when there is one
/// already that is as it should be.
///
/// # Errors
/// Its ports are not to be had, or daemons could not reach it.
pub async fn open_proxy(options: &ProxyOptions) -> Result<Option<BoundProxy>, DaemonError> {
    let layout = Layout::new(&options.dir);
    let socket = layout.proxy_socket();
    let _lock = acquire_lock(&layout).await?;
    let failed = |source| DaemonError::Socket { path: socket.clone(), source };
    let (before, config, former) = match super::handshake(&socket).await {
        Ok((_, Welcome { name })) if name == options.name() => {
            tracing::info!(socket = %socket.display(), "this program's proxy is there already");
            return Ok(None);
        }
        Ok((mut former, _)) => {
            let (ports, config) = take_over(&mut former).await.map_err(failed)?;
            // It ends, but may still accept connections for a moment, as if the socket were in use.
            remove_socket(&socket);
            (ports, config, Some(former.into_std().map_err(failed)?))
        }
        Err(_) => (Vec::new(), Config::default(), None),
    };
    // For root alone: whoever speaks to it decides where requests go.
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
    /// Answers requests for services' routes until `stop` resolves, or until no daemon of this machine wants it any more. It needs no
    /// privilege but `CAP_NET_ADMIN`.
    ///
    /// # Errors
    /// The system gives no randomness, or no threads.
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
            entry_points.spawn("port of routes", async move { state.proxy.serve(entry_point).await });
        }
        let control = UnixListener::from_std(control).map_err(failed)?;
        daemons.spawn("daemons", Arc::clone(&state).listen(control, daemons.clone()));
        let former = former.map(UnixStream::from_std).transpose().map_err(failed)?;
        let forwarding =
            former.map(|former| others.spawn("the proxy before told", Arc::clone(&state).update_former(former)));
        tracing::info!(https_port, "requests for services' routes are answered");
        let mut exit = state.exit.subscribe();
        let is_taken_over = tokio::select! {
            biased;
            () = stop => false,
            end = exit.wait_for(Option::is_some) => end.is_ok_and(|end| *end == Some(ProxyExit::TakenOver)),
        };
        tracing::info!(is_taken_over, "this proxy ends");
        // Its socket stays, and answers nobody: the next one takes its place.
        entry_points.stop();
        daemons.shutdown(CONTROL_TIMEOUT).await;
        // Whoever comes from now on is the next one's, or refused at once.
        state.ports.lock().clear();
        entry_points.shutdown(CONTROL_TIMEOUT).await;
        others.spawn("the next proxy heard", Arc::clone(&state).follow_next(others.clone()));
        let limit = if is_taken_over { TAKEOVER_DRAIN_TIMEOUT } else { DRAIN_TIMEOUT };
        // The one before hears of the next one through this one alone, which may have nothing else to do.
        let forwarded = timeout(limit, OptionFuture::from(forwarding.filter(|_| is_taken_over)));
        let ((), _elapsed) = tokio::join!(state.proxy.stop(limit), forwarded);
        others.stop();
        Ok(())
    }
}

/// Has proxies open one after the other: the one that is there gives its ports to the first that asks, and the next one finds that one.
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

/// Takes the ports of the one before, and what it knew.
async fn take_over(former: &mut UnixStream) -> io::Result<(Vec<TcpPort>, Config)> {
    frames::write(former, &ProxyCommand::TakeOver).await?;
    let ports = ports::take_over(former).await?;
    Ok((ports, frames::read(former).await?))
}

// === impl ProxyState ===

impl ProxyState {
    /// Answers daemons, and whoever takes over.
    async fn listen(self: Arc<Self>, listener: UnixListener, tasks: Tasks) {
        let mut exit = self.exit.subscribe();
        loop {
            let (stream, _) = tokio::select! {
                biased;
                // Whoever takes over listens in its place.
                _ = exit.wait_for(Option::is_some) => return,
                accepted = accept_with_retry("a daemon's connection", || listener.accept()) => accepted,
            };
            let (state, stops) = (Arc::clone(&self), tasks.clone());
            // What it is telling somebody it tells to the end.
            tasks.spawn_graceful("a daemon followed", async move {
                if let Err(error) = state.handle_connection(stream, stops).await {
                    tracing::debug!(%error, "a daemon is gone");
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
                    // Nothing is told to this one that the next would not hear of.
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

    /// Tells the one before whose containers there are, until it has ended: it cuts off what is under way with others.
    async fn update_former(self: Arc<Self>, mut former: UnixStream) {
        loop {
            tokio::select! {
                biased;
                // It says nothing more: this is its end.
                _ = former.read_u8() => return,
                () = self.config_changed.notified() => {}
            }
            let update = ProxyCommand::Containers(self.config.lock().await.containers.clone());
            if frames::write(&mut former, &update).await.is_err() {
                return;
            }
        }
    }

    /// Hears the same from the one that has taken over.
    async fn follow_next(self: Arc<Self>, stops: Tasks) {
        let next = self.next.lock().take();
        if let Some(next) = next {
            let _ended = self.handle_messages(next, stops).await;
        }
    }
}

/// A daemon that wants the proxy, as long as it is there.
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
        // Longer than any stall. Without the first one's end it would stay for twice as long.
        let limit = TAKEOVER_DRAIN_TIMEOUT / 2;
        // It has nothing under way: if it did not stay for the first one, it would have ended before the last of these.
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
