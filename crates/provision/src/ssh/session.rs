//! Runs commands on a machine over one SSH connection, with OpenSSH's connection sharing.

// Clippy disallows `std::fs` in favor of the `Disk` trait, which tests can simulate. This module needs the real file
// system, because `ssh` creates its control socket there.
#![allow(clippy::disallowed_methods)]

use super::destination::Destination;
use super::error::{EXIT_SSH, SshError};
use super::process::{CONNECT_TIMEOUT, READY_LINE, SshProcess, read_tail};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use seams::RandExt as _;
use std::fs;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixStream;
use tokio::process::{Child, ChildStderr, ChildStdin, ChildStdout};
use tokio::time::Instant;

/// The limit for the standard output of a command.
const MAX_OUTPUT_BYTES: u64 = 64 << 20;
/// The maximum path length of the directory that holds the control sockets. A socket's whole path must fit into 104
/// bytes.
const MAX_DIRECTORY_BYTES: usize = 48;
/// The number of open files that a command with many sessions may need. Each `ssh` process takes four, so the default
/// limit of macOS, 256, is too low for 100 machines.
const OPEN_FILES: u64 = 4096;
/// How long a command waits for `sshd` to accept another session.
const SESSION_TIMEOUT: Duration = Duration::from_secs(15);
/// The pause between two requests for a session.
const SESSION_INTERVAL: Duration = Duration::from_millis(200);

/// An authenticated connection to a machine. Dropping it closes the connection.
pub struct Session {
    destination: Destination,
    control_socket: PathBuf,
    /// The `ssh` process that owns the connection, and its outputs.
    _master: (Child, BufReader<ChildStdout>, ChildStderr),
    /// The input of the master's own SSH session. Closing it ends that session.
    idle_input: parking_lot::Mutex<Option<ChildStdin>>,
    /// The master keeps running without a session for as long as a client is connected to its control socket.
    _control_client: Option<UnixStream>,
}

/// The result of a remote command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Output {
    /// The exit code.
    pub code: i32,
    /// The standard output, excluding anything that login scripts printed.
    pub stdout: String,
    /// The end of the standard error, excluding anything that login scripts printed.
    pub stderr: String,
}

// === impl Session ===

impl Session {
    /// Logs in to the machine. `ssh` may prompt on the terminal. `show` receives the messages of a slow login.
    pub async fn connect(destination: &Destination, show: impl Fn(&str)) -> Result<Session, SshError> {
        // Ignore the error, because the current limit is enough for all but the largest swarms.
        let _ = setrlimit(Resource::Nofile, raised_limit(getrlimit(Resource::Nofile)));
        let directory = control_directory().map_err(|reason| SshError::new(destination, reason))?;
        let control_socket = directory.join(format!("ssh-{}", seams::real::OsRand.id25()));
        let path = control_option(&control_socket);
        let timeout = format!("ConnectTimeout={}", CONNECT_TIMEOUT.as_secs());
        let options = ["ControlMaster=yes", "ControlPersist=no", &path, &timeout];
        // `cat` keeps the connection open until its input closes, which also happens if the CLI is killed.
        let script = format!("echo {}; exec cat", READY_LINE.trim_end());
        let mut master = SshProcess::spawn(destination, &options, &["sh", "-c", &script])?;
        master.wait_ready(show).await.map_err(|exit| exit.to_error(destination))?;
        let SshProcess { child, stdin, stdout, stderr } = master;
        Ok(Session {
            destination: destination.clone(),
            // If the socket is missing, the first command reports that.
            _control_client: UnixStream::connect(&control_socket).await.ok(),
            control_socket,
            _master: (child, stdout, stderr),
            idle_input: Some(stdin).into(),
        })
    }

    /// Runs the program `words[0]` with the arguments `words[1..]` and the input `stdin`. The remote shell does not
    /// expand the arguments. A nonzero exit code is not an error, except for 255, with which `ssh` reports a lost
    /// connection.
    pub async fn run(&self, words: &[&str], stdin: &[u8], timeout: Duration) -> Result<Output, SshError> {
        tokio::time::timeout(timeout, self.run_in_free_session(words, stdin)).await.unwrap_or_else(|_| {
            let reason = format!("a remote command did not finish within {timeout:?}, and may still be running");
            Err(SshError::after_login(&self.destination, reason))
        })
    }

    /// With `MaxSessions 1`, the master must first give up its own session. It does not do so earlier, because `sshd`
    /// may close a connection that has none (`UnusedConnectionTimeout`).
    async fn run_in_free_session(&self, words: &[&str], input: &[u8]) -> Result<Output, SshError> {
        let deadline = Instant::now() + SESSION_TIMEOUT;
        while Instant::now() < deadline {
            if let Some(output) = self.run_to_end(words, input).await? {
                return Ok(output);
            }
            drop(self.idle_input.lock().take());
            tokio::time::sleep(SESSION_INTERVAL).await;
        }
        Err(SshError::after_login(&self.destination, "sshd refuses another session; raise its `MaxSessions`"))
    }

