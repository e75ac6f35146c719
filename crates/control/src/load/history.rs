//! The history of resource usage and traffic. Each time series covers the last hour at full resolution and the last 24
//! hours at a lower resolution.

use super::counters::TrafficRates;
use model::{NodeId, RequestCounts, ResourceSample, Resources, ServiceId, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::Bound;
use std::time::Duration;

/// The number of points that a series keeps for the last hour and for the last day. Together they take at most 32 KiB.
pub(super) const HOUR_POINTS: usize = 120;
pub(super) const DAY_POINTS: usize = 144;
/// The time between the points of the last 24 hours.
pub(super) const DAY_STEP: Duration = Duration::from_secs(600);
/// The maximum number of series for each kind of [`Subject`]. Further subjects have no history.
pub(super) const MAX_SERIES: usize = 500;

/// The object whose usage a series records.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Subject {
    /// All nodes and routes together.
    Swarm,
    /// A node.
    Node(NodeId),
    /// A service.
    Service(ServiceId),
    /// A route of a service.
    Route(ServiceId, String),
}

/// The period of a series.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HistoryRange {
    /// The last hour.
    Hour,
    /// The last 24 hours.
    Day,
}

/// The resources of a node, a service or the swarm at one time.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize, Deserialize)]
pub struct Gauges {
    /// The measured usage, or `None` without a recent sample.
    pub usage: Option<ResourceSample>,
    /// The reservations.
    pub reserved: Resources,
    /// The number of running tasks.
    pub tasks: u64,
    /// The used disk space of hosts.
    pub disk_used_bytes: u64,
}

/// One point of a series.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct HistoryPoint {
    /// The end of the period that it covers.
    pub at: Timestamp,
    /// The resources. In a downsampled point, the usage is an average and the other values are the latest.
    pub gauges: Gauges,
    /// The traffic, or `None` before the first request.
    pub traffic: Option<TrafficRates>,
}

#[derive(Debug, Clone, Default)]
pub(super) struct History {
    by_kind: [BTreeMap<Subject, Series>; 4],
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Series {
    hour: Vec<HistoryPoint>,
    day: Vec<HistoryPoint>,
    /// The request counts and the duration accumulated for the last, unfinished point of `day`. The raw counts are
    /// needed because latency percentiles cannot be averaged.
    open: (RequestCounts, Duration),
}

// === impl Subject ===

impl Subject {
    fn kind(&self) -> usize {
        match self {
            Subject::Swarm => 0,
            Subject::Node(_) => 1,
            Subject::Service(_) => 2,
            Subject::Route(..) => 3,
        }
    }
}

// === impl HistoryRange ===

impl HistoryRange {
    /// Returns the length of the period.
    pub fn duration(self) -> Duration {
        Duration::from_secs(if self == HistoryRange::Hour { 3600 } else { 24 * 3600 })
    }
}

// === impl History ===

impl History {
    /// Adds a point that covers the `period` before `at`.
    pub(super) fn push(
        &mut self,
        subject: Subject,
        gauges: Gauges,
        requests: Option<RequestCounts>,
        period: Duration,
        at: Timestamp,
    ) {
        let Some(series) = self.series_mut(subject) else { return };
        let traffic = requests.as_ref().map(|counts| TrafficRates::of(counts, period));
        append(&mut series.hour, HistoryPoint { at, gauges, traffic }, HOUR_POINTS);

        let is_in_step = |point: &HistoryPoint| day_step(point.at) == day_step(at);
        if series.day.pop_if(|point| is_in_step(point)).is_none() {
            series.open = Default::default();
        }
        series.open.1 += period;
        let traffic = requests.map(|counts| {
            series.open.0.merge(&counts);
            TrafficRates::of(&series.open.0, series.open.1)
        });
        let usage = average(series.hour.iter().filter(|point| is_in_step(point)).filter_map(|p| p.gauges.usage));
        append(&mut series.day, HistoryPoint { at, gauges: Gauges { usage, ..gauges }, traffic }, DAY_POINTS);
    }

