//! Counts what happened to the database's volumes and to pushed images, because a range of seeds proves nothing about
//! an event that never occurred (M4 in `docs/internals/specification.md`).

use std::collections::BTreeMap;
use std::fmt;

/// An event that the seeds should reach.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum VolumeEvent {
    /// A move succeeded.
    Move,
    /// A move that a drain started succeeded.
    DrainMove,
    /// A move failed or was canceled.
    AbortedMove,
    /// A move failed or was canceled after it had begun to stop the tasks.
    AbortedMoveAfterStop,
    /// Another manager became the leader during a move.
    LeaderChangeDuringMove,
    /// A restore replaced the current copy on its node.
    RestoreInPlace,
    /// A restore to another node succeeded.
    RestoreElsewhere,
    /// A container on a lost node wrote to its copy after a restore to another node.
    WriteOnLostNode,
    /// Stale copies were deleted.
    Removal,
    /// An image push was acknowledged, and its copies were checked (S44).
    ImagePush,
}

/// The events that must occur, each with a minimum number of seeds. A range with at least that many seeds fails if the
/// event never occurs. The numbers are high enough that a range does not miss an event by chance.
const REQUIRED: [(VolumeEvent, u64); 10] = [
    (VolumeEvent::ImagePush, 12),
    (VolumeEvent::Move, 12),
    (VolumeEvent::AbortedMove, 12),
    (VolumeEvent::DrainMove, 50),
    (VolumeEvent::AbortedMoveAfterStop, 50),
    (VolumeEvent::LeaderChangeDuringMove, 50),
    (VolumeEvent::RestoreInPlace, 50),
    (VolumeEvent::RestoreElsewhere, 50),
    (VolumeEvent::Removal, 50),
    (VolumeEvent::WriteOnLostNode, 200),
];
/// The start of the line with a run's counts.
const PREFIX: &str = "volume events:";

/// The number of times that each event occurred.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct VolumeCoverage(BTreeMap<VolumeEvent, u64>);

// === impl VolumeCoverage ===

impl VolumeCoverage {
    pub(super) fn count(&mut self, event: VolumeEvent, happened: bool) {
        if happened {
            *self.0.entry(event).or_default() += 1;
        }
    }

    /// Adds the counts that another process printed as a line of `output`.
    pub fn add_printed(&mut self, output: &str) {
        let counts = output.lines().filter_map(|line| line.strip_prefix(PREFIX)).flat_map(str::split_whitespace);
        for (name, count) in counts.filter_map(|pair| pair.split_once('=')) {
            if let Some((event, _)) = REQUIRED.iter().find(|(event, _)| format!("{event:?}") == name) {
                *self.0.entry(*event).or_default() += count.parse().unwrap_or(0);
            }
        }
    }

    /// Returns the events that should have occurred in this many seeds, but did not.
    // Promise: M4
    pub fn missing(&self, seeds: u64) -> Vec<VolumeEvent> {
        let is_missing = |(event, from): &(VolumeEvent, u64)| seeds >= *from && !self.0.contains_key(event);
        REQUIRED.into_iter().filter(is_missing).map(|(event, _)| event).collect()
    }
}

impl fmt::Display for VolumeCoverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(PREFIX)?;
        self.0.iter().try_for_each(|(event, count)| write!(f, " {event:?}={count}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn printed_counts_add_up_and_missing_events_are_listed() {
        let (mut run, mut total) = (VolumeCoverage::default(), VolumeCoverage::default());
        run.count(VolumeEvent::Move, true);
        run.count(VolumeEvent::AbortedMove, false);
        total.add_printed(&format!("seed 1: passed\n{run}\n{run}\n"));
        assert_eq!(total.to_string(), "volume events: Move=2");
        assert_eq!(total.missing(11), []);
        assert_eq!(total.missing(12), [VolumeEvent::ImagePush, VolumeEvent::AbortedMove]);
    }
}
