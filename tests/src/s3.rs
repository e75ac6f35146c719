//! A real S3 server for backup tests. It runs `rclone serve s3` on a host that is on the test network but outside the
//! swarm.

use crate::programs::{self, BackgroundProcess};
use crate::{Cluster, Outcome, wait};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// The password of the restic repository.
pub const PASSWORD: &str = "test-repository-password";

const ACCESS_KEY: &str = "test-access-key";
const SECRET_KEY: &str = "test-secret-key";
const PORT: u16 = 9000;
const BUCKET: &str = "backups";
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// An S3 server with one empty bucket. Dropping it stops the server and deletes its data.
pub struct S3Server {
    /// The location of a restic repository in the bucket.
    pub repository: String,
    _process: BackgroundProcess,
    dir: tempfile::TempDir,
}

/// Returns the content of a backup secret with the server's credentials and a repository password.
pub fn credentials(password: &str) -> String {
    format!("RESTIC_PASSWORD={password}\nAWS_ACCESS_KEY_ID={ACCESS_KEY}\nAWS_SECRET_ACCESS_KEY={SECRET_KEY}\n")
}

// === impl S3Server ===

impl S3Server {
    /// Starts the server, and waits until it listens.
    pub async fn start(cluster: &Cluster) -> Outcome<Self> {
        // The rclone in Debian is too old to have an S3 server.
        let rclone = programs::from_conda_forge("rclone", "1.73")?.join("rclone");
        let dir = tempfile::tempdir().map_err(|error| error.to_string())?;
        std::fs::create_dir_all(dir.path().join("buckets").join(BUCKET)).map_err(|error| error.to_string())?;
        let address = format!("{}:{PORT}", cluster.external_address());
        let mut command = cluster.network().command(cluster.nodes.len(), &rclone);
        command.args(["serve", "s3", "--config", "", "--addr", &address, "--auth-key"]);
        command.args([&format!("{ACCESS_KEY},{SECRET_KEY}"), "buckets"]);
        let process = BackgroundProcess::start("rclone", dir.path(), &mut command)?;
        wait::until_sync("the S3 server listens", START_TIMEOUT, || {
            let log = process.log_tail();
            if log.contains("Starting s3 server") { Ok(()) } else { Err(log) }
        })
        .await?;
        Ok(Self { repository: format!("s3:http://{address}/{BUCKET}/swarm"), _process: process, dir })
    }

    /// Returns a directory for a test's own files. Dropping the server deletes the directory.
    pub fn scratch_dir(&self) -> &Path {
        self.dir.path()
    }

    /// Returns a command that runs the unmodified `restic` on the repository, from outside the swarm.
    pub fn restic(&self, cluster: &Cluster) -> Command {
        let mut command = cluster.network().command(cluster.nodes.len(), Path::new("restic"));
        command.args(["--no-cache", "--repo", &self.repository]).env("RESTIC_PASSWORD", PASSWORD);
        command.env("AWS_ACCESS_KEY_ID", ACCESS_KEY).env("AWS_SECRET_ACCESS_KEY", SECRET_KEY);
        command
    }
}
