//! Lists the third-party crates in the binaries of a release: as an SBOM, and with the texts of their licenses.

use super::notices;
use super::target::{Target, VERSION};
use crate::run;
use std::collections::BTreeSet;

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
            let mut cargo = run::cargo(&["tree", "--edges", "normal,no-proc-macro", "--prefix", "none"]);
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
            let license = license.trim_end_matches("(*)").split('/').map(str::trim).collect::<Vec<_>>().join(" OR ");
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

    /// Returns the content of `THIRD-PARTY-LICENSES`.
    pub(super) fn license_texts(&self) -> Result<String, String> {
        notices::of(&self.0.iter().map(|found| (found.name.as_str(), found.version.as_str())).collect::<Vec<_>>())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sbom_lists_each_third_party_crate_once() {
        let listing = "swarmlite v0.2.0 (/src/cli)\tApache-2.0\nzstd-sys v2.0.1+zstd.1.5\tMIT/Apache-2.0\n";
        let sbom = Dependencies::parse(&format!("{listing}{}", listing.replace('\n', " (*)\n"))).cyclonedx();
        let component = r#"[
    {"type": "library", "name": "zstd-sys", "version": "2.0.1+zstd.1.5", "purl": "pkg:cargo/zstd-sys@2.0.1%2Bzstd.1.5", "licenses": [{"expression": "MIT OR Apache-2.0"}]}
  ]"#;
        assert!(sbom.contains(component), "{sbom}");
    }
}
