//! `cargo xtask package`: what one installs: a Debian package, and an archive with the same files.

use crate::{docker, run};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// Pinned, so that a new release of the tool never breaks an old commit.
const VERSION: &str = "3.8.0";
/// Compiling it takes a minute or two, once for a target directory.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(900);
/// What goes into the archive beside the program, and is in the package too.
const CONTRIB: [&str; 4] = ["swarmlite.service", "swarmlite.socket", "swarmlite-network.service", "daemon.toml"];

/// Where the test of the package finds two of them.
pub(crate) const ENV_PACKAGES: &str = "SWARMLITE_TEST_PACKAGES";

/// `cargo xtask package`.
pub(crate) fn command(args: &[String]) -> Result<(), String> {
    if !args.is_empty() {
        return Err("usage: cargo xtask package".into());
    }
    println!("building a release (ten minutes the first time) …");
    run::show(&mut run::cargo(&["build", "--release", "--package", "swarmlite", "--bin", "swarmlite"]))?;
    println!("{}", build_deb(&run::target().join("release/swarmlite"), "1")?.display());
    println!("{}", archive()?.display());
    Ok(())
}

/// The Debian package of a program that is built; of two packages of a version, the one with the higher revision is newer.
pub(crate) fn build_deb(binary: &Path, revision: &str) -> Result<PathBuf, String> {
    let tool = install()?;
    stage(binary)?;
    let deb = run::output(
        run::cargo(&["deb", "--no-build", "--quiet", "--fast", "--package", "swarmlite", "--deb-revision", revision])
            .arg("--output")
            .arg(packages())
            // cargo-deb takes what it packs from `release` in its target directory.
            .env("CARGO_TARGET_DIR", packages().join("staged"))
            .env("PATH", path_with(&tool)),
    )?;
    Ok(PathBuf::from(deb.trim()))
}

/// Sees that there is what the test of the package makes its machine with.
pub(crate) fn ensure_container_tools() -> Result<(), String> {
    for (program, package) in [("debootstrap", "debootstrap"), ("systemd-nspawn", "systemd-container")] {
        if !run::is_installed(program) {
            docker::install(package, &[])?;
        }
    }
    docker::ensure_busybox()
}

/// Where packages are put.
fn packages() -> PathBuf {
    run::target().join("package")
}

/// Where what is packed lies.
fn staged() -> PathBuf {
    packages().join("staged/release")
}

/// Puts the program, its man pages and its completion scripts where cargo-deb looks for them.
fn stage(binary: &Path) -> Result<(), String> {
    let staged = staged();
    let prepare_error = |error: std::io::Error| format!("cannot prepare {}: {error}", staged.display());
    if staged.exists() {
        fs::remove_dir_all(&staged).map_err(prepare_error)?;
    }
    fs::create_dir_all(staged.join("man")).map_err(prepare_error)?;
    fs::copy(binary, staged.join("swarmlite")).map_err(|error| format!("cannot copy {}: {error}", binary.display()))?;
    run::output(Command::new(binary).arg("man").arg(staged.join("man")))?;
    for shell in ["bash", "zsh", "fish"] {
        let script = run::output(Command::new(binary).args(["completion", shell]))?;
        fs::write(staged.join(format!("completion.{shell}")), script).map_err(prepare_error)?;
    }
    Ok(())
}

/// What was packed last, for machines that are no Debian: unpack it, and copy what one wants.
fn archive() -> Result<PathBuf, String> {
    let packages = packages();
    let name = format!("swarmlite-{}-{}-linux", env!("CARGO_PKG_VERSION"), std::env::consts::ARCH);
    let archive_root = packages.join(&name);
    let prepare_error = |error: std::io::Error| format!("cannot prepare {}: {error}", archive_root.display());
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

/// cargo finds `cargo deb` on the path.
fn path_with(tool: &Path) -> std::ffi::OsString {
    let mut path = tool.as_os_str().to_owned();
    path.push(":");
    path.push(std::env::var_os("PATH").unwrap_or_default());
    path
}

/// The directory with cargo-deb, compiled from the package registry when it is not there yet.
fn install() -> Result<PathBuf, String> {
    // It asks dpkg which libraries the program needs.
    if !run::is_installed("dpkg-shlibdeps") {
        docker::install("dpkg-dev", &[])?;
    }
    let root = run::target().join("xtask/tools").join(format!("cargo-deb-{VERSION}"));
    let directory = root.join("bin");
    if directory.join("cargo-deb").exists() {
        return Ok(directory);
    }
    println!("installing cargo-deb {VERSION} (a minute or two, once)");
    let args = ["install", "--locked", "--debug", "--no-default-features", "--version", VERSION, "cargo-deb", "--root"];
    let logged = run::logged(run::cargo(&args).arg(&root), "package-install", INSTALL_TIMEOUT)?;
    match logged.ok && directory.join("cargo-deb").exists() {
        true => Ok(directory),
        false => Err(format!("cargo-deb {VERSION} cannot be installed:\n{}", run::tail(&logged.log, 20))),
    }
}
