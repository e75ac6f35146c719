//! Runs the user's `docker` program, so that the user's context, registry logins and builders apply.

use seams::RandExt as _;
use stack::ImageBuild;
use std::ffi::OsStr;
use std::io::{self, Seek as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::CommandExt as _;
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
        io::ErrorKind::ArgumentListTooLong => {
            "; a build argument, label or secret variable must be shorter than 128 KiB"
        }
        _ => "",
    };
    io::Error::other(format!("cannot run `docker`: {error}{advice}"))
}

/// Runs a command and returns its output. If it fails, the error has Docker's message.
pub(crate) async fn output(args: &[&str]) -> io::Result<String> {
    run(args, Stdio::piped()).await
}

/// Like [`output`], but the `stdout` argument selects where the command's output goes.
pub(super) async fn run(args: &[&str], stdout: Stdio) -> io::Result<String> {
    let child = command().args(args).stdout(stdout).stderr(Stdio::piped()).spawn().map_err(cannot_run)?;
    let failed = |reason: &str| io::Error::other(format!("`docker {}` failed: {reason}", args.join(" ")));
    let output = tokio::time::timeout(TIMEOUT, child.wait_with_output()).await.map_err(|_| failed("timed out"))??;
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr);
        let error = failed(stderr.trim());
        // The output of `docker save` goes to a temporary file.
        let is_write_error = args.first() == Some(&"save") && stderr.contains("/dev/stdout");
        return Err(if is_write_error { super::spool::cannot_write(error) } else { error });
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// A tag that only this command uses. Other commands can move an image's name at any time, but not this tag.
///
/// A background process removes the tag once this value is dropped or the CLI ends, even if the CLI is killed.
pub(crate) struct PrivateTag {
    tag: String,
    /// Runs [`REMOVE_TAGS`].
    remover: std::process::Child,
}

/// Waits for the end of its input, which lists additional tags of the image, and then removes those tags and the tag
/// `$1`. Removing an image's last tag deletes the image and its build cache. Unless `$2` is `true`, or if a container
/// prevents that, `$1` is therefore first moved to an empty image. If that fails, the tag stays. Checking for another
/// name instead would not be safe, because the name can move before the removal.
const REMOVE_TAGS: &str = r#"for tag in $(cat); do docker rmi --no-prune "$tag"; done
docker image inspect "$1" || exit
[ "$2" = true ] && docker rmi "$1" && exit
head -c 1024 /dev/zero | docker import - "$1" || exit
docker rmi --no-prune "$1""#;

impl PrivateTag {
    /// Chooses a tag, which the caller then gives to an image. With `deletes_image`, the image goes with the tag,
    /// unless it has another name or a container.
    pub(crate) fn new(deletes_image: bool) -> io::Result<PrivateTag> {
        let tag = format!("localhost/swarmlite-temporary:{}", seams::real::env().rand.id25());
        let mut command = std::process::Command::new("sh");
        command.args(["-c", REMOVE_TAGS, "sh", &tag, &deletes_image.to_string()]);
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        // In its own process group, the process does not receive the terminal's Ctrl-C.
        let remover = command.process_group(0).spawn();
        let remover = remover.map_err(|error| io::Error::other(format!("cannot run `sh`: {error}")))?;
        Ok(PrivateTag { tag, remover })
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.tag
    }

    /// Gives the image another tag, which is removed together with this one.
    pub(crate) async fn add_alias(&mut self, alias: &str) -> io::Result<()> {
        let input = self.remover.stdin.as_mut().expect("the input is a pipe");
        io::Write::write_all(input, format!("{alias}\n").as_bytes())?;
        output(&["tag", &self.tag, alias]).await.map(drop)
    }
}

/// Returns the result of `docker image inspect` for one image.
pub(crate) async fn inspect(image: &str) -> io::Result<serde_json::Value> {
    let images: Vec<serde_json::Value> = serde_json::from_str(&output(&["image", "inspect", image]).await?)?;
    images.into_iter().next().ok_or_else(|| io::Error::other(format!("`docker image inspect` did not find {image}")))
}

/// Runs `docker build` with options that suit the installed Docker version.
pub(crate) struct ImageBuilder {
    /// Whether to enable BuildKit explicitly. Docker 20.10 includes BuildKit, but uses it only on request. Later
    /// versions use it whenever it is installed.
    requests_buildkit: bool,
    /// Whether `docker build` accepts `--load`. Only buildx has this flag. Without it, a remote buildx builder would
    /// not copy its result to the engine, and the tag would not exist there.
    has_load_flag: bool,
    /// The flags that need buildx, and that `docker build` does not accept.
    missing_flags: Vec<&'static str>,
    /// The engine's architecture, such as `arm64`. Empty if it is unknown.
    architecture: String,
}

