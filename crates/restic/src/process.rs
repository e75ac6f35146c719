//! Runs one restic command, and stops it when it fails, stalls or is no longer awaited.

use crate::backend::{Backend, MemoryFile};
use crate::error::{Cause, Error};
use crate::output::Output;
use crate::sandbox::{self, Access, DATA_DIR, Place, SOCKET_DIR, Sandbox};
use rustix::process::{Pid, Signal};
use std::ffi::OsString;
use std::fs::File;
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, BufReader};
use tokio::process::{Child, Command};
use tokio::time::Instant;

/// A command is treated as failed after this long without CPU or I/O activity.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// The shorter idle timeout that applies after a command has reported a network error or missing data.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval at which a command's activity is measured.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// A command counts as active if it reaches either threshold within one interval: bytes of I/O, or CPU time in ticks
/// (hundredths of a second). The progress messages and timers of an idle command stay below these thresholds.
const ACTIVE_BYTES_MIN: u64 = 4096;
const ACTIVE_TICKS_MIN: u64 = 3;
/// The maximum length of a line of standard output. A list of snapshots is one line, with about 1 KiB per snapshot.
const STDOUT_LINE_BYTES_MAX: usize = 64 << 20;
/// The length at which a line of error output is split.
const STDERR_LINE_BYTES_MAX: usize = 64 << 10;

/// The capabilities that every command keeps. restic treats a lock as stale if it cannot signal its process, so without
/// `kill` it would remove the lock of another user's running restic. `unshare` needs `sys_chroot` to enter the sandbox.
const CAPABILITIES: &str = "+dac_override,+fowner,+kill,+sys_chroot";
/// The additional capabilities with which restic reads or writes a volume. `sys_admin` gives access to the `trusted.*`
/// extended attributes, which a backup would otherwise omit silently.
const VOLUME_CAPABILITIES: &str = ",+chown,+fsetid,+mknod,+setfcap,+sys_admin";
/// The file with the number of the kernel's last capability.
const LAST_CAPABILITY_FILE: &str = "/proc/sys/kernel/cap_last_cap";

/// The variables that restic inherits from the daemon.
const INHERITED: [&str; 9] = [
    "PATH",
    "HTTP_PROXY",
    "HTTPS_PROXY",
    "NO_PROXY",
    "http_proxy",
    "https_proxy",
    "no_proxy",
    "SSL_CERT_FILE",
    "SSL_CERT_DIR",
];

/// The shell script that starts restic, in a new session. Its arguments are the input file, `keep` or `discard` for the
/// standard output, and the command that enters the sandbox and runs restic.
///
/// A background shell waits until the script's standard input is closed, which happens when the daemon drops the
/// command or is killed. The shell then sends SIGINT, so that restic can remove its repository lock. Five seconds
/// later, the shell kills the whole process group, including ssh. The shell also holds the read ends of restic's output
/// pipes. Otherwise, once the daemon closed its ends, SIGPIPE could kill restic before it removed the lock.
const LAUNCHER: &str = r#"
exec 3<&0 4</proc/self/fd/1 5</proc/self/fd/2
(read -r line <&3; kill -s INT $$; sleep 5; kill -s KILL 0) >/dev/null 2>&1 &
{ echo 0 >/proc/self/oom_score_adj; } 2>/dev/null
input=$1
if [ "$2" = discard ]; then exec >/dev/null; fi
shift 2
exec nice -n 10 "$@" <"$input" 3<&- 4<&- 5<&-
"#;

/// A repository, and the local directory for restic's cache and temporary files.
pub(crate) struct Session {
    backend: Backend,
    cache_dir: PathBuf,
    /// The password, while it has white space at an end and is not known to be wrong. restic trims a password file, but
    /// not its variable. Releases up to 0.6.0 used only the file, so their repositories have the trimmed password.
    exact_password: (String, AtomicBool),
}

/// The optional settings of a command.
#[derive(Clone, Copy, Default)]
pub(crate) struct Settings<'a> {
    /// The directories below the working directory. Only `restore` can write to them.
    pub(crate) dirs: &'a [Place],
    /// The standard input.
    pub(crate) input: Option<&'a MemoryFile>,
    /// Receives the number of bytes processed.
    pub(crate) progress: Option<&'a AtomicU64>,
    /// Whether the standard output is file content that nobody needs.
    pub(crate) discards_output: bool,
    /// Replaces [`IDLE_TIMEOUT`].
    pub(crate) idle_timeout: Option<Duration>,
}

/// A command that is ready to start.
struct Launch {
    /// The launcher, without the program that it runs.
    command: Command,
    /// restic's arguments.
    args: Vec<String>,
    sandbox: Sandbox,
    volumes: (Vec<Place>, Access),
    repository: Option<(PathBuf, Access)>,
    creates_repository: bool,
    uses_ssh: bool,
}

