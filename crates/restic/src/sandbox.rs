//! Confines restic to the files that one command needs.
//!
//! Every node that has the repository's credentials can forge a snapshot, and a snapshot can make `restic restore`
//! write through a symbolic link or into a device. A task can also replace a directory with a link while restic reads
//! it. Each command therefore gets its own root directory, in a private mount namespace. That root has the system's
//! programs and network settings, the cache, the repository and the volume, and neither `/proc` nor usable devices.

use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use rustix::mount::{self, MountFlags, MountPropagationFlags};
use rustix::thread::UnshareFlags;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Component, Path, PathBuf};

/// The directory in the sandbox that holds the credentials. It exists only in memory.
pub(crate) const PRIVATE_DIR: &str = "/.swarmlite";
/// The working directory in the sandbox, which has the [`Place`]s.
pub(crate) const DATA_DIR: &str = "/.swarmlite-data";
/// The directory with the sockets of shared SSH connections. The path of a socket must be short.
pub(crate) const SOCKET_DIR: &str = "/.swarmlite-ssh";
/// The name of ssh's log file in [`PRIVATE_DIR`].
pub(crate) const SSH_LOG: &str = "ssh.log";

/// The programs, libraries, name resolution settings and trusted certificates of common distributions.
const SYSTEM_PATHS: &str = "/usr /bin /sbin /lib /lib32 /lib64 /nix/store /etc/alternatives /etc/ld.so.cache \
    /etc/passwd /etc/group /etc/nsswitch.conf /etc/resolv.conf /etc/hosts /etc/host.conf /etc/gai.conf /etc/services \
    /etc/ssl/certs /etc/ssl/cert.pem /etc/ssl/ca-bundle.pem /etc/ssl/openssl.cnf /etc/ca-certificates \
    /etc/pki/ca-trust /etc/pki/tls/certs /etc/pki/tls/cert.pem /etc/crypto-policies /var/lib/ca-certificates";
const DEVICES: [&str; 2] = ["/dev/null", "/dev/urandom"];
/// The programs that run in the sandbox. They can be installed outside [`SYSTEM_PATHS`].
const PROGRAMS: [&str; 2] = ["restic", "ssh"];

/// What restic may do with a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    Read,
    Write,
    /// Use it as a device, without changing its owner or mode.
    Device,
}

/// A directory that restic reads or writes.
#[derive(Debug, Clone)]
pub(crate) struct Place {
    /// Its path in the snapshot, relative to the root.
    pub(crate) inside: PathBuf,
    /// Its path on the node.
    pub(crate) dir: PathBuf,
}

impl Place {
    pub(crate) fn root(dir: &Path) -> Place {
        Place { inside: PathBuf::new(), dir: dir.to_owned() }
    }
}

/// The content of a sandbox. All paths are free of symbolic links.
pub(crate) struct Sandbox {
    /// restic's cache. In the namespace, the new root is mounted over it.
    pub(crate) cache_dir: PathBuf,
    /// The other directories, each with its path in the sandbox and on the node.
    pub(crate) dirs: Vec<(PathBuf, PathBuf, Access)>,
    /// The names and contents of the files in [`PRIVATE_DIR`].
    pub(crate) files: Vec<(&'static str, String)>,
}

impl Sandbox {
    /// Moves the calling thread into a new mount namespace, and builds the root at `cache_dir`. Returns ssh's log.
    /// The thread must start restic and then exit.
    pub(crate) fn build(&self) -> io::Result<File> {
        #[expect(deprecated, reason = "only unsharing the table of file descriptors is unsafe")]
        rustix::thread::unshare(UnshareFlags::NEWNS | UnshareFlags::FS)?;
        // The host's unmounts still reach this namespace, so a long backup keeps no container's file system busy.
        mount::mount_change("/", MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC)?;

        let mut paths: Vec<_> = system_paths().into_iter().map(|path| (path, Access::Read)).collect();
        paths.extend(DEVICES.map(|path| (path.into(), Access::Device)));
        paths.push((self.cache_dir.clone(), Access::Write));
        let mut paths = Vec::from_iter(paths.into_iter().map(|(path, access)| (path.clone(), path, access)));
        paths.extend(self.dirs.iter().cloned());
        // A parent would hide a child that was mounted before it.
        paths.sort_by(|a, b| a.0.cmp(&b.0));
        let open = |path: &Path| rustix::fs::open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty());
        let sources = paths.iter().map(|(_, path, _)| open(path).map_err(|error| at(path, error.into())));
        let sources = sources.collect::<io::Result<Vec<_>>>()?;

        let root = &self.cache_dir;
        mount_memory(root)?;
        // This keeps the root out of the recursive mounts of the cache and of its parents.
        mount::mount_change(root, MountPropagationFlags::UNBINDABLE)?;
        // A restore also sets the metadata of the directories that lead to its places.
        let data = self.inside(Path::new(DATA_DIR));
        fs::DirBuilder::new().create(&data)?;
        mount_memory(&data)?;
        for ((target, path, _), source) in paths.iter().zip(&sources) {
            bind(source, &self.inside(target)).map_err(|error| at(path, error))?;
        }
        restrict(&paths.into_iter().map(|(target, _, access)| (self.inside(&target), access)).collect())?;