impl ImageBuilder {
    /// Detects which features the user's `docker build` supports.
    pub(crate) async fn detect() -> io::Result<ImageBuilder> {
        let (version, help) = futures::future::try_join(output(&["--version"]), output(&["build", "--help"])).await?;
        let is_chosen = std::env::var_os("DOCKER_BUILDKIT").is_some();
        let requests_buildkit = !is_chosen && version.starts_with("Docker version 20.");
        let mut missing_flags = vec!["--build-context", "--secret"];
        // Docker 20.10 lists `--secret` only if BuildKit is enabled.
        missing_flags.retain(|flag| !(help.contains(*flag) || (requests_buildkit && *flag == "--secret")));
        let architecture = output(&["version", "--format", "{{.Server.Arch}}"]).await.unwrap_or_default();
        let architecture = architecture.trim().to_owned();
        Ok(ImageBuilder { requests_buildkit, has_load_flag: help.contains("--load"), missing_flags, architecture })
    }

    /// Returns whether the engine needs an emulator to run the programs of this platform.
    pub(crate) fn is_foreign(&self, platform: &str) -> bool {
        let own = model::Platform { os: "linux".to_owned(), architecture: self.architecture.clone() };
        !own.architecture.is_empty() && !deploy::platform::parse(platform).allows(&own)
    }

    /// Builds an image for one platform, and returns its only tag. `contexts` has the flags for the images of other
    /// services. Docker's progress goes to standard error.
    ///
    /// `--iidfile` cannot replace the tag: some versions of buildx write a digest to it that the containerd image store
    /// does not accept as an image ID.
    pub(crate) async fn build(
        &self,
        build: &ImageBuild,
        platform: &str,
        contexts: &[String],
        quiet: bool,
    ) -> io::Result<PrivateTag> {
        let flags = || build.flags.iter().chain(contexts);
        if let Some(flag) = self.missing_flags.iter().find(|missing| flags().any(|flag| flag.starts_with(**missing))) {
            return Err(io::Error::other(format!(
                "your `docker build` has no {flag} flag; install Docker's buildx plugin, and unset DOCKER_BUILDKIT"
            )));
        }
        let (tag, mut command) = (PrivateTag::new(build.is_temporary)?, command());
        command.envs(self.requests_buildkit.then_some(("DOCKER_BUILDKIT", "1")));
        command.envs(build.secret_variables.iter().map(|(name, value)| (name, OsStr::from_bytes(&value.0))));
        command.arg("build").arg(format!("--tag={}", tag.as_str())).arg(format!("--platform={platform}"));
        command.args(self.has_load_flag.then_some("--load"));
        if let Some(text) = &build.inline_dockerfile {
            let mut file = super::spool::temporary_file()?;
            io::Write::write_all(&mut file, text.as_bytes()).map_err(super::spool::cannot_write)?;
            file.rewind()?;
            command.arg("--file=-").stdin(file);
        }
        command.args(quiet.then_some("--quiet")).args(flags()).arg("--").arg(&build.context);
        command.stdout(if quiet { Stdio::null() } else { io::stderr().into() });
        if command.status().await.map_err(cannot_run)?.success() {
            return Ok(tag);
        }
        // Docker writes to the terminal itself, so the cause is not known here.
        let mut message = "`docker build` failed with the error above".to_owned();
        if self.is_foreign(platform) {
            message.push_str(&format!(
                ". If that is `exec format error`, your Docker cannot emulate {platform}: install QEMU on its host \
                 (the package qemu-user-static), use a builder of that platform, or exclude it with a placement \
                 constraint or `build.platforms`"
            ));
        }
        if !contexts.is_empty() {
            message.push_str(
                ". If Docker tried to pull localhost/swarmlite-temporary, it cannot see the image of a `service:` \
                 context: use a builder with the `docker` driver (see `docker buildx ls`), and do not set `build.pull`",
            );
        }
        Err(io::Error::other(message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tag_is_removed_only_after_it_has_moved() {
        for (failing, expected) in [("none", "image\nimport\nrmi\n"), ("import", "image\nimport\n")] {
            let script = format!("docker() {{ echo \"$1\"; [ \"$1\" != {failing} ]; }}\n{REMOVE_TAGS}");
            let mut command = std::process::Command::new("sh");
            let output = command.args(["-c", &script, "sh", "tag"]).stdin(Stdio::null()).output().unwrap();
            assert_eq!(String::from_utf8_lossy(&output.stdout), expected);
        }
    }
}
