//! `cargo xtask package`: builds a Debian package and an archive with the same files.

use crate::{run, tools};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// The version of cargo-deb. It is pinned so that a new cargo-deb release cannot break packaging for older Swarmlite
/// commits.
const VERSION: &str = "3.8.0";
/// The time limit for compiling cargo-deb, which happens once per target directory.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(900);
/// Files of the Debian package that the archive also contains.
const CONTRIB: [&str; 6] = [
    "swarmlite.service",
    "swarmlite.socket",
    "swarmlite-network.service",
    "swarmlite-shutdown.service",
    "daemon.toml",
    "needrestart.conf",
];

/// The environment variable that tells the package test where to find two revisions of the Debian package.
pub(crate) const ENV_PACKAGES: &str = "SWARMLITE_TEST_PACKAGES";

/// Runs `cargo xtask package`.
pub(crate) fn command(args: &[String]) -> Result<(), String> {
    if !args.is_empty() {
        return Err("usage: cargo xtask package".into());
    }
    println!("{}", build_deb(&build_release(&run::root(), &run::target())?, "1")?.display());
    let name = format!("swarmlite-{}-{}-linux", env!("CARGO_PKG_VERSION"), std::env::consts::ARCH);
    println!("{}", archive(&staged(), &name, &packages())?.display());
    Ok(())
}

/// Builds the release binary of the checkout `sources` in the directory `target`, and returns its path.
pub(crate) fn build_release(sources: &Path, target: &Path) -> Result<PathBuf, String> {
    println!("building the release binary of {} (the first build takes several minutes) …", sources.display());
    let mut cargo = run::cargo(&["build", "--release", "--package", "swarmlite", "--bin", "swarmlite"]);
    run::show(cargo.current_dir(sources).env("CARGO_TARGET_DIR", target))?;
    Ok(target.join("release/swarmlite"))
}

/// Builds a Debian package from `binary`. For the same version, dpkg treats a higher `revision` as newer.
pub(crate) fn build_deb(binary: &Path, revision: &str) -> Result<PathBuf, String> {
    build_deb_from(&run::root(), binary, revision)
}

/// Like [`build_deb`], with the units and scripts of the checkout `sources`.
pub(crate) fn build_deb_from(sources: &Path, binary: &Path, revision: &str) -> Result<PathBuf, String> {
    stage(binary, binary, &staged())?;
    let mut command = cargo_deb(&packages().join("staged"), &packages(), revision)?;
    Ok(PathBuf::from(run::output(command.arg("--fast").current_dir(sources))?.trim()))
}

/// Returns a command that packages the files in the `release` subdirectory of `target`. `output` is the package's
/// path, or its directory.
pub(crate) fn cargo_deb(target: &Path, output: &Path, revision: &str) -> Result<Command, String> {
    let mut command = run::cargo(&["deb", "--no-build", "--quiet", "--package", "swarmlite"]);
    command.args(["--deb-revision", revision, "--output"]).arg(output);
    command.env("CARGO_TARGET_DIR", target).env("PATH", path_with(&install()?));
    Ok(command)
}

/// Installs the tools with which the package test creates its Debian system.
pub(crate) fn ensure_container_tools() -> Result<(), String> {
    tools::ensure(&[
        ("debootstrap", "debootstrap"),
        ("systemd-nspawn", "systemd-container"),
        ("ip", "iproute2"),
        ("kill", "procps"),
    ])?;
    tools::ensure_busybox()
}

/// Returns the output directory for packages.
fn packages() -> PathBuf {
    run::target().join("package")
}

/// Returns the directory of the files to package.
fn staged() -> PathBuf {
    packages().join("staged/release")
}

/// Collects the files of a client's archive in the directory `staged`.
pub(crate) fn stage_client(binary: &Path, staged: &Path) -> Result<(), String> {
    run::empty_directory(staged)?;
    copy(binary, &staged.join("swarmlite"))?;
    ["LICENSE", "NOTICE"].into_iter().try_for_each(|file| copy(&run::root().join(file), &staged.join(file)))
}

/// Collects the files of a daemon's archive in the directory `staged`. `native` is a build of the same sources that
/// runs on this host. It writes the man pages and the completion scripts.
pub(crate) fn stage(binary: &Path, native: &Path, staged: &Path) -> Result<(), String> {
    stage_client(binary, staged)?;
    run::empty_directory(&staged.join("man"))?;
    run::output(Command::new(native).arg("man").arg(staged.join("man")))?;
    for shell in ["bash", "zsh", "fish"] {
        let script = run::output(Command::new(native).args(["completion", shell]))?;
        run::write(&staged.join(format!("completion.{shell}")), &script)?;
    }
    CONTRIB
        .into_iter()
        .try_for_each(|file| copy(&run::root().join("crates/cli/contrib").join(file), &staged.join(file)))
}

/// Writes `NAME.tar.gz` to the directory `output`. It has the staged files in the directory `name`.
pub(crate) fn archive(staged: &Path, name: &str, output: &Path) -> Result<PathBuf, String> {
    let archive = output.join(format!("{name}.tar.gz"));
    let mut tar = Command::new("tar");
    tar.args(["--create", "--gzip", "--sort=name", "--owner=0", "--group=0", "--mode=go-w,a+rX"]);
    tar.args([&format!("--transform=s,^\\.,{name},"), "--file"]).arg(&archive).arg("--directory").arg(staged).arg(".");
    run::output(&mut tar).map(|_| archive)
}

fn copy(from: &Path, to: &Path) -> Result<(), String> {
    fs::copy(from, to).map(drop).map_err(|error| format!("failed to copy {}: {error}", from.display()))
}

/// Returns `PATH` with `tool` prepended, so that cargo finds `cargo deb`.
fn path_with(tool: &Path) -> std::ffi::OsString {
    let mut path = tool.as_os_str().to_owned();
    path.push(":");
    path.push(std::env::var_os("PATH").unwrap_or_default());
    path
}

/// Returns the directory that contains cargo-deb, and compiles it from the registry if necessary.
fn install() -> Result<PathBuf, String> {
    // cargo-deb uses dpkg-shlibdeps to find the binary's shared library dependencies.
    tools::ensure(&[("dpkg-shlibdeps", "dpkg-dev")])?;
    let _lock = run::lock("cargo-deb")?;
    let root = run::target().join("xtask/tools").join(format!("cargo-deb-{VERSION}"));
    let directory = root.join("bin");
    if directory.join("cargo-deb").exists() {
        return Ok(directory);
    }
    println!("installing cargo-deb {VERSION} (this takes minutes, once per target directory)");
    let args = ["install", "--locked", "--debug", "--no-default-features", "--version", VERSION, "cargo-deb", "--root"];
    let logged = run::logged(run::cargo(&args).arg(&root), "package-install", INSTALL_TIMEOUT)?;
    match logged.ok && directory.join("cargo-deb").exists() {
        true => Ok(directory),
        false => Err(format!("failed to install cargo-deb {VERSION}:\n{}", run::tail(&logged.log, 20))),
    }
}
