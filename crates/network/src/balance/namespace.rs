//! Work inside a container's network namespace: `nft` with text on its standard input, and the kernel's list of connections.

use super::{Family, Flow, NftScript, conntrack, netlink};
use crate::namespace::{enter, on_thread, open};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;
use tokio::time::timeout;

/// For a program, or a question to the kernel. Ten thousand services take a second on an idle machine.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(20);

/// Whether packets belong to a connection whatever their place in it.
const TCP_BE_LIBERAL: &str = "/proc/sys/net/netfilter/nf_conntrack_tcp_be_liberal";

/// A network namespace, by the path that an engine or `ip netns` gives it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Namespace(PathBuf);

/// Why a namespace's rules are not what they should be.
#[derive(Debug, thiserror::Error)]
pub enum NamespaceError {
    /// There is none, yet or any more.
    #[error("there is no network namespace at {0}")]
    NotFound(PathBuf),
    /// This process may not enter it.
    #[error("cannot enter the network namespace {path}: {source}")]
    Enter {
        /// Its path.
        path: PathBuf,
        /// The kernel's word.
        source: io::Error,
    },
    /// There is no such program.
    #[error("the program `nft` is not on this node: install the package `nftables`, then restart the daemon")]
    NftMissing,
    /// The kernel was built without it, or does not find the module.
    #[error("this node's kernel has no nf_tables, without which services have no virtual addresses: {0}")]
    NftablesUnsupported(String),
    /// The rules were not taken; nothing has changed.
    #[error("`nft` refuses the rules for {path}: {reason}")]
    RulesRejected {
        /// The namespace's path.
        path: PathBuf,
        /// The first lines of what `nft` says.
        reason: String,
    },
    /// Something took too long.
    #[error("{0} did not finish within {OPERATION_TIMEOUT:?}")]
    TimedOut(&'static str),
    /// Anything else.
    #[error("cannot {what} in {path}: {source}")]
    Failed {
        /// What was tried.
        what: &'static str,
        /// The namespace's path.
        path: PathBuf,
        /// Why not.
        source: io::Error,
    },
}

// === impl Namespace ===

impl Namespace {
    /// The one at a path, such as an engine's `SandboxKey`.
    pub fn at(path: impl Into<PathBuf>) -> Namespace {
        Namespace(path.into())
    }

    /// Its path.
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Whether there can be rules here, without making any.
    pub async fn check(&self) -> Result<(), NamespaceError> {
        self.generation().await?;
        self.nft(&NftScript::new(String::new())).await
    }

    /// Runs a script: all of it, or none.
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
            // Whoever closes its input early has a reason, which it says below.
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

    /// The number of the last change to the rules here, whoever made it.
    pub(super) async fn generation(&self) -> Result<u32, NamespaceError> {
        let found = self.inside(netlink::generation).await?;
        found.map_err(|error| NamespaceError::NftablesUnsupported(error.to_string()))
    }

    /// Whether there is a table of this name.
    pub async fn has_table(&self, family: Family, name: &'static str) -> Result<bool, NamespaceError> {
        let found = self.inside(move || netlink::has_table(family, name)).await?;
        found.map_err(|error| NamespaceError::NftablesUnsupported(error.to_string()))
    }

    /// Has packets that come out of turn belong to their connection. Otherwise they keep the address of the container
    /// that sent them instead of the virtual one, the kernel knows no such connection, and ends it at the other side.
    /// Before Linux 6.1 a copy that comes late is enough.
    #[allow(clippy::disallowed_methods)] // the kernel's own file, in the namespace that the thread is in
    pub(crate) async fn accept_out_of_window(&self) -> Result<(), NamespaceError> {
        let written = self.inside(|| std::fs::write(TCP_BE_LIBERAL, "1")).await?;
        written.map_err(|source| self.failed("have packets accepted that come out of turn", source))
    }

    /// Ends the connections that are not allowed, and says how many.
    pub(super) async fn delete_flows(
        &self,
        is_allowed: impl Fn(&Flow) -> bool + Send + 'static,
    ) -> Result<usize, NamespaceError> {
        let result = self.inside(move || conntrack::delete_matching(|flow| !is_allowed(flow))).await?;
        result.map_err(|source| self.failed("end connections to containers that are gone", source))
    }

    /// Does something in it.
    async fn inside<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Result<T, NamespaceError> {
        let path = self.0.clone();
        let on_thread = on_thread(move || {
            let Some(namespace) = open(&path)? else { return Ok(None) };
            enter(&namespace)?;
            Ok(Some(work()))
        });
        let done = timeout(OPERATION_TIMEOUT, on_thread)
            .await
            .map_err(|_| NamespaceError::TimedOut("work in a network namespace"))?;
        let done = done.map_err(|source| NamespaceError::Enter { path: self.0.clone(), source })?;
        done.ok_or_else(|| NamespaceError::NotFound(self.0.clone()))
    }

    fn failed(&self, what: &'static str, source: io::Error) -> NamespaceError {
        NamespaceError::Failed { what, path: self.0.clone(), source }
    }
}
