//! Tests that a pass (one run of the volume copy protocol) preserves data and metadata, and sends only the changes.

use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _, lchown, symlink};
use std::path::Path;

use rustix::fs::{AtFlags, CWD, FileType, Mode, OFlags, Timespec, Timestamps, XattrFlags, lsetxattr, mknodat};

use super::{Fixture, Rng, cut_after, settle};
use crate::index::{IndexReader, Record};
use crate::state::{Lifetime, State};
use crate::{Pass, Progress, Usage, clear, measure};

fn set_times(path: &Path, accessed: i64, modified: i64) {
    let time = |tv_sec| Timespec { tv_sec, tv_nsec: 123_456_789 };
    let times = Timestamps { last_access: time(accessed), last_modification: time(modified) };
    rustix::fs::utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW).unwrap();
}

fn open(path: &Path) -> File {
    File::options().write(true).open(path).unwrap()
}

#[test]
fn preserves_file_types_and_metadata() {
    let f = Fixture::new();
    f.write("dir/file", "content");
    f.write("empty", "");
    fs::write(f.source.join(OsStr::from_bytes(b"\xff\n")), "x").unwrap();
    fs::write(f.source.join("n".repeat(255)), "x").unwrap();
    symlink("/nowhere", f.source.join("link")).unwrap();
    fs::hard_link(f.source.join("dir/file"), f.source.join("same")).unwrap();
    fs::hard_link(f.source.join("link"), f.source.join("link2")).unwrap();
    mknodat(CWD, f.source.join("fifo"), FileType::Fifo, Mode::RWXU, 0).unwrap();
    mknodat(CWD, f.source.join("socket"), FileType::Socket, Mode::RWXU, 0).unwrap();
    fs::set_permissions(f.source.join("same"), Permissions::from_mode(0o4755)).unwrap();
    fs::set_permissions(&f.source, Permissions::from_mode(0o1750)).unwrap();
    lsetxattr(&f.source, "user.root", b"", XattrFlags::empty()).unwrap();
    lsetxattr(f.source.join("same"), "user.a", b"1", XattrFlags::empty()).unwrap();
    let timed = ["", "dir", "same", "fifo", "link"];
    for name in timed {
        set_times(&f.source.join(name), 1000, -5);
    }
    assert_eq!(f.pass(Pass::Live), 9);
    for name in timed {
        let stat = fs::symlink_metadata(f.target.join(name)).unwrap();
        assert_eq!((stat.atime(), stat.atime_nsec()), (1000, 123_456_789), "{name}");
    }
    assert_eq!(f.sync(Pass::Final), 0);
    assert_eq!(measure(&f.source, &Progress::new()).unwrap(), Usage { bytes: 9, files: 10 });
}

#[test]
#[ignore = "requires root"]
fn preserves_owners_devices_acls_and_capabilities() {
    let f = Fixture::new();
    f.write("dir/program", "one");
    let (program, link) = (f.source.join("dir/program"), f.source.join("link"));
    symlink("dir/program", &link).unwrap();
    // The test never opens the device.
    mknodat(CWD, f.source.join("null"), FileType::CharacterDevice, Mode::RUSR, rustix::fs::makedev(1, 3)).unwrap();
    for (id, name) in (1000..).zip(["", "dir", "dir/program", "link", "null"]) {
        lchown(f.source.join(name), Some(id), Some(id + 50)).unwrap();
    }
    lsetxattr(&link, "trusted.a", b"1", XattrFlags::empty()).unwrap();
    let mut acl = 2u32.to_le_bytes().to_vec();
    for (tag, id) in [(1u8, u32::MAX), (2, 7), (4, u32::MAX), (0x10, u32::MAX), (0x20, u32::MAX)] {
        acl.extend([[tag, 0, 5, 0], id.to_le_bytes()].concat());
    }
    lsetxattr(f.source.join("null"), "system.posix_acl_access", &acl, XattrFlags::empty()).unwrap();
    lsetxattr(f.source.join("dir"), "system.posix_acl_default", &acl, XattrFlags::empty()).unwrap();
    let capability = [0x0200_0001u32, 1 << 10, 0, 0, 0].map(u32::to_le_bytes).concat();
    for (pass, content) in [(Pass::Live, "two"), (Pass::Final, "three")] {
        fs::write(&program, content).unwrap();
        fs::set_permissions(&program, Permissions::from_mode(0o6555)).unwrap();
        lsetxattr(&program, "security.capability", &capability, XattrFlags::empty()).unwrap();
        // Create a file outside `dir` and move it in, so that it has no ACL. Its copy is created inside `dir` and
        // inherits the default ACL, which the receiver must remove.
        f.write(content, "");
        fs::rename(f.source.join(content), f.source.join("dir").join(content)).unwrap();
        f.sync(pass);
    }
}

