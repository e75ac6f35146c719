//! Describes a path of a running container and writes its tar archive, in the forms that Docker's clients expect.

use super::tree::{self, DEPTH_MAX, Tree};
use base64::Engine as _;
use rustix::fs::{Dir, OFlags};
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{File, Metadata};
use std::io::{self, Read as _, Write};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use tar::{EntryType, Header};

/// The unit of a tar archive.
const BLOCK_BYTES: usize = 512;
/// The limit on the remembered files that have several names. Further ones are stored once for each name.
const LINKED_FILES_MAX: usize = 100_000;
/// The limit on the names that are held for sorting. Each further level of directories gets half as many, and a
/// larger directory is sorted in parts.
const SORTED_NAMES_MAX: usize = 1 << 17;
/// The number of names that are sorted at any depth.
const SORTED_NAMES_MIN: usize = 1 << 10;
/// The only extended attribute that Docker copies from a container.
const CAPABILITIES: &str = "security.capability";

/// The file or directory that a request names.
pub(super) struct Source {
    handle: File,
    path: PathBuf,
    /// Its name in the archive: `.` for `DIRECTORY/.`, and empty for `/`.
    name: Vec<u8>,
}

struct Packer<'a, W> {
    tree: &'a Tree,
    out: W,
    /// The first name of each file that has several, by device and inode.
    linked: BTreeMap<(u64, u64), Vec<u8>>,
}

// === impl Source ===

impl Source {
    /// Finds a path. A final symbolic link is followed only if the path ends with `/` or `/.`.
    pub(super) fn find(tree: &Tree, requested: &str) -> io::Result<Source> {
        let path = tree::clean(Path::new(requested));
        let is_contents = requested == "." || requested.trim_end_matches('/').ends_with("/.");
        let mut handle = match path.parent().zip(path.file_name()) {
            Some((parent, name)) => tree::handle(&tree.directory(parent, false)?, name)?,
            None => tree.directory(&path, false)?,
        };
        if is_contents || requested.ends_with('/') || handle.metadata()?.is_dir() {
            handle = tree.directory(&path, false)?;
        }
        let name = if is_contents { b"." } else { path.file_name().unwrap_or_default().as_bytes() }.to_vec();
        Ok(Source { handle, path, name })
    }

    /// Returns [`crate::Archive::stat`].
    pub(super) fn stat(&self, tree: &Tree) -> io::Result<String> {
        let metadata = self.handle.metadata()?;
        let target = if metadata.is_symlink() { tree.real_path(&self.path) } else { PathBuf::new() };
        let nanoseconds = i32::try_from(metadata.mtime_nsec()).unwrap_or_default();
        let stat = serde_json::json!({
            "name": if self.name.is_empty() { "/".into() } else { String::from_utf8_lossy(&self.name) },
            "size": metadata.len(),
            "mode": go_mode(&metadata),
            "mtime": jiff::Timestamp::new(metadata.mtime(), nanoseconds).unwrap_or_default().to_string(),
            "linkTarget": target.to_string_lossy(),
        });
        Ok(base64::engine::general_purpose::STANDARD.encode(stat.to_string()))
    }

    /// Fails for a kind of file that has nothing to copy.
    pub(super) fn check_has_data(&self) -> io::Result<()> {
        let kind = self.handle.metadata()?.file_type();
        let has_data = kind.is_file() || kind.is_dir() || kind.is_symlink();
        if has_data { Ok(()) } else { Err(io::Error::other("it is a device, a pipe or a socket")) }
    }

    /// Writes the archive. Its end marker is written only if it is complete. Sockets and devices are left out, and
    /// `/proc` and `/sys` are empty.
    pub(super) fn pack(&self, tree: &Tree, out: impl Write) -> io::Result<()> {
        let mut packer = Packer { tree, out, linked: BTreeMap::new() };
        packer.append_tree(&self.handle, &self.name, 0)?;
        tree.check_running()?;
        packer.out.write_all(&[0; 2 * BLOCK_BYTES])?;
        packer.out.flush()
    }
}

/// Returns the value of Go's `fs.FileMode`.
fn go_mode(metadata: &Metadata) -> u32 {
    let (kind, mode) = (metadata.file_type(), metadata.mode());
    let bits = [
        (kind.is_dir(), 31),
        (kind.is_symlink(), 27),
        (kind.is_block_device() || kind.is_char_device(), 26),
        (kind.is_fifo(), 25),
        (kind.is_socket(), 24),
        (mode & 0o4000 != 0, 23),
        (mode & 0o2000 != 0, 22),
        (kind.is_char_device(), 21),
        (mode & 0o1000 != 0, 20),
    ];
    bits.into_iter().fold(mode & 0o777, |mode, (is_set, bit)| mode | (u32::from(is_set) << bit))
}

// === impl Packer ===

