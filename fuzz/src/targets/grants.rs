//! Fuzzes the validation of the target paths, names and file modes of secrets and configs.

use super::{InputRunner, Target, ensure, texts};
use model::{DependencyName, FileMode, TargetPath};
use std::path::{Component, Path};

pub(super) const TARGET: Target = Target {
    name: "grants",
    about: "targets, names and modes of secrets and configs: model::TargetPath, model::DependencyName",
    corpus: || texts(&["site.key", "/etc/nginx/nginx.conf", "conf.d/a.conf", "/run/secrets/site.key", "a_b-c.d", "/a"]),
    dictionary: &[
        b"..",
        b".",
        b"/",
        b"//",
        b"/../",
        b"/./",
        b"\\",
        b"\0",
        b"\n",
        b"\x7f",
        b" ",
        b"~",
        b"$HOME",
        b"%2e%2e",
        b"a",
        b"C:\\",
        "\u{2024}\u{2024}".as_bytes(),
        "\u{ff0e}\u{ff0e}".as_bytes(),
        "\u{202e}".as_bytes(),
        "\u{0085}".as_bytes(),
        b"/proc/self/",
        b"docker.sock",
    ],
    bytes_max: 4096,
    start,
};

fn start() -> InputRunner {
    Box::new(|input| {
        let text = String::from_utf8_lossy(input);
        if let Ok(target) = text.parse::<TargetPath>() {
            ensure(target.as_str() == text, || format!("`{text}` was parsed as `{}`", target.as_str()))?;
            for base in ["/run/secrets", "/"] {
                check_confined(&target.resolve(base), if text.starts_with('/') { "/" } else { base })?;
            }
        }
        if let Ok(name) = text.parse::<DependencyName>() {
            let name = name.as_str();
            let allowed = |b: u8| b.is_ascii_alphanumeric() || b"-_.".contains(&b);
            ensure(name == text && name.len() <= 64 && name.bytes().all(allowed), || {
                format!("`{text}` was accepted as a name")
            })?;
        }
        if let Some(bits) = input.first_chunk::<4>() {
            let bits = u32::from_be_bytes(*bits);
            ensure(FileMode::try_from(bits).is_ok() == (bits <= 0o7777), || {
                format!("wrong validation result for mode {bits:#o}")
            })?;
        }
        Ok(())
    })
}

/// Checks that an absolute path cannot escape `base`.
fn check_confined(path: &str, base: &str) -> Result<(), String> {
    let climbs = Path::new(path).components().any(|c| matches!(c, Component::ParentDir | Component::CurDir));
    let inside = Path::new(path).starts_with(base) && Path::new(path) != Path::new(base);
    ensure(inside && !climbs && !path.contains(['\0', '\n']), || format!("{path:?} is not confined to {base}"))
}
