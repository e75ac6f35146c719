//! Tests of `Load`, a manager's record of the swarm's resource usage and traffic, and of its history.

use super::history::{DAY_POINTS, HOUR_POINTS, MAX_SERIES};
use super::*;
use model::testing::{self, id, node, service, task};
use model::{LatencyHistogram, TrafficSample};
use std::sync::Arc;
use store::{Store, Transaction};

fn at(seconds: u64) -> Timestamp {
    Timestamp::from_unix(Duration::from_secs(1_800_000_000 + seconds))
}

/// Returns a swarm in which `h1` and `h2` serve routes, and `h1` runs the task of `web`.
fn swarm(extra: impl IntoIterator<Item = Object>) -> Snapshot {
    let mut cluster = testing::cluster();
    cluster.spec.policy.route_nodes = Some(Vec::new());
    let objects: [Object; 5] =
        [cluster.into(), node("h1").into(), node("h2").into(), service("web").into(), task().into()];
    let (store, mut tx) = (Store::new(), Transaction::new(at(0)));
    objects.into_iter().chain(extra).for_each(|object| _ = tx.create(object));
    store.apply(1, &tx).unwrap();
    store.snapshot()
}

fn cpu(nano_cpus: u64) -> UsageReport {
    let sample = ResourceSample { nano_cpus, ..ResourceSample::default() };
    UsageReport { tasks: [(task().id, sample), (id(99), sample)].into(), ..UsageReport::default() }
}

fn counts(requests: u64, millis: u64) -> RequestCounts {
    let mut counts = RequestCounts { in_flight_micros: requests * millis * 1000, ..RequestCounts::default() };
    (0..requests).for_each(|n| counts.record(Duration::from_millis(millis), n % 10 == 0));
    counts
}

/// Returns a report of two seconds of traffic to `web`.
fn traffic(route: &str, counts: RequestCounts) -> UsageReport {
    let routes = [(route.to_owned(), counts.clone())].into();
    let services = [(service("web").id, ServiceTraffic { routes, tasks: [(task().id, counts)].into(), waiting: 0 })];
    UsageReport {
        traffic: TrafficSample { interval_micros: 2_000_000, services: services.into() },
        ..Default::default()
    }
}

// Promise: usage-trust
#[test]
fn only_the_assigned_node_reports_a_task_and_samples_expire() {
    let (state, mut load) = (swarm([]), Load::default());
    load.record(&state, &node("h1").id, &cpu(5), at(0));
    load.record(&state, &node("h2").id, &cpu(9), at(1));
    assert_eq!(load.task_usage(&task().id, at(30)).map(|usage| usage.nano_cpus), Some(5));
    assert!(load.task(&id(99)).is_none());
    assert_eq!(load.service_gauges(&state, &service("web").id, at(31)).usage, None);
}

#[test]
fn demand_is_the_sum_of_the_latest_report_of_each_proxy() {
    let (state, mut load, web) = (swarm([]), Load::default(), service("web").id);
    load.record(&state, &node("h1").id, &traffic("a", counts(20, 100)), at(2));
    assert!(!load.has_all_traffic(&state, at(2)));
    load.record(&state, &node("h2").id, &traffic("a", counts(40, 100)), at(2));
    assert!(load.has_all_traffic(&state, at(2)));
    load.record(&state, &node("h1").id, &cpu(1), at(2));
    assert_eq!((load.demand(&web, at(2)).in_flight, load.task_in_flight(&web, &task().id, at(2))), (3.0, 3.0));
    let rates = load.service(&web).unwrap().routes["a"].rates(at(2));
    assert_eq!((rates.requests, rates.errors), (30.0, 3.0));

    let mut idle = traffic("a", counts(0, 0));
    idle.traffic.services.clear();
    load.record(&state, &node("h2").id, &idle, at(4));
    assert_eq!(load.demand(&web, at(4)), Demand { in_flight: 1.0, waiting: 0, last_request: Some(at(2)) });
    assert_eq!(load.demand(&web, at(40)).in_flight, 0.0);
    assert_eq!(load.demand(&web, at(1)).last_request, None, "the clock was set back");
    assert_eq!(load.task(&task().id).unwrap().requests.requests, 60);
}

#[test]
fn downsampling_averages_usage_and_merges_latencies() {
    let (state, mut load) = (swarm([]), Load::default());
    for (seconds, nano_cpus, requests) in [(30, 10, counts(588, 10)), (60, 30, counts(12, 1000))] {
        load.record(&state, &node("h1").id, &cpu(nano_cpus), at(seconds));
        load.record(&state, &node("h1").id, &traffic("a", requests), at(seconds));
        load.advance(&state, at(seconds));
    }
    let [point] = load.history(&Subject::Service(service("web").id), HistoryRange::Day, at(60)) else {
        panic!("expected one point");
    };
    let (traffic, usage) = (point.traffic.unwrap(), point.gauges.usage.unwrap());
    assert_eq!((usage.nano_cpus, traffic.requests), (20, 10.0));
    assert_eq!(traffic.latency_ms.unwrap().map(f32::round), [9.0, 10.0, 875.0]);
}

