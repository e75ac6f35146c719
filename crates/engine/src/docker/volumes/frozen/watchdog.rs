//! A process that thaws paused containers if the daemon does not, because it has ended, hangs or has lost the engine.
#![allow(clippy::disallowed_methods)] // this crate is the I/O boundary to the engine

use crate::docker::kernel_counters::cgroup_dir;
use rustix::process::{Pid, Signal};
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;
use std::{fs, io};
use tokio::process::{Child, Command};

/// The watchdog. Its arguments are the time limit in seconds, a list of container IDs, and the files of their freezers.
/// Its output is a connection to the engine, so that it needs no client program.
///
/// It waits for the time limit or the end of its input. It then thaws the freezers, and asks the engine to unpause the
/// containers that have none. It does so three times, because a freeze may still be in flight.
const SCRIPT: &str = r#"
trap '' HUP INT PIPE TERM
exec 3<&0
sleep "$1" &
timer=$!
(read -r line <&3; kill -s KILL "$timer") &
wait "$timer"
ids=$2
shift 2
for round in 1 2 3; do
    for file; do
        case $file in *.state) echo THAWED ;; *) echo 0 ;; esac >"$file"
    done
    for id in $ids; do
        printf 'POST /containers/%s/unpause HTTP/1.1\r\nHost: docker\r\nContent-Length: 0\r\n\r\n' "$id"
    done
    [ "$round" = 3 ] || sleep 0.2
done
kill -s KILL 0
"#;

/// A running watchdog. Dropping it thaws the containers.
pub(super) struct Watchdog(Child);

/// The kernel's file that freezes the processes of a container.
#[derive(Debug, Clone)]
pub(super) struct Freezer {
    file: PathBuf,
    /// The file's content while they run.
    thawed: &'static str,
    frozen: &'static str,
}

// === impl Watchdog ===

impl Watchdog {
    /// Starts a watchdog. `socket` is the engine's, and `limit` is rounded down to whole seconds.
    pub(super) async fn start(
        socket: &str,
        limit: Duration,
        ids: &[&str],
        freezers: &[&Freezer],
    ) -> io::Result<Watchdog> {
        let engine = tokio::net::UnixStream::connect(socket).await?.into_std()?;
        engine.set_nonblocking(false)?;
        let mut command = Command::new("sh");
        command.args(["-c", SCRIPT, "swarmlite-thaw", &limit.as_secs().to_string(), &ids.join(" ")]);
        command.args(freezers.iter().map(|freezer| &freezer.file));
        command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path))).current_dir("/");
        command.stdin(Stdio::piped()).stdout(OwnedFd::from(engine)).stderr(Stdio::null());
        command.process_group(0).spawn().map(Watchdog)
    }

    /// Ends the watchdog without a thaw.
    pub(super) fn dismiss(self) {
        if let Some(group) = self.0.id().and_then(|id| Pid::from_raw(i32::try_from(id).ok()?)) {
            let _ = rustix::process::kill_process_group(group, Signal::KILL);
        }
    }
}

// === impl Freezer ===

impl Freezer {
    /// Returns the freezer of a container with this main process, if this process can use it.
    pub(super) fn of(id: &str, pid: i64) -> Option<Freezer> {
        Freezer::from_groups(&fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?, id)
            .filter(|own| fs::File::options().write(true).open(&own.file).is_ok())
    }

    fn from_groups(groups: &str, id: &str) -> Option<Freezer> {
        let (dir, name, thawed, frozen) = match cgroup_dir(groups, "freezer", id) {
            Some(dir) => (dir, "freezer.state", "THAWED", "FROZEN"),
            None => (cgroup_dir(groups, "", id)?, "cgroup.freeze", "0", "1"),
        };
        Some(Freezer { file: PathBuf::from(dir).join(name), thawed, frozen })
    }

    /// Returns true once all processes have stopped, which takes a moment after [`Freezer::freeze`].
    pub(super) fn is_frozen(&self) -> bool {
        let has_line =
            |file: &PathBuf, line: &str| fs::read_to_string(file).is_ok_and(|text| text.lines().any(|own| own == line));
        match self.frozen {
            "1" => has_line(&self.file.with_file_name("cgroup.events"), "frozen 1"),
            state => has_line(&self.file, state),
        }
    }

    /// Returns the command lines of the container's processes.
    pub(super) fn command_lines(&self) -> Vec<String> {
        let processes = fs::read_to_string(self.file.with_file_name("cgroup.procs")).unwrap_or_default();
        let lines = processes.lines().filter_map(|pid| fs::read(format!("/proc/{pid}/cmdline")).ok());
        lines.map(|line| String::from_utf8_lossy(&line).replace('\0', " ")).collect()
    }

    pub(super) fn freeze(&self) -> io::Result<()> {
        fs::write(&self.file, self.frozen)
    }

    pub(super) fn thaw(&self) -> io::Result<()> {
        fs::write(&self.file, self.thawed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::AsyncReadExt as _;

    #[test]
    fn freezer_is_found_in_both_versions_of_cgroups() {
        let file = |groups: &str| Freezer::from_groups(groups, "abc").map(|freezer| freezer.file);
        let (first, second) =
            ("6:freezer:/docker/abc\n0::/docker/abc\n", "0::/system.slice/docker-abc.scope/init.scope\n");
        assert_eq!(file(first), Some("/sys/fs/cgroup/freezer/docker/abc/freezer.state".into()));
        assert_eq!(file(second), Some("/sys/fs/cgroup/system.slice/docker-abc.scope/cgroup.freeze".into()));
        assert_eq!(file("0::/system.slice/other.service\n"), None);
    }

    /// Returns the requests of a watchdog to an engine that never answers, and whether it has thawed its container.
    async fn outcome(limit: u64, end: fn(Watchdog) -> Option<Watchdog>) -> (usize, bool) {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("engine").display().to_string();
        let engine = tokio::net::UnixListener::bind(&socket).unwrap();
        let freezer = Freezer { file: dir.path().join("cgroup.freeze"), thawed: "0", frozen: "1" };
        freezer.freeze().unwrap();
        let _kept = end(Watchdog::start(&socket, Duration::from_secs(limit), &["abc"], &[&freezer]).await.unwrap());
        let (mut connection, mut requests) = (engine.accept().await.unwrap().0, String::new());
        tokio::time::timeout(Duration::from_secs(60), connection.read_to_string(&mut requests)).await.unwrap().unwrap();
        (
            requests.matches("POST /containers/abc/unpause HTTP/1.1\r\n").count(),
            fs::read_to_string(&freezer.file).unwrap().trim() == freezer.thawed,
        )
    }

    #[tokio::test]
    async fn watchdog_thaws_unless_it_is_dismissed() {
        let dismiss = |watchdog: Watchdog| {
            watchdog.dismiss();
            None
        };
        let outcomes = tokio::join!(outcome(1, Some), outcome(600, |_| None), outcome(600, dismiss));
        assert_eq!(outcomes, ((3, true), (3, true), (0, false)));
    }
}
