//! Runs child processes, with their output on the terminal or in a log file, and locates the repository's files.

use crate::cpu;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{Read, Seek, SeekFrom};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

/// How often the progress of a logged command is printed.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(30);

/// Returns the root directory of the repository.
pub(crate) fn root() -> PathBuf {
    let manifest_dir = Path::new(env!("CARGO_MANIFEST_DIR"));
    manifest_dir.ancestors().nth(2).unwrap_or(manifest_dir).to_path_buf()
}

/// Lists the files at or below `path`, except build output and proptest regression directories.
pub(crate) fn files(path: &Path) -> Vec<PathBuf> {
    if path.is_file() {
        return vec![path.to_path_buf()];
    }
    let entries = fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.path());
    let sources = entries.filter(|path| !path.ends_with("target") && !path.ends_with("proptest-regressions"));
    sources.flat_map(|path| files(&path)).collect()
}

/// Returns cargo's target directory.
pub(crate) fn target() -> PathBuf {
    std::env::var_os("CARGO_TARGET_DIR").map_or_else(|| root().join("target"), PathBuf::from)
}

/// Returns an environment variable unless it is empty.
pub(crate) fn setting(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Creates a directory, and deletes whatever it contained before.
pub(crate) fn empty_directory(path: &Path) -> Result<(), String> {
    let removed = if path.exists() { fs::remove_dir_all(path) } else { Ok(()) };
    let created = removed.and_then(|()| fs::create_dir_all(path));
    created.map_err(|error| format!("failed to prepare {}: {error}", path.display()))
}

/// Waits until no other thread or process with this target directory holds the lock `name`. Dropping the file releases
/// the lock.
pub(crate) fn lock(name: &str) -> Result<File, String> {
    let directory = target().join("xtask/locks");
    let path = directory.join(name);
    let file = fs::create_dir_all(&directory).and_then(|()| File::create(&path));
    file.and_then(|file| file.lock().map(|()| file))
        .map_err(|error| format!("failed to lock {}: {error}", path.display()))
}

/// Reads a text file.
pub(crate) fn read(path: &Path) -> Result<String, String> {
    fs::read_to_string(path).map_err(|error| format!("failed to read {}: {error}", path.display()))
}

/// Writes a text file.
pub(crate) fn write(path: &Path, text: &str) -> Result<(), String> {
    fs::write(path, text).map_err(|error| format!("failed to write {}: {error}", path.display()))
}

/// Returns a `cargo` command. See [`in_checkout`].
pub(crate) fn cargo<S: AsRef<str>>(args: &[S]) -> Command {
    let mut command = in_checkout(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.args(args.iter().map(AsRef::as_ref));
    command
}

/// Returns a build command that runs in the repository root without standard input. Cargo sets variables such as
/// `CARGO_PKG_NAME` when it runs xtask. They are removed here, because inheriting them would trigger a full rebuild.
pub(crate) fn in_checkout(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        let inherited = name.to_string_lossy();
        if inherited.starts_with("CARGO_PKG_")
            || inherited == "CARGO_MANIFEST_DIR"
            || inherited == "CARGO_MANIFEST_PATH"
        {
            command.env_remove(name);
        }
    }
    command.current_dir(root()).stdin(Stdio::null());
    command
}

/// Runs a command that inherits this process's standard output and standard error.
pub(crate) fn show(command: &mut Command) -> Result<(), String> {
    let name = describe(command);
    match command.spawn().and_then(|mut child| cpu::wait(&mut child)) {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(format!("`{name}` failed: {status}")),
        Err(error) => Err(format!("failed to start `{name}`: {error}")),
    }
}

/// Runs a command and returns its standard output.
pub(crate) fn output(command: &mut Command) -> Result<String, String> {
    let name = describe(command);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().map_err(|error| format!("failed to start `{name}`: {error}"))?;
    let (stdout, stderr) = (child.stdout.take(), child.stderr.take());
    let stderr = std::thread::spawn(move || read_pipe(stderr));
    let (stdout, stderr) = (read_pipe(stdout), stderr.join().ok().and_then(Result::ok).unwrap_or_default());
    match cpu::wait(&mut child) {
        Ok(status) if status.success() => stdout.map_err(|error| format!("failed to read from `{name}`: {error}")),
        Ok(status) => Err(format!("`{name}` failed: {status}\n{stderr}")),
        Err(error) => Err(format!("failed to wait for `{name}`: {error}")),
    }
}

fn read_pipe(pipe: Option<impl Read>) -> std::io::Result<String> {
    let mut bytes = Vec::new();
    if let Some(mut pipe) = pipe {
        pipe.read_to_end(&mut bytes)?;
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// The result of a command that wrote to a log file.
pub(crate) struct Logged {
    /// Whether the command succeeded before the timeout.
    pub(crate) ok: bool,
    /// The standard output and standard error of the command.
    pub(crate) log: String,
    /// The path of the log file.
    pub(crate) path: PathBuf,
}

/// Runs a command with its output in a log file, and prints its progress periodically. Kills the command and its
/// children after `timeout`.
pub(crate) fn logged(command: &mut Command, name: &str, timeout: Duration) -> Result<Logged, String> {
    let directory = target().join("xtask");
    fs::create_dir_all(&directory).map_err(|error| format!("failed to create {}: {error}", directory.display()))?;
    let path = directory.join(format!("{name}.log"));
    let write_error = |error: std::io::Error| format!("failed to write {}: {error}", path.display());
    let log = File::create(&path).map_err(write_error)?;
    let errors = log.try_clone().map_err(write_error)?;
    command.stdin(Stdio::null()).stdout(log).stderr(errors).process_group(0);
    let mut child = command.spawn().map_err(|error| format!("failed to start `{}`: {error}", describe(command)))?;
    let status = wait(&mut child, &path, timeout)?;
    let mut log = fs::read(&path).map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).map_err(write_error)?;
    if status.is_none() {
        log.push_str(&format!("\nkilled: timed out after {} s\n", timeout.as_secs()));
    }
    Ok(Logged { ok: status.is_some_and(|status| status.success()), log, path })
}

fn wait(child: &mut Child, log: &Path, timeout: Duration) -> Result<Option<ExitStatus>, String> {
    let started = Instant::now();
    let mut last_progress = started;
    loop {
        if let Some(status) = cpu::try_wait(child).map_err(|error| error.to_string())? {
            return Ok(Some(status));
        }
        if started.elapsed() > timeout {
            kill("KILL", &format!("-{}", child.id()));
            let _ = cpu::wait(child);
            return Ok(None);
        }
        if last_progress.elapsed() >= PROGRESS_INTERVAL {
            last_progress = Instant::now();
            let name = log.file_stem().unwrap_or_default().to_string_lossy();
            println!("{name:<18} … {} s: {}", started.elapsed().as_secs(), last_line(log));
        }
        std::thread::sleep(cpu::POLL_INTERVAL);
    }
}

/// Sends a signal to a process, or to a process group if `pid` is negative. Uses the shell's builtin, because a minimal
/// Debian has no `kill` binary.
pub(crate) fn kill(signal: &str, pid: &str) {
    // 0 means this process's own group, and -1 means every process.
    if !pid.parse::<i32>().is_ok_and(|pid| pid.unsigned_abs() > 1) {
        return;
    }
    let _ = output(Command::new("sh").args(["-c", r#"kill -s "$1" -- "$2""#, "sh", signal, pid]));
}

fn last_line(path: &Path) -> String {
    let mut tail = String::new();
    if let Ok(mut file) = File::open(path) {
        let length = file.metadata().map_or(0, |metadata| metadata.len());
        let _ = file.seek(SeekFrom::Start(length.saturating_sub(2000)));
        let mut bytes = Vec::new();
        let _ = file.read_to_end(&mut bytes);
        tail = String::from_utf8_lossy(&bytes).into_owned();
    }
    let line = tail
        .lines()
        .rev()
        .find(|line| !line.trim().is_empty() && !line.starts_with('{'))
        .unwrap_or("(no output yet)")
        .trim();
    line.chars().take(100).collect()
}

/// Returns the last lines of a log.
pub(crate) fn tail(log: &str, lines: usize) -> String {
    let all: Vec<&str> = log.lines().collect();
    all[all.len().saturating_sub(lines)..].join("\n")
}

/// Returns whether a binary is in `PATH` or in an `sbin` directory.
pub(crate) fn is_installed(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path)
        .chain(["/usr/sbin", "/sbin", "/usr/local/sbin"].map(PathBuf::from))
        .any(|directory| directory.join(program).is_file())
}

/// Returns whether this process runs as root.
pub(crate) fn is_root() -> bool {
    output(Command::new("id").arg("-u")).is_ok_and(|id| id.trim() == "0")
}

fn describe(command: &Command) -> String {
    let mut parts = vec![command.get_program().to_string_lossy().into_owned()];
    parts.extend(command.get_args().map(|arg| arg.to_string_lossy().into_owned()));
    parts.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{BufRead, BufReader};

    #[test]
    fn timeout_is_a_failure_and_is_logged() {
        let outcome =
            logged(Command::new("sleep").arg("600"), "run-test-timeout", Duration::ZERO).expect("the command starts");
        assert!(!outcome.ok);
        assert!(outcome.log.contains("killed: timed out after 0 s"), "{}", outcome.log);
    }

    #[test]
    fn timeout_kills_the_command_and_its_children() {
        let mut command = Command::new("sh");
        command.args(["-c", "sleep 600 & echo $!; wait"]).stdout(Stdio::piped()).process_group(0);
        let mut shell = command.spawn().expect("the command starts");
        let stdout = BufReader::new(shell.stdout.take().expect("stdout is piped"));
        let child = stdout.lines().next().expect("the shell prints a line").expect("the line is the child's PID");
        assert_eq!(wait(&mut shell, Path::new("unused.log"), Duration::ZERO), Ok(None));
        let exited = (0..1500).any(|_| {
            std::thread::sleep(Duration::from_millis(20));
            !is_alive(&child)
        });
        assert!(exited, "process {child} is still running");
    }

    fn is_alive(pid: &str) -> bool {
        fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| !stat.contains(") Z "))
    }

    #[test]
    fn log_contains_stdout_and_stderr() {
        let outcome = logged(
            Command::new("sh").args(["-c", "echo one; echo two >&2; exit 3"]),
            "run-test-log",
            Duration::from_secs(10),
        )
        .expect("the command starts");
        assert!(!outcome.ok);
        assert_eq!(tail(&outcome.log, 1), "two");
        assert!(outcome.log.starts_with("one\n"));
    }
}
