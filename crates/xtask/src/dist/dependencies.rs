//! Lists the third-party crates in the binaries of a release: as an SBOM, and with the texts of their licenses.

use super::target::{Target, VERSION};
use crate::run;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;

/// The beginnings of the names of files that a license requires to be distributed.
const LICENSE_FILES: [&str; 4] = ["LICENSE", "LICENCE", "COPYING", "NOTICE"];

/// The crates that are linked into at least one binary.
pub(super) struct Dependencies(BTreeSet<Dependency>);

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Dependency {
    name: String,
    version: String,
    /// An SPDX expression.
    license: String,
}

impl Dependencies {
    /// Asks cargo for the dependencies of the targets.
    pub(super) fn of(targets: &[Target]) -> Result<Dependencies, String> {
        let mut listing = String::new();
        for target in targets {
            let mut cargo = run::cargo(&["tree", "--edges", "normal,no-proc-macro", "--no-dedupe", "--prefix", "none"]);
            cargo.args(["--format", "{p}\t{l}", "--target", &target.triple()]).args(target.package_arguments());
            listing.push_str(&run::output(&mut cargo)?);
        }
        Ok(Dependencies::parse(&listing))
    }

    fn parse(listing: &str) -> Dependencies {
        let parse_line = |line: &str| {
            // A crate of the workspace has its path as a third word.
            let (package, license) = line.split_once('\t').filter(|(package, _)| !package.contains(" (/"))?;
            let (name, version) = package.split_once(" v")?;
            // Old manifests write `MIT/Apache-2.0` for `MIT OR Apache-2.0`.
            let license = license.split('/').map(str::trim).collect::<Vec<_>>().join(" OR ");
            Some(Dependency { name: name.into(), version: version.into(), license })
        };
        Dependencies(listing.lines().filter_map(parse_line).collect())
    }

    /// Returns the SBOM in the CycloneDX 1.5 format.
    pub(super) fn cyclonedx(&self) -> String {
        let components = self.0.iter().map(|Dependency { name, version, license }| {
            let purl = format!("pkg:cargo/{name}@{}", version.replace('+', "%2B"));
            format!(
                r#"    {{"type": "library", "name": {name:?}, "version": {version:?}, "purl": {purl:?}, "licenses": [{{"expression": {license:?}}}]}}"#
            )
        });
        format!(
            r#"{{
  "bomFormat": "CycloneDX",
  "specVersion": "1.5",
  "version": 1,
  "metadata": {{"component": {{"type": "application", "name": "swarmlite", "version": "{VERSION}"}}}},
  "components": [
{}
  ]
}}
"#,
            components.collect::<Vec<_>>().join(",\n")
        )
    }

    /// Returns each distinct license text once, below the crates that ship it.
    pub(super) fn license_texts(&self) -> Result<String, String> {
        let mut users: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for Dependency { name, version, license } in &self.0 {
            let (source, mut texts) = (source_directory(name, version)?, BTreeSet::new());
            for entry in fs::read_dir(&source).into_iter().flatten().flatten() {
                let file = entry.file_name().to_string_lossy().to_uppercase();
                if LICENSE_FILES.iter().any(|prefix| file.starts_with(prefix)) {
                    let files = run::files(&entry.path());
                    texts
                        .extend(files.iter().filter_map(|path| Some(fs::read_to_string(path).ok()?.trim().to_owned())));
                }
            }
            if texts.is_empty() {
                let path = source.join("Cargo.toml");
                let manifest =
                    fs::read_to_string(&path).map_err(|error| format!("failed to read {}: {error}", path.display()))?;
                texts.insert(credit(license, &manifest));
            }
            for text in texts {
                users.entry(text).or_default().push(format!("{name} {version}"));
            }
        }
        let sections = users.iter().map(|(text, crates)| format!("\n==== {}\n\n{text}\n", crates.join("\n==== ")));
        Ok(format!("Swarmlite contains the following Rust crates.\n{}", sections.collect::<String>()))
    }
}

/// Names the license and the authors of a crate without a license file. `manifest` is in the form that cargo publishes.
fn credit(license: &str, manifest: &str) -> String {
    let list = manifest.split_once("\nauthors = [").and_then(|(_, rest)| rest.split_once("]\n")).unwrap_or_default().0;
    let authors = list.split('"').skip(1).step_by(2).map(|author| format!("\nAuthor: {author}")).collect::<String>();
    format!("These crates ship no license file. Their manifests name the license {license}.{authors}")
}

/// Returns the directory into which cargo has unpacked a crate.
fn source_directory(name: &str, version: &str) -> Result<PathBuf, String> {
    let default_home = || PathBuf::from(std::env::var_os("HOME").unwrap_or_default()).join(".cargo");
    let sources = std::env::var_os("CARGO_HOME").map_or_else(default_home, PathBuf::from).join("registry/src");
    let registries = fs::read_dir(&sources).into_iter().flatten().flatten();
    let mut candidates = registries.map(|registry| registry.path().join(format!("{name}-{version}")));
    let missing = || format!("cannot read the license of {name} {version}: it is not in {}", sources.display());
    candidates.find(|path| path.is_dir()).ok_or_else(missing)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn crate_without_a_license_file_credits_its_authors() {
        let manifest = "[package]\nauthors = [\n    \"A, Inc.\",\n    \"B\",\n]\nkeywords = [\"c\"]\n";
        assert!(credit("MIT", manifest).ends_with("license MIT.\nAuthor: A, Inc.\nAuthor: B"));
        assert!(credit("MIT", "[package]\n").ends_with("license MIT."));
    }

    #[test]
    fn sbom_lists_each_third_party_crate_once() {
        let listing = "swarmlite v0.2.0 (/src/cli)\tApache-2.0\nzstd-sys v2.0.1+zstd.1.5\tMIT/Apache-2.0\n";
        let sbom = Dependencies::parse(&listing.repeat(2)).cyclonedx();
        let component = r#"[
    {"type": "library", "name": "zstd-sys", "version": "2.0.1+zstd.1.5", "purl": "pkg:cargo/zstd-sys@2.0.1%2Bzstd.1.5", "licenses": [{"expression": "MIT OR Apache-2.0"}]}
  ]"#;
        assert!(sbom.contains(component), "{sbom}");
    }
}