    /// Returns `None` if `sshd` refused the session, so that the command did not start.
    async fn run_to_end(&self, words: &[&str], input: &[u8]) -> Result<Option<Output>, SshError> {
        let destination = &self.destination;
        let path = control_option(&self.control_socket);
        // If the shared connection is gone, `ssh` would log in again. `ProxyCommand=false` makes it fail instead.
        let options = ["ControlMaster=no", "ProxyCommand=false", &path];
        let script = format!("echo {0} >&2; echo {0}; exec \"$@\"", READY_LINE.trim_end());
        let words = [&["sh", "-c", script.as_str(), "sh"][..], words].concat();
        let SshProcess { mut child, mut stdin, stdout, stderr } = SshProcess::spawn(destination, &options, &words)?;
        let (mut output, mut errors) = (Vec::new(), Vec::new());
        let write = async move {
            // Ignore the error, because a command may exit without reading its input.
            let _ = stdin.write_all(input).await;
        };
        let read = async {
            let count = stdout.take(MAX_OUTPUT_BYTES).read_to_end(&mut output).await?;
            if count as u64 == MAX_OUTPUT_BYTES {
                return Err(std::io::Error::other("its output, including that of login scripts, exceeds 64 MiB"));
            }
            child.wait().await
        };
        let others = async {
            tokio::join!(write, read_tail(stderr, &mut errors));
            Ok(())
        };
        let (status, ()) = futures::future::try_join(read, others)
            .await
            .map_err(|error| SshError::after_login(destination, format!("a remote command failed: {error}")))?;
        let (output, errors) = (String::from_utf8_lossy(&output), String::from_utf8_lossy(&errors));
        let stderr = errors.split_once(READY_LINE).map_or(&*errors, |(_, rest)| rest);
        match (status.code(), output.split_once(READY_LINE)) {
            (Some(code), Some((_, stdout))) if code != EXIT_SSH => {
                Ok(Some(Output { code, stdout: stdout.to_owned(), stderr: stderr.to_owned() }))
            }
            (Some(EXIT_SSH), None) if !errors.contains(READY_LINE) && errors.contains("Session open refused") => {
                Ok(None)
            }
            (Some(EXIT_SSH), _) => Err(SshError::after_login(destination, "the SSH connection was lost")),
            (code, _) => Err(SshError::from_exit(destination, code, stderr)),
        }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        // `ssh` is about to be killed, so it cannot remove its socket.
        let _ = fs::remove_file(&self.control_socket);
    }
}

/// Raises the soft limit to [`OPEN_FILES`], as far as the hard limit allows. `None` means unlimited.
fn raised_limit(limit: Rlimit) -> Rlimit {
    let wanted = OPEN_FILES.min(limit.maximum.unwrap_or(OPEN_FILES));
    Rlimit { current: limit.current.map(|current| current.max(wanted)), ..limit }
}

fn control_option(socket: &Path) -> String {
    format!("ControlPath={}", socket.display())
}

/// Returns a directory for control sockets. Only the current user can write to it. All of the user's CLI processes
/// share this directory, because a per-process directory would be left behind if the CLI were killed.
fn control_directory() -> Result<PathBuf, String> {
    let uid = rustix::process::geteuid().as_raw();
    let is_private = |path: &str| {
        fs::symlink_metadata(path).is_ok_and(|meta| meta.is_dir() && meta.uid() == uid && meta.mode() & 0o022 == 0)
    };
    // `ssh` interprets spaces, quotes, `%` and `$` in the path.
    let is_plain = |path: &str| path.chars().all(|c| c.is_ascii_alphanumeric() || "/._-".contains(c));
    if let Ok(path) = std::env::var("XDG_RUNTIME_DIR")
        && path.len() <= MAX_DIRECTORY_BYTES
        && is_plain(&path)
        && is_private(&path)
    {
        return Ok(path.into());
    }
    let path = format!("/tmp/swarmlite-ssh-{uid}");
    // Ignore the error, which usually means that the directory exists. `is_private` detects any other failure.
    let _ = fs::DirBuilder::new().mode(0o700).create(&path);
    if is_private(&path) {
        Ok(path.into())
    } else {
        Err(format!(
            "cannot create the SSH control socket in {path} on this machine: it must be a directory that you own and \
             that no other user can write to; fix it, or set XDG_RUNTIME_DIR to such a directory"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_file_limit_is_raised_and_never_lowered() {
        let raised = |current, maximum| raised_limit(Rlimit { current, maximum }).current;
        assert_eq!(raised(Some(256), None), Some(OPEN_FILES));
        assert_eq!(raised(Some(256), Some(1024)), Some(1024));
        assert_eq!(raised(Some(65536), None), Some(65536));
        assert_eq!(raised(None, None), None);
    }
}
