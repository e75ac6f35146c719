//! Reads the files of a release from a directory or a URL, and verifies them.
//!
//! A release lists the checksums of its files in `SHA256SUMS`, and signs that list with minisign. The signature's
//! trusted comment names the version, so that a signed older release cannot pass for this one.

mod download;

pub use download::Url;

use bytes::Bytes;
use deploy::CommandError;
use minisign_verify::{PublicKey, Signature};
use seams::Disk;
use sha2::{Digest as _, Sha256};
use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

/// The version of this program, which is the only version that it accepts.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The size limit of a release's file, or of another file to install. It leaves room for a development build.
pub(crate) const MAX_BYTES: u64 = 1 << 30;
/// The size limit of the list of checksums, and of its signature.
const MAX_LIST_BYTES: u64 = 1 << 20;
const LIST: &str = "SHA256SUMS";
const SIGNATURE: &str = "SHA256SUMS.minisig";

/// The place that holds the files of one release.
#[derive(Debug, Clone)]
pub enum Location {
    /// A directory on this computer.
    Directory(PathBuf),
    /// A directory on a web server.
    Url(Url),
}

/// A release whose signature and version are verified.
pub struct Release {
    location: Location,
    disk: Arc<dyn Disk>,
    /// The checksum of each file, by name.
    checksums: BTreeMap<String, String>,
}

/// Returns the value of an environment variable, unless it is empty.
pub(crate) fn environment(name: &str) -> Option<String> {
    std::env::var_os(name).filter(|value| !value.is_empty()).map(|value| value.to_string_lossy().into_owned())
}

/// Returns the SHA-256 checksum of `content`, in hexadecimal.
pub(crate) fn checksum(content: &[u8]) -> String {
    hex::encode(Sha256::digest(content))
}

/// Returns the key that the user gave, or else that of the environment or of this build.
fn choose_key(given: Option<&str>) -> Result<PublicKey, String> {
    let built_in = option_env!("SWARMLITE_DIST_PUBLIC_KEY").filter(|key| !key.is_empty());
    parse_key(given.or(environment("SWARMLITE_RELEASE_KEY").as_deref()).or(built_in))
}

/// Parses a public key. An error omits the text, which might be a secret key.
fn parse_key(text: Option<&str>) -> Result<PublicKey, String> {
    let advice = "set --release-key or SWARMLITE_RELEASE_KEY to the second line of the publisher's minisign.pub";
    let text = text.ok_or_else(|| format!("this build has no public key to check its signature with: {advice}"))?;
    PublicKey::from_base64(text.trim())
        .map_err(|_| format!("the key for its signature is not a minisign public key: {advice}"))
}

// === impl Location ===

impl Location {
    /// Parses a directory or a URL.
    pub(crate) fn parse(text: &str) -> Result<Location, CommandError> {
        if !text.contains("://") {
            return Ok(Location::Directory(text.into()));
        }
        Url::parse(text)
            .map(Location::Url)
            .map_err(|reason| CommandError::text(format!("invalid release URL: {reason}")))
    }

    /// Returns the URL of this version's release, if this build has one.
    pub(crate) fn built_in() -> Result<Option<Location>, CommandError> {
        let base = option_env!("SWARMLITE_DIST_URL").filter(|url| !url.is_empty());
        base.map(|base| Location::parse(&format!("{}/v{VERSION}", base.trim_end_matches('/')))).transpose()
    }

    /// Reads a file of at most `limit` bytes. Returns `None` if a local directory lacks the file.
    async fn read(&self, disk: &dyn Disk, name: &str, limit: u64) -> Result<Option<Bytes>, String> {
        let content = match self {
            Location::Directory(directory) => {
                let content = disk.read_prefix(&directory.join(name), limit + 1).await;
                content.map_err(|error| match error.kind() {
                    std::io::ErrorKind::NotADirectory => {
                        "it is not a directory: name the directory that holds one release's files".to_owned()
                    }
                    _ => format!("cannot read {name}: {error}"),
                })?
            }
            Location::Url(url) => {
                let content = url.download(name, limit + 1).await;
                Some(content.map_err(|reason| format!("cannot download {name}: {reason}"))?)
            }
        };
        if content.as_ref().is_some_and(|content| content.len() as u64 > limit) {
            return Err(format!("{name} is larger than the limit of {} MiB", limit >> 20));
        }
        Ok(content)
    }

    fn error(&self, reason: impl fmt::Display) -> CommandError {
        CommandError::text(format!("cannot use the release at {self}: {reason}"))
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Location::Directory(directory) => write!(f, "{}", directory.display()),
            Location::Url(url) => write!(f, "{url}"),
        }
    }
}

