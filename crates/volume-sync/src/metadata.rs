//! Opens files without following links, and reads and writes their metadata and content.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::fd::{AsFd, AsRawFd as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use rustix::fs::{self, AtFlags, FileType, Gid, Mode, OFlags, SeekFrom, Timespec, Timestamps, Uid, XattrFlags};
use rustix::io::Errno;

use crate::error::{Context as _, Result, SyncError};
use crate::wire::{Decoder, Encode as _, hash};

/// The unit in which content is compared and sent. It is a common page size of databases.
pub(crate) const BLOCK: usize = 8192;
pub(crate) const BLOCK_BYTES: u64 = BLOCK as u64;
/// The number of blocks in one read. It is small enough that the data stays in the processor's cache.
const BLOCKS_PER_READ: u64 = 32;
const MAX_XATTR_BYTES: usize = 256 << 10;
/// This extended attribute is not copied, because each host assigns it according to its own policy.
const SELINUX_LABEL: &[u8] = b"security.selinux";

/// The metadata that a copy preserves, apart from extended attributes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Metadata {
    /// The file type and the permissions.
    pub(crate) mode: u32,
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    /// The length of a regular file, and zero for other types.
    pub(crate) size: u64,
    /// The device that a device node refers to.
    pub(crate) rdev: u64,
    pub(crate) mtime: Timespec,
    pub(crate) atime: Timespec,
}

fn encode_time(time: Timespec, out: &mut Vec<u8>) {
    out.u64(time.tv_sec.cast_unsigned()).u32(u32::try_from(time.tv_nsec).unwrap_or(0));
}

fn decode_time(input: &mut Decoder<'_>) -> Result<Timespec> {
    match (input.u64()?, input.u32()?) {
        (seconds, nanos @ 0..1_000_000_000) => Ok(Timespec { tv_sec: seconds.cast_signed(), tv_nsec: nanos.into() }),
        _ => Err(SyncError::invalid("a malformed timestamp field")),
    }
}

impl Metadata {
    pub(crate) fn file_type(&self) -> FileType {
        FileType::from_raw_mode(self.mode)
    }

    pub(crate) fn is_dir(&self) -> bool {
        self.file_type() == FileType::Directory
    }

    pub(crate) fn is_file(&self) -> bool {
        self.file_type() == FileType::RegularFile
    }

    /// Hashes everything but the access time, which any reader can change.
    pub(crate) fn digest(&self) -> u128 {
        let mut bytes = Vec::with_capacity(64);
        Self { atime: Timespec::default(), ..*self }.encode(&mut bytes);
        hash(&bytes)
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.u32(self.mode).u32(self.uid).u32(self.gid).u64(self.size).u64(self.rdev);
        encode_time(self.mtime, out);
        encode_time(self.atime, out);
    }

    pub(crate) fn decode(input: &mut Decoder<'_>) -> Result<Self> {
        let (mode, uid, gid, size, rdev) = (input.u32()?, input.u32()?, input.u32()?, input.u64()?, input.u64()?);
        let metadata = Self { mode, uid, gid, size, rdev, mtime: decode_time(input)?, atime: decode_time(input)? };
        let known_type = mode <= 0xffff && metadata.file_type() != FileType::Unknown;
        if !known_type || uid == u32::MAX || gid == u32::MAX || i64::try_from(size).is_err() {
            return Err(SyncError::invalid("a malformed file metadata field"));
        }
        Ok(metadata)
    }

    pub(crate) fn times(&self) -> Timestamps {
        Timestamps { last_access: self.atime, last_modification: self.mtime }
    }
}

/// The status of a local file.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Stat {
    pub(crate) metadata: Metadata,
    /// The device and the inode number.
    pub(crate) id: (u64, u64),
    pub(crate) ctime: Timespec,
    pub(crate) links: u32,
    pub(crate) allocated: u64,
    /// Whether the file is the root of a mount. `None` before Linux 5.8, which does not report this attribute.
    mount_root: Option<bool>,
}

