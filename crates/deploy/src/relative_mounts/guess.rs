//! Tells configuration from data by names and content, for `stack deploy`.
//!
//! A read-only source is always sent, and a directory without files becomes a volume. Most Compose files omit `:ro`, so
//! a writable source is also sent if everything about it says configuration. It is mounted read-only all the same, so a
//! wrong guess fails the first write instead of losing it. The words come from public Compose files.

use super::content::{Content, Kind};
use docker_api::Mount;
use std::path::Path;

/// The words for what a program writes.
const DATA_WORDS: [&str; 17] = [
    "backup",
    "backups",
    "cache",
    "csv",
    "data",
    "database",
    "db",
    "downloads",
    "dump",
    "log",
    "logs",
    "media",
    "sqlite",
    "sqlite3",
    "state",
    "storage",
    "uploads",
];
/// The words in the path of a directory that a program only reads.
const CONFIGURATION_WORDS: [&str; 16] = [
    "certs",
    "code",
    "conf",
    "config",
    "configs",
    "d",
    "etc",
    "functions",
    "html",
    "init",
    "migrations",
    "provisioning",
    "scripts",
    "src",
    "static",
    "templates",
];
/// The extensions of the files that people write.
const TEXT_EXTENSIONS: [&str; 21] = [
    "cfg",
    "cnf",
    "conf",
    "config",
    "css",
    "env",
    "go",
    "html",
    "ini",
    "js",
    "php",
    "properties",
    "py",
    "rb",
    "rs",
    "sh",
    "toml",
    "ts",
    "xml",
    "yaml",
    "yml",
];
/// The extensions of the binary files that accompany source code and web pages.
const ASSET_EXTENSIONS: [&str; 9] = ["gif", "ico", "jpeg", "jpg", "png", "ttf", "webp", "woff", "woff2"];
/// The directory from which the images of databases run scripts at their first start.
const INIT_SCRIPTS: &str = "/docker-entrypoint-initdb.d";

/// The reason for which a source with credentials is not sent.
pub(super) const HAS_CREDENTIALS: &str =
    "has a private key or a `.env` file, which belongs in `secrets`, because users can read configs";

/// The purpose of a relative source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Meaning {
    Configuration,
    Data,
}

/// Returns the meaning of the source `path`, or the end of a sentence that says why it is unclear.
pub(super) fn meaning(path: &str, mounts: &[&Mount], content: &Content) -> Result<Meaning, String> {
    let written: Vec<&str> =
        mounts.iter().filter(|mount| !mount.read_only).map(|mount| mount.target.as_str()).collect();
    let names = || written.iter().copied().chain([path]);
    let is_init_script = written.iter().all(|target| Path::new(target).starts_with(INIT_SCRIPTS));
    let is_data = !is_init_script && names().any(|name| names_data(Path::new(name)));
    match content.root().map(|root| root.kind) {
        None if written.is_empty() || names().any(names_file) => Err("does not exist".into()),
        _ if content.is_empty_file() => Err("is an empty file, which cannot be sent".into()),
        _ if written.is_empty() => Ok(Meaning::Configuration),
        _ if content.has_credentials() => Err(HAS_CREDENTIALS.into()),
        Some(Kind::File) if is_data || content.root().is_some_and(|file| is_binary(Path::new(path), &file.data)) => {
            Err("may be a file with data".into())
        }
        Some(Kind::File) => Ok(Meaning::Configuration),
        _ if content.has_files() => {
            let is_configuration = names().flat_map(words).any(|word| CONFIGURATION_WORDS.contains(&word.as_str()));
            let mut entries = content.entries.iter();
            match entries.find(|(name, entry)| !is_init_script && names_data(name) || is_binary(name, &entry.data)) {
                Some((name, _)) => Err(format!("contains {}, which may be data", name.display())),
                None if is_data || !is_configuration => Err("has files that may be configuration or data".into()),
                None => Ok(Meaning::Configuration),
            }
        }
        _ if is_init_script || !is_data && written.iter().any(|target| target.starts_with("/etc/")) => {
            Err("has no files, but is mounted where programs expect configuration".into())
        }
        _ => Ok(Meaning::Data),
    }
}

/// Returns true for a name such as `nginx.conf`, `.env` or `Caddyfile`, but not for `conf.d`, `.cache` or `pg-16.2`.
pub(super) fn names_file(path: &str) -> bool {
    let extension = Path::new(path).extension().and_then(|extension| extension.to_str());
    let has_extension = extension.is_some_and(|text| text != "d" && text.starts_with(char::is_alphabetic));
    !path.ends_with('/') && (has_extension || path.ends_with("/.env") || path.ends_with("Caddyfile"))
}

/// Returns true if the last part of the path is a name for data, such as `db` or `data.json`, but not `database.yml`.
pub(super) fn names_data(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let is_data = |word: String| {
        DATA_WORDS.contains(&word.as_str()) || word.ends_with("data") || word.ends_with("db") && word != "initdb"
    };
    // Traefik stores its certificates in `acme.json`.
    name == "acme.json" || !has_extension(path, &TEXT_EXTENSIONS) && words(&name).any(is_data)
}

pub(super) fn is_binary(path: &Path, data: &[u8]) -> bool {
    data.contains(&0) && !has_extension(path, &ASSET_EXTENSIONS)
}

fn has_extension(path: &Path, extensions: &[&str]) -> bool {
    path.extension().is_some_and(|own| extensions.iter().any(|known| own.eq_ignore_ascii_case(known)))
}

fn words(text: &str) -> impl Iterator<Item = String> {
    text.split(|c: char| !c.is_ascii_alphanumeric()).map(str::to_ascii_lowercase)
}