    /// Returns a subject's series, creating it unless the limit is reached.
    fn series_mut(&mut self, subject: Subject) -> Option<&mut Series> {
        let all = &mut self.by_kind[subject.kind()];
        if all.len() >= MAX_SERIES && !all.contains_key(&subject) {
            return None;
        }
        Some(all.entry(subject).or_default())
    }

    /// Returns the series that follows `after`, or the first one.
    pub(super) fn next_series(&self, after: Option<&Subject>) -> Option<(&Subject, &Series)> {
        let range = (after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        self.by_kind.iter().find_map(|all| all.range::<Subject, _>(range).next())
    }

    /// Prepends points from another manager's series. Only points older than the first local point are added.
    pub(super) fn backfill(&mut self, subject: Subject, other: Series) {
        let Some(series) = self.series_mut(subject) else { return };
        if series.day.is_empty() {
            series.open = other.open;
        }
        prepend(&mut series.hour, other.hour, HOUR_POINTS, |at| at.0);
        prepend(&mut series.day, other.day, DAY_POINTS, day_step);
    }

    pub(super) fn retain(&mut self, keep: impl Fn(&Subject) -> bool) {
        self.by_kind.iter_mut().for_each(|all| all.retain(|subject, _| keep(subject)));
    }

    pub(super) fn points(&self, subject: &Subject, range: HistoryRange) -> &[HistoryPoint] {
        let Some(series) = self.by_kind[subject.kind()].get(subject) else { return &[] };
        if range == HistoryRange::Hour { &series.hour } else { &series.day }
    }
}

fn day_step(at: Timestamp) -> u64 {
    at.0 / Timestamp::from_unix(DAY_STEP).0
}

fn prepend(points: &mut Vec<HistoryPoint>, mut all: Vec<HistoryPoint>, limit: usize, step: fn(Timestamp) -> u64) {
    all.retain(|point| points.first().is_none_or(|first| step(point.at) < step(first.at)));
    all.append(points);
    *points = all[all.len().saturating_sub(limit)..].to_vec();
}

fn append(points: &mut Vec<HistoryPoint>, point: HistoryPoint, limit: usize) {
    // Keep the series in order if the clock was set back.
    points.retain(|earlier| earlier.at < point.at);
    if points.len() >= limit {
        points.remove(0);
    }
    // Grow the capacity in powers of two, up to the limit. Reallocating for every new point would keep fragmenting the
    // heap until the series is full.
    points.reserve_exact((points.len() + 1).next_power_of_two().min(limit).saturating_sub(points.len()));
    points.push(point);
}

fn average(samples: impl Iterator<Item = ResourceSample>) -> Option<ResourceSample> {
    let (mut sum, mut count) = (ResourceSample::default(), 0);
    for sample in samples {
        sum.merge(&sample);
        count += 1;
    }
    (count > 0).then(|| ResourceSample {
        nano_cpus: sum.nano_cpus / count,
        memory_bytes: sum.memory_bytes / count,
        receive_rate: sum.receive_rate / count,
        transmit_rate: sum.transmit_rate / count,
        read_rate: sum.read_rate / count,
        write_rate: sum.write_rate / count,
    })
}

// === impl Gauges ===

impl Gauges {
    /// Adds the values of `other`.
    pub fn merge(&mut self, other: &Gauges) {
        if let Some(usage) = &other.usage {
            self.usage.get_or_insert_default().merge(usage);
        }
        self.reserved.nano_cpus = self.reserved.nano_cpus.saturating_add(other.reserved.nano_cpus);
        self.reserved.memory_bytes = self.reserved.memory_bytes.saturating_add(other.reserved.memory_bytes);
        self.tasks += other.tasks;
        self.disk_used_bytes = self.disk_used_bytes.saturating_add(other.disk_used_bytes);
    }
}