impl Stat {
    pub(crate) fn of(file: impl AsFd) -> Result<Self> {
        Self::at(file, b"").cannot("read the file's status")
    }

    /// Returns the status of the entry `name`, or of `dir` itself if the name is empty.
    pub(crate) fn at(dir: impl AsFd, name: &[u8]) -> Result<Self, Errno> {
        let flags = AtFlags::SYMLINK_NOFOLLOW | AtFlags::NO_AUTOMOUNT | AtFlags::EMPTY_PATH;
        let stat = fs::statx(dir, name, flags, fs::StatxFlags::BASIC_STATS)?;
        let time = |time: fs::StatxTimestamp| Timespec { tv_sec: time.tv_sec, tv_nsec: time.tv_nsec.into() };
        let mode = u32::from(stat.stx_mode);
        let mount_root = fs::StatxAttributes::MOUNT_ROOT;
        Ok(Self {
            metadata: Metadata {
                mode,
                uid: stat.stx_uid,
                gid: stat.stx_gid,
                size: if FileType::from_raw_mode(mode) == FileType::RegularFile { stat.stx_size } else { 0 },
                rdev: fs::makedev(stat.stx_rdev_major, stat.stx_rdev_minor),
                mtime: time(stat.stx_mtime),
                atime: time(stat.stx_atime),
            },
            id: (fs::makedev(stat.stx_dev_major, stat.stx_dev_minor), stat.stx_ino),
            ctime: time(stat.stx_ctime),
            links: stat.stx_nlink,
            allocated: stat.stx_blocks.saturating_mul(512),
            mount_root: stat.stx_attributes_mask.contains(mount_root).then(|| stat.stx_attributes.contains(mount_root)),
        })
    }

    pub(crate) fn is_mount_point(&self, parent: &Self) -> bool {
        self.mount_root.unwrap_or(self.metadata.is_dir() && self.id.0 != parent.id.0)
    }

    /// Returns a value that changes whenever the file does.
    pub(crate) fn version(&self) -> u128 {
        let mut bytes = Vec::with_capacity(64);
        encode_time(self.ctime, bytes.u64(self.id.0).u128(self.fingerprint()));
        hash(&bytes)
    }

    /// Like [`Stat::version`], but without the change time and the device number, which can change while the file stays
    /// the same. A new hard link updates the change time, and a reboot can renumber devices.
    pub(crate) fn fingerprint(&self) -> u128 {
        self.metadata.digest() ^ u128::from(self.id.1)
    }
}

/// Opens a file for reading. The access time is left unchanged if the process has the privilege for that.
fn open_to_read(dir: impl AsFd, name: &[u8], flags: OFlags) -> Result<File, Errno> {
    let open = |extra| fs::openat(&dir, name, flags | extra | OFlags::CLOEXEC, Mode::empty()).map(File::from);
    match open(OFlags::NOATIME) {
        Err(Errno::PERM) => open(OFlags::empty()),
        result => result,
    }
}

pub(crate) fn open_dir(dir: impl AsFd, name: &[u8]) -> Result<File, Errno> {
    open_to_read(dir, name, OFlags::DIRECTORY | OFlags::NOFOLLOW)
}

pub(crate) fn open_root(path: &Path) -> Result<File> {
    let path = path.as_os_str().as_bytes();
    open_dir(fs::CWD, path).cannot("open the directory").map_err(|error| error.at(path))
}

/// A file whose metadata can be read and written.
pub(crate) struct Handle {
    pub(crate) file: File,
    /// The descriptor's path in `/proc`, if it was opened with `O_PATH`. Most system calls reject such a descriptor, so
    /// the methods pass this path instead. If the file is a symbolic link, the path refers to the link and not to its
    /// target.
    proc_path: Option<String>,
}

impl From<File> for Handle {
    fn from(file: File) -> Self {
        Self { file, proc_path: None }
    }
}