#[test]
#[ignore = "requires root"]
fn does_not_cross_mount_points_and_reports_a_full_disk() {
    struct Mounted<'a>(&'a Path);
    impl Drop for Mounted<'_> {
        fn drop(&mut self) {
            rustix::mount::unmount(self.0, rustix::mount::UnmountFlags::DETACH).unwrap();
        }
    }
    fn mount(path: &Path) -> Mounted<'_> {
        rustix::mount::mount("tmpfs", path, "tmpfs", rustix::mount::MountFlags::empty(), c"size=1m").unwrap();
        Mounted(path)
    }
    let f = Fixture::new();
    let inner = f.source.join("mount");
    fs::create_dir(&inner).unwrap();
    let _mounts = (mount(&inner), mount(&f.target));
    f.write("mount/other", "data");
    f.pass(Pass::Final);
    assert_eq!(fs::read_dir(f.target.join("mount")).unwrap().count(), 0);
    clear(&f.source).unwrap_err();
    assert!(inner.join("other").exists());

    f.write("large", Rng::new(1).bytes(4 << 20));
    let (sent, received) = f.attempt(Pass::Live);
    for error in [sent.unwrap_err(), received.unwrap_err()] {
        assert!(!error.is_retryable() && error.to_string().contains("free disk space"), "{error}");
    }
}

#[test]
fn sends_only_changed_blocks_even_if_the_modification_time_is_restored() {
    let f = Fixture::new();
    let path = f.source.join("db");
    f.write("db", Rng::new(1).bytes(1_000_000));
    set_times(&path, 1, 1);
    settle();
    assert_eq!(f.sync(Pass::Live), 1_000_000);
    assert_eq!(f.sync(Pass::Live), 0);
    open(&path).write_all_at(b"changed", 100 * 8192 - 3).unwrap();
    set_times(&path, 1, 1);
    assert_eq!(f.sync(Pass::Final), 2 * 8192);
}

#[test]
fn does_not_record_the_version_of_a_file_that_just_changed() {
    let f = Fixture::new();
    f.write("file", "new");
    let sender = |mut stream: &_| {
        let (mut writer, hour) = (stream, std::time::Duration::from_hours(1));
        crate::sender::send_with(&f.source, Pass::Live, &mut stream, &mut writer, &Progress::new(), hour)
    };
    f.connect(sender, &mut |_, _| Ok(())).0.unwrap();
    let mut state =
        State::take(&f.state, &File::open(&f.target).unwrap(), Lifetime::Durable, &Progress::new(), &mut || Ok(()))
            .unwrap();
    let found = IndexReader::new(state.old_length().unwrap()).find(&mut state, 1, Some(b"file"), |_| Ok(()));
    // Version 0 means that no version was recorded. If `State::take` had rebuilt the index, the record would also have
    // version 0, but no content digest. The nonzero digest proves that the pass wrote this record.
    assert!(matches!(found, Ok(Some(Record { source_version: 0, content: 1.., .. }))));
}

#[test]
fn keeps_holes() {
    let f = Fixture::new();
    f.write("sparse", Rng::new(1).bytes(1 << 20));
    f.pass(Pass::Live);
    let file = open(&f.source.join("sparse"));
    file.set_len(0).unwrap();
    file.set_len(1 << 40).unwrap();
    file.write_all_at(b"middle", 1 << 39).unwrap();
    assert_eq!(f.pass(Pass::Final), 8192);
    let copy = File::open(f.target.join("sparse")).unwrap();
    let (stat, mut bytes) = (copy.metadata().unwrap(), [0; 6]);
    copy.read_exact_at(&mut bytes, 1 << 39).unwrap();
    assert_eq!((stat.len(), &bytes), (1 << 40, b"middle"));
    assert!(stat.blocks() < 100);
}

#[test]
fn an_interrupted_first_pass_resumes() {
    let f = Fixture::new();
    f.write("db", Rng::new(1).bytes(4 << 20));
    let (sent, received) = f.run(Pass::Live, &mut cut_after(3 << 20), &mut |_, _| Ok(()));
    assert!(sent.unwrap_err().is_retryable() && received.unwrap_err().is_retryable());
    assert!(f.sync(Pass::Final) <= 5 << 18);
}

