//! What the process of the fleet and those of its managers say to each other: a line of JSON each.

use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// Linux counts a process's time so, whatever its own clock does.
const TICKS_PER_SECOND: u64 = 100;

/// What a manager is asked to do.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum FleetRequest {
    /// Make a swarm.
    Init { heartbeat_s: Option<u64> },
    /// Join one.
    Join { addr: String, token: String },
    /// Make so many nodes, spread over so many zones, and a certificate for each.
    Enrol { nodes: usize, zones: usize },
    /// Wait until so many machines are ready.
    AwaitReady { nodes: usize },
    /// Create so many services, and wait until their tasks run. Where they publish a port, every node is told of every task.
    Services { count: u64, replicas: u64, published: bool },
    /// Scale them, and wait until their tasks run.
    Scale { count: u64, replicas: u64 },
    /// Wait until a zone is lost and what ran there runs elsewhere.
    AwaitLoss { zone: usize },
    /// Say how much memory this process has.
    Memory,
    /// Say for how long this process had a processor.
    Cpu,
    /// Say what has happened since the swarm was made that is no part of a calm life.
    Upsets,
}

/// What it says then.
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

/// A machine that was enrolled: what it needs to speak to managers.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct NodeCredentials {
    pub(super) node_id: String,
    pub(super) cert_chain_pem: String,
    pub(super) key_pem: String,
    pub(super) root_pem: String,
    pub(super) zone: usize,
}

/// What this process holds in memory.
#[allow(clippy::disallowed_methods)] // it measures the machine
pub(super) fn resident_bytes() -> Result<u64, String> {
    let status =
        std::fs::read_to_string("/proc/self/status").map_err(|e| format!("cannot read /proc/self/status: {e}"))?;
    let line = status.lines().find_map(|l| l.strip_prefix("VmRSS:")).ok_or("/proc/self/status has no VmRSS")?;
    let kib: u64 = line.trim().trim_end_matches(" kB").parse().map_err(|_| "VmRSS is no number")?;
    Ok(kib * 1024)
}

/// For how long this process had a processor.
#[allow(clippy::disallowed_methods)] // it measures the machine
pub(super) fn cpu_ms() -> Result<u64, String> {
    let stat = std::fs::read_to_string("/proc/self/stat").map_err(|e| format!("cannot read /proc/self/stat: {e}"))?;
    // Behind the program's name, which may have spaces: its state is the third field, its times are the 14th and the 15th.
    let fields = stat.rsplit_once(')').map_or("", |(_, rest)| rest).split_whitespace();
    let ticks: u64 = fields.skip(11).take(2).filter_map(|ticks| ticks.parse::<u64>().ok()).sum();
    Ok(ticks * 1000 / TICKS_PER_SECOND)
}

/// A directory that goes when the fleet does.
pub(super) struct ScratchDir(PathBuf);

// === impl ScratchDir ===

#[allow(clippy::disallowed_methods)] // a fleet is outside any simulated world
impl ScratchDir {
    pub(super) fn new() -> Result<ScratchDir, String> {
        let path = std::env::temp_dir().join(format!("swarmlite-fleet-{}", std::process::id()));
        std::fs::create_dir_all(&path).map_err(|e| format!("cannot make {}: {e}", path.display()))?;
        Ok(ScratchDir(path))
    }

    pub(super) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for ScratchDir {
    #[allow(clippy::disallowed_methods)] // a fleet is outside any simulated world
    fn drop(&mut self) {
        let _ignored = std::fs::remove_dir_all(&self.0);
    }
}

/// Where the manager with this number listens. Addresses of 127.0.0.0/8 that nothing else here uses.
pub(super) fn manager_addr(n: u8) -> String {
    format!("127.200.{}.{n}:2377", std::process::id() % 250)
}
