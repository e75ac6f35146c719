//! Test helpers. `Fixture` copies a source directory to a target directory. Tests then compare the two directories
//! using `describe`, which shares no code with the implementation. One run of the copy protocol is called a pass.

#![allow(clippy::disallowed_methods)] // the tests use real files and threads

mod faults;
mod passes;
mod random;

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tempfile::TempDir;

use crate::sender::send_with;
use crate::{Pass, Progress, Result, Summary, receive};

/// How old a file's change time must be before the sender relies on it to detect later changes. Two writes within one
/// tick of the kernel's clock get the same change time, so this exceeds one tick.
const SETTLE_TIME: Duration = Duration::from_millis(20);

/// Waits until all files are older than `SETTLE_TIME`. If a file is copied sooner, its change time is not trusted, and
/// the next pass reads the file again.
fn settle() {
    std::thread::sleep(SETTLE_TIME * 2);
}

/// A callback that runs before each write to the stream. It receives the number of bytes written so far and the bytes
/// to write, and may change those bytes or fail the write.
type Hook<'a> = &'a mut (dyn FnMut(usize, &mut [u8]) -> io::Result<()> + Send);

/// A writer that calls a `Hook` before each write. The second field counts the bytes written.
struct Hooked<'a>(&'a UnixStream, usize, Hook<'a>);

impl Write for Hooked<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut bytes = bytes[..bytes.len().min(4096)].to_vec();
        (self.2)(self.1, &mut bytes)?;
        self.0.write_all(&bytes)?;
        self.1 += bytes.len();
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn cut_after(limit: usize) -> impl FnMut(usize, &mut [u8]) -> io::Result<()> + Send {
    move |offset, bytes| if offset + bytes.len() > limit { Err(io::ErrorKind::BrokenPipe.into()) } else { Ok(()) }
}

struct Fixture {
    dir: TempDir,
    source: PathBuf,
    target: PathBuf,
    state: PathBuf,
}

impl Fixture {
    fn new() -> Self {
        Self::inside(tempfile::tempdir().unwrap())
    }

    /// Returns a fixture on tmpfs, where flushing is free, for tests that run many passes.
    fn in_memory() -> Self {
        Self::inside(tempfile::tempdir_in("/dev/shm").unwrap())
    }

    fn inside(dir: TempDir) -> Self {
        let [source, target, state] = ["source", "target", "state"].map(|name| dir.path().join(name));
        fs::create_dir(&source).unwrap();
        fs::create_dir(&target).unwrap();
        Self { dir, source, target, state }
    }

    fn write(&self, path: &str, content: impl AsRef<[u8]>) {
        let path = self.source.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }

    /// Returns the results of the sender and the receiver.
    fn connect<T>(&self, sender: impl FnOnce(&UnixStream) -> T, replies: Hook<'_>) -> (T, Result<Summary>) {
        let (near, far) = UnixStream::pair().unwrap();
        std::thread::scope(|scope| {
            let receiver = scope.spawn(move || {
                let result = receive(&self.target, &self.state, &far, Hooked(&far, 0, replies), &Progress::new());
                let _ = far.shutdown(Shutdown::Both);
                result
            });
            let sent = sender(&near);
            let _ = near.shutdown(Shutdown::Both);
            (sent, receiver.join().unwrap())
        })
    }

    fn run(&self, pass: Pass, messages: Hook<'_>, replies: Hook<'_>) -> (Result<Summary>, Result<Summary>) {
        let sender = |mut stream: &UnixStream| {
            let mut writer = Hooked(stream, 0, messages);
            send_with(&self.source, pass, &mut stream as &mut dyn Read, &mut writer, &Progress::new(), SETTLE_TIME)
        };
        self.connect(sender, replies)
    }

    fn attempt(&self, pass: Pass) -> (Result<Summary>, Result<Summary>) {
        self.run(pass, &mut |_, _| Ok(()), &mut |_, _| Ok(()))
    }

    /// Runs a pass that must succeed, and returns the number of bytes transferred.
    fn pass(&self, pass: Pass) -> u64 {
        let (sent, received) = self.attempt(pass);
        assert_eq!(sent.clone().unwrap(), received.unwrap());
        sent.unwrap().bytes
    }

    /// Like `pass`, but also asserts that the source and the target are equal afterwards.
    fn sync(&self, pass: Pass) -> u64 {
        let bytes = self.pass(pass);
        assert_eq!(describe(&self.source), describe(&self.target));
        bytes
    }
}

/// Describes everything that a copy preserves, except access times and holes.
fn describe(root: &Path) -> BTreeMap<PathBuf, String> {
    let (mut tree, mut first_names, mut pending) = (BTreeMap::new(), BTreeMap::new(), vec![root.to_owned()]);
    while let Some(path) = pending.pop() {
        let relative = path.strip_prefix(root).unwrap().to_owned();
        let stat = fs::symlink_metadata(&path).unwrap();
        let mut content = std::hash::DefaultHasher::new();
        if stat.is_dir() {
            let mut children: Vec<_> = fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()).collect();
            children.sort();
            pending.extend(children);
        } else if stat.is_file() {
            std::hash::Hash::hash(&fs::read(&path).unwrap(), &mut content);
        }
        let mut buffer = [0; 4096];
        let length = rustix::fs::llistxattr(&path, &mut buffer).unwrap();
        let names = String::from_utf8(buffer[..length].to_vec()).unwrap();
        let mut xattrs = BTreeMap::new();
        for name in names.split_terminator('\0') {
            let length = rustix::fs::lgetxattr(&path, name, &mut buffer).unwrap();
            xattrs.insert(name, buffer[..length].to_vec());
        }
        let first_name = first_names.entry(stat.ino()).or_insert_with(|| relative.clone());
        let numbers = (stat.mode(), stat.uid(), stat.gid(), stat.mtime(), stat.mtime_nsec(), stat.rdev());
        let content = (std::hash::Hasher::finish(&content), fs::read_link(&path).ok());
        tree.insert(relative, format!("{numbers:?} {content:?} {xattrs:?} {first_name:?}"));
    }
    tree
}

/// A seeded generator (xorshift).
struct Rng(u64);

impl Rng {
    fn new(seed: u64) -> Self {
        Self(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1)
    }

    fn next(&mut self) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0
    }

    fn below(&mut self, limit: usize) -> usize {
        usize::try_from((self.next() >> 16) % limit as u64).unwrap()
    }

    fn bytes(&mut self, length: usize) -> Vec<u8> {
        std::iter::repeat_with(|| self.next().to_le_bytes()).flatten().take(length).collect()
    }
}
