//! Downloads files with `curl` or `wget`, so that the user's proxy settings and trusted certificates apply.

use bytes::Bytes;
use std::fmt;
use std::io::{self, ErrorKind};
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::{Child, Command};
use tokio::time::timeout;

/// The timeout for one file.
const TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// How long a download may receive nothing. Some builds of `wget` have no option for this.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The length limit of a URL.
const MAX_URL_BYTES: usize = 2048;
/// The arguments of `curl`. It reads the URL from standard input, which hides credentials from the list of processes.
const CURL_ARGUMENTS: &str = "--disable --fail --silent --show-error --globoff --location --max-redirs 10 \
                              --proto =http,https --proto-redir =http,https --config -";

/// The URL of a directory. It is displayed without its credentials.
#[derive(Clone)]
pub struct Url {
    full: String,
    without_credentials: String,
}

// === impl Url ===

impl Url {
    /// Parses a URL. An error omits the text, which may contain a password.
    pub(super) fn parse(text: &str) -> Result<Url, &'static str> {
        let parts = text.trim_end_matches('/').split_once("://");
        let (scheme, rest) = parts
            .filter(|(scheme, _)| matches!(*scheme, "http" | "https"))
            .ok_or("it must start with http:// or https:// and a host")?;
        if text.len() > MAX_URL_BYTES {
            return Err("it is longer than 2,048 bytes");
        }
        let (credentials, address) = rest.rsplit_once('@').unwrap_or(("", rest));
        if credentials.contains(['/', '@']) || rest.contains(|c: char| !c.is_ascii_graphic() || "?#\"\\".contains(c)) {
            return Err("it must name a directory without a query, with special characters percent-encoded");
        }
        Ok(Url { full: format!("{scheme}://{rest}"), without_credentials: format!("{scheme}://{address}") })
    }

    /// Returns the URL, unless it contains credentials.
    pub(crate) fn if_public(&self) -> Option<&str> {
        (self.full == self.without_credentials).then_some(self.full.as_str())
    }

    /// Downloads at most the first `limit` bytes of a file in the directory.
    pub(super) async fn download(&self, name: &str, limit: u64) -> Result<Bytes, String> {
        let url = format!("{}/{name}", self.full);
        let curl_arguments: Vec<&str> = CURL_ARGUMENTS.split(' ').collect();
        let (program, child, input) = match spawn("curl", &curl_arguments) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                ("wget", spawn("wget", &["-q", "-O", "-", url.as_str()]), String::new())
            }
            child => ("curl", child, format!("url = \"{url}\"\n")),
        };
        let child = child.map_err(|error| match error.kind() {
            ErrorKind::NotFound => "neither curl nor wget is in PATH: install one of them".to_owned(),
            _ => format!("cannot start {program}: {error}"),
        })?;
        let reason = match timeout(TIMEOUT, read_output(child, &input, limit)).await {
            Ok(Ok(content)) => return Ok(content),
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("it did not finish within {TIMEOUT:?}"),
        };
        Err(format!("{program} failed ({reason}): check the URL, or pass a local copy of the release with --release"))
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.without_credentials)
    }
}

impl fmt::Debug for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.without_credentials)
    }
}

fn spawn(program: &str, arguments: &[&str]) -> io::Result<Child> {
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command.kill_on_drop(true).spawn()
}

/// Sends `input` to a program, and returns at most `limit` bytes of its output.
async fn read_output(mut child: Child, input: &str, limit: u64) -> io::Result<Bytes> {
    if let Some(mut stdin) = child.stdin.take() {
        // If the program has exited already, its exit code tells why.
        let _ = stdin.write_all(input.as_bytes()).await;
    }
    let mut stdout = child.stdout.take().ok_or_else(|| io::Error::other("it has no output"))?.take(limit);
    let (mut content, mut buffer) = (Vec::new(), vec![0u8; 64 << 10]);
    loop {
        let read = timeout(IDLE_TIMEOUT, stdout.read(&mut buffer)).await;
        match read.map_err(|_| io::Error::other(format!("it received nothing for {IDLE_TIMEOUT:?}")))?? {
            0 => break,
            count => content.extend_from_slice(&buffer[..count]),
        }
    }
    if (content.len() as u64) < limit {
        let output = child.wait_with_output().await?;
        if !output.status.success() {
            let message = without_urls(&String::from_utf8_lossy(&output.stderr));
            return Err(io::Error::other(if message.is_empty() { output.status.to_string() } else { message }));
        }
    }
    Ok(content.into())
}

/// Returns the first line of a program's errors, without the words that could contain credentials.
fn without_urls(errors: &str) -> String {
    let words = errors.lines().next().unwrap_or_default().split_whitespace();
    let words: Vec<&str> = words.filter(|word| !word.contains('@') && !word.contains("://")).collect();
    words.join(" ").replace(char::is_control, "")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_never_shown() {
        let url = Url::parse("https://ann:secret@example.org/v1/").unwrap();
        assert_eq!(format!("{url} {url:?}"), "https://example.org/v1 https://example.org/v1");
        assert_eq!(url.if_public(), None);
        assert_eq!(Url::parse("http://example.org/v1").unwrap().if_public(), Some("http://example.org/v1"));
        assert_eq!(without_urls("wget: bad URL https://ann:secret@example.org\nmore"), "wget: bad URL");
    }

    #[test]
    fn ambiguous_urls_are_refused() {
        for text in ["ftp://a/b", "https://", "https://a/b?c", "https://a:b/c@d", "https://a/\"", "https://a/\nb"] {
            assert!(Url::parse(text).is_err(), "{text}");
        }
    }

    #[tokio::test]
    async fn endless_output_ends_at_the_limit() {
        assert_eq!(read_output(spawn("yes", &[]).unwrap(), "", 100_000).await.unwrap().len(), 100_000);
    }
}
