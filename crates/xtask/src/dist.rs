//! `cargo xtask dist`: builds the files of a release, and signs them. See docs/internals/releasing.md.

mod compile;
mod dependencies;
#[cfg(test)]
mod installer_tests;
mod installers;
mod notices;
mod signing;
mod target;

use crate::{package, run, tools};
use dependencies::Dependencies;
use signing::Keys;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use target::{Kind, TARGETS, Target, VERSION};

/// The variable that has the base URL of all releases.
const ENV_URL: &str = "SWARMLITE_DIST_URL";
const TOOLS: &[tools::Tool] =
    &[("minisign", "minisign"), ("readelf", "binutils"), ("rpmbuild", "rpm"), ("xz", "xz-utils")];

/// Runs `cargo xtask dist`.
pub(crate) fn command(args: &[String]) -> Result<(), String> {
    println!("{}", build(&parse_targets(args)?)?.display());
    Ok(())
}

/// Builds a release for all targets, and returns its directory.
pub(crate) fn build_all() -> Result<PathBuf, String> {
    build(&TARGETS)
}

/// Builds the Debian package that a release has for this host, and returns its path. It needs no secret key.
pub(crate) fn build_host_deb() -> Result<PathBuf, String> {
    tools::ensure(TOOLS)?;
    let (dist, targets) = (run::target().join("dist"), [Target::HOST]);
    let licenses = Dependencies::of(&targets)?.license_texts()?;
    compile::compile(&targets, &Keys::load(&dist.join("keys"))?.public)?;
    let work = dist.join("host");
    run::empty_directory(&work)?;
    stage(Target::HOST, &licenses, &work)?;
    build_deb(Target::HOST, None, &work, &work)
}

/// Fails if a release would lack a license text. Otherwise leaves the texts in the target directory, for review.
pub(crate) fn check_notices() -> Result<(), String> {
    run::write(&run::target().join("THIRD-PARTY-LICENSES"), &Dependencies::of(&TARGETS)?.license_texts()?)
}

/// Returns the selected targets. The daemon for this host is always among them, because it writes the man pages.
fn parse_targets(args: &[String]) -> Result<Vec<Target>, String> {
    let mut names = Vec::new();
    for pair in args.chunks(2) {
        match pair {
            [flag, name] if flag == "--target" && TARGETS.iter().any(|target| target.name() == *name) => {
                names.push(name.clone());
            }
            _ => {
                let known = TARGETS.map(Target::name).join(", ");
                return Err(format!("usage: cargo xtask dist [--target NAME]…\nThe targets are {known}."));
            }
        }
    }
    let is_selected = |target: &Target| names.is_empty() || names.contains(&target.name()) || *target == Target::HOST;
    Ok(TARGETS.into_iter().filter(is_selected).collect())
}

fn build(targets: &[Target]) -> Result<PathBuf, String> {
    tools::ensure(TOOLS)?;
    let dist = run::target().join("dist");
    let base_url = run::setting(ENV_URL).map(|url| installers::check_url(&url)).transpose()?;
    let homepage = base_url.as_deref().map(installers::homepage);
    let keys = Keys::load(&dist.join("keys"))?;
    let dependencies = Dependencies::of(targets)?;
    let licenses = dependencies.license_texts()?;
    compile::compile(targets, &keys.public)?;

    // The release appears only when it is complete.
    let (work, release) = (dist.join("work"), dist.join(format!("v{VERSION}")));
    let files = work.join("release");
    run::empty_directory(&work)?;
    run::empty_directory(&files)?;
    for target in targets {
        println!("packaging {} …", target.name());
        let staged = stage(*target, &licenses, &work)?;
        package::archive(&staged, &target.archive_name(), &files)?;
        if target.kind == Kind::Daemon {
            build_deb(*target, homepage, &work, &files)?;
            build_rpm(*target, &staged, &work, &files)?;
        }
    }
    run::write(&files.join(format!("swarmlite-{VERSION}.cdx.json")), &dependencies.cyclonedx())?;
    let url = base_url.as_ref().map(|url| format!("{url}/v{VERSION}"));
    let archives = checksums(&files)?;
    run::write(&files.join("install.sh"), &installers::script(url.as_deref(), &archives))?;
    let formula_url = url.unwrap_or_else(|| format!("file://{}", release.display()));
    let formula = installers::formula(homepage.unwrap_or(&formula_url), &formula_url, &archives);
    run::write(&files.join("swarmlite.rb"), &formula)?;
    keys.write_public(&files.join("minisign.pub"))?;
    run::write(&files.join("SHA256SUMS"), &checksums(&files)?)?;
    keys.sign(&files.join("SHA256SUMS"), &format!("swarmlite {VERSION}"))?;
    run::output(Command::new(compile::binary(Target::HOST)).arg("verify-release").arg(&files).env_clear())?;

    run::empty_directory(&release)?;
    fs::rename(&files, &release).map_err(|error| format!("failed to create {}: {error}", release.display()))?;
    Ok(release)
}

