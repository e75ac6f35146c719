//! The verdicts of the soak test. [`Limits`] apply after each scenario, and [`Series`] finds slow growth at the end.

use crate::usage::{DAEMON, DEMOTED_DAEMON, Kind, Resource, Usage};
use std::collections::BTreeSet;
use std::time::Duration;
use swarmlite_tests::trend::Halves;

/// The allowed increase in file descriptors. The count varies as connections open and close.
const DESCRIPTOR_TOLERANCE: u64 = 24;
/// The allowed increase in threads. Tokio's blocking pool keeps idle threads for a while.
const THREAD_TOLERANCE: u64 = 16;
/// The allowed increase in the memory in use. It varies with leadership and with the length of the Raft log.
const MEMORY_TOLERANCE_PERCENT: u64 = 40;
/// After a demotion, sled keeps its seven threads, and can keep retired segments of 512 KiB.
const SLED_THREADS_KIB: u64 = 7 * 512;
/// The free memory that the allocator may keep in a process.
const FREE_MEMORY_KIB_MAX: u64 = 12 << 10;
/// The number of snapshots that a node caches between two cleanups of restic's cache.
const NEW_SNAPSHOTS_MAX: u64 = 16;
/// The allowed growth in the second half.
const GROWTH_PERCENT_MAX: u64 = 5;
/// Less growth than this is always allowed, because a few small files exceed any percentage of a worker's data.
const GROWTH_KIB_MIN: u64 = 32;

#[derive(Default)]
pub(crate) struct Limits {
    baseline: Usage,
    /// The amounts that have been reported as excessive.
    reported: Usage,
    /// The highest number of files in a scenario's backup repository.
    pub(crate) repository_files: u64,
}

/// The usage after each scenario, with the elapsed time.
#[derive(Default)]
pub(crate) struct Series(pub(crate) Vec<(Duration, Usage)>);

// === impl Limits ===

impl Limits {
    /// Adds a measurement to the baseline. A single one could be too low, because a host uses less after a reboot.
    pub(crate) fn raise_baseline(&mut self, now: &Usage) {
        for (resource, amount) in now {
            let highest = self.baseline.entry(resource.clone()).or_default();
            *highest = (*amount).max(*highest);
        }
    }

    /// Returns the resources that exceed their limits, with those limits.
    pub(crate) fn exceeded<'a>(&self, now: &'a Usage) -> Vec<(&'a Resource, u64)> {
        let limits = now.keys().filter_map(|resource| Some((resource, self.limit(resource)?)));
        let exceeded = limits.filter(|(resource, limit)| now[*resource] > *limit);
        exceeded.filter(|(resource, _)| now.get(*resource) > self.reported.get(*resource)).collect()
    }

    /// Describes each excess. A resource is reported again only if it grows further.
    pub(crate) fn report(&mut self, now: &Usage) -> Vec<String> {
        let mut reports = Vec::new();
        for (resource, limit) in self.exceeded(now) {
            self.reported.insert(resource.clone(), now[resource]);
            reports.push(format!("{resource}: {} exceeds {limit}", now[resource]));
        }
        reports
    }

    fn limit(&self, resource: &Resource) -> Option<u64> {
        let is_demoted = resource.name == DEMOTED_DAEMON;
        let name = if is_demoted { DAEMON.into() } else { resource.name.clone() };
        let before = self.baseline.get(&Resource { name, ..resource.clone() }).copied().unwrap_or_default();
        let memory = before + before * MEMORY_TOLERANCE_PERCENT / 100;
        Some(match resource.kind {
            Kind::UsedMemory if is_demoted => memory + SLED_THREADS_KIB,
            Kind::UsedMemory => memory,
            // glibc returns only the end of a heap, so the memory of the manager stays as free space.
            Kind::FreeMemory if is_demoted => {
                let used = self.baseline.iter().filter(|(other, _)| other.kind == Kind::UsedMemory);
                used.map(|(_, kib)| *kib).max().unwrap_or_default()
            }
            Kind::FreeMemory => FREE_MEMORY_KIB_MAX,
            Kind::Disk => return None,
            Kind::Descriptors => before + DESCRIPTOR_TOLERANCE,
            Kind::Threads => before + THREAD_TOLERANCE,
            Kind::Objects => before,
            // The snapshots are those of the last cleanup, and the other files can be from a later repository.
            Kind::CachedFiles => 2 * self.repository_files + NEW_SNAPSHOTS_MAX,
            Kind::SledSnapshots => 1,
        })
    }
}

// === impl Series ===

impl Series {
    /// Formats a row for each resource, with a column for each scenario.
    pub(crate) fn table(&self) -> String {
        let minutes: Vec<String> = self.0.iter().map(|(at, _)| format!("{:>5}", at.as_secs() / 60)).collect();
        let mut rows = vec![format!("{:<42} {}", "minute", minutes.join(" "))];
        for resource in self.resources() {
            let amounts = self.0.iter().map(|(_, usage)| usage.get(resource).map_or("-".into(), u64::to_string));
            let cells: Vec<String> = amounts.map(|amount| format!("{amount:>5}")).collect();
            let is_constant = cells.iter().all(|cell| *cell == cells[0]);
            let cells = if is_constant { format!("{} throughout", cells[0]) } else { cells.join(" ") };
            rows.push(format!("{resource:<42} {cells}"));
        }
        rows.join("\n")
    }

    /// Judges the memory in use and the disk space at the end of the test. An error is a failed verdict.
    ///
    /// The memory on the `undisturbed` node is compared with its own level at the end of the first half. Restarts
    /// reset other processes, and files shrink at compactions, so those are compared with the first half's peak among
    /// the nodes of the same role.
    pub(crate) fn verdicts(&self, undisturbed: &str) -> Vec<Result<String, String>> {
        let (all, mut verdicts) = (self.resources(), Vec::new());
        for resource in all.iter().filter(|r| matches!(r.kind, Kind::UsedMemory | Kind::Disk)) {
            let [middle, end] = self.halves(resource).levels();
            let is_undisturbed = resource.kind == Kind::UsedMemory && resource.node == undisturbed;
            let peers = all.iter().filter(|peer| {
                peer.kind == resource.kind && peer.name == resource.name && peer.is_on_manager == resource.is_on_manager
            });
            let peak = peers.filter_map(|peer| self.halves(peer).first_peak()).max();
            let (reference, before) = if is_undisturbed { ("level", middle) } else { ("peak", peak) };
            match before.zip(end) {
                // The number of demotions differs between the halves, so only the limits apply.
                _ if resource.name == DEMOTED_DAEMON => {}
                Some((before, end)) => {
                    let limit = before + GROWTH_KIB_MIN.max(before * GROWTH_PERCENT_MAX / 100);
                    let text = format!("{resource}: first half's {reference} {before}, finally {end}, limit {limit}");
                    verdicts.push(if end <= limit { Ok(text) } else { Err(text) });
                }
                None if is_undisturbed => verdicts.push(Err(format!("{resource}: too few scenarios; raise --minutes"))),
                None => {}
            }
        }
        verdicts
    }

    fn resources(&self) -> BTreeSet<&Resource> {
        self.0.iter().flat_map(|(_, usage)| usage.keys()).collect()
    }

    fn halves(&self, resource: &Resource) -> Halves {
        let samples = self.0.iter().filter_map(|(at, usage)| Some((*at, *usage.get(resource)?)));
        Halves::new(samples, self.0.last().map_or(Duration::ZERO, |(end, _)| *end))
    }
}
