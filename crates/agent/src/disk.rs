//! Watches the free space on the engine's disks.

use crate::AgentContext;
use engine::DiskSpace;
use std::sync::Arc;
use std::time::Duration;

/// How often the disks are measured.
const MEASURE_INTERVAL: Duration = Duration::from_secs(10);
/// The upper limit of [`margin_for_loads`].
const MAX_LOAD_MARGIN_BYTES: u64 = 256 << 20;

/// Returns whether a disk is nearly full. A nearly full disk stays in that state until its free space reaches 1.5 times
/// the reserve. Without this hysteresis, a disk near the threshold could cause a report to the managers with every
/// measurement.
fn is_full(disk: DiskSpace, was_full: bool) -> bool {
    let reserve = disk.reserve();
    disk.free_bytes < if was_full { reserve + reserve / 2 } else { reserve }
}

/// Returns whether a disk has so little space that writes fail. PostgreSQL, for one, needs 16 MiB at a time.
fn is_exhausted(disk: DiskSpace, was_exhausted: bool) -> bool {
    let limit = (disk.reserve() / 4).min(16 << 20);
    disk.free_bytes < if was_exhausted { 2 * limit } else { limit }
}

/// Returns whether a disk has so little space that unused images should be removed early.
fn is_low(disk: DiskSpace) -> bool {
    disk.free_bytes < 3 * disk.reserve()
}

/// Returns the free space that must remain while the engine loads a pushed image. It is less than the reserve, so that
/// a nearly full node can still update its tasks.
pub(crate) fn margin_for_loads(disk: DiskSpace) -> u64 {
    (disk.reserve() / 2).min(MAX_LOAD_MARGIN_BYTES)
}

/// Returns whether a pushed image did not fit recently, or any of the disks is low on space (see `is_low`).
pub(crate) async fn is_under_pressure(context: &AgentContext) -> bool {
    context.images.lacked_space_recently()
        || context.engine.disk_space().await.is_ok_and(|disks| disks.into_iter().any(is_low))
}

/// Keeps `AgentContext::disk_full` and `disk_exhausted` up to date until the agent stops.
pub(crate) async fn watch(context: Arc<AgentContext>) {
    loop {
        // While the engine does not respond, the last result stays in effect.
        if let Ok(disks) = context.engine.disk_space().await {
            *context.fullest_disk.lock() = disks.iter().copied().min_by_key(|disk| disk.free_bytes);
            let was_exhausted = *context.disk_exhausted.borrow();
            seams::send_if_changed(
                &context.disk_exhausted,
                disks.iter().any(|disk| is_exhausted(*disk, was_exhausted)),
            );
            let was_full = *context.disk_full.borrow();
            let full = disks.into_iter().find(|disk| is_full(*disk, was_full));
            if full.is_some() != was_full {
                match full {
                    Some(disk) => tracing::warn!(
                        "the container engine's disk is nearly full ({} MiB free): this node gets no new tasks until you free some space",
                        disk.free_bytes >> 20
                    ),
                    None => tracing::info!("the container engine's disk has enough free space again"),
                }
                context.disk_full.send_replace(full.is_some());
            }
        }
        tokio::time::sleep(MEASURE_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thresholds_suit_the_size_of_the_disk() {
        // Each case has the total and the free space in MiB, followed by three expected results: whether the disk
        // becomes full, whether it stays full if it already was, and whether it is under pressure.
        for (total, free, expected) in [
            (40_000, 1_999, (true, true, true)),
            (40_000, 2_500, (false, true, true)),
            (40_000, 3_000, (false, false, true)),
            (40_000, 6_000, (false, false, false)),
            (10_000_000, 20_000, (false, false, false)),
            (10_000_000, 5_000, (true, true, true)),
            (4_000, 500, (true, true, true)),
            (500, 400, (false, false, false)),
        ] {
            let disk = DiskSpace { total_bytes: total << 20, free_bytes: free << 20 };
            assert_eq!((is_full(disk, false), is_full(disk, true), is_low(disk)), expected, "{free} of {total}");
        }
    }
}