/// Collects the files of a target below `work`, and returns their directory.
fn stage(target: Target, licenses: &str, work: &Path) -> Result<PathBuf, String> {
    // cargo-deb looks for the files of a target in this directory.
    let staged = work.join(target.triple()).join("release");
    let binary = compile::binary(target);
    match target.kind {
        Kind::Daemon => package::stage(&binary, &compile::binary(Target::HOST), &staged)?,
        Kind::LinuxClient | Kind::MacClient => package::stage_client(&binary, &staged)?,
    }
    run::write(&staged.join("THIRD-PARTY-LICENSES"), licenses)?;
    Ok(staged)
}

/// Writes the Debian package of a staged daemon to `files`, and returns its path.
fn build_deb(target: Target, homepage: Option<&str>, work: &Path, files: &Path) -> Result<PathBuf, String> {
    let path = files.join(target.deb_name());
    let maintainer = format!("The Swarmlite developers <{}>", homepage.unwrap_or("swarmlite@localhost"));
    let variant = ["--variant", "dist", "--no-strip", "--compress-system", "--target", &target.triple()];
    run::output(package::cargo_deb(work, &path, "1")?.args(variant).args(["--maintainer", &maintainer])).map(|_| path)
}

fn build_rpm(target: Target, staged: &Path, work: &Path, files: &Path) -> Result<(), String> {
    let contrib = run::root().join("crates/cli/contrib");
    let mut rpmbuild = Command::new("rpmbuild");
    rpmbuild.args(["-bb", "--quiet", "--target", &format!("{}-linux", target.architecture)]);
    for (name, path) in [("_topdir", work.join("rpm")), ("_rpmdir", files.into()), ("staged", staged.into())] {
        rpmbuild.args(["--define", &format!("{name} {}", path.display())]);
    }
    for definition in [
        &format!("contrib {}", contrib.display()),
        // RPM writes a pre-release with a tilde, so that it sorts before the release.
        &format!("release_version {}", VERSION.replace('-', "~")),
        &format!("_rpmfilename swarmlite-{VERSION}-1.{}.rpm", target.architecture),
        "_buildhost localhost",
    ] {
        rpmbuild.args(["--define", definition]);
    }
    run::output(rpmbuild.arg(contrib.join("swarmlite.spec"))).map(drop)
}

/// Returns the output of `sha256sum` for the files in a directory.
fn checksums(directory: &Path) -> Result<String, String> {
    let mut files = run::files(directory);
    files.sort();
    let names = files.iter().filter_map(|file| file.file_name());
    run::output(Command::new("sha256sum").args(names).current_dir(directory))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selected_targets_include_the_daemon_of_the_host() {
        let names = |args: &[&str]| {
            let args: Vec<String> = args.iter().map(|arg| arg.to_string()).collect();
            parse_targets(&args).map(|targets| targets.into_iter().map(Target::name).collect::<Vec<_>>())
        };
        assert_eq!(names(&[]).unwrap().len(), 6);
        assert_eq!(
            names(&["--target", "client-aarch64-macos"]).unwrap(),
            [&Target::HOST.name(), "client-aarch64-macos"]
        );
        for bad in [&["--target"][..], &["--target", "windows"], &["x86_64-linux"]] {
            assert!(names(bad).unwrap_err().contains("The targets are x86_64-linux, aarch64-linux, client-"));
        }
    }
}