        let private = self.inside(Path::new(PRIVATE_DIR));
        fs::DirBuilder::new().create(&private)?;
        mount_memory(&private)?;
        // ssh rejects a key that other users can read.
        let create =
            |name| File::options().read(true).write(true).create_new(true).mode(0o600).open(private.join(name));
        for (name, content) in &self.files {
            create(*name)?.write_all(content.as_bytes())?;
        }
        let log = create(SSH_LOG)?;
        mount::mount_remount(root, MountFlags::BIND | MountFlags::RDONLY | MountFlags::NODEV, "")?;
        Ok(log)
    }

    fn inside(&self, path: &Path) -> PathBuf {
        self.cache_dir.join(path.strip_prefix("/").unwrap_or(path))
    }
}

/// Returns the file that runs for the program `name`.
pub(crate) fn find_program(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path).map(|dir| dir.join(name)).find(|file| file.is_absolute() && file.is_file())
}

/// Returns the existing system paths and the targets of those that are links. None is inside another.
fn system_paths() -> Vec<PathBuf> {
    let variables = ["SSL_CERT_FILE", "SSL_CERT_DIR"].into_iter().filter_map(std::env::var_os);
    let certificates = variables.flat_map(|list| std::env::split_paths(&list).collect::<Vec<_>>());
    let programs = PROGRAMS.into_iter().filter_map(find_program);
    let named = SYSTEM_PATHS.split_whitespace().map(PathBuf::from).chain(certificates).chain(programs);
    let mut paths: Vec<_> = named.filter_map(|path| Some([path.canonicalize().ok()?, path])).flatten().collect();
    paths.retain(|path| {
        path.is_absolute() && path.parent().is_some() && path.components().all(|part| part != Component::ParentDir)
    });
    paths.sort();
    paths.dedup_by(|path, earlier| path.starts_with(earlier));
    paths
}

fn mount_memory(dir: &Path) -> io::Result<()> {
    let flags = MountFlags::NODEV | MountFlags::NOSUID | MountFlags::NOEXEC;
    Ok(mount::mount("tmpfs", dir, "tmpfs", flags, c"size=4m,mode=700")?)
}

/// Mounts `source` and the mounts below it at `target`.
fn bind(source: &OwnedFd, target: &Path) -> io::Result<()> {
    let source = PathBuf::from(format!("/proc/thread-self/fd/{}", source.as_raw_fd()));
    let is_dir = source.metadata()?.is_dir();
    if !target.exists() {
        let dir = if is_dir { target } else { target.parent().unwrap_or(target) };
        fs::DirBuilder::new().recursive(true).create(dir)?;
        if !is_dir {
            File::create_new(target)?;
        }
    }
    Ok(mount::mount_bind_recursive(&source, target)?)
}

/// Limits each target, and the mounts below it, to its access.
#[expect(clippy::disallowed_methods, reason = "describes real mounts, which the simulation never creates")]
fn restrict(targets: &BTreeMap<PathBuf, Access>) -> io::Result<()> {
    let mounts = fs::read("/proc/thread-self/mountinfo")?;
    let mounts: BTreeMap<_, _> = mounts.split(|byte| *byte == b'\n').filter_map(parse_mount).collect();
    if let Some(target) = targets.keys().find(|target| !mounts.contains_key(*target)) {
        return Err(at(target, io::Error::other("its mount is not listed")));
    }
    for (path, flags) in mounts {
        let restrictions = match path.ancestors().find_map(|target| targets.get(target)) {
            None => continue,
            Some(Access::Read) => MountFlags::RDONLY | MountFlags::NODEV,
            Some(Access::Write) => MountFlags::NOEXEC | MountFlags::NODEV,
            Some(Access::Device) => MountFlags::RDONLY,
        };
        // A remount changes only one mount, and clears the flags that it does not repeat.
        match mount::mount_remount(&path, MountFlags::BIND | MountFlags::NOSUID | flags | restrictions, "") {
            // Another mount hides this one.
            Err(Errno::NOENT | Errno::INVAL) if !targets.contains_key(&path) => {}
            result => result.map_err(|error| at(&path, error.into()))?,
        }
    }
    Ok(())
}

/// Returns the mount point and the restrictions in a line of `mountinfo`. See proc(5).
fn parse_mount(line: &[u8]) -> Option<(PathBuf, MountFlags)> {
    let mut fields = line.split(|byte| *byte == b' ').skip(4);
    let mut parts = fields.next()?.split(|byte| *byte == b'\\');
    let mut path = parts.next()?.to_vec();
    for part in parts {
        let (octal, rest) = part.split_at_checked(3)?;
        path.push(u8::from_str_radix(str::from_utf8(octal).ok()?, 8).ok()?);
        path.extend(rest);
    }
    let flags = fields.next()?.split(|byte| *byte == b',').map(|option| match option {
        b"ro" => MountFlags::RDONLY,
        b"nodev" => MountFlags::NODEV,
        b"noexec" => MountFlags::NOEXEC,
        _ => MountFlags::empty(),
    });
    Some((OsString::from_vec(path).into(), flags.collect()))
}

fn at(path: &Path, error: io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}
