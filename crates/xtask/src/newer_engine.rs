//! The programs of a Docker Engine of today. A stable Debian has one that is years old, and most users do not: so Debian's newest is
//! unpacked beside it, from the machine's own source of packages with the suite renamed.

use crate::run;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The suite with Debian's newest packages.
const SUITE: &str = "sid";
/// `runc` stays the installed one: a newer one needs a newer C library.
const PACKAGES: [&str; 2] = ["docker.io", "containerd"];

/// A directory with its `usr/bin` and `usr/sbin`, fetched when it is not there; an error where it cannot be had.
pub(crate) fn ensure_unpacked() -> Result<PathBuf, String> {
    let directory = run::target().join("xtask/newer-engine");
    let root = directory.join("root");
    if !root.join("usr/sbin/dockerd").is_file() {
        fetch(&directory, &root)?;
    }
    Ok(root)
}

fn fetch(directory: &Path, root: &Path) -> Result<(), String> {
    if !run::is_root() {
        return Err("starting one needs root".into());
    }
    let release = fs::read_to_string("/etc/os-release").unwrap_or_default();
    let codename = release.lines().find_map(|line| line.strip_prefix("VERSION_CODENAME=")).unwrap_or_default();
    if !release.lines().any(|line| line == "ID=debian") || codename.is_empty() {
        return Err("this machine's packages are not Debian's".into());
    }
    let source = sources().iter().find_map(|(name, text)| with_newest_suite(name, text, codename));
    let (name, source) = source.ok_or_else(|| format!("no source of packages names the suite {codename}"))?;
    let (lists, parts, packages) = (directory.join("lists"), directory.join("parts"), directory.join("packages"));
    for directory in [&lists.join("partial"), &parts, &packages, root] {
        fs::create_dir_all(directory).map_err(|error| format!("cannot create {}: {error}", directory.display()))?;
    }
    fs::write(parts.join(name), source).map_err(|error| format!("cannot write to {}: {error}", parts.display()))?;
    let apt = |args: &[&str]| {
        let mut command = Command::new("apt-get");
        // With lists of its own: what the machine knows of packages stays as it is.
        command.arg("-o").arg(format!("Dir::State::Lists={}", lists.display()));
        command.arg("-o").arg(format!("Dir::Etc::sourceparts={}", parts.display()));
        command.args(["-o", "Dir::Etc::sourcelist=/dev/null", "-q"]).args(args).current_dir(&packages);
        run::output(&mut command)
    };
    eprintln!("docker: fetching Debian's newest {} (apt-get), to be unpacked in target/", PACKAGES.join(" and "));
    apt(&["update"])?;
    apt(&[&["download"][..], &PACKAGES[..]].concat())?;
    let unpack = "for package in *.deb; do dpkg -x \"$package\" \"$1\" || exit; done";
    run::output(Command::new("sh").args(["-c", unpack, "sh"]).arg(root).current_dir(&packages)).map(drop)
}

/// The machine's sources of packages: name and text of each file.
fn sources() -> Vec<(String, String)> {
    let parts = fs::read_dir("/etc/apt/sources.list.d").into_iter().flatten().flatten().map(|entry| entry.path());
    let mut files: Vec<PathBuf> = parts.chain([PathBuf::from("/etc/apt/sources.list")]).collect();
    files.sort();
    let read =
        |path: &PathBuf| Some((path.file_name()?.to_string_lossy().into_owned(), fs::read_to_string(path).ok()?));
    files.iter().filter_map(read).collect()
}

/// The first source in a file that has the suite `codename`, with the newest in its place: a name for the file, and its text. There are
/// lines (`deb URI SUITE COMPONENT…`) and, in files that end in `.sources`, paragraphs of fields.
fn with_newest_suite(file: &str, text: &str, codename: &str) -> Option<(&'static str, String)> {
    if !file.ends_with(".sources") {
        let words = text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
        let mut matching = words.filter(|words| words.first() == Some(&"deb") && words.contains(&codename));
        let line = matching.next()?.iter().map(|word| if *word == codename { SUITE } else { word }).collect::<Vec<_>>();
        return Some(("newer.list", line.join(" ") + "\n"));
    }
    let suites = |line: &str| line.strip_prefix("Suites:").map(str::to_owned);
    let has_suite = |paragraph: &&str| {
        paragraph.lines().filter_map(suites).any(|suites| suites.split_whitespace().any(|suite| suite == codename))
    };
    let paragraph = text.split("\n\n").find(has_suite)?;
    let lines = paragraph.lines().map(|line| suites(line).map_or(line.to_owned(), |_| format!("Suites: {SUITE}")));
    Some(("newer.sources", lines.collect::<Vec<_>>().join("\n") + "\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_apt_source_is_reused_with_newest_suite() {
        let lines = "# deb http://x/debian twelve main\ndeb http://y/other twelve-updates main\ndeb [arch=amd64] http://x/debian twelve main\n";
        let line = "deb [arch=amd64] http://x/debian sid main\n".to_owned();
        assert_eq!(with_newest_suite("sources.list", lines, "twelve"), Some(("newer.list", line)));
        let fields = "Types: deb\nURIs: http://x/security\nSuites: twelve-security\n\n# main\nTypes: deb\nURIs: http://x/debian\nSuites: twelve twelve-updates\nSigned-By: /k.gpg\n";
        let paragraph = "# main\nTypes: deb\nURIs: http://x/debian\nSuites: sid\nSigned-By: /k.gpg\n".to_owned();
        assert_eq!(with_newest_suite("debian.sources", fields, "twelve"), Some(("newer.sources", paragraph)));
        assert_eq!(with_newest_suite("debian.sources", fields, "eleven"), None);
    }
}
