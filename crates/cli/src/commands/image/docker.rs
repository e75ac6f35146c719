//! Runs the user's `docker` program, so that the user's context, registry logins and builders apply.

use stack::ImageBuild;
use std::collections::BTreeSet;
use std::io;
use std::process::Stdio;
use std::time::Duration;
use tokio::process::Command;

/// The timeout for a command other than a build. It is long enough to compress a large image.
const TIMEOUT: Duration = Duration::from_secs(2 * 3600);

fn command() -> Command {
    let mut command = Command::new("docker");
    command.stdin(Stdio::null()).kill_on_drop(true);
    command
}

fn cannot_run(error: io::Error) -> io::Error {
    let advice = match error.kind() {
        io::ErrorKind::NotFound => "; install Docker on this machine",
        io::ErrorKind::ArgumentListTooLong => "; a build argument or label must be shorter than 128 KiB",
        _ => "",
    };
    io::Error::other(format!("cannot run `docker`: {error}{advice}"))
}

/// Runs a command and returns its output. If it fails, the error has Docker's message.
pub(super) async fn output(args: &[&str]) -> io::Result<String> {
    run(args, Stdio::piped()).await
}

/// Like [`output`], but the `stdout` argument selects where the command's output goes.
pub(super) async fn run(args: &[&str], stdout: Stdio) -> io::Result<String> {
    let child = command().args(args).stdout(stdout).stderr(Stdio::piped()).spawn().map_err(cannot_run)?;
    let failed = |reason: &str| io::Error::other(format!("`docker {}` failed: {reason}", args.join(" ")));
    let output = tokio::time::timeout(TIMEOUT, child.wait_with_output()).await.map_err(|_| failed("timed out"))??;
    if !output.status.success() {
        return Err(failed(String::from_utf8_lossy(&output.stderr).trim()));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Starts to remove tags, without waiting for the result. The process may outlive the CLI.
pub(super) fn untag_in_background(tags: &BTreeSet<String>) {
    let mut command = std::process::Command::new("docker");
    command.args(["rmi", "--no-prune"]).args(tags).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    // A tag that remains is harmless, and the next push of the image removes it.
    drop(command.spawn());
}

/// Runs `docker build` with options that suit the installed Docker version.
pub(crate) struct ImageBuilder {
    /// Whether to enable BuildKit explicitly. Docker 20.10 includes BuildKit, but uses it only on request. Later
    /// versions use it whenever it is installed.
    requests_buildkit: bool,
    /// Whether `docker build` accepts `--load`. Only buildx has this flag. Without it, a remote buildx builder would
    /// not copy its result to the engine, and the tag would still refer to the old image.
    has_load_flag: bool,
}

impl ImageBuilder {
    /// Detects which features the user's `docker build` supports.
    pub(crate) async fn detect() -> io::Result<ImageBuilder> {
        let (version, help) = futures::future::try_join(output(&["--version"]), output(&["build", "--help"])).await?;
        let is_chosen = std::env::var_os("DOCKER_BUILDKIT").is_some();
        let requests_buildkit = !is_chosen && version.starts_with("Docker version 20.");
        Ok(ImageBuilder { requests_buildkit, has_load_flag: help.contains("--load") })
    }

    /// Builds an image and tags it as `name`. Docker's progress goes to standard error.
    pub(crate) async fn build(&self, name: &str, build: &ImageBuild, quiet: bool) -> io::Result<()> {
        let mut command = command();
        command.envs(self.requests_buildkit.then_some(("DOCKER_BUILDKIT", "1")));
        command.arg("build").arg(format!("--tag={name}")).arg(format!("--platform={}", build.platform));
        command.args(self.has_load_flag.then_some("--load"));
        command.args(quiet.then_some("--quiet")).args(&build.flags).arg("--").arg(&build.context);
        command.stdout(if quiet { Stdio::null() } else { io::stderr().into() });
        let status = command.status().await.map_err(cannot_run)?;
        if status.success() { Ok(()) } else { Err(io::Error::other("`docker build` failed with the error above")) }
    }
}
