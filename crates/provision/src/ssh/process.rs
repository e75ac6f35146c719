//! Starts `ssh` with a remote command, and waits until the remote command reports that it has started.

use super::destination::Destination;
use super::error::{EXIT_SSH, SshError, last_line};
use std::io;
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncBufRead, AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, BufReader};
use tokio::process::{Child, ChildStderr, ChildStdin, ChildStdout, Command};

/// The line that a remote command prints first. It separates the command's output from that of login scripts.
pub const READY_LINE: &str = "swarmlite-ready-1\n";
/// The timeout for reaching `sshd`.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout for the whole login, in which the user may have to answer prompts.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a login may take before the messages of `ssh` are shown.
const SLOW_LOGIN: Duration = Duration::from_secs(5);
/// How long `ssh` may take to exit after it has closed its output.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);
/// The limit for the output of login scripts.
const MAX_LOGIN_BYTES: u64 = 1 << 20;
/// The amount of standard error that is kept.
const STDERR_TAIL_BYTES: usize = 64 << 10;
/// The options for every `ssh` process. They override user settings that suit only interactive logins, and enable
/// keepalives to detect a lost host. The log level is fixed: a quieter level would hide the cause of a failure, and a
/// more verbose level would print statistics after the error message.
const OPTIONS: [&str; 5] = [
    "RemoteCommand=none",
    "ClearAllForwardings=yes",
    "ServerAliveInterval=10",
    "ServerAliveCountMax=3",
    "LogLevel=INFO",
];

/// A running `ssh`. Dropping `child` kills it. If the CLI itself is killed, `stdin` closes, which ends the remote
/// command and therefore `ssh`.
pub(super) struct SshProcess {
    /// The process.
    pub(super) child: Child,
    /// The input of the remote command.
    pub(super) stdin: ChildStdin,
    /// The output of the remote command.
    pub(super) stdout: BufReader<ChildStdout>,
    /// The errors of both `ssh` and the remote command.
    pub(super) stderr: ChildStderr,
}

/// Why a remote command did not print [`READY_LINE`].
pub(super) struct EarlyExit {
    /// The exit code, or `None` if `ssh` was killed.
    pub(super) code: Option<i32>,
    /// The last line of the standard output that is not blank.
    pub(super) stdout: String,
    /// The end of the standard error.
    pub(super) stderr: String,
    /// Whether the CLI gave up on the login. If so, `stderr` holds the reason.
    pub(super) is_aborted: bool,
}

// === impl EarlyExit ===

impl EarlyExit {
    /// Converts the exit to an error. Unless `ssh` itself failed, the error also quotes standard output. The `nologin`
    /// shell prints its reason for rejecting a login there, and so do cloud images that disable root logins.
    pub(super) fn to_error(&self, destination: &Destination) -> SshError {
        if self.is_aborted {
            let login = destination.login_command();
            let reason = format!("{}; run `{login} -v` to see where it stops", self.stderr);
            return SshError::new(destination, reason);
        }
        if self.code == Some(EXIT_SSH) {
            return SshError::from_exit(destination, self.code, &self.stderr);
        }
        let outputs = [self.stdout.trim(), self.stderr.trim()].into_iter().filter(|text| !text.is_empty());
        SshError::from_exit(destination, self.code, &outputs.map(last_line).collect::<Vec<_>>().join("; "))
    }
}

// === impl SshProcess ===

impl SshProcess {
    /// Starts `ssh` with `-o` options and a remote command. Prompts use the terminal directly, not the pipes.
    pub(super) fn spawn(destination: &Destination, options: &[&str], words: &[&str]) -> Result<SshProcess, SshError> {
        let mut command = Command::new("ssh");
        command.arg("-T").args(options.iter().chain(&OPTIONS).flat_map(|option| ["-o", *option]));
        command.args(destination.ssh_args()).arg(shell_command(words));
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        let mut child = command.spawn().map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => {
                SshError::new(destination, "the `ssh` program is not in PATH; install it (package openssh-client)")
            }
            _ => SshError::new(destination, format!("failed to start `ssh`: {error}")),
        })?;
        match (child.stdin.take(), child.stdout.take(), child.stderr.take()) {
            (Some(stdin), Some(stdout), Some(stderr)) => {
                Ok(SshProcess { child, stdin, stdout: BufReader::new(stdout), stderr })
            }
            _ => unreachable!("all three streams are piped"),
        }
    }

    /// Reads the output up to and including [`READY_LINE`]. `show` receives the messages of a slow login.
    pub(super) async fn wait_ready(&mut self, show: impl Fn(&str)) -> Result<(), EarlyExit> {
        let (mut tail, mut last_output) = (Vec::new(), String::new());
        let (stdout, stderr) = (&mut self.stdout, &mut self.stderr);
        let read_errors = async {
            // If the login is slow, show the messages of `ssh`, because the server may be waiting for the user.
            // Tailscale SSH, for example, sends a URL to visit as its banner.
            while tokio::time::timeout(SLOW_LOGIN, read_tail(&mut *stderr, &mut tail)).await.is_err() {
                if !tail.is_empty() {
                    let text = String::from_utf8_lossy(&tail).replace(|c: char| c.is_control() && c != '\n', "");
                    show(text.trim_end());
                    break;
                }
            }
            read_tail(stderr, &mut tail).await;
            std::future::pending::<()>().await;
        };
        let outcome = tokio::select! {
            biased;
            outcome = tokio::time::timeout(LOGIN_TIMEOUT, skip_login_output(stdout, &mut last_output)) => outcome,
            () = read_errors => unreachable!("the future never completes"),
        };
        let stderr = match outcome {
            Ok(Ok(true)) => return Ok(()),
            Ok(Ok(false)) => {
                // A proxy command may keep standard error open, so reading it needs a timeout too.
                let _ = tokio::time::timeout(EXIT_TIMEOUT, read_tail(&mut self.stderr, &mut tail)).await;
                let status = tokio::time::timeout(EXIT_TIMEOUT, self.child.wait()).await;
                let code = status.ok().and_then(Result::ok).and_then(|status| status.code());
                let stderr = String::from_utf8_lossy(&tail).into_owned();
                return Err(EarlyExit { code, stdout: last_output, stderr, is_aborted: false });
            }
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("the login took longer than {LOGIN_TIMEOUT:?}"),
        };
        Err(EarlyExit { code: None, stdout: String::new(), stderr, is_aborted: true })
    }
}

