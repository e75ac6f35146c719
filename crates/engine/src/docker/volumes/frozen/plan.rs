//! Decides how a frozen backup reads each volume, and how it continues after a setback.

use crate::volumes::FreeSpace;
use crate::{DiskSpace, VolumeSize};
use compact::Sort;
use model::VolumeUsage;
use std::time::Duration;

/// A volume that has not changed for this long is expected to stay unchanged during its upload.
pub(super) const IDLE_TIME: Duration = Duration::from_secs(60);
/// The maximum number of attempts in one request.
pub(super) const ATTEMPTS_MAX: usize = 5;
/// The time limits of a freeze, after no, one and two freezes that were too short. Slow requests are better than no
/// backup, but the last limit is still below the usual timeouts of clients.
const FREEZE_LIMITS: [Duration; 3] = [Duration::from_secs(4), Duration::from_secs(4), Duration::from_secs(20)];
/// The space that copies may take on a nearly full disk, but never more than a quarter of what is free.
const SMALL_COPY_BYTES: u64 = 256 << 20;

/// How a volume is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Way {
    /// restic reads the volume, which must not change from before the freeze until the end of its upload.
    Watch,
    /// restic reads a temporary copy, whose last pass runs during the freeze.
    Copy,
    /// restic reads the volume, starting during the freeze. After the thaw, it continues as for `Watch`.
    Hold,
}

/// What is known about a volume.
#[derive(Debug, Clone, Copy)]
pub(super) struct Facts {
    pub(super) size: VolumeSize,
    /// Whether it has not changed for [`IDLE_TIME`], on a file system that shows every change.
    pub(super) is_idle: bool,
    /// Whether it has a single file, whose companions only a copy can take in.
    pub(super) is_single_file: bool,
    pub(super) can_copy: bool,
}

/// Returns what the copies may take together. They do not make a disk nearly full, unless they are small.
pub(super) fn room(disk: DiskSpace, free: FreeSpace) -> VolumeSize {
    let bytes = disk.free_bytes.saturating_sub(disk.reserve()).max((disk.free_bytes / 4).min(SMALL_COPY_BYTES));
    VolumeSize { bytes, files: free.inodes.map_or(u64::MAX, |inodes| inodes / 2) }
}

/// Returns the disk space that a copy takes.
pub(super) fn copy_bytes(size: VolumeSize) -> u64 {
    VolumeUsage { bytes: size.bytes, files: size.files, ..VolumeUsage::default() }.disk_bytes()
}

/// Returns the way of each volume. If not all copies fit, single files come first, and then the small volumes.
pub(super) fn choose(volumes: &[Facts], mut room: VolumeSize) -> Vec<Way> {
    let mut order: Vec<usize> = (0..volumes.len()).collect();
    order.sort_compact_by_key(|index| (!volumes[*index].is_single_file, volumes[*index].size.bytes));
    let mut ways = vec![Way::Hold; volumes.len()];
    for index in order {
        let Facts { size, is_idle, is_single_file, can_copy } = volumes[index];
        let rest = room.bytes.checked_sub(copy_bytes(size)).zip(room.files.checked_sub(size.files));
        if is_idle && !is_single_file {
            ways[index] = Way::Watch;
        } else if let Some((bytes, files)) = rest.filter(|_| can_copy) {
            (ways[index], room) = (Way::Copy, VolumeSize { bytes, files });
        }
    }
    ways
}

/// Returns the time limit of a freeze after this many were too short, or `None` if there is no further one.
pub(super) fn freeze_limit(too_short: usize) -> Option<Duration> {
    FREEZE_LIMITS.get(too_short).copied()
}

#[cfg(test)]
mod tests {
    use super::Way::{Copy, Hold, Watch};
    use super::*;

    const GIB: u64 = 1 << 30;

    fn busy(gib: u64) -> Facts {
        Facts {
            size: VolumeSize { bytes: gib * GIB, files: 10 },
            is_idle: false,
            is_single_file: false,
            can_copy: true,
        }
    }

    #[test]
    fn only_changing_volumes_are_copied_and_only_if_they_fit() {
        let room = VolumeSize { bytes: 5 * GIB, files: 25 };
        let (idle, file) =
            (Facts { is_idle: true, ..busy(100) }, Facts { is_idle: true, is_single_file: true, ..busy(4) });
        assert_eq!(choose(&[idle, busy(4)], room), [Watch, Copy]);
        assert_eq!(choose(&[busy(4), busy(2)], room), [Hold, Copy]);
        assert_eq!(choose(&[busy(2), file], room), [Hold, Copy]);
        assert_eq!(choose(&[busy(0), busy(1), busy(2)], room), [Copy, Copy, Hold]);
        assert_eq!(choose(&[Facts { can_copy: false, ..busy(1) }], room), [Hold]);
    }

    #[test]
    fn copies_leave_the_reserve_of_the_disk() {
        let room = |free_bytes| {
            room(DiskSpace { total_bytes: 40 * GIB, free_bytes }, FreeSpace { bytes: free_bytes, inodes: None }).bytes
        };
        assert_eq!([10 * GIB, 2 * GIB, GIB / 2, 0].map(room), [8 * GIB, GIB / 4, GIB / 8, 0]);
    }
}