// === impl Release ===

impl Release {
    /// Reads the list of checksums, and verifies its signature and version.
    pub async fn open(disk: Arc<dyn Disk>, location: Location, key: Option<&str>) -> Result<Release, CommandError> {
        let checksums = read_checksums(&*disk, &location, key).await.map_err(|reason| location.error(reason))?;
        Ok(Release { location, disk, checksums })
    }

    /// Returns the place that holds the files.
    pub(crate) fn location(&self) -> &Location {
        &self.location
    }

    /// Returns the checksum of each file, by name.
    pub fn checksums(&self) -> &BTreeMap<String, String> {
        &self.checksums
    }

    /// Reads a file and verifies it. Returns `None` if the release does not list it, or a local directory lacks it.
    pub async fn file(&self, name: &str) -> Result<Option<Bytes>, CommandError> {
        let Some(expected) = self.checksums.get(name) else { return Ok(None) };
        let content = self.location.read(&*self.disk, name, MAX_BYTES).await;
        let content = content.map_err(|reason| self.location.error(reason))?;
        if content.as_ref().is_some_and(|content| checksum(content) != *expected) {
            let reason = format!("{name} has the wrong checksum, so it is incomplete or was changed: get a new copy");
            return Err(self.location.error(reason));
        }
        Ok(content)
    }
}

async fn read_checksums(
    disk: &dyn Disk,
    location: &Location,
    key: Option<&str>,
) -> Result<BTreeMap<String, String>, String> {
    let key = choose_key(key)?;
    let list = location.read(disk, LIST, MAX_LIST_BYTES).await?;
    let list = list.ok_or_else(|| format!("it has no {LIST}: name the directory that holds one release's files"))?;
    let signature = location.read(disk, SIGNATURE, MAX_LIST_BYTES).await?;
    let signature = signature.ok_or_else(|| format!("its signature is missing: get the file {SIGNATURE} too"))?;
    let signature = Signature::decode(&String::from_utf8_lossy(&signature))
        .map_err(|_| format!("{SIGNATURE} is not a minisign signature: get a new copy"))?;
    key.verify(&list, &signature, false).map_err(|error| match error {
        minisign_verify::Error::UnexpectedKeyId => {
            "its signature was made with another key: if you trust the publisher, pass their key with --release-key"
                .to_owned()
        }
        _ => format!("the signature does not match {LIST}, so one of them was damaged or changed: get new copies"),
    })?;
    let comment = signature.trusted_comment();
    if comment.strip_prefix("swarmlite ") != Some(VERSION) {
        return Err(format!(
            "it is {comment:?}, but this program has version {VERSION}: use a release and a CLI of the same version"
        ));
    }
    parse_checksums(&String::from_utf8_lossy(&list))
}

/// Parses the output of `sha256sum`. Accepts only plain names, which are safe in paths, URLs and shell scripts.
fn parse_checksums(list: &str) -> Result<BTreeMap<String, String>, String> {
    let entry = |line: &str| {
        let (checksum, rest) = line.split_once(' ')?;
        let name = rest.strip_prefix([' ', '*'])?;
        let is_checksum = checksum.len() == 64 && checksum.bytes().all(|byte| byte.is_ascii_hexdigit());
        let is_plain = name.starts_with(|c: char| c.is_ascii_alphanumeric())
            && name.chars().all(|c| c.is_ascii_alphanumeric() || "._-+~".contains(c));
        (is_checksum && is_plain).then(|| (name.to_owned(), checksum.to_ascii_lowercase()))
    };
    let invalid = |index: usize| format!("line {} of {LIST} is invalid: report this to the publisher", index + 1);
    list.lines().enumerate().map(|(index, line)| entry(line).ok_or_else(|| invalid(index))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_or_invalid_key_is_refused() {
        assert!(parse_key(None).unwrap_err().contains("--release-key"));
        for text in ["", "hunter2", "aHVudGVyMg=="] {
            let error = parse_key(Some(text)).unwrap_err();
            assert!(error.contains("not a minisign public key") && !error.contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn list_has_only_plain_names() {
        let sum = checksum(b"");
        let list = parse_checksums(&format!("{sum}  install.sh\n{sum} *swarmlite_0.2.0-1_amd64.deb\n")).unwrap();
        assert_eq!((list.len(), &list["install.sh"]), (2, &sum));
        for name in ["", "..", "../a", "/etc/a", "a/b", "a b", "a?b", "-a"] {
            assert!(parse_checksums(&format!("{sum}  {name}")).unwrap_err().contains("line 1"), "{name}");
        }
        assert!(parse_checksums("abc  install.sh").is_err());
    }
}