// Promise: usage-bounded
#[test]
fn history_keeps_one_day_in_order() {
    assert!((HOUR_POINTS + DAY_POINTS) * size_of::<HistoryPoint>() <= 32 << 10);
    let (state, mut load) = (swarm([]), Load::default());
    (0..=3000).for_each(|n| load.advance(&state, at(n * 30)));
    let lengths =
        [HistoryRange::Hour, HistoryRange::Day].map(|range| load.history.points(&Subject::Swarm, range).len());
    assert_eq!(lengths, [HOUR_POINTS, DAY_POINTS]);
    // Set the clock back from 90,000 to 88,000 seconds.
    load.advance(&state, at(88_000));
    assert!(load.history(&Subject::Swarm, HistoryRange::Day, at(88_000)).is_sorted_by_key(|point| point.at));
}

// Promise: usage-bounded
#[test]
fn extreme_reports_stay_within_the_limits_and_removed_objects_are_dropped() {
    let state = swarm((0..MAX_SERIES).map(|n| service(&format!("s{n}x")).into()));
    let (mut load, max) = (Load::default(), u64::MAX);
    let latency = LatencyHistogram([max; LatencyHistogram::BUCKETS]);
    let huge = RequestCounts { requests: max, errors: max, latency, in_flight_micros: max, ..Default::default() };
    (0..200).for_each(|n| load.record(&state, &node("h1").id, &traffic(&n.to_string(), huge.clone()), at(0)));
    load.record(&state, &node("h1").id, &cpu(max), at(0));
    (1..3).for_each(|n| load.advance(&state, at(n)));
    let series = |load: &Load| {
        let subjects = state.services().map(|service| Subject::Service(service.id.clone()));
        subjects.filter(|subject| !load.history(subject, HistoryRange::Hour, at(3)).is_empty()).count()
    };
    assert_eq!((load.route_count, series(&load)), (MAX_ROUTES_PER_SERVICE, MAX_SERIES));
    load.advance(&Snapshot::default(), at(3));
    assert_eq!([load.tasks.len(), load.nodes.len(), load.route_count, series(&load)], [0; 4]);
}

#[test]
fn only_unexpected_exits_count_as_restarts() {
    for (desired, job_iteration, end, expected) in [
        (TaskState::Running, None, TaskState::Failed, 1),
        (TaskState::Running, None, TaskState::Complete, 1),
        (TaskState::Complete, Some(1), TaskState::Complete, 0),
        (TaskState::Shutdown, None, TaskState::Failed, 0),
    ] {
        let before = Task { desired, job_iteration, ..task() };
        let (mut after, mut load) = (before.clone(), Load::default());
        (after.status.state, after.meta.updated_at) = (end, at(0));
        let after = Object::from(after);
        load.observe(Some(&before.into()), Some(&after));
        load.observe(Some(&after), Some(&after));
        assert_eq!([0, 25 * 3600].map(|s| load.restarts_on(&node("h1").id, at(s))), [expected, 0], "{desired} {end}");
    }
}

#[test]
fn scaling_is_not_a_deployment() {
    let (mut load, mut web) = (Load::default(), service("web"));
    let before = Object::from(web.clone());
    web.spec.mode = model::Mode::Replicated { replicas: 5 };
    load.observe(Some(&before), Some(&web.clone().into()));
    Arc::make_mut(&mut web.spec.task).force_update += 1;
    load.observe(Some(&before), Some(&web.clone().into()));
    assert_eq!(load.service(&web.id).unwrap().deployments.len(), 1);
}

// Promise: usage-stats
#[test]
fn imported_history_precedes_own_points_and_counts_nothing_twice() {
    let (state, web) = (swarm([]), service("web").id);
    let (mut peer, mut own, mut failed) = (Load::default(), Load::default(), task());
    let mut created = service("web");
    (failed.status.state, failed.meta.updated_at, created.meta.updated_at) = (TaskState::Failed, at(1), at(0));
    peer.record(&state, &node("h1").id, &traffic("a", counts(20, 100)), at(0));
    for (load, restarts) in [(&mut peer, 2), (&mut own, 1)] {
        load.observe(None, Some(&created.clone().into()));
        (0..restarts).for_each(|_| load.observe(Some(&task().into()), Some(&failed.clone().into())));
    }
    [30, 610, 640].into_iter().for_each(|seconds| peer.advance(&state, at(seconds)));
    own.advance(&state, at(630));
    for record in std::iter::successors(peer.export_history(None), |last| peer.export_history(Some(&last.subject))) {
        own.import_history(record.clone(), at(650));
        own.import_history(record, at(650));
    }
    own.advance(&state, at(660));

    let times = |subject, range| own.history(&subject, range, at(660)).iter().map(|p| p.at).collect::<Vec<_>>();
    assert_eq!(times(Subject::Swarm, HistoryRange::Hour), [30, 610, 630, 660].map(at));
    assert_eq!(times(Subject::Swarm, HistoryRange::Day), [30, 660].map(at));
    assert_eq!(times(Subject::Route(web.clone(), "a".into()), HistoryRange::Day), [30, 660].map(at));
    let copy = own.service(&web).unwrap();
    assert_eq!((copy.restarts.last_day(at(660)), copy.deployments.len()), (2, 1));
    assert_eq!((copy.restarts.total, peer.service(&web).unwrap().restarts.total), (0, 2));
}