/// Reads up to and including [`READY_LINE`]. Returns `false` if the output ends first. `last` receives the last
/// skipped line that is not blank.
async fn skip_login_output(output: impl AsyncBufRead + Unpin, last: &mut String) -> io::Result<bool> {
    let (mut output, mut line) = (output.take(MAX_LOGIN_BYTES), Vec::new());
    while output.read_until(b'\n', &mut line).await? > 0 {
        // The output of a login script may lack a final newline.
        if line.ends_with(READY_LINE.as_bytes()) {
            return Ok(true);
        }
        if !line.trim_ascii().is_empty() {
            *last = String::from_utf8_lossy(&line).into_owned();
        }
        line.clear();
    }
    if output.limit() == 0 {
        Err(io::Error::other("the remote shell's startup files, such as ~/.bashrc, printed more than 1 MiB"))
    } else {
        Ok(false)
    }
}

/// Reads a stream to its end, and keeps the last [`STDERR_TAIL_BYTES`] in `tail`, or up to twice as many.
pub(super) async fn read_tail(mut stream: impl AsyncRead + Unpin, tail: &mut Vec<u8>) {
    while stream.read_buf(tail).await.is_ok_and(|count| count > 0) {
        if tail.len() > 2 * STDERR_TAIL_BYTES {
            tail.drain(..tail.len() - STDERR_TAIL_BYTES);
        }
    }
}

/// Returns a command line that runs `words` unchanged, whether the remote login shell is a POSIX shell, fish or tcsh.
fn shell_command(words: &[&str]) -> String {
    let line = quote_words(words);
    // Even within single quotes, tcsh ends a command at a newline, and expands `!`. Such a line is encoded for `sh`.
    if !line.contains(['\n', '!']) {
        return line;
    }
    // Each backslash of the result is followed by a digit, so no shell interprets it.
    let encode = |byte: u8| match byte {
        b' '..=b'~' if !b"!'\\".contains(&byte) => char::from(byte).to_string(),
        _ => format!(r"\0{byte:03o}"),
    };
    format!(r#"sh -c 'eval "exec $(printf %b "$1")"' sh '{}'"#, line.bytes().map(encode).collect::<String>())
}

/// Quotes and joins `words`.
fn quote_words(words: &[&str]) -> String {
    // At each `'` or `\`, close the quotes, add the escaped character, and reopen the quotes. A backslash needs this
    // because the fish shell interprets it even within single quotes.
    let quote = |word: &&str| {
        let parts: Vec<String> = word.split('\'').map(|part| part.replace('\\', r"'\\'")).collect();
        format!("'{}'", parts.join(r"'\''"))
    };
    words.iter().map(quote).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn assert_words_arrive(shell: &str) {
        let home = tempfile::tempdir().unwrap();
        let plain = ["", "a b", "it's", r"\'\\", "$HOME `id` ; * \"x\" ~ {a,b} # %s", r"\c \0101", "grüße\t1"];
        let long = "if [ ! -d / ]; then exit 3; fi\n".repeat(1000);
        for last in ["", "two\n1 lines\n", "!! !1", "a\\\nb\r", &long] {
            let words = [&plain[..], &[last]].concat();
            let line = shell_command(&[&["sh", "-c", r#"printf '%s|' "$@"; exit 7"#, "sh"][..], &words].concat());
            let output = Command::new(shell).args(["-c", &line]).env("HOME", home.path()).output().await.unwrap();
            let stderr = String::from_utf8_lossy(&output.stderr);
            assert_eq!(String::from_utf8_lossy(&output.stdout), words.join("|") + "|", "{shell}: {stderr}");
            assert_eq!(output.status.code(), Some(7), "{shell}");
        }
    }

    #[tokio::test]
    async fn shell_receives_words_unchanged() {
        assert_words_arrive("sh").await;
    }

    #[tokio::test]
    #[ignore = "requires bash, fish, tcsh and zsh"]
    async fn other_login_shells_receive_words_unchanged() {
        for shell in ["bash", "fish", "tcsh", "zsh"] {
            assert_words_arrive(shell).await;
        }
    }

    #[tokio::test]
    async fn login_output_is_skipped() {
        let text = format!("Welcome\nno newline{READY_LINE}data");
        let (mut output, mut last) = (text.as_bytes(), String::new());
        assert!(skip_login_output(&mut output, &mut last).await.unwrap());
        assert_eq!(output, b"data");
        assert!(!skip_login_output(&b"Welcome\nGoodbye\n\n"[..], &mut last).await.unwrap());
        assert_eq!(last, "Goodbye\n");
        assert!(skip_login_output(BufReader::new(tokio::io::repeat(b'x')), &mut last).await.is_err());
    }
}
