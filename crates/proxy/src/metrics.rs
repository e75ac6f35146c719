//! Request metrics for each route and task.
//!
//! Each thread counts in its own shard, so requests do not contend. Taking a sample resets the shards, so a sample
//! covers only the requests since the previous one. A restart of the daemon or the proxy therefore never causes a
//! request to be reported twice.

use model::{RequestCounts, ServiceId, TaskId, TrafficSample};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use tokio::sync::Notify;
use tokio::time::Instant;

/// The number of shards of a meter. If there are more threads than shards, some threads share a shard.
const SHARDS: usize = 8;

static THREAD_COUNT: AtomicUsize = AtomicUsize::new(0);
thread_local! {
    static THREAD_SHARD: usize = THREAD_COUNT.fetch_add(1, Ordering::Relaxed) % SHARDS;
}

/// The route or task whose requests a meter counts.
#[derive(Clone)]
pub(crate) enum MeterSubject {
    Route(String),
    Task(TaskId),
}

/// Counts the requests of one route or task. Its shards are allocated on first use.
pub(crate) struct Meter {
    service: ServiceId,
    subject: MeterSubject,
    shards: [OnceLock<Arc<Mutex<Shard>>>; SHARDS],
}

struct Shard {
    counts: RequestCounts,
    in_flight: u64,
    /// The total time that requests spent in flight between the last sample and `changed_at`.
    in_flight_nanos: u64,
    changed_at: Instant,
}

struct RegisteredShard {
    service: ServiceId,
    subject: MeterSubject,
    shard: Arc<Mutex<Shard>>,
}

/// Collects the counts of all meters. If a configuration update drops a meter, its counts still appear in the next
/// sample.
pub(crate) struct Metrics {
    shards: Mutex<Vec<RegisteredShard>>,
    sampled_at: Mutex<Instant>,
    /// The number of requests that are waiting for a task, by service. Zero counts are removed. The key is `None` if
    /// the configuration came from a daemon of an earlier release, which sends no service IDs.
    waiting: Mutex<BTreeMap<Option<ServiceId>, u64>>,
    /// Notified when a service gets its first waiting request.
    pub(crate) started_waiting: Notify,
}

/// Counts a request as in flight until dropped.
pub(crate) struct Measurement {
    shard: Arc<Mutex<Shard>>,
    since: Instant,
}

/// Changes the counts of a route or task.
pub(crate) struct Counter(Arc<Mutex<Shard>>);

/// Counts a request as waiting for a task until dropped.
pub(crate) struct WaitingRequest<'a> {
    metrics: &'a Metrics,
    service: Option<ServiceId>,
    /// The number of requests that were already waiting for the service.
    pub(crate) position: u64,
}

// === impl Meter ===

impl Meter {
    pub(crate) fn new(service: ServiceId, subject: MeterSubject) -> Meter {
        Meter { service, subject, shards: Default::default() }
    }
}

// === impl Shard ===

impl Shard {
    fn advance(&mut self, now: Instant) {
        let nanos = u64::try_from(now.saturating_duration_since(self.changed_at).as_nanos()).unwrap_or(u64::MAX);
        self.in_flight_nanos = self.in_flight_nanos.saturating_add(nanos.saturating_mul(self.in_flight));
        self.changed_at = self.changed_at.max(now);
    }

    fn take(&mut self, now: Instant) -> RequestCounts {
        self.advance(now);
        self.counts.in_flight_micros = std::mem::take(&mut self.in_flight_nanos).div_ceil(1000);
        std::mem::take(&mut self.counts)
    }
}

// === impl Metrics ===

impl Metrics {
    pub(crate) fn new() -> Metrics {
        Metrics {
            shards: Mutex::default(),
            sampled_at: Mutex::new(Instant::now()),
            waiting: Mutex::default(),
            started_waiting: Notify::new(),
        }
    }