/// The resources that a process has used since it started.
#[derive(Clone, Copy, Default)]
struct Activity {
    read_bytes: u64,
    written_bytes: u64,
    ticks: u64,
}

/// Reads lines of a limited length from a pipe.
struct Lines<R> {
    reader: BufReader<R>,
    line: Vec<u8>,
    bytes_max: usize,
    is_open: bool,
}

// === impl Session ===

impl Session {
    pub(crate) fn new(repository: &model::BackupRepository, cache_dir: &Path) -> Result<Session, Error> {
        let backend = Backend::new(repository)?;
        if sandbox::find_program("restic").is_none() {
            return Err(Error::new(Cause::NotInstalled, ""));
        }
        let created = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(cache_dir.join("tmp"));
        let created = created.and_then(|()| cache_dir.canonicalize());
        let cache_dir = created.map_err(|error| Error::local(&format!("create {}", cache_dir.display()), error))?;
        let password = repository.password.clone();
        let is_padded = AtomicBool::new(password != password.trim());
        Ok(Session { backend, cache_dir, exact_password: (password, is_padded) })
    }

    pub(crate) fn cache_dir(&self) -> &Path {
        &self.cache_dir
    }

    /// Returns the repository's directory, if it is on this node.
    pub(crate) fn repository_dir(&self) -> Option<&Path> {
        self.backend.dir.as_deref()
    }

    /// Runs restic, and returns the last line of its standard output that is not a progress message.
    pub(crate) async fn run(&self, args: &[&str], settings: Settings<'_>) -> Result<String, Error> {
        loop {
            match self.run_once(args, settings).await {
                Err(error)
                    if error.cause == Cause::WrongPassword && self.exact_password.1.swap(false, Ordering::Relaxed) => {}
                result => return result,
            }
        }
    }

    async fn run_once(&self, args: &[&str], settings: Settings<'_>) -> Result<String, Error> {
        let (mut child, ssh_log) = self.start(args, settings).await?;
        // Closing this pipe stops restic. Take the pipe out of `child`, because `Child::wait` closes the child's stdin.
        let mut lifeline = child.stdin.take();
        let pid = child.id().and_then(|id| Pid::from_raw(i32::try_from(id).ok()?));
        let (Some(pid), Some(stdout), Some(stderr)) = (pid, child.stdout.take(), child.stderr.take()) else {
            return Err(Error::outside_restic(Cause::Other, "internal error: cannot capture restic's output"));
        };
        let mut stdout = Lines::new(stdout, STDOUT_LINE_BYTES_MAX);
        let mut stderr = Lines::new(stderr, STDERR_LINE_BYTES_MAX);
        let cache_dir = self.cache_dir.to_string_lossy();

        let mut output = Output::new(settings.dirs);
        let mut failure = None;
        let mut samples = tokio::time::interval(SAMPLE_INTERVAL);
        samples.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let (mut activity, mut active_at) = (Activity::default(), Instant::now());
        let status = loop {
            tokio::select! {
                biased;
                line = stderr.next(), if stderr.is_open => output.add_stderr(&line.unwrap_or_default(), &cache_dir),
                line = stdout.next(), if stdout.is_open => match line {
                    Some(line) if line.len() >= STDOUT_LINE_BYTES_MAX => {
                        let detail = "its output exceeds 64 MiB; delete old backups with `restic forget`";
                        failure = Some(Error::new(Cause::Other, detail));
                    }
                    Some(line) => output.add_stdout(line),
                    None => {}
                },
                status = child.wait(), if !stdout.is_open && !stderr.is_open => break status,
                _ = samples.tick() => {
                    let previous = std::mem::replace(&mut activity, Activity::of(pid));
                    if activity.exceeds(previous) {
                        active_at = Instant::now();
                    }
                    let is_retried = |cause: &Cause| matches!(cause, Cause::Unreachable | Cause::Refused | Cause::Damaged);
                    let retried = output.error.as_ref().map(|error| error.cause).filter(is_retried);
                    let usual = if retried.is_some() { RETRY_TIMEOUT } else { IDLE_TIMEOUT };
                    let timeout = settings.idle_timeout.unwrap_or(usual);
                    if active_at.elapsed() >= timeout {
                        let silence = format!("no response for {} seconds", timeout.as_secs());
                        let detail = output.error.as_ref().map_or(silence, |error| error.detail.clone());
                        // Storage that has answered is not unreachable.
                        let cause = output.error.as_ref().map(|error| error.cause).filter(|cause| *cause != Cause::Other);
                        return Err(failure.unwrap_or(Error::new(cause.unwrap_or(Cause::Unreachable), detail)));
                    }
                }
            }
            if let Some(progress) = settings.progress {
                // Older restic versions report no progress during a restore. Use the bytes written instead.
                let written = if args.first() == Some(&"restore") { activity.written_bytes } else { 0 };
                progress.fetch_max(output.done_bytes.unwrap_or(written), Ordering::Relaxed);
            }
            if failure.is_none() {
                failure = output.error.as_ref().filter(|error| error.cause.is_fatal()).cloned();
            }
            if failure.is_some() {
                lifeline = None;
            }
        };
        // Ends the launcher's background shell, and ssh if restic left it running.
        let _ = rustix::process::kill_process_group(pid, Signal::KILL);
        drop(lifeline);
        let mut text = vec![0; 8 << 10];
        let length = ssh_log.read_at(&mut text, 0).unwrap_or(0);
        for line in String::from_utf8_lossy(&text[..length]).lines() {
            output.add_stderr(line, &cache_dir);
        }
        match failure {
            Some(failure) => Err(failure),
            None => output.finish(status.map_err(|error| Error::local("wait for restic", error))?),
        }
    }