impl Handle {
    /// Returns an `O_PATH` handle to an entry of any type. This does not open the file itself, so a FIFO cannot block
    /// and no device driver is called.
    pub(crate) fn pin(dir: impl AsFd, name: &[u8]) -> Result<Self, Errno> {
        let file = File::from(fs::openat(dir, name, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?);
        Ok(Self { proc_path: Some(format!("/proc/self/fd/{}", file.as_raw_fd())), file })
    }

    /// Opens a handle from [`Handle::pin`]. The caller must have checked that it refers to a regular file.
    pub(crate) fn open(self, access: OFlags) -> Result<Self> {
        let Some(path) = &self.proc_path else { return Ok(self) };
        open_to_read(fs::CWD, path.as_bytes(), access).map(Self::from).cannot("open the file")
    }

    pub(crate) fn link_target(&self) -> Result<Vec<u8>> {
        Ok(fs::readlinkat(&self.file, "", Vec::new()).cannot("read the symbolic link")?.into_bytes())
    }

    /// Returns the encoded extended attributes, sorted by name.
    pub(crate) fn xattrs(&self) -> Result<Vec<u8>> {
        let list = |buffer: &mut [u8]| match &self.proc_path {
            Some(path) => fs::listxattr(path, buffer),
            None => fs::flistxattr(&self.file, buffer),
        };
        let mut encoded = Vec::new();
        // Most files have no extended attributes, so try a one-byte buffer before allocating large ones. If the file
        // has any attributes, this call fails because the buffer is too small.
        if matches!(list(&mut [0]), Ok(0) | Err(Errno::NOTSUP)) {
            return Ok(encoded);
        }
        // Linux limits the list of names, and each value, to 64 KiB.
        let (mut names, mut value) = (vec![0; 64 << 10], vec![0; 64 << 10]);
        let length = list(&mut names).cannot("list the extended attributes")?;
        let mut names: Vec<_> = names[..length].split(|&byte| byte == 0).collect();
        names.retain(|name| !name.is_empty() && *name != SELINUX_LABEL);
        names.sort();
        for name in names {
            let length = match &self.proc_path {
                Some(path) => fs::getxattr(path, name, &mut value[..]),
                None => fs::fgetxattr(&self.file, name, &mut value[..]),
            };
            if length != Err(Errno::NODATA) {
                encoded.bytes(name).bytes(&value[..length.cannot("read an extended attribute")?]);
            }
            if encoded.len() > MAX_XATTR_BYTES {
                return Err(SyncError::permanent("the extended attributes exceed 256 KiB; remove some and try again"));
            }
        }
        Ok(encoded)
    }

    fn set_xattrs(&self, wanted: &[u8]) -> Result<()> {
        let present = self.xattrs()?;
        if present == wanted {
            return Ok(());
        }
        let (present, wanted_values) = (decode_xattrs(&present)?, decode_xattrs(wanted)?);
        for &name in present.keys().filter(|name| !wanted_values.contains_key(*name)) {
            match &self.proc_path {
                Some(path) => fs::removexattr(path, name),
                None => fs::fremovexattr(&self.file, name),
            }
            .cannot(&format!("remove the extended attribute {} to match the source", name.escape_ascii()))?;
        }
        for (name, value) in wanted_values {
            match &self.proc_path {
                Some(path) => fs::setxattr(path, name, value, XattrFlags::empty()),
                None => fs::fsetxattr(&self.file, name, value, XattrFlags::empty()),
            }
            .cannot(&format!("set the extended attribute {}", name.escape_ascii()))?;
        }
        if self.xattrs()? == wanted { Ok(()) } else { Err(not_stored("extended attributes")) }
    }

    /// Gives the file the wanted metadata, verifies it, and returns the new status.
    pub(crate) fn apply(&self, wanted: &Metadata, xattrs: &[u8]) -> Result<Stat> {
        let before = Stat::of(&self.file)?.metadata;
        // Set the owner first, because changing it clears the setuid bit and the capabilities.
        let new_owner = (before.uid, before.gid) != (wanted.uid, wanted.gid);
        if new_owner {
            let (uid, gid) = (Uid::from_raw(wanted.uid), Gid::from_raw(wanted.gid));
            fs::chownat(&self.file, "", Some(uid), Some(gid), AtFlags::EMPTY_PATH).cannot("set the owner")?;
        }
        // Set the extended attributes before the mode. They may include an ACL, and setting an ACL can change the mode.
        self.set_xattrs(xattrs)?;
        if wanted.file_type() != FileType::Symlink && (new_owner || before.mode != wanted.mode || !xattrs.is_empty()) {
            let mode = Mode::from_raw_mode(wanted.mode);
            match &self.proc_path {
                Some(path) => fs::chmod(path, mode),
                None => fs::fchmod(&self.file, mode),
            }
            .cannot("set the permissions")?;
        }
        if (before.mtime, before.atime) != (wanted.mtime, wanted.atime) {
            match &self.proc_path {
                Some(path) => fs::utimensat(fs::CWD, path, &wanted.times(), AtFlags::empty()),
                None => fs::futimens(&self.file, &wanted.times()),
            }
            .cannot("set the modification time")?;
        }
        let after = Stat::of(&self.file)?;
        if after.metadata.digest() != wanted.digest() {
            return Err(not_stored("owner, permissions or modification time"));
        }
        Ok(after)
    }
}

fn not_stored(what: &str) -> SyncError {
    SyncError::permanent(format!(
        "the file system did not store the exact {what}; use a node with the same file system as the source"
    ))
}

fn decode_xattrs(encoded: &[u8]) -> Result<BTreeMap<&[u8], &[u8]>> {
    let (mut input, mut xattrs) = (Decoder(encoded), BTreeMap::new());
    while !input.0.is_empty() {
        xattrs.insert(input.bytes()?, input.bytes()?);
    }
    Ok(xattrs)
}

/// Reads a file block by block. In a sparse file, it skips blocks that lie entirely in a hole.
pub(crate) struct DataReader<'a> {
    file: &'a File,
    size: u64,
    next: u64,
    /// The block at which the next hole starts, or the file's block count if no hole follows.
    data_end: u64,
}

