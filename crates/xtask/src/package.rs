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
const CONTRIB: [&str; 5] =
    ["swarmlite.service", "swarmlite.socket", "swarmlite-network.service", "swarmlite-shutdown.service", "daemon.toml"];

/// The environment variable that tells the package test where to find two revisions of the Debian package.
pub(crate) const ENV_PACKAGES: &str = "SWARMLITE_TEST_PACKAGES";

/// Runs `cargo xtask package`.
pub(crate) fn command(args: &[String]) -> Result<(), String> {
    if !args.is_empty() {
        return Err("usage: cargo xtask package".into());
    }
    println!("{}", build_deb(&build_release(&run::root(), &run::target())?, "1")?.display());
    println!("{}", archive()?.display());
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
    let tool = install()?;
    stage(binary)?;
    let deb = run::output(
        run::cargo(&["deb", "--no-build", "--quiet", "--fast", "--package", "swarmlite", "--deb-revision", revision])
            .current_dir(sources)
            .arg("--output")
            .arg(packages())
            // cargo-deb packages the files in the `release` subdirectory of its target directory.
            .env("CARGO_TARGET_DIR", packages().join("staged"))
            .env("PATH", path_with(&tool)),
    )?;
    Ok(PathBuf::from(deb.trim()))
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

/// Puts the binary, its man pages and its completion scripts where cargo-deb expects them.
fn stage(binary: &Path) -> Result<(), String> {
    let staged = staged();
    let prepare_error = |error: std::io::Error| format!("failed to prepare {}: {error}", staged.display());
    if staged.exists() {
        fs::remove_dir_all(&staged).map_err(prepare_error)?;
    }
    fs::create_dir_all(staged.join("man")).map_err(prepare_error)?;
    fs::copy(binary, staged.join("swarmlite"))
        .map_err(|error| format!("failed to copy {}: {error}", binary.display()))?;
    run::output(Command::new(binary).arg("man").arg(staged.join("man")))?;
    for shell in ["bash", "zsh", "fish"] {
        let script = run::output(Command::new(binary).args(["completion", shell]))?;
        fs::write(staged.join(format!("completion.{shell}")), script).map_err(prepare_error)?;
    }
    Ok(())
}

/// Archives the most recently staged files, for manual installation on other distributions.
fn archive() -> Result<PathBuf, String> {
    let packages = packages();
    let name = format!("swarmlite-{}-{}-linux", env!("CARGO_PKG_VERSION"), std::env::consts::ARCH);
    let archive_root = packages.join(&name);
    let prepare_error = |error: std::io::Error| format!("failed to prepare {}: {error}", archive_root.display());
    if archive_root.exists() {
        fs::remove_dir_all(&archive_root).map_err(prepare_error)?;
    }
    fs::create_dir_all(&archive_root).map_err(prepare_error)?;
    run::output(Command::new("cp").arg("--recursive").arg(staged().join(".")).arg(&archive_root))?;
    run::output(Command::new("strip").arg(archive_root.join("swarmlite")))?;
    for file in CONTRIB {
        fs::copy(run::root().join("crates/cli/contrib").join(file), archive_root.join(file)).map_err(prepare_error)?;
    }
    fs::copy(run::root().join("LICENSE"), archive_root.join("LICENSE")).map_err(prepare_error)?;
    let archive = packages.join(format!("{name}.tar.gz"));
    let owned_by_root = ["--owner=0", "--group=0", "--create", "--gzip"];
    run::output(Command::new("tar").args(owned_by_root).arg("-f").arg(&archive).arg("-C").arg(&packages).arg(&name))?;
    fs::remove_dir_all(&archive_root).map_err(prepare_error)?;
    Ok(archive)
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