    /// Starts restic in its sandbox. Also returns ssh's log.
    async fn start(&self, args: &[&str], settings: Settings<'_>) -> Result<(Child, File), Error> {
        let input = settings.input.map_or("/dev/null", |file| &file.path);
        let mut command = Command::new("setsid");
        command.args(["sh", "-c", LAUNCHER, "sh", input, if settings.discards_output { "discard" } else { "keep" }]);
        command.env_clear().envs(INHERITED.iter().filter_map(|name| Some((name, std::env::var_os(name)?))));
        command.envs(self.backend.environment.iter().map(|(name, value)| (name, value)));
        if self.exact_password.1.load(Ordering::Relaxed) {
            command.env_remove("RESTIC_PASSWORD_FILE").env("RESTIC_PASSWORD", &self.exact_password.0);
        }

        command.env("RESTIC_CACHE_DIR", &self.cache_dir).env("TMPDIR", self.cache_dir.join("tmp"));
        command.env("TZ", "UTC").env("RESTIC_PROGRESS_FPS", "1").current_dir("/");
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());

        let volume_access = if args.first() == Some(&"restore") { Access::Write } else { Access::Read };
        let repository_access = if args.contains(&"--no-lock") { Access::Read } else { Access::Write };
        let launch = Launch {
            command,
            args: self.backend.options.iter().cloned().chain(args.iter().map(|arg| (*arg).to_owned())).collect(),
            sandbox: Sandbox { cache_dir: self.cache_dir.clone(), dirs: Vec::new(), files: self.backend.files.clone() },
            volumes: (settings.dirs.to_vec(), volume_access),
            repository: self.backend.dir.clone().map(|dir| (dir, repository_access)),
            creates_repository: args == ["init"],
            uses_ssh: self.backend.uses_ssh,
        };
        // The thread changes its mount namespace, so it cannot come from a pool. If nobody receives the child, dropping
        // it closes its standard input, which stops restic.
        let (runtime, (sender, started)) = (tokio::runtime::Handle::current(), tokio::sync::oneshot::channel());
        let thread = std::thread::Builder::new().name("restic".into()).spawn(move || {
            let _runtime = runtime.enter();
            drop(sender.send(launch.run()));
        });
        thread.map_err(|error| Error::local("start a thread for restic", error))?;
        match tokio::time::timeout(IDLE_TIMEOUT, started).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) => Err(Error::outside_restic(Cause::Other, "internal error: the thread for restic failed")),
            Err(_) => Err(Error::new(Cause::Unreachable, "a file system does not respond")),
        }
    }
}

// === impl Launch ===

impl Launch {
    /// Builds the sandbox and starts the command. The calling thread must exit afterward.
    fn run(mut self) -> Result<(Child, File), Error> {
        if self.uses_ssh {
            // In the cache, restic could replace the directory with a link.
            let sockets = self.sandbox.cache_dir.with_extension("ssh");
            let created = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&sockets);
            created.map_err(|error| Error::local(&format!("create {}", sockets.display()), error))?;
            self.sandbox.dirs.push((SOCKET_DIR.into(), sockets, Access::Write));
        }
        let (places, access) = &self.volumes;
        for Place { inside, dir } in places {
            let resolved =
                dir.canonicalize().map_err(|error| Error::local(&format!("open {}", dir.display()), error))?;
            self.sandbox.dirs.push((Path::new(DATA_DIR).join(inside), resolved, *access));
        }
        if let Some((dir, access)) = &self.repository {
            if self.creates_repository {
                let created = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(dir);
                created.map_err(|error| Error::of_repository_dir(&error))?;
            }
            // Reading the directory triggers an automount, which must happen before the mounts are copied.
            match dir.read_dir().and_then(|_| dir.canonicalize()) {
                Ok(dir) => {
                    self.command.env("RESTIC_REPOSITORY", &dir);
                    self.sandbox.dirs.push((dir.clone(), dir, *access));
                }
                // restic reports the missing repository if the command needs it.
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
                Err(error) => return Err(Error::of_repository_dir(&error)),
            }
        }
        let log = self.sandbox.build().map_err(|error| {
            let detail = format!(
                "failed to confine restic to a mount namespace: {error}; run the daemon as root, with the capability \
                 CAP_SYS_ADMIN"
            );
            Error::outside_restic(Cause::Other, detail)
        })?;
        let last = last_capability().map_err(|error| Error::local(&format!("read {LAST_CAPABILITY_FILE}"), error))?;
        self.command.args(confinement(last, !self.volumes.0.is_empty(), &self.sandbox.cache_dir, Path::new(DATA_DIR)));
        self.command.arg("restic").args(&self.args);
        Ok((self.command.spawn().map_err(|error| Error::local("run setsid", error))?, log))
    }
}

