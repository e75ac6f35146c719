//! Randomized tests of the volume copy protocol. A *pass* is one run of the protocol. The tests run many passes, change
//! the source between and during them, and interrupt some. After the final pass, the copy must equal the source.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{FileExt as _, PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, FallocateFlags, FileType, Mode, XattrFlags};

use super::{Fixture, Rng, cut_after, settle};
use crate::Pass;

/// Picks from a small set of paths, so that a path often changes its file type and hard links are often created and
/// removed.
fn random_path(root: &Path, rng: &mut Rng) -> PathBuf {
    (0..=rng.below(2) * rng.below(3)).fold(root.to_owned(), |path, _| path.join(["a", "a.b", "b", "c"][rng.below(4)]))
}

/// Attempts one random change. Many attempts fail, because the change does not apply to the chosen file's type.
fn mutate(root: &Path, rng: &mut Rng) -> io::Result<()> {
    let (path, other) = (random_path(root, rng), random_path(root, rng));
    let regular = !fs::symlink_metadata(&path).is_ok_and(|stat| !stat.is_file());
    let open = || File::options().write(true).create(true).truncate(false).open(&path);
    let (offset, length) = (rng.below(400_000) as u64, rng.below(70_000));
    match rng.below(16) {
        0..=3 if regular => open()?.write_all_at(&rng.bytes(length), offset),
        4 if regular => open()?.set_len(offset),
        5 if regular => {
            let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            Ok(rustix::fs::fallocate(open()?, flags, offset, length as u64)?)
        }
        6 if regular => fs::set_permissions(&path, Permissions::from_mode([0o600, 0o4750, 0o2777][rng.below(3)])),
        7 => fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path)),
        8 => fs::remove_file(&path),
        9 => fs::create_dir_all(&path),
        10 => fs::rename(&path, other),
        11 | 12 => fs::hard_link(&path, other),
        13 => symlink(format!("missing/{offset}"), &path),
        14 => Ok(rustix::fs::mknodat(CWD, &path, FileType::Fifo, Mode::RWXU, 0)?),
        _ if length % 2 == 0 => Ok(rustix::fs::lremovexattr(&path, "user.a")?),
        _ => Ok(rustix::fs::lsetxattr(&path, "user.a", &rng.bytes(8), XattrFlags::empty())?),
    }
}

fn run(f: &Fixture, seed: u64, rounds: usize, settles: bool) {
    let mut rng = Rng::new(seed);
    for round in 0..rounds {
        println!("seed {seed}, round {round}");
        for _ in 0..rng.below(25) {
            let _ = mutate(&f.source, &mut rng);
        }
        if settles {
            settle();
        }
        let pass = [Pass::Live, Pass::Live, Pass::Final][rng.below(3)];
        let (sent, received) = match rng.below(6) {
            0 => f.run(pass, &mut cut_after(rng.below(150_000)), &mut |_, _| Ok(())),
            1 => f.run(pass, &mut |_, _| Ok(()), &mut cut_after(rng.below(2000))),
            2 => {
                let mut change = |_, _: &mut [u8]| mutate(&f.source, &mut rng).or(Ok(()));
                let (sent, received) = f.run(Pass::Live, &mut change, &mut |_, _| Ok(()));
                assert_eq!(sent.unwrap(), received.unwrap());
                continue;
            }
            _ => {
                f.sync(pass);
                continue;
            }
        };
        for error in [sent.err(), received.err()].into_iter().flatten() {
            assert!(error.to_string().contains("lost the connection"), "{error}");
        }
    }
    f.sync(Pass::Final);
}

#[test]
fn random_changes_and_interruptions_converge() {
    for seed in 1..=10 {
        run(&Fixture::in_memory(), seed, 60, false);
    }
}

/// On a disk, unlike on tmpfs, a pass skips files whose ctime is unchanged.
#[test]
fn random_changes_converge_when_files_are_skipped() {
    run(&Fixture::new(), 100, 30, true);
}
