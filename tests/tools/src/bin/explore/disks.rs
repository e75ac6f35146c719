//! Restores and clones the disk with a node's data directory. The engine counts as having another disk, except in
//! `accidents`, which knows whether Swarmlite can detect the older volume.

use crate::finding::{Checked, fail_finally};
use crate::shell::check_text;
use rustix::process::Signal;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use swarmlite_tests::cluster::READY_TIMEOUT;
use swarmlite_tests::private_engine::PrivateEngine;
use swarmlite_tests::{Cluster, Node, Outcome, image, node, programs, wait};
use tempfile::TempDir;

pub(crate) struct Disks {
    /// By node ID.
    snapshots: BTreeMap<String, HostSnapshot>,
    /// Additional arguments for the `dockerd` of a clone.
    engine_args: Vec<String>,
}

/// Directories of one host, each with a copy from the same moment.
pub(crate) struct HostSnapshot(Vec<(PathBuf, TempDir)>);

// === impl Disks ===

impl Disks {
    pub(crate) fn new(engine_args: &[String]) -> Self {
        Self { snapshots: BTreeMap::new(), engine_args: engine_args.to_vec() }
    }

    pub(crate) fn take_snapshots(&mut self, cluster: &Cluster) -> Outcome<()> {
        for node in &cluster.nodes {
            self.snapshots.insert(node.id.clone(), HostSnapshot::take(node, vec![node.data_dir()])?);
        }
        Ok(())
    }

    pub(crate) fn has_snapshot(&self, node: &Node) -> bool {
        self.snapshots.contains_key(&node.id)
    }

    pub(crate) fn discard_snapshots(&mut self) {
        self.snapshots.clear();
    }

    /// Cuts a host's power, and boots it from its snapshot.
    pub(crate) async fn restore(&mut self, cluster: &mut Cluster, index: usize) -> Outcome<()> {
        let node = &cluster.nodes[index];
        let snapshot = self.snapshots.remove(&node.id).ok_or(format!("{} has no snapshot", node.name()))?;
        snapshot.restore(cluster, index).await
    }

    /// Boots a copy of a running node on the spare host, and switches it off once it has recognized its original.
    pub(crate) async fn run_clone(&self, cluster: &Cluster, original: &Node) -> Checked {
        let (dir, host) = (new_dir()?, cluster.nodes.len() + 1);
        let mut engine = PrivateEngine::new(host, dir.path().join("e")).with_args(&self.engine_args);
        engine.up(cluster.network()).await?;
        image::import_app(&engine.api()).await?;
        let mut clone =
            Node::new(original.index, original.manager, cluster.network().address(host), dir.path().join("n"))?;
        while_paused(original, || copy(&original.data_dir(), &clone.data_dir()))?;
        clone.start(engine.command(&node::binary())?, &["--docker-host".into(), engine.address()])?;
        let is_marked = || if clone.data_dir().join("clone-of").exists() { Ok(()) } else { Err(clone.log_tail(15)) };
        let recognized = wait::until_sync("the clone gives way to its original", READY_TIMEOUT, is_marked).await;
        engine.kill();
        let log = clone.log();
        // Dropping a node with a panic in its log would end the whole job.
        let _ = std::fs::remove_file(clone.log_path());
        check_text("the clone", &log)?;
        recognized.or_else(|message| fail_finally("hosts/clone", message))
    }
}

// === impl HostSnapshot ===

impl HostSnapshot {
    pub(crate) fn take(node: &Node, dirs: Vec<PathBuf>) -> Outcome<Self> {
        let save = |dir: PathBuf| new_dir().and_then(|saved| copy(&dir, saved.path()).map(|()| (dir, saved)));
        while_paused(node, || dirs.into_iter().map(save).collect()).map(Self)
    }

    /// Cuts the host's power, and boots it with the earlier directories.
    pub(crate) async fn restore(self, cluster: &mut Cluster, index: usize) -> Outcome<()> {
        cluster.cut_power(index);
        let node = &mut cluster.nodes[index];
        let is_off = || if node.is_running() { Err("its daemon still runs".into()) } else { Ok(()) };
        wait::until_sync("the host is off", READY_TIMEOUT, is_off).await?;
        for (dir, saved) in &self.0 {
            // The directory itself may be a mount point.
            programs::run(Command::new("find").arg(dir).args(["-mindepth", "1", "-delete"]))?;
            copy(saved.path(), dir)?;
        }
        cluster.boot(index).await
    }
}

fn new_dir() -> Outcome<TempDir> {
    tempfile::tempdir().map_err(|error| format!("failed to create a temporary directory: {error}"))
}

/// Pauses the daemon during the copy, so that all files are from one moment.
fn while_paused<T>(node: &Node, copy: impl FnOnce() -> Outcome<T>) -> Outcome<T> {
    node.signal(Signal::STOP)?;
    let copied = copy();
    node.signal(Signal::CONT).and(copied)
}

fn copy(source: &Path, target: &Path) -> Outcome<()> {
    programs::run(Command::new("cp").arg("-aT").arg(source).arg(target))
}