#[expect(clippy::disallowed_methods, reason = "needed for a real process, which the simulation never starts")]
fn last_capability() -> std::io::Result<u8> {
    std::fs::read_to_string(LAST_CAPABILITY_FILE)?.trim().parse().map_err(std::io::Error::other)
}

/// Returns the start of a command line that runs a program with few capabilities, and with `root` as its root.
///
/// `setpriv` must run outside the sandbox, because it needs `/proc` with libcap-ng 0.7.9, as in Ubuntu 22.04. Before
/// util-linux 2.37, it rejects `-all` if the kernel has a capability that it does not know, so they are all listed.
fn confinement(last_capability: u8, has_volume: bool, root: &Path, working_dir: &Path) -> Vec<OsString> {
    let none = (0..=last_capability).map(|number| format!("-cap_{number}")).collect::<Vec<_>>().join(",");
    let for_volume = if has_volume { VOLUME_CAPABILITIES } else { "" };
    vec![
        "setpriv".into(),
        "--no-new-privs".into(),
        format!("--inh-caps={none}").into(),
        format!("--bounding-set={none},{CAPABILITIES}{for_volume}").into(),
        "unshare".into(),
        "--root".into(),
        root.into(),
        "--wd".into(),
        working_dir.into(),
    ]
}

// === impl Activity ===

impl Activity {
    #[expect(clippy::disallowed_methods, reason = "describes a real process, which the simulation never starts")]
    fn of(pid: Pid) -> Activity {
        let read = |file| std::fs::read_to_string(format!("/proc/{}/{file}", pid.as_raw_nonzero())).unwrap_or_default();
        let (io, stat) = (read("io"), read("stat"));
        let counter = |name| io.lines().find_map(|line| line.strip_prefix(name)?.parse().ok()).unwrap_or(0);
        // The user and system times are the 12th and 13th fields after the parenthesized program name.
        let times = stat.rsplit(')').next().unwrap_or_default().split_whitespace().skip(11).take(2);
        let ticks = times.filter_map(|ticks| ticks.parse::<u64>().ok()).sum();
        Activity { read_bytes: counter("rchar: "), written_bytes: counter("wchar: "), ticks }
    }

    fn exceeds(self, previous: Activity) -> bool {
        self.read_bytes + self.written_bytes >= previous.read_bytes + previous.written_bytes + ACTIVE_BYTES_MIN
            || self.ticks >= previous.ticks + ACTIVE_TICKS_MIN
    }
}

// === impl Lines ===

impl<R: AsyncRead + Unpin> Lines<R> {
    fn new(pipe: R, bytes_max: usize) -> Lines<R> {
        Lines { reader: BufReader::new(pipe), line: Vec::new(), bytes_max, is_open: true }
    }

    /// Returns the next line, or its next `bytes_max` bytes. Returns `None` at the end. Canceling it loses no data.
    async fn next(&mut self) -> Option<String> {
        let room = self.bytes_max.saturating_sub(self.line.len()) as u64;
        let read = (&mut self.reader).take(room).read_until(b'\n', &mut self.line).await;
        self.is_open = read.is_ok() && !self.line.is_empty();
        let line = std::mem::take(&mut self.line);
        self.is_open.then(|| String::from_utf8_lossy(&line).trim_end_matches(['\r', '\n']).to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn capabilities_are_dropped_by_number_before_the_root_changes() {
        let line = confinement(1, false, Path::new("/cache"), Path::new("/")).join(std::ffi::OsStr::new(" "));
        let expected = format!(
            "setpriv --no-new-privs --inh-caps=-cap_0,-cap_1 --bounding-set=-cap_0,-cap_1,{CAPABILITIES} unshare \
             --root /cache --wd /"
        );
        assert_eq!(line.to_string_lossy(), expected);
    }
}
