//! The protocol between the fleet benchmark and its child processes: one JSON value per line.

use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// The unit of CPU times in `/proc` (`USER_HZ`), which is independent of the kernel's tick rate.
const TICKS_PER_SECOND: u64 = 100;

/// A request to a manager process.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum FleetRequest {
    /// Initialize a swarm.
    Init { heartbeat_s: Option<u64> },
    /// Join the swarm.
    Join { addr: String, token: String },
    /// Create `nodes` nodes with certificates, spread over `zones` zones.
    Enrol { nodes: usize, zones: usize },
    /// Wait until this many workers are ready.
    AwaitReady { nodes: usize },
    /// Create services and wait until their tasks run. With `published`, each service publishes a port. Its tasks then
    /// join the ingress network, so every node is notified of them.
    Services { count: u64, replicas: u64, published: bool },
    /// Scale the services and wait until their tasks run.
    Scale { count: u64, replicas: u64 },
    /// Wait until the zone has failed and its tasks run on other nodes.
    AwaitLoss { zone: usize },
    /// Report the memory usage of this process.
    Memory,
    /// Report the CPU time of this process.
    Cpu,
    /// Report the leader changes and the nodes marked down since the swarm was initialized.
    Upsets,
}

/// The response to a request.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum FleetResponse {
    Done,
    Token { token: String },
    Enrolled { file: PathBuf },
    Placed { assigned_ms: u64, running_ms: u64 },
    Replanned { lost_tasks: u64, detected_ms: u64, replanned_ms: u64, running_ms: u64 },
    Memory { bytes: u64 },
    Cpu { ms: u64 },
    Upsets { other_leaders: u64, put_down: usize },
    Failed { why: String },
}

/// The credentials with which an enrolled node connects to the managers.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct NodeCredentials {
    pub(super) node_id: String,
    pub(super) cert_chain_pem: String,
    pub(super) key_pem: String,
    pub(super) root_pem: String,
    pub(super) zone: usize,
}

/// Returns the resident set size of this process.
#[allow(clippy::disallowed_methods)] // reads the host's /proc
pub(super) fn resident_bytes() -> Result<u64, String> {
    let status =
        std::fs::read_to_string("/proc/self/status").map_err(|e| format!("failed to read /proc/self/status: {e}"))?;
    let line = status.lines().find_map(|l| l.strip_prefix("VmRSS:")).ok_or("/proc/self/status has no VmRSS")?;
    let kib: u64 = line.trim().trim_end_matches(" kB").parse().map_err(|_| "VmRSS is not a number")?;
    Ok(kib * 1024)
}

/// Returns the CPU time that this process has used.
#[allow(clippy::disallowed_methods)] // reads the host's /proc
pub(super) fn cpu_ms() -> Result<u64, String> {
    let stat =
        std::fs::read_to_string("/proc/self/stat").map_err(|e| format!("failed to read /proc/self/stat: {e}"))?;
    // Skip the command name, which may contain spaces. The rest starts at field 3, so skip 11 more fields to reach
    // `utime` (14) and `stime` (15).
    let fields = stat.rsplit_once(')').map_or("", |(_, rest)| rest).split_whitespace();
    let ticks: u64 = fields.skip(11).take(2).filter_map(|ticks| ticks.parse::<u64>().ok()).sum();
    Ok(ticks * 1000 / TICKS_PER_SECOND)
}

/// A temporary directory that is removed on drop.
pub(super) struct ScratchDir(PathBuf);

// === impl ScratchDir ===

#[allow(clippy::disallowed_methods)] // the fleet does not run in a simulation
impl ScratchDir {
    pub(super) fn new() -> Result<ScratchDir, String> {
        let path = std::env::temp_dir().join(format!("swarmlite-fleet-{}", std::process::id()));
        std::fs::create_dir_all(&path).map_err(|e| format!("failed to create {}: {e}", path.display()))?;
        Ok(ScratchDir(path))
    }

    pub(super) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for ScratchDir {
    #[allow(clippy::disallowed_methods)] // the fleet does not run in a simulation
    fn drop(&mut self) {
        let _ignored = std::fs::remove_dir_all(&self.0);
    }
}

/// Returns the listen address of manager `n`, in a part of 127.0.0.0/8 that no other test uses.
pub(super) fn manager_addr(n: u8) -> String {
    format!("127.200.{}.{n}:2377", std::process::id() % 250)
}