#[test]
fn an_interrupted_change_is_undone_if_the_source_reverts() {
    let f = Fixture::new();
    f.write("db", Rng::new(1).bytes(1 << 20));
    f.sync(Pass::Live);
    f.write("db", Rng::new(2).bytes(1 << 20));
    f.run(Pass::Live, &mut cut_after(600_000), &mut |_, _| Ok(())).1.unwrap_err();
    f.write("db", Rng::new(1).bytes(1 << 20));
    assert_eq!(f.sync(Pass::Final), 1 << 19);
}

#[test]
fn copies_a_directory_whose_names_do_not_fit_in_memory() {
    let f = Fixture::in_memory();
    for number in 0..2000 {
        f.write(&format!("{number}{}", if number % 100 == 0 { "/file" } else { "" }), "x");
    }
    assert_eq!(f.sync(Pass::Live), 2000);
    fs::remove_file(f.source.join("1234")).unwrap();
    assert_eq!(f.sync(Pass::Final), 0);
    clear(&f.target).unwrap();
    assert_eq!(fs::read_dir(&f.target).unwrap().count(), 0);
    assert_eq!(f.sync(Pass::Final), 1999);
}

#[test]
fn copies_long_paths_up_to_the_depth_limit() {
    let f = Fixture::in_memory();
    let name = "d".repeat(200);
    let child = |dir: &File| File::from(rustix::fs::openat(dir, &name, OFlags::DIRECTORY, Mode::empty()).unwrap());
    let mut dir = File::open(&f.source).unwrap();
    for _ in 0..256 {
        rustix::fs::mkdirat(&dir, &name, Mode::RWXU).unwrap();
        dir = child(&dir);
    }
    mknodat(&dir, "file", FileType::RegularFile, Mode::RWXU, 0).unwrap();
    rustix::fs::linkat(&dir, "file", CWD, f.source.join("z"), AtFlags::empty()).unwrap();
    f.pass(Pass::Final);
    let copy = (0..256).fold(File::open(&f.target).unwrap(), |dir, _| child(&dir));
    let inode = rustix::fs::statat(&copy, "file", AtFlags::empty()).unwrap().st_ino;
    assert_eq!(inode, fs::metadata(f.target.join("z")).unwrap().ino());

    rustix::fs::mkdirat(&dir, "deeper", Mode::RWXU).unwrap();
    let error = f.attempt(Pass::Live).1.unwrap_err();
    assert!(!error.is_retryable() && error.to_string().contains("256 levels"), "{error}");
}

#[test]
fn local_copy_keeps_its_index_between_passes() {
    let f = Fixture::new();
    let copy = |pass| crate::copy(&f.source, &f.target, &f.state, pass, &Progress::new()).map(|summary| summary.bytes);
    f.write("dir/table", vec![1; 80 << 10]);
    assert_eq!(copy(Pass::Live).unwrap(), 80 << 10);
    f.write("dir/table", [vec![1; 72 << 10], vec![2; 8 << 10]].concat());
    assert_eq!(copy(Pass::Final).unwrap(), 8 << 10);
    assert_eq!(fs::read(f.target.join("dir/table")).unwrap(), fs::read(f.source.join("dir/table")).unwrap());

    fs::remove_dir_all(&f.target).unwrap();
    let error = copy(Pass::Live).unwrap_err();
    assert!(!error.is_retryable() && error.to_string().starts_with("on the temporary copy: "), "{error}");
}

#[test]
fn index_of_outdated_hashes_is_rebuilt() {
    let f = Fixture::new();
    let copy = || crate::copy(&f.source, &f.target, &f.state, Pass::Final, &Progress::new()).unwrap();
    let index_bytes = || fs::metadata(f.state.join("blocks")).unwrap().len();
    f.write("kept", vec![1; 80 << 10]);
    let digest = copy().digest;
    // Each new file adds 24 KiB of hashes.
    for round in 0..48 {
        f.write("table", vec![round + 1; 8 << 20]);
        assert_ne!(copy().digest, digest);
    }
    assert!(index_bytes() > 1 << 20, "{}", index_bytes());
    fs::remove_file(f.source.join("table")).unwrap();
    copy();
    assert_eq!(copy().bytes, 0);
    assert!(index_bytes() < 1 << 10, "{}", index_bytes());
}
