//! Runs the `x-command` of a stack's secrets. Errors name only the program, because its arguments may hold a token, and
//! never include the output.

use crate::error::CliError;
use docker_api::Data;
use model::limits::SECRET_BYTES_LIMIT;
use rustix::termios::{OptionalActions, tcgetattr, tcsetattr};
use stack::Stack;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use tokio::io::AsyncReadExt as _;
use tokio::process::{Child, Command};

/// The time that one command may take, including any prompt.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Runs each command once in `directory`, and stores the output as its secret's data. `defaults` has the variables
/// from `.env`.
pub(super) async fn run_all(
    stack: &mut Stack,
    directory: &Path,
    defaults: &BTreeMap<String, String>,
) -> Result<(), CliError> {
    for secret in &mut stack.secrets {
        let Some(arguments) = stack.secret_commands.remove(&secret.name) else { continue };
        match run(&arguments, directory, defaults, TIMEOUT).await {
            Ok(data) => secret.data = data,
            Err(reason) => {
                let origin = stack.origins.get(&("secret".to_owned(), secret.name.clone()));
                let place = origin.map(|origin| format!("{}: {}: ", origin.location, origin.key)).unwrap_or_default();
                let program = arguments.first().map(String::as_str).unwrap_or_default();
                return Err(CliError::text(format!(
                    "{place}cannot get secret {} from the command {program:?}: {reason}\nNothing was changed.",
                    secret.name
                )));
            }
        }
    }
    Ok(())
}

/// Runs one command. It inherits standard input and standard error, so that it can prompt for a passphrase.
async fn run(
    arguments: &[String],
    directory: &Path,
    defaults: &BTreeMap<String, String>,
    timeout: Duration,
) -> Result<Data, String> {
    let (program, arguments) = arguments.split_first().ok_or("it is empty")?;
    // Whether a relative program is resolved before or after the change of directory depends on the platform.
    let program = if program.contains('/') { directory.join(program) } else { PathBuf::from(program) };
    let mut command = Command::new(program);
    command.args(arguments).current_dir(directory).stdout(Stdio::piped()).kill_on_drop(true);
    command.envs(defaults.iter().filter(|(name, _)| std::env::var_os(name).is_none()));
    let terminal = tcgetattr(std::io::stdin()).ok();
    let mut child = command.spawn().map_err(|error| format!("cannot start it: {error}; check that it is installed"))?;
    if let Ok(result) = tokio::time::timeout(timeout, read_output(&mut child)).await {
        return result;
    }
    // The command may have exited meanwhile.
    let _exited = child.start_kill();
    if let Some(before) = terminal {
        // A command that is killed at a password prompt leaves the echo turned off.
        let _gone = tcsetattr(std::io::stdin(), OptionalActions::Now, &before);
    }
    Err(format!("it did not finish within {timeout:?}; log in to the secret store first, and try again"))
}

/// Waits for a command to succeed, and returns its output.
async fn read_output(child: &mut Child) -> Result<Data, String> {
    let mut output = Vec::new();
    let mut pipe = child.stdout.take().ok_or("it has no standard output")?.take(SECRET_BYTES_LIMIT as u64 + 2);
    pipe.read_to_end(&mut output).await.map_err(|error| format!("cannot read its output: {error}"))?;
    output.truncate(single_line(&output).map_or(output.len(), str::len));
    if output.len() >= SECRET_BYTES_LIMIT {
        let limit = SECRET_BYTES_LIMIT >> 10;
        return Err(format!("a secret must be smaller than {limit} KiB; make the command print only one value"));
    }
    let status = child.wait().await.map_err(|error| format!("cannot wait for it: {error}"))?;
    if !status.success() {
        return Err(format!("it failed ({status}); run it in the Compose file's directory to find the cause"));
    }
    // The API would treat empty data as a request to keep the secret's old value.
    if output.is_empty() {
        return Err("it printed nothing; make it write the value to standard output".to_owned());
    }
    Ok(Data(output))
}

/// Returns the output without its line ending, if it is one line of text such as a password. Anything else is the content
/// of a file, such as a key, and every byte of it matters.
fn single_line(output: &[u8]) -> Option<&str> {
    let text = std::str::from_utf8(output).ok()?;
    let line = text.strip_suffix('\n').unwrap_or(text);
    let line = line.strip_suffix('\r').unwrap_or(line);
    (!line.contains(|c: char| c.is_control() && c != '\t')).then_some(line)
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn output_of(arguments: &[&str], timeout: Duration) -> Result<Vec<u8>, String> {
        let arguments: Vec<String> = arguments.iter().map(|argument| (*argument).to_owned()).collect();
        run(&arguments, Path::new("/"), &BTreeMap::new(), timeout).await.map(|data| data.0)
    }

    // Promise: secret-command
    #[tokio::test]
    async fn secret_command_times_out() {
        let error = output_of(&["sleep", "600"], Duration::from_millis(50)).await.unwrap_err();
        assert!(error.starts_with("it did not finish within 50ms"), "{error}");
    }

    // Promise: secret-command
    #[tokio::test]
    async fn only_a_single_line_of_text_loses_its_line_ending() {
        for (printed, expected) in [
            (r"pass word\n", &b"pass word"[..]),
            (r"pass\tword\r\n", b"pass\tword"),
            (r"password\r", b"password"),
            (r"password", b"password"),
            (r"BEGIN\nkey\nEND\n", b"BEGIN\nkey\nEND\n"),
            (r"BEGIN\r\nEND\r\n", b"BEGIN\r\nEND\r\n"),
            (r"password\n\n", b"password\n\n"),
            (r"\377key\n", b"\xffkey\n"),
            (r"\001key\r\n", b"\x01key\r\n"),
        ] {
            assert_eq!(output_of(&["printf", printed], TIMEOUT).await.unwrap(), expected, "{printed}");
        }
    }

    #[tokio::test]
    async fn secret_command_output_has_the_size_limit_of_a_secret() {
        let script = format!(r"head -c {} /dev/zero | tr '\0' x; printf '\r\n'", SECRET_BYTES_LIMIT - 1);
        assert_eq!(output_of(&["sh", "-c", &script], TIMEOUT).await.unwrap().len(), SECRET_BYTES_LIMIT - 1);
        let script = format!("head -c {SECRET_BYTES_LIMIT} /dev/zero");
        for arguments in [&["sh", "-c", script.as_str()][..], &["yes"][..]] {
            let error = output_of(arguments, TIMEOUT).await.unwrap_err();
            assert!(error.contains("smaller than 500 KiB"), "{error}");
        }
    }
}
