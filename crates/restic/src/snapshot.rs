//! Parses restic's snapshot list, and defines the snapshot tags in which Swarmlite stores its own metadata.

mod state;

use crate::directory::Root;
use crate::error::{Cause, Error};
use model::{BackupInfo, Timestamp};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use std::collections::BTreeSet;

/// The tag of every point.
pub(crate) const POINT: &str = "point";
/// The tag of a backup of the swarm's state.
pub(crate) const STATE: &str = "swarm-state";
/// The tag of a backup of pushed images.
pub(crate) const IMAGES: &str = "swarm-images";
/// The prefix of a state's tag with a history that its swarm continues.
pub(crate) const CONTINUES: &str = "continues=";
/// Marks a snapshot that must not be restored. Every backup of a volume has this tag until the backup is known to be
/// complete.
pub(crate) const PRELIMINARY: &str = "preliminary";
/// The prefix of the tag `confirms=ID`. A placeholder snapshot with this tag declares that the snapshot `ID` is
/// complete, even though that snapshot still has the [`PRELIMINARY`] tag. This is used when the repository is locked:
/// removing a tag needs an exclusive lock, but saving a placeholder does not.
pub(crate) const CONFIRMS: &str = "confirms=";
/// Marks a snapshot without data. It contains a placeholder file, because restic requires at least
/// one file.
pub(crate) const EMPTY: &str = "empty";
/// The prefix of the tag with the volume's escaped name.
pub(crate) const VOLUME: &str = "volume=";
/// The prefix of the tag with the size of the data, without the holes in sparse files.
pub(crate) const BYTES: &str = "bytes=";
/// The prefix of the tag with the size of the data, including the holes.
pub(crate) const APPARENT_BYTES: &str = "apparent-bytes=";
/// The prefix of the tag with the number of files.
pub(crate) const FILES: &str = "files=";
/// The prefix of the tag with the node's Unix time, read just before the backup synced the file system.
pub(crate) const SYNCED: &str = "synced=";
/// The prefix of the tag with the root directory's `UID:GID:MODE:SECONDS:NANOSECONDS`.
const ROOT: &str = "root=";
/// The prefix of a tag with the escaped `NAME:VALUE` of one of the root directory's extended attributes.
const ROOT_XATTR: &str = "root-xattr=";
/// The length to which restic abbreviates an ID.
const SHORT_ID_BYTES: usize = 8;

/// An entry in the output of `restic snapshots --json`.
#[derive(Debug, Default, serde::Deserialize)]
pub(crate) struct Snapshot {
    pub(crate) id: String,
    time: String,
    #[serde(default)]
    pub(crate) hostname: String,
    #[serde(default)]
    tags: Vec<String>,
    /// The ID that the snapshot had before its tags were changed.
    original: Option<String>,
    /// Whether the snapshot can be restored.
    #[serde(skip)]
    pub(crate) is_complete: bool,
}

impl Snapshot {
    /// Parses a list of snapshots, and sorts it oldest first.
    pub(crate) fn parse_list(json: &str) -> Result<Vec<Snapshot>, Error> {
        let list = serde_json::from_str::<Option<Vec<Snapshot>>>(json).map_err(|error| unexpected(&error))?;
        let mut list = list.unwrap_or_default();
        list.sort_by_cached_key(|snapshot| (snapshot.time(), snapshot.number::<i64>(SYNCED)));
        let confirmed: BTreeSet<String> = list.iter().flat_map(|s| s.values(CONFIRMS)).map(str::to_owned).collect();
        for snapshot in &mut list {
            snapshot.is_complete = !snapshot.has(PRELIMINARY)
                || confirmed.contains(&snapshot.id)
                || snapshot.id.get(..SHORT_ID_BYTES).is_some_and(|id| confirmed.contains(id));
        }
        Ok(list)
    }

    /// Returns true if the current or the original ID starts with `id`. Changing a snapshot's tags gives it a new ID.
    pub(crate) fn has_id(&self, id: &str) -> bool {
        !id.is_empty() && self.original.iter().chain([&self.id]).any(|own| own.starts_with(id))
    }

    pub(crate) fn has(&self, tag: &str) -> bool {
        self.tags.iter().any(|other| other == tag)
    }

    pub(crate) fn has_volumes(&self) -> bool {
        self.has(POINT) || self.values(VOLUME).next().is_some()
    }