    fn shard<'a>(&self, meter: &'a Meter) -> &'a Arc<Mutex<Shard>> {
        meter.shards[THREAD_SHARD.with(|index| *index)].get_or_init(|| {
            let (counts, changed_at) = (RequestCounts::default(), Instant::now());
            let shard = Arc::new(Mutex::new(Shard { counts, in_flight: 0, in_flight_nanos: 0, changed_at }));
            let (service, subject) = (meter.service.clone(), meter.subject.clone());
            self.shards.lock().push(RegisteredShard { service, subject, shard: Arc::clone(&shard) });
            shard
        })
    }

    /// Starts counting a request as in flight.
    pub(crate) fn begin(&self, meter: &Meter) -> Measurement {
        let (shard, since) = (self.shard(meter), Instant::now());
        let mut state = shard.lock();
        state.advance(since);
        state.in_flight += 1;
        state.counts.started += 1;
        Measurement { shard: Arc::clone(shard), since }
    }

    /// Counts a response that a middleware produced. Such a request is never counted as in flight.
    pub(crate) fn record(&self, meter: &Meter, since: Instant, is_error: bool) {
        self.shard(meter).lock().counts.record(since.elapsed(), is_error);
    }

    /// Starts counting a request as waiting for a task of this service.
    pub(crate) fn wait(&self, service: Option<ServiceId>) -> WaitingRequest<'_> {
        let mut waiting = self.waiting.lock();
        let count = waiting.entry(service.clone()).or_default();
        let position = *count;
        *count += 1;
        if position == 0 {
            self.started_waiting.notify_one();
        }
        WaitingRequest { metrics: self, service, position }
    }

    /// Returns the traffic since the previous call.
    pub(crate) fn take_sample(&self) -> TrafficSample {
        let now = Instant::now();
        let interval = now.saturating_duration_since(std::mem::replace(&mut *self.sampled_at.lock(), now));
        let interval_micros = u64::try_from(interval.as_micros()).unwrap_or(u64::MAX);
        let mut sample = TrafficSample { interval_micros, services: BTreeMap::new() };
        self.shards.lock().retain(|RegisteredShard { service, subject, shard }| {
            // Check whether the shard is in use before taking its counts. In the opposite order, the shard's last
            // request could finish between the two steps, and the shard would be dropped with that request unreported.
            let is_used = Arc::strong_count(shard) > 1;
            let counts = shard.lock().take(now);
            if counts != RequestCounts::default() {
                let traffic = sample.services.entry(service.clone()).or_default();
                match subject {
                    MeterSubject::Route(name) => traffic.routes.entry(name.clone()).or_default().merge(&counts),
                    MeterSubject::Task(id) => traffic.tasks.entry(id.clone()).or_default().merge(&counts),
                }
            }
            is_used
        });
        for (id, count) in &*self.waiting.lock() {
            if let Some(id) = id {
                sample.services.entry(id.clone()).or_default().waiting = *count;
            }
        }
        sample
    }
}

// === impl Measurement ===

impl Measurement {
    /// Records the response and its latency. `now` is the time at which the response started.
    pub(crate) fn record(&self, now: Instant, is_error: bool) {
        self.shard.lock().counts.record(now.saturating_duration_since(self.since), is_error);
    }

    /// Ends the measurement of an attempt that will not be counted as a request.
    pub(crate) fn cancel(self) {
        let mut shard = self.shard.lock();
        shard.counts.started = shard.counts.started.saturating_sub(1);
    }

    pub(crate) fn counter(&self) -> Counter {
        Counter(Arc::clone(&self.shard))
    }
}

impl Drop for Measurement {
    fn drop(&mut self) {
        let mut shard = self.shard.lock();
        shard.advance(Instant::now());
        shard.in_flight -= 1;
    }
}

// === impl Counter ===

impl Counter {
    pub(crate) fn update(&self, change: impl FnOnce(&mut RequestCounts)) {
        change(&mut self.0.lock().counts);
    }
}

// === impl WaitingRequest ===

impl Drop for WaitingRequest<'_> {
    fn drop(&mut self) {
        let mut waiting = self.metrics.waiting.lock();
        match waiting.get_mut(&self.service) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(waiting.remove(&self.service)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::testing::id;
    use std::time::Duration;
    use tokio::time::advance;

    #[tokio::test(start_paused = true)]
    async fn unfinished_requests_count_in_every_sample() {
        let (metrics, meter) = (Metrics::new(), Meter::new(id(1), MeterSubject::Route("a".into())));
        let sample = || {
            let counts = metrics.take_sample().services.into_values().next()?.routes.remove("a")?;
            Some((counts.requests, counts.in_flight_micros))
        };
        let (short, long) = (metrics.begin(&meter), metrics.begin(&meter));
        drop(meter);
        advance(Duration::from_secs(1)).await;
        short.record(Instant::now(), false);
        drop(short);
        advance(Duration::from_secs(1)).await;
        assert_eq!(sample(), Some((1, 3_000_000)));
        advance(Duration::from_secs(1)).await;
        long.record(Instant::now(), false);
        drop(long);
        assert_eq!([sample(), sample()], [Some((1, 1_000_000)), None]);
        assert!(metrics.shards.lock().is_empty());
    }
}
