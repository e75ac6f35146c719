//! Runs `nft` and conntrack operations inside a network namespace.

use super::{Family, Flow, NftScript, conntrack, netlink};
use crate::namespace::{enter, on_thread, open};
use rustix::io::Errno;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;
use tokio::time::timeout;

/// The timeout for `nft` or a netlink request. Loading the rules for 10,000 services takes a second on an idle host.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(20);

/// The sysctl that makes conntrack accept out-of-window TCP packets.
const TCP_BE_LIBERAL: &str = "/proc/sys/net/netfilter/nf_conntrack_tcp_be_liberal";

/// A network namespace, identified by the path that the engine or `ip netns` gives it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Namespace(PathBuf);

/// An error from changing a namespace's rules.
#[derive(Debug, thiserror::Error)]
pub enum NamespaceError {
    /// The namespace does not exist yet, or no longer exists.
    #[error("network namespace {0} does not exist")]
    NotFound(PathBuf),
    /// This process cannot enter the namespace.
    #[error("cannot enter the network namespace {path}: {source}")]
    Enter {
        /// The namespace's path.
        path: PathBuf,
        /// The kernel's error.
        source: io::Error,
    },
    /// `nft` is not installed.
    #[error("`nft` is not installed on this node: install the `nftables` package")]
    NftMissing,
    /// The kernel lacks nf_tables or one of its features, or cannot load the module.
    #[error("this node's kernel lacks nf_tables or a required nftables feature: {0}")]
    NftablesUnsupported(String),
    /// `nft` rejected the rules, and nothing has changed.
    #[error("`nft` rejected Swarmlite's firewall rules for {}: {reason}", describe_namespace(.path))]
    RulesRejected {
        /// The namespace's path.
        path: PathBuf,
        /// The first lines of its error output.
        reason: String,
    },
    /// An operation timed out.
    #[error("{0} did not finish within {OPERATION_TIMEOUT:?}")]
    TimedOut(&'static str),
    /// Another operation failed.
    #[error("cannot {what} in {}: {source}", describe_namespace(.path))]
    Failed {
        /// The operation.
        what: &'static str,
        /// The namespace's path.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
}

fn describe_namespace(path: &Path) -> String {
    if path.starts_with("/proc/thread-self") {
        "the host's network namespace".to_owned()
    } else {
        format!("the network namespace {}", path.display())
    }
}

// === impl Namespace ===

impl Namespace {
    /// Refers to the namespace at `path`, such as an engine's `SandboxKey`.
    pub fn at(path: impl Into<PathBuf>) -> Namespace {
        Namespace(path.into())
    }

    /// Returns the namespace's path.
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Checks that nftables works in the namespace, without changing any rules.
    pub async fn check(&self) -> Result<(), NamespaceError> {
        self.generation().await?;
        self.nft(&NftScript::new(String::new())).await
    }

    /// Runs a script as one transaction.
    pub async fn nft(&self, script: &NftScript) -> Result<(), NamespaceError> {
        let start = || {
            let mut nft = Command::new("nft");
            nft.args(["-f", "-"]).env("LC_ALL", "C").kill_on_drop(true);
            nft.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn()
        };
        let mut nft = self.inside(start).await?.map_err(|source| match source.kind() {
            io::ErrorKind::NotFound => NamespaceError::NftMissing,
            _ => self.failed("start `nft`", source),
        })?;
        let stdin = nft.stdin.take();
        let write = async {
            // If `nft` closes its input early, its exit status and stderr give the reason.
            if let Some(mut stdin) = stdin {
                let _ = stdin.write_all(script.as_str().as_bytes()).await;
            }
        };
        let result = async { tokio::join!(write, nft.wait_with_output()).1 };
        let result = timeout(OPERATION_TIMEOUT, result).await.map_err(|_| NamespaceError::TimedOut("`nft`"))?;
        let result = result.map_err(|source| self.failed("run `nft`", source))?;
        if result.status.success() {
            return Ok(());
        }
        let stderr = String::from_utf8_lossy(&result.stderr);
        let reason = stderr.lines().take(3).collect::<Vec<_>>().join("; ");
        if ["Protocol not supported", "Operation not supported"].iter().any(|sign| reason.contains(sign)) {
            return Err(NamespaceError::NftablesUnsupported(reason));
        }
        Err(NamespaceError::RulesRejected { path: self.0.clone(), reason })
    }

    /// Returns the nftables generation, which increases with every change by any process.
    pub(super) async fn generation(&self) -> Result<u32, NamespaceError> {
        let found = self.inside(netlink::generation).await?;
        found.map_err(|error| self.query_failed(error))
    }

    /// Returns true if a table with this name exists.
    pub async fn has_table(&self, family: Family, name: &'static str) -> Result<bool, NamespaceError> {
        let found = self.inside(move || netlink::has_table(family, name)).await?;
        found.map_err(|error| self.query_failed(error))
    }

    /// Makes conntrack accept packets that are outside the TCP window. By default, NAT is not applied to such a packet.
    /// A reply then arrives from the backend's address instead of the service's virtual IP, and the client's kernel
    /// resets the connection. Before Linux 6.1, a late duplicate packet is enough to cause this.
    #[allow(clippy::disallowed_methods)] // writes a sysctl of the namespace that this thread has entered
    pub(crate) async fn accept_out_of_window(&self) -> Result<(), NamespaceError> {
        let written = self.inside(|| std::fs::write(TCP_BE_LIBERAL, "1")).await?;
        written.map_err(|source| self.failed("enable nf_conntrack_tcp_be_liberal", source))
    }

    /// Deletes the flows that are not allowed, and returns their number.
    pub(super) async fn delete_flows(
        &self,
        is_allowed: impl Fn(&Flow) -> bool + Send + 'static,
    ) -> Result<usize, NamespaceError> {
        let result = self.inside(move || conntrack::delete_matching(|flow| !is_allowed(flow))).await?;
        result.map_err(|source| self.failed("delete stale connection tracking (conntrack) entries", source))
    }

    /// Runs `work` on a thread inside the namespace.
    async fn inside<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Result<T, NamespaceError> {
        let path = self.0.clone();
        let on_thread = on_thread(move || {
            let Some(namespace) = open(&path)? else { return Ok(None) };
            enter(&namespace)?;
            Ok(Some(work()))
        });
        let done = timeout(OPERATION_TIMEOUT, on_thread)
            .await
            .map_err(|_| NamespaceError::TimedOut("a request to the kernel's firewall (nftables or conntrack)"))?;
        let done = done.map_err(|source| NamespaceError::Enter { path: self.0.clone(), source })?;
        done.ok_or_else(|| NamespaceError::NotFound(self.0.clone()))
    }

    /// Describes a failed nftables query. A kernel that has nfnetlink but not nf_tables responds with `EINVAL`.
    fn query_failed(&self, error: io::Error) -> NamespaceError {
        let unsupported = [Errno::PROTONOSUPPORT, Errno::OPNOTSUPP, Errno::INVAL];
        if unsupported.iter().any(|errno| error.raw_os_error() == Some(errno.raw_os_error())) {
            return NamespaceError::NftablesUnsupported(error.to_string());
        }
        self.failed("query nftables", error)
    }

    fn failed(&self, what: &'static str, source: io::Error) -> NamespaceError {
        NamespaceError::Failed { what, path: self.0.clone(), source }
    }
}
