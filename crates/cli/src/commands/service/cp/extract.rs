//! Extracts the archive of a container's path on this machine.
//!
//! The archive is not trusted. Nothing is written outside the place of the copy: names cannot have `..`, no symbolic
//! link is followed, and an existing file is replaced instead of being written to. Owners and setuid bits are dropped.
//! A file takes its place only once it is complete.

use super::Placement;
use std::fs::{self, DirBuilder};
use std::io::{self, Read};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Component, Path, PathBuf};

/// Extracts an archive. `has_root` is whether its names start with the name of the source, which the copy's replaces.
pub(super) fn extract(archive: impl Read, has_root: bool, placement: &Placement) -> io::Result<()> {
    if !placement.directory.is_dir() {
        return Err(io::Error::other(format!("the directory {} does not exist", placement.directory.display())));
    }
    let mut archive = tar::Archive::new(archive);
    for entry in archive.entries()? {
        let mut entry = entry?;
        let name = entry.path()?.into_owned();
        // `Debug` escapes the control characters that a name may have.
        let located = |e: io::Error| io::Error::other(format!("{name:?}: {}", describe(&e)));
        extract_entry(&mut entry, &name, has_root, placement).map_err(located)?;
    }
    // The sender may report an error after the end marker.
    io::copy(&mut archive.into_inner(), &mut io::sink()).map(drop)
}

fn extract_entry(
    entry: &mut tar::Entry<'_, impl Read>,
    name: &Path,
    has_root: bool,
    placement: &Placement,
) -> io::Result<()> {
    let kind = entry.header().entry_type();
    if !(kind.is_dir() || kind.is_file() || kind.is_symlink() || kind.is_hard_link()) {
        return Ok(());
    }
    let Some(path) = local_path(name, has_root, placement)? else { return Ok(()) };
    let existing = fs::symlink_metadata(&path).ok();
    if existing.as_ref().is_some_and(|existing| existing.is_dir() != kind.is_dir()) {
        return Err(io::Error::other("a directory and another kind of file cannot replace each other"));
    }
    if kind.is_dir() {
        // The owner must be able to create the directory's entries.
        let mode = (entry.header().mode()? & 0o777) | 0o700;
        return if existing.is_some() { Ok(()) } else { DirBuilder::new().mode(mode).create(&path) };
    }
    let parent = path.parent().unwrap_or(&placement.directory);
    let temporary = tempfile::Builder::new().prefix(".swarmlite-copy-").tempfile_in(parent)?.into_temp_path();
    fs::remove_file(&temporary)?;
    if !kind.is_hard_link() {
        entry.unpack(&temporary)?;
        return fs::rename(&temporary, path);
    }
    let original = local_path(&entry.link_name()?.unwrap_or_default(), has_root, placement)?;
    let original = original.filter(|original| fs::symlink_metadata(original).is_ok_and(|found| found.is_file()));
    let original = original.ok_or_else(|| io::Error::other("the target of the hard link is not a copied file"))?;
    fs::hard_link(original, &temporary)?;
    fs::rename(&temporary, path)
}

/// Returns the local path for a name in the archive, or `None` for the receiving directory itself. Creates the parents
/// that are missing, and fails if one of them is not a real directory.
fn local_path(name: &Path, has_root: bool, placement: &Placement) -> io::Result<Option<PathBuf>> {
    let mut parts = Vec::new();
    for component in name.components() {
        match component {
            Component::Normal(part) => parts.push(part),
            Component::RootDir | Component::CurDir => {}
            Component::ParentDir | Component::Prefix(_) => return Err(io::Error::other("a name cannot contain `..`")),
        }
    }
    let parts: Vec<_> =
        placement.name.as_deref().into_iter().chain(parts.into_iter().skip(usize::from(has_root))).collect();
    let Some((last, parents)) = parts.split_last() else { return Ok(None) };
    let mut path = placement.directory.clone();
    for parent in parents {
        path.push(parent);
        match fs::symlink_metadata(&path) {
            Ok(found) if found.is_dir() => {}
            Ok(_) => return Err(io::Error::other("its parent is a symbolic link or a file")),
            Err(_) => fs::create_dir(&path)?,
        }
    }
    Ok(Some(path.join(last)))
}

