//! Records a data directory's runs, and how far each got. This tells a copy of a machine's last state from a copy of a
//! machine that ran on. The file is not encrypted, because it holds only random numbers, counters and addresses.

use crate::storage::state::Layout;
use model::DaemonRun;
use seams::Disk;
use std::io;

/// Reads the runs. Without a usable file, only the addresses decide between copies.
pub(crate) async fn load(layout: &Layout, disk: &dyn Disk) -> Vec<DaemonRun> {
    let bytes = disk.read(&layout.runs()).await.ok().flatten();
    bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default()
}

pub(crate) async fn save(layout: &Layout, disk: &dyn Disk, runs: &[DaemonRun]) -> io::Result<()> {
    disk.write_atomic(&layout.runs(), serde_json::to_vec(runs)?.into(), 0o600).await
}