    /// Returns the number in the tag that starts with `prefix`.
    pub(crate) fn number<T: std::str::FromStr>(&self, prefix: &str) -> Option<T> {
        self.values(prefix).next()?.parse().ok()
    }

    /// Returns the snapshot's description. The size is read from the tag that starts with `size_prefix`.
    pub(crate) fn info(&self, size_prefix: &str) -> BackupInfo {
        let (bytes, files) = (self.number(size_prefix), self.number(FILES).unwrap_or(0));
        BackupInfo {
            id: self.id.clone(),
            time: self.time(),
            swarm: self.hostname.clone(),
            bytes,
            files,
            is_on_own_disk: false,
        }
    }

    /// Returns the metadata of the root directory, if the snapshot has a volume's content at its root.
    pub(crate) fn root(&self) -> Option<Root> {
        let fields: Vec<&str> = self.values(ROOT).next()?.split(':').collect();
        let [uid, gid, mode, seconds, nanoseconds] = fields[..] else { return None };
        let unescape = |text: &str| Vec::from_iter(percent_decode_str(text));
        let xattr = |text: &str| text.split_once(':').map(|(name, value)| (unescape(name), unescape(value)));
        Some(Root {
            uid: uid.parse().ok()?,
            gid: gid.parse().ok()?,
            mode: u32::from_str_radix(mode, 8).ok()?,
            mtime: (seconds.parse().ok()?, nanoseconds.parse().ok()?),
            xattrs: self.values(ROOT_XATTR).map(xattr).collect::<Option<_>>()?,
        })
    }

    pub(crate) fn values(&self, prefix: &str) -> impl Iterator<Item = &str> {
        self.tags.iter().filter_map(move |tag| tag.strip_prefix(prefix))
    }

    pub(crate) fn time(&self) -> Timestamp {
        let nanoseconds = self.time.parse::<jiff::Timestamp>().map_or(0, jiff::Timestamp::as_nanosecond);
        Timestamp(u64::try_from(nanoseconds).unwrap_or(0))
    }
}

/// Returns the error for output that cannot be parsed.
pub(crate) fn unexpected(reason: &dyn std::fmt::Display) -> Error {
    Error::new(Cause::Other, format!("unexpected output ({reason}); check that restic is version 0.14 or later"))
}

/// Formats a time in UTC for `restic backup --time`.
pub(crate) fn format_time(time: Timestamp) -> String {
    let time = jiff::Timestamp::from_nanosecond(time.0.into()).unwrap_or_default();
    time.strftime("%Y-%m-%d %H:%M:%S%.9f").to_string()
}

/// Percent-encodes all bytes except those that Docker allows in a volume name. Without this, restic would split a tag
/// that contains a comma.
pub(crate) fn escape(bytes: &[u8]) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'_').remove(b'.').remove(b'-');
    percent_encode(bytes, ESCAPED).to_string()
}

pub(crate) fn unescape_text(text: &str) -> Option<String> {
    percent_decode_str(text).decode_utf8().ok().map(String::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshots_are_sorted_by_their_time_in_utc() {
        let json = r#"[{"id":"b","time":"1970-01-01T00:00:02.000000001Z","hostname":"h","tags":["bytes=7"]},
                       {"id":"a","time":"1970-01-01T02:00:01+02:00"}]"#;
        let list: Vec<_> = Snapshot::parse_list(json).unwrap().iter().map(|snapshot| snapshot.info(BYTES)).collect();
        assert_eq!((list[0].time, list[0].bytes), (Timestamp(1_000_000_000), None));
        assert_eq!((list[1].time, list[1].bytes), (Timestamp(2_000_000_001), Some(7)));
        assert_eq!(format_time(list[1].time), "1970-01-01 00:00:02.000000001");
    }

    #[test]
    fn root_directory_is_read_from_the_tags() {
        let xattrs = vec![(b"user.a:b".to_vec(), b"\0,%\xff x".to_vec()), (b"user.empty".to_vec(), Vec::new())];
        let root = Root { uid: 70, gid: 71, mode: 0o2750, mtime: (-5, 6), xattrs };
        let tags = ["root=70:71:2750:-5:6", "root-xattr=user.a%3Ab:%00%2C%25%FF%20x", "root-xattr=user.empty:"]
            .map(String::from)
            .into();
        let snapshot = Snapshot { tags, ..Snapshot::default() };
        assert_eq!(snapshot.root(), Some(root));
    }
}
