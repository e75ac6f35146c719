//! Unpacks a config that holds a directory. A limited user can supply the archive, and the daemon runs as root, so an
//! entry is written only into a directory that an earlier entry has created, and never replaces anything.

use super::{ignore_not_found, io_error, set_owner_and_mode};
use crate::EngineError;
use crate::files::HostFile;
use std::collections::BTreeSet;
use std::os::unix::fs::{PermissionsExt as _, lchown, symlink};
use std::path::{Component, Path, PathBuf};
use std::{fs, io};
use tar::EntryType;

/// Creates the directory `path` from the archive. It is assembled at `scratch`, so that it appears only when complete.
pub(super) fn unpack(archive: &[u8], file: &HostFile, path: &Path, scratch: &Path) -> Result<(), EngineError> {
    if let Some(content) = single_file(archive) {
        let scratch = scratch.with_extension("f");
        fs::write(&scratch, content).and_then(|()| fs::rename(&scratch, path)).map_err(io_error("write", path))?;
        return set_owner_and_mode(path, file);
    }

    ignore_not_found(fs::remove_dir_all(scratch))
        .and_then(|()| fs::create_dir(scratch))
        .map_err(io_error("create", scratch))?;
    extract(archive, file, scratch)
        .map_err(|error| EngineError::Rejected(format!("cannot unpack the config for {}: {error}", file.path)))?;
    fs::rename(scratch, path).map_err(io_error("write", path))?;
    set_owner_and_mode(path, file)
}

/// Returns the content of the archive's root if that is a file. A config cannot hold an empty or a large one otherwise.
fn single_file(archive: &[u8]) -> Option<&[u8]> {
    let mut reader = tar::Archive::new(archive);
    let root = reader.entries().ok()?.next()?.ok()?;
    let content =
        archive.get(usize::try_from(root.raw_file_position()).ok()?..)?.get(..usize::try_from(root.size()).ok()?);
    content.filter(|_| *root.path_bytes() == *b"." && root.header().entry_type().is_file())
}

fn extract(archive: &[u8], owner: &HostFile, root: &Path) -> io::Result<()> {
    let mut directories = BTreeSet::from([PathBuf::new()]);
    for entry in tar::Archive::new(archive).entries()? {
        let mut entry = entry?;
        let name = entry.path()?.into_owned();
        let invalid = |reason: &str| io::Error::other(format!("its entry {name:?} {reason}"));
        let is_plain = name.components().all(|part| matches!(part, Component::Normal(_)));
        if !is_plain || !name.parent().is_some_and(|parent| directories.contains(parent)) {
            return Err(invalid("is outside its directories"));
        }
        let (path, kind) = (root.join(&name), entry.header().entry_type());
        match kind {
            EntryType::Regular => drop(io::copy(&mut entry, &mut fs::File::create_new(&path)?)?),
            EntryType::Symlink => symlink(entry.link_name()?.unwrap_or_default(), &path)?,
            EntryType::Directory => {
                fs::create_dir(&path)?;
                directories.insert(name);
            }
            _ => return Err(invalid("is not a file, a directory or a symbolic link")),
        }
        lchown(&path, Some(owner.uid), Some(owner.gid))?;
        if kind != EntryType::Symlink {
            fs::set_permissions(&path, fs::Permissions::from_mode(entry.header().mode()? & 0o777))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::MetadataExt as _;

    /// Unpacks entries of a name, a kind, and the content or the link's target into `root/out`.
    fn unpack_in(root: &Path, entries: &[(&str, EntryType, &str)]) -> Result<(), EngineError> {
        let mut archive = tar::Builder::new(Vec::new());
        for (name, kind, text) in entries {
            let (mut header, data) = (tar::Header::new_gnu(), if kind.is_file() { *text } else { "" });
            header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
            header.set_link_name_literal(text).unwrap();
            header.set_entry_type(*kind);
            header.set_mode(0o4750);
            header.set_size(data.len() as u64);
            header.set_cksum();
            archive.append(&header, data.as_bytes()).unwrap();
        }
        let own = root.metadata().unwrap();
        let file = HostFile {
            path: "/etc/app".into(),
            uid: own.uid(),
            gid: own.gid(),
            mode: 0o755,
            is_directory: true,
            data: None,
        };
        unpack(&archive.into_inner().unwrap(), &file, &root.join("out"), &root.join("new"))
    }

    #[test]
    fn entries_keep_their_permissions_but_no_special_bits() {
        let root = tempfile::tempdir().unwrap();
        let entries = [
            ("bin", EntryType::Directory, ""),
            ("bin/run", EntryType::Regular, "text"),
            ("run", EntryType::Symlink, "bin/run"),
        ];
        unpack_in(root.path(), &entries).unwrap();
        assert_eq!(fs::read_to_string(root.path().join("out/run")).unwrap(), "text");
        assert_eq!(root.path().join("out/bin/run").metadata().unwrap().mode() & 0o7777, 0o750);
    }

    #[test]
    fn nothing_is_written_outside_the_directory() {
        let root = tempfile::tempdir().unwrap();
        let outside = root.path().join("x");
        for entries in [
            &[("../x", EntryType::Regular, "text")][..],
            &[(outside.to_str().unwrap(), EntryType::Regular, "text")],
            &[("up", EntryType::Symlink, ".."), ("up/x", EntryType::Regular, "text")],
            &[("up", EntryType::Symlink, ".."), ("up", EntryType::Directory, ""), ("up/x", EntryType::Regular, "text")],
            &[("link", EntryType::Symlink, "../x"), ("link", EntryType::Regular, "text")],
            &[("link", EntryType::Link, "../x")],
            &[("pipe", EntryType::Fifo, "")],
        ] {
            assert!(matches!(unpack_in(root.path(), entries), Err(EngineError::Rejected(_))), "{entries:?}");
            assert!(!outside.exists() && !root.path().join("out").exists(), "{entries:?}");
        }
    }
}
