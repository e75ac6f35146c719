//! The main loop of the proxy process. It serves the routes, and accepts commands from daemons on a control socket.
//!
//! In a takeover, a new proxy process receives the listening sockets of the old process. The old process then drains
//! its connections and exits.

use super::ports;
use super::wire::{ProxyCommand, ResponseCounts, Welcome};
use crate::{Config, EntryPoint, Proxy};
use futures::future::{BoxFuture, OptionFuture};
use network::linux::IngressNet;
use network::{TcpPort, frames};
use seams::{Tasks, ThreadPerCore, accept_with_retry};
use std::io;
use std::net::TcpListener;
use std::os::unix::net::{UnixListener as UnixSocket, UnixStream as StdUnixStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::io::AsyncReadExt as _;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{Mutex, Notify, watch};
use tokio::time::{sleep, timeout};

/// How long existing connections may continue after another proxy takes over. Downloads and WebSockets can be
/// long-lived.
pub const TAKEOVER_DRAIN_TIMEOUT: Duration = Duration::from_secs(600);
/// How long existing connections may continue if no proxy takes over.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for exchanging a message on the control socket, including at shutdown.
pub const CONTROL_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval between traffic samples. A sample is sent early when requests start waiting for a task of a service.
/// Samples are always at least `MIN_SAMPLE_INTERVAL` apart.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
const MIN_SAMPLE_INTERVAL: Duration = Duration::from_millis(20);

/// The sockets and the initial configuration of a proxy process. The sockets are not yet registered with a Tokio
/// runtime.
pub struct ProxyProcess {
    /// Identifies the proxy's build and ports. It is computed before privileges are dropped, while the process can
    /// still read its own executable.
    pub name: String,
    /// The port to which plain HTTP is redirected.
    pub https_port: u16,
    /// The HTTP port and the TLS port.
    pub ports: Vec<TcpListener>,
    /// The socket that daemons connect to.
    pub control: UnixSocket,
    /// The connection to the previous proxy, which handed over its ports and may still have long-running requests.
    pub former: Option<StdUnixStream>,
    /// The configuration to use until a daemon sends one.
    pub config: Config,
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
    /// The connection to the proxy that took over. That proxy keeps sending the set of live containers to this one.
    next: parking_lot::Mutex<Option<UnixStream>>,
    /// The number of daemons that need this proxy.
    daemon_count: AtomicUsize,
    /// Locked by the daemon connection that receives the traffic samples. If several daemons share this proxy, only one
    /// of them reports its traffic.
    reporter: Mutex<()>,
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

// === impl ProxyProcess ===

impl ProxyProcess {
    /// Serves HTTP routes until `stop` resolves, or until no daemon on this host needs the proxy. The only privilege
    /// required is `CAP_NET_ADMIN`.
    ///
    /// # Errors
    /// Fails if the system cannot provide randomness or threads.
    #[inline(never)]
    pub fn serve(self, stop: BoxFuture<'static, ()>) -> BoxFuture<'static, io::Result<()>> {
        // An async function is compiled in the crate that polls it, so boxing here keeps the request path in this
        // crate, where the compiler can inline the functions that it calls.
        Box::pin(async move {
            let ProxyProcess { name, https_port, ports, control, former, config } = self;
            let env = seams::real::env();
            let (net, threads) = (Arc::new(IngressNet), ThreadPerCore::start("proxy")?);
            let proxy = Proxy::new(net, https_port, threads, env.clock, &*env.rand)?;
            proxy.configure(config.clone());
            let ports: io::Result<Vec<TcpPort>> = ports.into_iter().map(|port| ports::from_fd(port.into())).collect();
            let (config, daemon_count, exit) = (Mutex::new(config), AtomicUsize::new(0), watch::Sender::new(None));
            let ports = parking_lot::Mutex::new(ports?);
            let (config_changed, next) = (Notify::new(), parking_lot::Mutex::default());
            let reporter = Mutex::new(());
            let state =
                Arc::new(ProxyState { proxy, ports, name, config, config_changed, next, daemon_count, reporter, exit });
            let (entry_points, daemons, others) = (Tasks::new(), Tasks::new(), Tasks::new());
            for (port, with_tls) in state.ports.lock().iter().zip([false, true]) {
                let number = ports::number(port)?;
                let (state, entry_point) =
                    (Arc::clone(&state), EntryPoint { listener: Box::new(port.clone()), port: number, with_tls });
                entry_points.spawn("route port", async move { state.proxy.serve(entry_point).await });
            }
            let control = UnixListener::from_std(control)?;
            daemons.spawn("daemons", Arc::clone(&state).listen(control, daemons.clone()));
            let former = former.map(UnixStream::from_std).transpose()?;
            let forwarding =
                former.map(|former| others.spawn("update previous proxy", Arc::clone(&state).update_former(former)));
            tracing::info!(https_port, "the proxy is serving HTTP routes");
            let mut exit = state.exit.subscribe();
            let is_taken_over = tokio::select! {
                biased;
                () = stop => false,
                end = exit.wait_for(Option::is_some) => end.is_ok_and(|end| *end == Some(ProxyExit::TakenOver)),
            };
            let cause = if is_taken_over {
                "a new proxy process has taken over"
            } else {
                "it is no longer needed or was asked to stop"
            };
            tracing::info!(is_taken_over, "the HTTP proxy is stopping: {cause}");
            // The control socket's file stays until the next proxy replaces it.
            entry_points.stop();
            daemons.shutdown(CONTROL_TIMEOUT).await;
            // From now on, new connections go to the next proxy or are refused immediately.
            state.ports.lock().clear();
            entry_points.shutdown(CONTROL_TIMEOUT).await;
            others.spawn("follow next proxy", Arc::clone(&state).follow_next(others.clone()));
            let limit = if is_taken_over { TAKEOVER_DRAIN_TIMEOUT } else { DRAIN_TIMEOUT };
            // The previous proxy, which this process replaced, may still be draining. After a takeover, this process
            // relays container updates from the next proxy to the previous proxy. So wait for the previous proxy to
            // exit, even if this process has no connections left.
            let forwarded = timeout(limit, OptionFuture::from(forwarding.filter(|_| is_taken_over)));
            let ((), _elapsed) = tokio::join!(state.proxy.stop(limit), forwarded);
            others.stop();
            Ok(())
        })
    }
}

/// Receives the previous proxy's ports and configuration.
///
/// # Errors
/// Fails if the previous proxy disconnects.
pub async fn take_over(former: &mut UnixStream) -> io::Result<(Vec<TcpPort>, Config)> {
    frames::write(former, &ProxyCommand::TakeOver).await?;
    let ports = ports::take_over(former).await?;
    Ok((ports, frames::read(former).await?))
}

// === impl ProxyState ===

impl ProxyState {
    /// Accepts control connections from daemons, and from a new proxy that wants to take over.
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
            // Use `spawn_graceful`, so that shutdown does not cancel the task in the middle of writing a message.
            tasks.spawn_graceful("daemon connection", async move {
                if let Err(error) = state.handle_connection(stream, stops).await {
                    tracing::debug!(%error, "a control connection to the HTTP proxy failed");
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
                ProxyCommand::NextTraffic => return self.send_traffic(stream, stops).await,
                ProxyCommand::ReadAccessLog(query) => {
                    frames::write(&mut stream, &self.proxy.read_access_log(&query)).await?;
                }
                ProxyCommand::TakeOver => {
                    // Hold the configuration lock during the handover. Otherwise this proxy could accept an update that
                    // the new proxy would miss.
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

    /// Sends traffic samples to a daemon. Another daemon takes over if this one disconnects or stops requesting them.
    async fn send_traffic(&self, mut stream: UnixStream, stops: Tasks) -> io::Result<()> {
        // The daemon sends nothing while it waits for a sample, so a completed read means that it has disconnected.
        let _reporter = tokio::select! {
            biased;
            _ = stream.read_u8() => return Ok(()),
            () = stops.stopped() => return Ok(()),
            reporter = self.reporter.lock() => reporter,
        };
        let (mut was_idle, mut is_last) = (true, false);
        while !is_last {
            sleep(MIN_SAMPLE_INTERVAL).await;
            is_last = tokio::select! {
                biased;
                _ = stream.read_u8() => return Ok(()),
                () = stops.stopped() => true,
                _ = timeout(SAMPLE_INTERVAL - MIN_SAMPLE_INTERVAL, self.proxy.request_waiting()) => false,
            };
            let sample = self.proxy.take_traffic();
            // Send the first empty sample, which tells the daemon that traffic has ended, but skip further empty ones.
            if std::mem::replace(&mut was_idle, sample.services.is_empty()) && was_idle {
                continue;
            }
            timeout(CONTROL_TIMEOUT, frames::write(&mut stream, &sample)).await??;
            if !is_last {
                timeout(CONTROL_TIMEOUT, frames::read::<ProxyCommand>(&mut stream)).await??;
            }
        }
        Ok(())
    }

    /// Keeps sending the set of live containers to the previous proxy while it drains. That proxy uses the set to abort
    /// requests to containers that are gone.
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

    /// Applies the live-container updates that the next proxy sends with `update_former`.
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