impl<'a> DataReader<'a> {
    /// Reads the file as if it had exactly `size` bytes, even if it grows or shrinks.
    pub(crate) fn new(file: &'a File, size: u64) -> Self {
        Self { file, size, next: 0, data_end: 0 }
    }

    /// Fills `buffer` with consecutive blocks. Returns the first block's number, or `None` if no data remains.
    pub(crate) fn read(&mut self, buffer: &mut Vec<u8>) -> Result<Option<u64>> {
        let blocks = self.size.div_ceil(BLOCK_BYTES);
        if self.next >= self.data_end && self.next < blocks {
            let seek = |position| match fs::seek(self.file, position) {
                Err(Errno::NXIO) => Ok(u64::MAX),
                result => result.cannot("find the sparse regions of the file"),
            };
            let start = seek(SeekFrom::Data(self.next * BLOCK_BYTES))?;
            self.next = start / BLOCK_BYTES;
            self.data_end = self.next + 1;
            if self.data_end < blocks {
                self.data_end = seek(SeekFrom::Hole(start))?.div_ceil(BLOCK_BYTES).clamp(self.data_end, blocks);
            }
        }
        if self.next >= blocks {
            return Ok(None);
        }
        let first = self.next;
        self.next = self.data_end.min(first + BLOCKS_PER_READ);
        let offset = first * BLOCK_BYTES;
        buffer.resize(usize::try_from(self.size.min(self.next * BLOCK_BYTES) - offset).unwrap_or(BLOCK), 0);
        let filled = read_at(self.file, buffer, offset).cannot("read the file")?;
        buffer[filled..].fill(0);
        Ok(Some(first))
    }
}

/// Reads until the buffer is full or the file ends, and returns the number of bytes.
pub(crate) fn read_at(file: &File, buffer: &mut [u8], offset: u64) -> std::io::Result<usize> {
    let mut filled = 0;
    while filled < buffer.len() {
        match file.read_at(&mut buffer[filled..], offset.saturating_add(filled as u64)) {
            Ok(0) => break,
            Ok(count) => filled += count,
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(filled)
}
