//! Downloads a current Docker Engine release.
//!
//! The engine in Debian 12 is years older than the one that most users run. This module unpacks the packages of a newer
//! Debian release in the target directory, using the host's APT source with a different suite.

use crate::run;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The suite with Debian's newest packages.
const SUITE: &str = "sid";
/// The suite to use if [`SUITE`] is unavailable. The package index of `sid` expires after a week, so APT rejects it on
/// a mirror that is rarely updated.
const FALLBACK_SUITE: &str = "stable";
/// The packages to unpack. The installed `runc` is kept, because a newer one needs a newer C library.
const PACKAGES: [&str; 2] = ["docker.io", "containerd"];
/// The variable that passes the result of [`ensure_unpacked`] to the migration tests.
pub(crate) const ENV_INSTALL_ROOT: &str = "SWARMLITE_TEST_NEWER_ENGINE";

/// Returns the directory that contains the engine's `usr/bin` and `usr/sbin`, and downloads the engine if necessary.
pub(crate) fn ensure_unpacked() -> Result<PathBuf, String> {
    unpack_once("xtask/newer-engine", &PACKAGES, "usr/sbin/dockerd")
}

/// Returns the directory of the CLI plugins Compose and buildx, and downloads them if necessary.
pub(crate) fn ensure_plugins() -> Result<PathBuf, String> {
    const PLUGINS: &str = "usr/libexec/docker/cli-plugins";
    let last_file = format!("{PLUGINS}/docker-compose");
    Ok(unpack_once("xtask/newer-plugins", &["docker-buildx", "docker-compose"], &last_file)?.join(PLUGINS))
}

/// Unpacks packages below the target directory, unless `last_file` is there already.
fn unpack_once(directory: &str, names: &[&str], last_file: &str) -> Result<PathBuf, String> {
    let _lock = run::lock("newer-engine")?;
    let directory = run::target().join(directory);
    let root = directory.join("root");
    if !root.join(last_file).is_file()
        && let Err(error) = fetch(&directory, &root, names, SUITE)
    {
        eprintln!("docker: Debian {SUITE} is unavailable, trying Debian {FALLBACK_SUITE}: {error}");
        fetch(&directory, &root, names, FALLBACK_SUITE)?;
    }
    Ok(root)
}

fn fetch(directory: &Path, root: &Path, names: &[&str], suite: &str) -> Result<(), String> {
    if !run::is_root() {
        return Err("starting a Docker Engine requires root".into());
    }
    let release = fs::read_to_string("/etc/os-release").unwrap_or_default();
    let codename = release.lines().find_map(|line| line.strip_prefix("VERSION_CODENAME=")).unwrap_or_default();
    if !release.lines().any(|line| line == "ID=debian") || codename.is_empty() {
        return Err("this host does not run Debian".into());
    }
    let source = sources().iter().find_map(|(name, text)| with_suite(name, text, codename, suite));
    let (name, source) = source.ok_or_else(|| format!("no APT source has the suite {codename}"))?;
    let (lists, parts, packages) = (directory.join("lists"), directory.join("parts"), directory.join("packages"));
    for directory in [&lists.join("partial"), &parts, &packages, root] {
        fs::create_dir_all(directory).map_err(|error| format!("failed to create {}: {error}", directory.display()))?;
    }
    fs::write(parts.join(name), source).map_err(|error| format!("failed to write to {}: {error}", parts.display()))?;
    let apt = |args: &[&str]| {
        let mut command = Command::new("apt-get");
        // Separate package lists leave the host's APT state unchanged.
        command.arg("-o").arg(format!("Dir::State::Lists={}", lists.display()));
        command.arg("-o").arg(format!("Dir::Etc::sourceparts={}", parts.display()));
        command.args(["-o", "Dir::Etc::sourcelist=/dev/null", "-q"]).args(args).current_dir(&packages);
        run::output(&mut command)
    };
    eprintln!("docker: downloading {} of Debian {suite} into the target directory", names.join(" and "));
    apt(&["update"])?;
    apt(&[&["download"][..], names].concat())?;
    let unpack = "for package in *.deb; do dpkg -x \"$package\" \"$1\" || exit; done";
    run::output(Command::new("sh").args(["-c", unpack, "sh"]).arg(root).current_dir(&packages)).map(drop)
}

/// Returns the name and content of each of the host's APT source files.
fn sources() -> Vec<(String, String)> {
    let parts = fs::read_dir("/etc/apt/sources.list.d").into_iter().flatten().flatten().map(|entry| entry.path());
    let mut files: Vec<PathBuf> = parts.chain([PathBuf::from("/etc/apt/sources.list")]).collect();
    files.sort();
    let read =
        |path: &PathBuf| Some((path.file_name()?.to_string_lossy().into_owned(), fs::read_to_string(path).ok()?));
    files.iter().filter_map(read).collect()
}

/// Finds the first APT source for the suite `codename` in `text`, and returns the name and content of a new source file
/// that uses `suite` instead. Supports the one-line format (`deb URI SUITE COMPONENT…`) and the deb822 format of
/// `.sources` files.
fn with_suite(file: &str, text: &str, codename: &str, suite: &str) -> Option<(&'static str, String)> {
    if !file.ends_with(".sources") {
        let words = text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
        let mut matching = words.filter(|words| words.first() == Some(&"deb") && words.contains(&codename));
        let line = matching.next()?.iter().map(|word| if *word == codename { suite } else { word }).collect::<Vec<_>>();
        return Some(("newer.list", line.join(" ") + "\n"));
    }
    let suites = |line: &str| line.strip_prefix("Suites:").map(str::to_owned);
    let has_suite = |paragraph: &&str| {
        paragraph.lines().filter_map(suites).any(|suites| suites.split_whitespace().any(|name| name == codename))
    };
    let paragraph = text.split("\n\n").find(has_suite)?;
    let lines = paragraph.lines().map(|line| suites(line).map_or(line.to_owned(), |_| format!("Suites: {suite}")));
    Some(("newer.sources", lines.collect::<Vec<_>>().join("\n") + "\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_apt_source_is_reused_with_another_suite() {
        let lines = "# deb http://x/debian twelve main\ndeb http://y/other twelve-updates main\ndeb [arch=amd64] http://x/debian twelve main\n";
        let line = "deb [arch=amd64] http://x/debian sid main\n".to_owned();
        assert_eq!(with_suite("sources.list", lines, "twelve", "sid"), Some(("newer.list", line)));
        let fields = "Types: deb\nURIs: http://x/security\nSuites: twelve-security\n\n# main\nTypes: deb\nURIs: http://x/debian\nSuites: twelve twelve-updates\nSigned-By: /k.gpg\n";
        let paragraph = "# main\nTypes: deb\nURIs: http://x/debian\nSuites: sid\nSigned-By: /k.gpg\n".to_owned();
        assert_eq!(with_suite("debian.sources", fields, "twelve", "sid"), Some(("newer.sources", paragraph)));
        assert_eq!(with_suite("debian.sources", fields, "eleven", "sid"), None);
    }
}
