//! Checks that all dependencies, including dev and build dependencies, have permissive licenses, and that a release
//! would have the text of each license.

use crate::{dist, run};
use std::collections::BTreeMap;

/// Licenses that require at most attribution.
const ALLOWED: &[&str] = &[
    "0BSD",
    "Apache-2.0",
    "Apache-2.0 WITH LLVM-exception",
    "BSD-1-Clause",
    "BSD-2-Clause",
    "BSD-3-Clause",
    "BSL-1.0",
    "CC0-1.0",
    "CDLA-Permissive-2.0",
    "ISC",
    "MIT",
    "MIT-0",
    "Unicode-3.0",
    "Unlicense",
    "Zlib",
];

/// Packages that may have a stricter license. Only tests use these packages, without modifying them. They are not part
/// of any released binary.
const TEST_ONLY_EXCEPTIONS: &[(&str, &str)] = &[("webdriver v", "MPL-2.0")];

pub(crate) fn command() -> Result<(), String> {
    let checked = check()?;
    println!("licences: {checked} packages, all permissive");
    Ok(())
}

/// Returns the number of checked packages, or an error with one line for each rejected license or missing text.
pub(crate) fn check() -> Result<usize, String> {
    // Lists the dependencies for the host platform only. The macOS client adds none.
    let args = ["tree", "--workspace", "--all-features", "--edges", "normal,build,dev"];
    let listing = run::output(run::cargo(&args).args(["--prefix", "none", "--format", "{p}\t{l}"]))?;
    let packages = parse(&listing);
    let rejected: Vec<String> = packages
        .iter()
        .filter(|(_, license)| !is_allowed(license))
        .filter(|(package, license)| {
            !TEST_ONLY_EXCEPTIONS.iter().any(|(known, exception)| package.starts_with(known) && license == exception)
        })
        .map(|(package, license)| {
            let license = if license.is_empty() { "unspecified" } else { license };
            format!("{package}: license `{license}` is not allowed by crates/xtask/src/licenses.rs; use another crate")
        })
        .collect();
    if rejected.is_empty() { dist::check_notices().map(|()| packages.len()) } else { Err(rejected.join("\n")) }
}

/// Maps each package to its license expression.
fn parse(listing: &str) -> BTreeMap<String, String> {
    listing
        .lines()
        .filter_map(|line| line.split_once('\t'))
        .map(|(package, license)| (package.trim().to_string(), license.trim_end_matches("(*)").trim().to_string()))
        .collect()
}

/// Returns whether the allowed licenses satisfy an SPDX expression.
fn is_allowed(expression: &str) -> bool {
    // Old manifests write `MIT/Apache-2.0` for `MIT OR Apache-2.0`.
    let expression = expression.replace('/', " OR ").replace(['(', ')'], " ");
    // Ignore parentheses, split at every `AND`, and require an allowed license in each part. This reads `A OR B AND C`
    // as `(A OR B) AND C`, which is stricter than the SPDX meaning.
    expression.split(" AND ").all(|part| part.split(" OR ").any(|license| ALLOWED.contains(&license.trim())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spdx_expressions_are_evaluated() {
        for (expression, expected) in [
            ("MIT", true),
            ("MIT OR Apache-2.0", true),
            ("MIT/Apache-2.0", true),
            ("GPL-3.0 OR MIT", true),
            ("(MIT OR Apache-2.0) AND Unicode-3.0", true),
            ("Apache-2.0 WITH LLVM-exception OR Apache-2.0 OR MIT", true),
            ("Apache-2.0 AND ISC", true),
            ("MPL-2.0", false),
            ("MIT AND MPL-2.0", false),
            ("LGPL-2.1-or-later", false),
            ("", false),
        ] {
            assert_eq!(is_allowed(expression), expected, "{expression}");
        }
    }

    #[test]
    fn listing_is_parsed_without_duplicates() {
        let packages = parse("a v1.0.0\tMIT\nb v2.0.0 (proc-macro)\tMIT OR Apache-2.0 (*)\n\na v1.0.0\tMIT (*)\n");
        assert_eq!(packages.len(), 2);
        assert_eq!(packages["b v2.0.0 (proc-macro)"], "MIT OR Apache-2.0");
    }
}
