//! An HTTP client outside the swarm. It sends single requests or a continuous stream of them, and counts the failures.

use crate::Outcome;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
const REQUEST_INTERVAL: Duration = Duration::from_millis(2);
/// The number of failure messages to keep.
const FAILURES_KEPT: usize = 20;

/// Sends requests continuously until it is stopped.
pub struct ExternalClient {
    started: Instant,
    stop: Arc<AtomicBool>,
    thread: JoinHandle<RequestStats>,
}

/// The results of an external client's requests.
#[derive(Debug, Clone, Default)]
pub struct RequestStats {
    /// The number of times that each response body was received.
    pub responses: BTreeMap<String, usize>,
    /// The messages of the first failures.
    pub failures: Vec<String>,
    /// The start time and end time of each failed request, relative to the client's start.
    pub failed_at: Vec<(Duration, Duration)>,
    /// The number of failed requests.
    pub failed: usize,
    /// The highest latency, and the time at which that request was sent. A lost SYN adds 1 s of latency, which is TCP's
    /// initial retransmission timeout.
    pub slowest: (Duration, Duration),
}

// === impl ExternalClient ===

impl ExternalClient {
    /// Starts sending requests to the addresses in turn, from a network namespace.
    pub fn start(namespace: PathBuf, addresses: Vec<SocketAddr>) -> Outcome<Self> {
        Self::start_with_host(namespace, addresses, None)
    }

    /// Like [`ExternalClient::start`], with a custom `Host` header.
    pub fn start_with_host(namespace: PathBuf, addresses: Vec<SocketAddr>, host: Option<String>) -> Outcome<Self> {
        let stop = Arc::new(AtomicBool::new(false));
        let (started, stopped) = (Instant::now(), stop.clone());
        let thread = std::thread::Builder::new().name("visitor".into()).spawn(move || {
            let mut stats = RequestStats::default();
            if let Err(error) = enter_namespace(&namespace) {
                stats.record_failure((Duration::ZERO, Duration::ZERO), error.to_string());
                return stats;
            }
            for address in addresses.iter().cycle() {
                if stopped.load(Ordering::Relaxed) {
                    break;
                }
                let sent_at = started.elapsed();
                let host = host.clone().unwrap_or_else(|| address.to_string());
                match connect(*address).and_then(|stream| get(stream, &host, "/")) {
                    Ok(response) => {
                        stats.slowest = stats.slowest.max((started.elapsed() - sent_at, sent_at));
                        *stats.responses.entry(response).or_default() += 1;
                    }
                    Err(error) => {
                        let failed = started.elapsed();
                        let (after, took) = (sent_at.as_secs_f64(), (failed - sent_at).as_secs_f64());
                        let message = format!("after {after:.3} s, {address}: {error} ({took:.3} s later)");
                        stats.record_failure((sent_at, failed), message);
                    }
                }
                std::thread::sleep(REQUEST_INTERVAL);
            }
            stats
        });
        Ok(Self { started, stop, thread: thread.map_err(|error| error.to_string())? })
    }

    /// Returns the time since the client started.
    pub fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    /// Stops the client and returns its results.
    pub async fn stop(self) -> Outcome<RequestStats> {
        self.stop.store(true, Ordering::Relaxed);
        let joined = tokio::task::spawn_blocking(|| self.thread.join()).await.map_err(|error| error.to_string())?;
        joined.map_err(|_| "the client thread panicked".into())
    }
}

// === impl RequestStats ===

impl RequestStats {
    fn record_failure(&mut self, at: (Duration, Duration), message: String) {
        self.failed += 1;
        self.failed_at.push(at);
        if self.failures.len() < FAILURES_KEPT {
            self.failures.push(message);
        }
    }

    /// Returns the number of successful requests.
    pub fn succeeded(&self) -> usize {
        self.responses.values().sum()
    }

    /// Checks that at least one request was sent and that none failed.
    pub fn check_no_failures(&self, during: &str) -> Outcome<()> {
        if self.failed == 0 && self.succeeded() > 0 {
            return Ok(());
        }
        let (failed, succeeded) = (self.failed, self.succeeded());
        Err(format!("{during}: {failed} requests failed and {succeeded} succeeded:\n{}", self.failures.join("\n")))
    }
}

/// Sends one request from a network namespace, and returns the body.
pub async fn fetch(namespace: PathBuf, address: SocketAddr, path: &str) -> Outcome<String> {
    fetch_with_host(namespace, address, None, path).await
}

/// Like [`fetch`], with a custom `Host` header.
pub async fn fetch_with_host(
    namespace: PathBuf,
    address: SocketAddr,
    host: Option<&str>,
    path: &str,
) -> Outcome<String> {
    let (host, path) = (host.map_or_else(|| address.to_string(), String::from), path.to_owned());
    with_connection(namespace, address, move |stream| get(stream, &host, &path)).await
}

/// Connects from a network namespace, and returns the result of `exchange`, which may block.
pub async fn with_connection(
    namespace: PathBuf,
    address: SocketAddr,
    exchange: impl FnOnce(TcpStream) -> io::Result<String> + Send + 'static,
) -> Outcome<String> {
    // Use a dedicated thread, because the thread stays in the namespace after the request.
    let (sender, receiver) = tokio::sync::oneshot::channel();
    let spawned = std::thread::Builder::new().name("fetch".into()).spawn(move || {
        let response = enter_namespace(&namespace).and_then(|()| connect(address)).and_then(exchange);
        let _ = sender.send(response.map_err(|error| format!("{address}: {error}")));
    });
    spawned.map_err(|error| error.to_string())?;
    receiver.await.map_err(|_| format!("{address}: the client thread panicked"))?
}

/// Returns a command that runs in a network namespace.
pub fn command_in(namespace: &Path, program: &Path) -> Command {
    let mut command = Command::new("nsenter");
    command.arg(format!("--net={}", namespace.display())).arg(program).env_remove("DOCKER_HOST");
    command
}

/// Runs curl in a network namespace, and returns the response.
pub fn curl(namespace: &Path, dir: &Path, args: &[&str]) -> Outcome<String> {
    let mut curl = command_in(namespace, Path::new("curl"));
    curl.args(["--silent", "--show-error", "--fail", "--max-time", "5"]).args(args).current_dir(dir);
    let output = curl.output().map_err(|error| format!("failed to run curl: {error}"))?;
    let to_text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    if output.status.success() { Ok(to_text(&output.stdout)) } else { Err(to_text(&output.stderr)) }
}

pub(crate) fn enter_namespace(namespace: &Path) -> io::Result<()> {
    let namespace = File::open(namespace)?;
    move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?;
    Ok(())
}

fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&address, RESPONSE_TIMEOUT)?;
    stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
    stream.set_write_timeout(Some(RESPONSE_TIMEOUT))?;
    Ok(stream)
}

/// Sends a `GET` request, and returns the body of a 200 response. The error for another response is its head.
pub fn get(mut stream: impl Read + Write, host: &str, path: &str) -> io::Result<String> {
    write!(stream, "GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n")?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    let (head, body) = response.split_once("\r\n\r\n").ok_or(io::ErrorKind::UnexpectedEof)?;
    if head.starts_with("HTTP/1.1 200 ") { Ok(body.trim().to_owned()) } else { Err(io::Error::other(head.to_owned())) }
}
