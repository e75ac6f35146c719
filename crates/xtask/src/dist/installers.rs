//! Fills in the templates of `install.sh` and the Homebrew formula.

use super::target::{Kind, TARGETS, VERSION};

const SCRIPT: &str = include_str!("../../../cli/contrib/install.sh");
const FORMULA: &str = include_str!("../../../cli/contrib/swarmlite.rb");

/// Checks that a base URL needs no quoting in the templates, and returns it without a final slash.
pub(super) fn check_url(url: &str) -> Result<String, String> {
    let is_plain = url.chars().all(|c| c.is_ascii_alphanumeric() || "-._~:/%".contains(c));
    if is_plain && url.starts_with("https://") {
        Ok(url.trim_end_matches('/').into())
    } else {
        Err(format!("the release URL {url:?} is invalid: use an https:// URL without a query or credentials"))
    }
}

/// Returns the project's page for a base URL: the repository on GitHub, and otherwise the URL itself.
pub(super) fn homepage(url: &str) -> &str {
    url.strip_suffix("/releases/download").unwrap_or(url)
}

/// Returns `install.sh`. `checksums` is the output of `sha256sum`.
pub(super) fn script(url: Option<&str>, checksums: &str) -> String {
    let archives: Vec<&str> = checksums.lines().filter(|line| line.ends_with(".tar.gz")).collect();
    let script = SCRIPT.replace("@VERSION@", VERSION).replace("@URL@", url.unwrap_or_default());
    script.replace("@CHECKSUMS@", &format!("\n{}\n", archives.join("\n")))
}

/// Returns the formula, with a download for each client in `checksums`.
pub(super) fn formula(homepage: &str, url: &str, checksums: &str) -> String {
    let mut downloads = String::new();
    for (kind, system) in [(Kind::MacClient, "macos"), (Kind::LinuxClient, "linux")] {
        let blocks = TARGETS.iter().filter(|target| target.kind == kind).filter_map(|target| {
            let file = format!("{}.tar.gz", target.archive_name());
            let checksum = checksums.lines().find_map(|line| line.strip_suffix(&format!("  {file}")))?;
            let cpu = if target.architecture == "aarch64" { "arm" } else { "intel" };
            Some(format!("    on_{cpu} do\n      url \"{url}/{file}\"\n      sha256 \"{checksum}\"\n    end\n"))
        });
        let blocks: String = blocks.collect();
        if !blocks.is_empty() {
            downloads.push_str(&format!("  on_{system} do\n{blocks}  end\n\n"));
        }
    }
    FORMULA.replace("@HOMEPAGE@", homepage).replace("@VERSION@", VERSION).replace("@DOWNLOADS@\n", &downloads)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formula_has_only_the_clients_that_were_built() {
        let checksums = format!(
            "aa  swarmlite-{VERSION}-aarch64-linux.tar.gz\nbb  swarmlite-client-{VERSION}-aarch64-macos.tar.gz\n"
        );
        let formula = formula(homepage("https://example.org/a/releases/download"), "https://example.org/v", &checksums);
        assert!(formula.contains(r#"homepage "https://example.org/a""#), "{formula}");
        let block = format!(
            "  on_macos do\n    on_arm do\n      url \"https://example.org/v/swarmlite-client-{VERSION}-aarch64-macos.tar.gz\"\n      \
             sha256 \"bb\"\n    end\n  end\n\n  def install"
        );
        assert!(formula.contains(&block) && !formula.contains("on_linux") && !formula.contains('@'), "{formula}");
    }

    #[test]
    fn url_cannot_leave_its_quotes() {
        assert_eq!(check_url("https://example.org/releases/").as_deref(), Ok("https://example.org/releases"));
        for bad in ["http://example.org", "https://example.org/'", "https://example.org/#{x}", "https://a@example.org"]
        {
            assert!(check_url(bad).is_err(), "{bad}");
        }
    }
}
