//! Decides how a frozen backup reads each volume, and how it continues after a setback.

use crate::volumes::FreeSpace;
use crate::{DiskSpace, VolumeSize};
use model::VolumeUsage;
use std::time::Duration;

/// A volume that has not changed for this long is expected to stay unchanged during its upload.
pub(super) const IDLE_TIME: Duration = Duration::from_secs(60);
/// The maximum number of attempts in one request.
pub(super) const ATTEMPTS_MAX: usize = 10;
/// A longer freeze is reported to the user.
pub(super) const SHORT_FREEZE: Duration = Duration::from_secs(5);
/// If a freeze happens anyway, idle data up to this size is copied too. That is cheaper than the risk of another attempt.
const CHEAP_COPY: VolumeSize = VolumeSize { bytes: 64 << 20, files: 1000 };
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
    /// restic reads the volume while it changes.
    Live,
}

/// What is known about a volume.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Facts {
    pub(super) size: VolumeSize,
    /// Whether it has not changed for [`IDLE_TIME`], on a file system that shows every change.
    pub(super) is_idle: bool,
    /// Whether it has a single file, whose companions only a copy can take in.
    pub(super) is_single_file: bool,
    pub(super) can_copy: bool,
    /// Whether every change during the upload would be noticed.
    pub(super) can_watch: bool,
    /// Whether the user accepts files that were read while they changed.
    pub(super) may_be_live: bool,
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

/// Returns the way of each volume, if it has one. If not all copies fit, single files come first, then the volumes that
/// are in use, and among those the small ones.
pub(super) fn choose(volumes: &[Facts], mut room: VolumeSize) -> Vec<Option<Way>> {
    let mut order: Vec<usize> = (0..volumes.len()).collect();
    order.sort_by_key(|index| (!volumes[*index].is_single_file, volumes[*index].is_idle, volumes[*index].size.bytes));
    let mut ways = vec![None; volumes.len()];
    for index in order {
        let Facts { size, is_idle, is_single_file, can_copy, can_watch, may_be_live } = volumes[index];
        let rest = room.bytes.checked_sub(copy_bytes(size)).zip(room.files.checked_sub(size.files));
        let is_cheap =
            size.bytes <= CHEAP_COPY.bytes && size.files <= CHEAP_COPY.files && ways.contains(&Some(Way::Copy));
        ways[index] = match rest.filter(|_| can_copy && (!is_idle || is_single_file || is_cheap)) {
            Some((bytes, files)) => {
                room = VolumeSize { bytes, files };
                Some(Way::Copy)
            }
            None if may_be_live && !is_idle => Some(Way::Live),
            // Without a copy, only an upload between two writes can succeed.
            None => (can_watch && !is_single_file).then_some(Way::Watch),
        };
    }
    ways
}

/// Returns the time limit of a freeze after this many were too short, or `None` if there is no further one. It skips the
/// limits that the `live_pass` has shown to be too short. That pass competes with the writers, so it is somewhat slower.
pub(super) fn freeze_limit(too_short: usize, live_pass: Duration) -> Option<Duration> {
    FREEZE_LIMITS.into_iter().skip(too_short).find(|limit| live_pass <= *limit * 3 / 2)
}

#[cfg(test)]
mod tests {
    use super::Way::{Copy, Live, Watch};
    use super::*;

    const GIB: u64 = 1 << 30;

    fn busy(gib: u64) -> Facts {
        Facts { size: VolumeSize { bytes: gib * GIB, files: 10 }, can_copy: true, can_watch: true, ..Facts::default() }
    }

    #[test]
    fn only_changing_volumes_are_copied_and_only_if_they_fit() {
        let room = VolumeSize { bytes: 5 * GIB, files: 25 };
        let (idle, file) =
            (Facts { is_idle: true, ..busy(100) }, Facts { is_idle: true, is_single_file: true, ..busy(4) });
        let small = Facts { is_idle: true, ..busy(0) };
        for (volumes, ways) in [
            (&[idle, busy(4)][..], &[Some(Watch), Some(Copy)][..]),
            (&[small, idle], &[Some(Watch), Some(Watch)]),
            (&[small, busy(1)], &[Some(Copy), Some(Copy)]),
            (&[busy(4), busy(2)], &[Some(Watch), Some(Copy)]),
            (&[busy(2), file], &[Some(Watch), Some(Copy)]),
            (&[busy(0), busy(1), busy(2)], &[Some(Copy), Some(Copy), Some(Watch)]),
            (
                &[Facts { may_be_live: true, ..busy(6) }, Facts { may_be_live: true, ..busy(1) }],
                &[Some(Live), Some(Copy)],
            ),
            (&[Facts { can_watch: false, ..busy(6) }, Facts { can_copy: false, ..file }], &[None, None]),
        ] {
            assert_eq!(choose(volumes, room), ways, "{volumes:?}");
        }
    }

    #[test]
    fn no_freeze_starts_that_is_known_to_be_too_short() {
        let limit = |too_short, seconds| freeze_limit(too_short, Duration::from_secs(seconds)).map(|own| own.as_secs());
        assert_eq!([limit(0, 1), limit(1, 1), limit(2, 1), limit(3, 1)], [Some(4), Some(4), Some(20), None]);
        assert_eq!([limit(0, 7), limit(0, 31)], [Some(20), None]);
    }

    #[test]
    fn copies_leave_the_reserve_of_the_disk() {
        let room = |free_bytes| {
            room(DiskSpace { total_bytes: 40 * GIB, free_bytes }, FreeSpace { bytes: free_bytes, inodes: None }).bytes
        };
        assert_eq!([10 * GIB, 2 * GIB, GIB / 2, 0].map(room), [8 * GIB, GIB / 4, GIB / 8, 0]);
    }
}