impl<W: Write> Packer<'_, W> {
    fn append_tree(&mut self, handle: &File, name: &[u8], depth: usize) -> io::Result<()> {
        // `Debug` escapes the control characters that a name may have.
        let located = |error: io::Error| io::Error::other(format!("{:?}: {error}", OsStr::from_bytes(name)));
        let metadata = handle.metadata().map_err(located)?;
        self.append(handle, &metadata, name).map_err(located)?;
        if !metadata.is_dir() || tree::is_of_kernel(handle)? {
            return Ok(());
        }
        if depth == DEPTH_MAX {
            return Err(io::Error::other(format!("it has more than {DEPTH_MAX} levels of directories")));
        }
        let directory = tree::open(handle, ".", OFlags::RDONLY | OFlags::DIRECTORY).map_err(located)?;
        let mut names = Dir::new(directory)?.map(|entry| entry.map(|entry| entry.file_name().to_bytes().to_vec()));
        let limit = (SORTED_NAMES_MAX >> depth.min(16)).max(SORTED_NAMES_MIN);
        loop {
            let part: Result<Vec<Vec<u8>>, _> = names.by_ref().take(limit).collect();
            let mut part = part.map_err(|errno| located(errno.into()))?;
            // As with Docker, equal directories give equal archives on every node.
            part.sort();
            for child in part.iter().map(Vec::as_slice).filter(|child| !matches!(*child, b"." | b"..")) {
                match tree::handle(handle, OsStr::from_bytes(child)) {
                    // The container has deleted it meanwhile.
                    Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                    found => self.append_tree(&found.map_err(located)?, &[name, b"/", child].concat(), depth + 1)?,
                }
            }
            if part.len() < limit {
                return Ok(());
            }
        }
    }

    fn append(&mut self, handle: &File, metadata: &Metadata, name: &[u8]) -> io::Result<()> {
        let kind = metadata.file_type();
        let mut header = Header::new_ustar();
        header.set_metadata(metadata);
        header.set_mode(metadata.mode() & 0o7777);
        header.set_mtime(u64::try_from(metadata.mtime()).unwrap_or_default());
        header.set_size(0);
        if kind.is_socket() || kind.is_char_device() || kind.is_block_device() {
            Ok(())
        } else if kind.is_dir() {
            self.write_header(header, &[name, b"/"].concat(), b"", Vec::new())
        } else if kind.is_symlink() {
            self.write_header(header, name, &tree::link_target(handle)?.into_os_string().into_vec(), Vec::new())
        } else if !kind.is_file() {
            self.write_header(header, name, b"", Vec::new())
        } else if let Some(first) = self.linked.get(&(metadata.dev(), metadata.ino())).cloned() {
            header.set_entry_type(EntryType::Link);
            self.write_header(header, name, &first, Vec::new())
        } else {
            if metadata.nlink() > 1 && self.linked.len() < LINKED_FILES_MAX {
                self.linked.insert((metadata.dev(), metadata.ino()), name.to_vec());
            }
            let (file, mut value) = (self.tree.read(handle)?, [0; 64]);
            let extensions = match rustix::fs::fgetxattr(&file, CAPABILITIES, &mut value[..]) {
                Ok(length) => extension(&format!("SCHILY.xattr.{CAPABILITIES}"), &value[..length]),
                Err(_) => Vec::new(),
            };
            header.set_size(metadata.len());
            self.write_header(header, name, b"", extensions)?;
            // The header has the size, so a file that grows is cut off.
            if io::copy(&mut file.take(metadata.len()), &mut self.out)? < metadata.len() {
                return Err(io::Error::other("the file shrank while it was read; run the copy again"));
            }
            self.pad(metadata.len())
        }
    }

    /// Writes a header. `tar::Builder` would remove the leading `./` or `/` of a name, which Docker's CLI replaces.
    fn write_header(&mut self, mut header: Header, name: &[u8], link: &[u8], mut more: Vec<u8>) -> io::Result<()> {
        let fields = header.as_old_mut();
        for (field, key, value) in [(&mut fields.name, "path", name), (&mut fields.linkname, "linkpath", link)] {
            let length = value.len().min(field.len());
            field[..length].copy_from_slice(&value[..length]);
            if length < value.len() {
                more.extend(extension(key, value));
            }
        }
        if !more.is_empty() {
            let mut extended = Header::new_ustar();
            extended.set_entry_type(EntryType::XHeader);
            extended.set_size(more.len() as u64);
            self.write_header(extended, b"PaxHeader", b"", Vec::new())?;
            self.out.write_all(&more)?;
            self.pad(more.len() as u64)?;
        }
        header.set_cksum();
        self.out.write_all(header.as_bytes())
    }

    fn pad(&mut self, length: u64) -> io::Result<()> {
        let missing = length.next_multiple_of(BLOCK_BYTES as u64) - length;
        self.out.write_all(&[0; BLOCK_BYTES][..usize::try_from(missing).unwrap_or_default()])
    }
}

/// Returns a record of a pax header: `LENGTH KEY=VALUE\n`, where the length includes its own digits.
fn extension(key: &str, value: &[u8]) -> Vec<u8> {
    let rest = key.len() + value.len() + 3;
    let length = rest + (rest + rest.to_string().len()).to_string().len();
    [format!("{length} {key}=").as_bytes(), value, b"\n"].concat()
}