/// Returns the innermost message of an error, because that of `tar` omits the cause.
fn describe(error: &io::Error) -> String {
    let mut error: &dyn std::error::Error = error;
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::{MetadataExt as _, symlink};
    use tar::EntryType::{self, Char, Directory, Link, Regular, Symlink};

    /// Returns an archive whose names are not validated. The text of an entry is its data or its link's target.
    fn archive(entries: &[(EntryType, &str, &str)]) -> Vec<u8> {
        let mut builder = tar::Builder::new(Vec::new());
        for &(kind, name, text) in entries {
            let (data, target) = if kind == Regular { (text, "") } else { ("", text) };
            let mut header = tar::Header::new_gnu();
            header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
            header.as_old_mut().linkname[..target.len()].copy_from_slice(target.as_bytes());
            header.set_entry_type(kind);
            header.set_mode(0o4555);
            header.set_size(data.len() as u64);
            header.set_cksum();
            builder.append(&header, data.as_bytes()).unwrap();
        }
        builder.into_inner().unwrap()
    }

    // Promise: copy-files
    #[test]
    fn nothing_is_written_outside_the_copy() {
        for (entries, is_accepted) in [
            (vec![(Regular, "a/../keep", "new")], false),
            (vec![(Regular, "../keep", "new")], false),
            (vec![(Regular, "keep", "new")], true),
            (vec![(Regular, "/a/keep", "new")], true),
            (vec![(Symlink, "a", "."), (Regular, "a/keep", "new")], false),
            (vec![(Symlink, "a/up", ".."), (Regular, "a/up/keep", "new")], false),
            (vec![(Symlink, "a/up", ".."), (Directory, "a/up", "")], false),
            (vec![(Symlink, "a/link", "../keep"), (Regular, "a/link", "new")], true),
            (vec![(Link, "a/link", "a/../keep")], false),
            (vec![(Symlink, "a/up", ".."), (Link, "a/link", "a/up/keep")], false),
            (vec![(Symlink, "a/soft", "../keep"), (Link, "a/link", "a/soft")], false),
        ] {
            let directory = tempfile::tempdir().unwrap();
            let keep = directory.path().join("keep");
            fs::write(&keep, "old").unwrap();
            let placement = Placement { directory: directory.path().to_owned(), name: Some("copy".into()) };
            let result = extract(archive(&entries).as_slice(), true, &placement);
            assert_eq!(result.is_ok(), is_accepted, "{entries:?}: {result:?}");
            assert_eq!((fs::read_to_string(&keep).unwrap().as_str(), keep.metadata().unwrap().nlink()), ("old", 1));
            assert!(fs::read_dir(directory.path()).unwrap().count() <= 2, "{entries:?}");
        }
    }

    #[test]
    fn links_are_kept_and_devices_and_setuid_bits_are_dropped() {
        let directory = tempfile::tempdir().unwrap();
        let entries = [
            (Directory, "./", ""),
            (Directory, "./bin/", ""),
            (Regular, "./bin/tool", "code"),
            (Link, "./bin/alias", "./bin/tool"),
            (Char, "./null", ""),
        ];
        let placement = Placement { directory: directory.path().to_owned(), name: None };
        // The second copy replaces the first.
        for _ in 0..2 {
            extract(archive(&entries).as_slice(), false, &placement).unwrap();
        }
        let alias = directory.path().join("bin/alias").metadata().unwrap();
        assert_eq!((alias.nlink(), alias.mode() & 0o7777, alias.len()), (2, 0o555, 4));
        assert!(!directory.path().join("null").exists());
    }

    #[test]
    fn interrupted_download_keeps_the_existing_file() {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("copy"), "old").unwrap();
        let placement = Placement { directory: directory.path().to_owned(), name: Some("copy".into()) };
        let whole = archive(&[(Regular, "file", &"new".repeat(1000))]);
        assert!(extract(&whole[..2000], true, &placement).is_err());
        assert_eq!(fs::read_to_string(directory.path().join("copy")).unwrap(), "old");
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
    }

    #[test]
    fn packed_tree_is_extracted_unchanged() {
        let (source, copy, long) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap(), "n".repeat(200));
        fs::create_dir(source.path().join("empty")).unwrap();
        fs::write(source.path().join(&long), "data").unwrap();
        symlink(&long, source.path().join("link")).unwrap();
        let mut packed = Vec::new();
        super::super::pack::pack(source.path(), Path::new(""), &mut packed).unwrap();
        extract(packed.as_slice(), false, &Placement { directory: copy.path().to_owned(), name: None }).unwrap();
        assert_eq!(fs::read_link(copy.path().join("link")).unwrap(), Path::new(&long));
        assert_eq!(fs::read_to_string(copy.path().join("link")).unwrap(), "data");
        assert!(copy.path().join("empty").is_dir());
    }
}
