//! Collects the panics and hangs of the daemon, the data path and the proxy for the node's alert, and kills a data path
//! or proxy process that has stopped responding.
//!
//! Each process writes its last fault to a file, because the fault may end the process, and the daemon may be down.

use crate::daemon::data_dir::lock_file;
use crate::storage::state::Layout;
use rustix::process::{Pid, Signal, kill_process};
use seams::real::SystemClock;
use seams::{Clock as _, Env};
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::time::Duration;
use tokio::io::AsyncReadExt as _;
use tokio::net::UnixStream;
use tokio::sync::watch;
use tokio::time::sleep;

/// The size of the file. It never changes, so that a full disk does not prevent a write.
const FILE_BYTES: usize = 256;
/// How long a fault is reported.
const REPORT_PERIOD: Duration = Duration::from_secs(15 * 60);
/// The interval for reading the files and for probing the processes.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How long a process may take to greet a new connection.
const GREETING_LIMIT: Duration = Duration::from_secs(30);

/// The file for the last fault of the processes that use a directory. It stays open, because the proxy drops the right
/// to open it.
pub struct FaultFile {
    file: Option<File>,
    /// The process as the subject of a sentence.
    process: &'static str,
}

// === impl FaultFile ===

impl FaultFile {
    /// The name of the daemon in messages.
    pub const DAEMON: &str = "the daemon";
    /// The name of the data path in messages.
    pub const DATA_PATH: &str = "the data path process";
    /// The name of the proxy in messages.
    pub const PROXY: &str = "the HTTP proxy";

    /// Opens the file in `dir`. If that fails, faults are only logged.
    pub fn open(dir: &Path, process: &'static str) -> FaultFile {
        let file = lock_file(dir, &Layout::new(dir).last_fault()).ok();
        if let Some(file) = file.as_ref().filter(|file| file.metadata().is_ok_and(|metadata| metadata.len() == 0)) {
            let _disk_is_full = file.write_all_at(&[b' '; FILE_BYTES], 0);
        }
        FaultFile { file, process }
    }

    /// Replaces the last fault. `fault` continues a sentence that starts with the process.
    pub fn record(&self, fault: impl std::fmt::Display) {
        let mut line = format!("{} {} {fault}", SystemClock.unix_now().as_secs(), self.process).into_bytes();
        line.resize(FILE_BYTES, b' ');
        // The caller logs the fault, and may be handling a panic.
        let _not_recorded = self.file.as_ref().map(|file| file.write_all_at(&line, 0));
    }
}

/// Returns the time and the description of the fault in a file, if it is recent.
fn recent_fault(content: &[u8], now: Duration) -> Option<(u64, String)> {
    let line = String::from_utf8_lossy(content.get(..FILE_BYTES)?);
    let (at, description) = line.trim().split_once(' ')?;
    let at: u64 = at.parse().ok()?;
    (at.abs_diff(now.as_secs()) < REPORT_PERIOD.as_secs()).then(|| (at, description.to_owned()))
}

/// Publishes the newest recent fault in these directories.
pub(super) async fn publish_faults(dirs: Vec<PathBuf>, env: Env, published: watch::Sender<Option<String>>) {
    loop {
        let mut newest = None;
        for dir in &dirs {
            let content = env.disk.read(&Layout::new(dir).last_fault()).await.ok().flatten();
            newest = newest.max(content.and_then(|content| recent_fault(&content, env.clock.unix_now())));
        }
        seams::send_if_changed(&published, newest.map(|(_, description)| description));
        sleep(CHECK_INTERVAL).await;
    }
}

/// Kills the process that listens on `socket` whenever it hangs. It is then restarted like one that has crashed.
pub(super) async fn kill_when_hung(socket: PathBuf, faults: FaultFile) {
    loop {
        sleep(CHECK_INTERVAL).await;
        let Some(pid) = hung_listener(&socket).await else { continue };
        let seconds = GREETING_LIMIT.as_secs();
        match kill_process(pid, Signal::KILL) {
            Ok(()) => {
                tracing::error!("killed {}, because it has not responded for {seconds} s", faults.process);
                faults.record(format_args!("restarted after it did not respond for {seconds} s"));
            }
            Err(error) => {
                tracing::error!(%error, "failed to kill {}, which does not respond", faults.process);
                faults.record("does not respond, and cannot be killed");
            }
        }
    }
}

/// Returns the process that listens on `socket`, if it does not greet a connection. The kernel accepts connections for
/// a process that hangs, and resets them when it exits.
async fn hung_listener(socket: &Path) -> Option<Pid> {
    let mut stream = UnixStream::connect(socket).await.ok()?;
    // The ID is 0 for a process in another PID namespace, which `from_raw` rejects.
    let pid = Pid::from_raw(stream.peer_cred().ok()?.pid()?)?;
    seams::timeout_while_running(GREETING_LIMIT, pin!(stream.read_u8())).await.is_none().then_some(pid)
}

#[cfg(test)]
mod tests {
    use super::*;
    use seams::Disk as _;
    use tokio::io::AsyncWriteExt as _;
    use tokio::net::UnixListener;

    // Promise: internal-errors
    #[tokio::test]
    async fn fault_outlives_its_process_and_expires() {
        let dir = tempfile::tempdir().unwrap();
        let read = async |age: Duration| {
            let content = seams::real::FileDisk.read(&Layout::new(dir.path()).last_fault()).await.unwrap().unwrap();
            recent_fault(&content, SystemClock.unix_now() + age).map(|(_, description)| description)
        };
        let file = FaultFile::open(dir.path(), FaultFile::PROXY);
        assert_eq!(read(Duration::ZERO).await, None);
        file.record("é".repeat(FILE_BYTES));
        assert!(read(Duration::ZERO).await.is_some());
        file.record("panicked");
        drop((file, FaultFile::open(dir.path(), FaultFile::DAEMON)));
        assert_eq!(read(Duration::ZERO).await.as_deref(), Some("the HTTP proxy panicked"));
        assert_eq!(read(REPORT_PERIOD).await, None);
    }

    // Promise: internal-errors
    #[tokio::test]
    async fn only_a_silent_listener_is_hung() {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("socket");
        assert_eq!(hung_listener(&socket).await, None);
        let listener = UnixListener::bind(&socket).unwrap();
        let greet = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.write_u8(1).await.unwrap();
            stream
        };
        assert_eq!(tokio::join!(hung_listener(&socket), greet).0, None);
        tokio::time::pause();
        assert_eq!(hung_listener(&socket).await, Some(rustix::process::getpid()));
    }
}
