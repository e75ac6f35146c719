//! Restarts the daemon, the data path or the proxy after a panic or a hang that [`seams::supervise`] reports as fatal.
//!
//! A restart is as abrupt as a crash, because the state of the process can no longer be trusted.

use node::FaultFile;
use seams::Fault;
use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::time::Duration;

/// A process runs at least this long. If it fails at every start, it still has time to raise its alert, and to accept
/// a command that removes the cause.
const MIN_UPTIME: Duration = Duration::from_secs(10);
/// The time for unwinding and for logging the fault.
const LOG_TIME: Duration = Duration::from_millis(200);
/// The exit code of a Rust program that panics.
const EXIT_FAULT: i32 = 101;

static HAS_FAULTED: AtomicBool = AtomicBool::new(false);
static IS_STOPPING: AtomicBool = AtomicBool::new(false);

/// How a process restarts.
pub(crate) enum Restart {
    /// It exits, and systemd or the daemon starts it again.
    Exit,
    /// It executes this binary with its own arguments, and keeps its process ID.
    Execute(PathBuf),
}

/// Supervises this process from now on.
#[allow(clippy::disallowed_methods)] // a restart must not depend on a runtime, which may hang
pub(crate) fn start(file: FaultFile, restart: Restart) -> io::Result<()> {
    let (sender, fatal) = mpsc::sync_channel(1);
    std::thread::Builder::new().name("restart".into()).spawn(move || {
        std::thread::sleep(MIN_UPTIME);
        if fatal.recv().is_ok() {
            std::thread::sleep(LOG_TIME);
            restart.run();
        }
    })?;
    seams::supervise(move |fault: Fault| {
        HAS_FAULTED.store(true, Ordering::Relaxed);
        // Ask for the restart first, because the disk or the log may be what hangs.
        let is_first = fault.is_fatal() && sender.try_send(()).is_ok();
        file.record(&fault);
        if is_first {
            tracing::error!("this process is being {fault}; this stops no container; please report this bug");
        }
    })
}

/// Notes that the process was asked to stop, so that a fault does not start it again.
pub(crate) fn set_stopping() {
    IS_STOPPING.store(true, Ordering::Relaxed);
}

/// Returns whether this process has had a panic or a hang, and was not asked to stop.
pub(crate) fn has_faulted() -> bool {
    HAS_FAULTED.load(Ordering::Relaxed) && !IS_STOPPING.load(Ordering::Relaxed)
}

// === impl Restart ===

impl Restart {
    /// Leaves the restart of the daemon to systemd, if that has started it. Call this before taking systemd's sockets.
    pub(crate) fn of_daemon() -> Restart {
        let has_systemd = ["NOTIFY_SOCKET", "LISTEN_FDS"].into_iter().any(|name| std::env::var_os(name).is_some());
        std::env::current_exe().ok().filter(|_| !has_systemd).map_or(Restart::Exit, Restart::Execute)
    }

    fn run(self) -> ! {
        if let Restart::Execute(binary) = self
            && !IS_STOPPING.load(Ordering::Relaxed)
        {
            let mut args = std::env::args_os();
            let error = Command::new(binary).arg0(args.next().unwrap_or_default()).args(args).exec();
            tracing::error!(%error, "failed to restart the daemon; start it again");
        }
        std::process::exit(EXIT_FAULT)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use seams::{Disk as _, Tasks};

    const ENV_DIR: &str = "SWARMLITE_TEST_SUPERVISED_DIR";

    /// Runs itself as a supervised process, which panics in its first life and ends normally in its second.
    // Promise: internal-errors
    #[tokio::test]
    async fn process_without_systemd_restarts_itself_after_a_panic() {
        let Some(dir) = std::env::var_os(ENV_DIR).map(PathBuf::from) else {
            let dir = tempfile::tempdir().unwrap();
            let mut test = tokio::process::Command::new(std::env::current_exe().unwrap());
            test.arg("process_without_systemd_restarts_itself_after_a_panic").env(ENV_DIR, dir.path());
            test.env_remove("NOTIFY_SOCKET").env_remove("LISTEN_FDS").kill_on_drop(true);
            let output = tokio::time::timeout(10 * MIN_UPTIME, test.output()).await.unwrap().unwrap();
            let starts = String::from_utf8_lossy(&output.stdout).matches("running 1 test").count();
            return assert!(output.status.success() && starts == 2, "{output:?}");
        };
        if let Some(fault) = seams::real::FileDisk.read(&dir.join("last-fault")).await.unwrap() {
            return assert!(String::from_utf8_lossy(&fault).contains("the daemon restarted after a panic in `loop`"));
        }
        start(FaultFile::open(&dir, FaultFile::DAEMON), Restart::of_daemon()).unwrap();
        Tasks::new().spawn("loop", async { panic!("on purpose") });
        std::future::pending::<()>().await;
    }
}
