//! Tests the health and the inactivity of a service with one task.

use super::*;
use crate::doctor::{self, Severity};
use model::{Cluster, Listeners, Mode, Node, NodeState, PendingChange, ServiceStop, StartOrder, testing};
use store::{Store, Transaction};

const STARTED: Timestamp = Timestamp(1_800_000_000_000_000_000);

struct Fixture {
    cluster: Cluster,
    node: Node,
    service: Service,
    task: Task,
    load: SharedLoad,
}

fn after(seconds: u64) -> Timestamp {
    STARTED.plus(Duration::from_secs(seconds))
}

impl Fixture {
    fn new() -> Fixture {
        let (mut cluster, mut task) = (testing::cluster(), testing::task());
        (cluster.spec.policy.route_nodes, task.status.running_at) = (Some(Vec::new()), Some(STARTED));
        Fixture { cluster, node: testing::node("h1"), service: testing::service("web"), task, load: Default::default() }
    }

    fn routed() -> Fixture {
        let mut fixture = Fixture::new();
        fixture.service.spec.routes = vec!["a.org".parse().unwrap()];
        fixture
    }

    fn listen_on(&mut self, port: u16) {
        self.task.status.listeners = Some(Box::new(Listeners { ports: [port].into(), ..Listeners::default() }));
    }

    fn snapshot(&self) -> Snapshot {
        let (store, mut tx) = (Store::new(), Transaction::new(STARTED));
        tx.create(self.cluster.clone());
        tx.create(self.node.clone());
        tx.create(self.service.clone());
        tx.create(self.task.clone());
        store.apply(1, &tx).unwrap();
        store.snapshot()
    }

    fn at(&self, seconds: u64) -> ServiceHealth {
        let (snapshot, now) = (self.snapshot(), after(seconds));
        ServiceHealth::of(&snapshot, &self.service, &RouteHealth::new(&snapshot, now), &self.load, now)
    }

    fn doctor(&self, seconds: u64) -> Vec<Severity> {
        let findings = doctor::examine(&self.snapshot(), &Default::default(), after(seconds)).findings;
        findings.iter().filter(|finding| finding.subject == "web").map(|finding| finding.severity).collect()
    }
}

#[test]
fn task_on_a_down_node_does_not_serve() {
    let mut web = Fixture::new();
    let healthy = ServiceHealth { health: Health::Healthy, inactivity: None, serving: 1, desired: 1, problem: None };
    assert_eq!(web.at(1), healthy);
    web.node.status.state = NodeState::Down;
    assert_eq!((web.at(1).health, web.at(1).serving), (Health::Down, 0));
}

#[test]
fn running_task_of_a_crash_loop_is_not_healthy() {
    let mut web = Fixture::new();
    for (failures, expected) in [(1, Health::Degraded), (5, Health::Down)] {
        web.task.failures = failures;
        assert_eq!([web.at(2).health, web.at(600).health], [expected, Health::Healthy]);
    }
    assert_eq!(web.doctor(2), [Severity::Problem]);
    web.cluster.spec.labels.insert("swarmlite.alert.mute".into(), "service-degraded:web".into());
    assert_eq!(web.doctor(2), [Severity::Advice]);
}

#[test]
fn start_ends_with_a_failure_or_its_grace_period() {
    let mut web = Fixture::new();
    (web.task.status.state, web.task.status.running_at) = (TaskState::Preparing, None);
    assert_eq!([web.at(1).health, web.at(600).health], [Health::Starting, Health::Down]);
    web.task.failures = 1;
    assert_eq!(web.at(1).health, Health::Down);
}

#[test]
fn route_needs_an_open_port_and_a_proxy() {
    let mut web = Fixture::routed();
    web.listen_on(3000);
    assert_eq!([web.at(1).health, web.at(60).health], [Health::Starting, Health::Down]);
    web.listen_on(80);
    assert_eq!(web.at(60).health, Health::Healthy);
    web.node.description.as_mut().unwrap().proxy_error = Some("port 80 is in use".into());
    assert_eq!(web.at(60).health, Health::Down);
}

#[test]
fn route_that_answers_only_errors_is_down_until_its_task_is_replaced() {
    let (mut web, mut report) = (Fixture::routed(), model::UsageReport::default());
    let counts = model::RequestCounts { requests: 10, errors: 10, ..Default::default() };
    report.traffic.services.entry(web.service.id.clone()).or_default().routes.insert("a.org".into(), counts);
    for second in 1..=5 {
        web.load.update(|load| load.record(&web.snapshot(), &web.node.id, &report, after(second)));
    }
    assert_eq!(web.at(7).health, Health::Down);
    web.task.status.running_at = Some(after(6));
    assert_eq!(web.at(7).health, Health::Healthy);
}

#[test]
fn one_published_port_must_be_open() {
    let mut web = Fixture::new();
    web.service.endpoint.ports = vec![testing::port(80), model::PortConfig { target_port: 443, ..testing::port(443) }];
    assert_eq!((web.at(60).health, web.at(60).problem), (Health::Healthy, None));
    web.listen_on(80);
    assert!(web.at(60).health == Health::Healthy && web.at(60).problem.unwrap().contains("port 443"));
    web.listen_on(3000);
    assert_eq!((web.at(60).health, web.doctor(60)), (Health::Down, vec![Severity::Problem]));
}

#[test]
fn exit_with_status_0_completes_all_but_a_server() {
    for (mut web, expected) in [(Fixture::new(), Health::Completed), (Fixture::routed(), Health::Down)] {
        (web.task.status.state, web.task.desired) = (TaskState::Complete, TaskState::Shutdown);
        assert_eq!(web.at(60).health, expected);
    }
}

#[test]
fn job_follows_its_run() {
    let mut job = Fixture::new();
    job.service.spec.mode = Mode::ReplicatedJob { max_concurrent: 1, total_completions: 1 };
    (job.task.job_iteration, job.task.desired) = (Some(0), TaskState::Complete);
    for (state, failures, expected) in [
        (TaskState::Running, 0, Health::Healthy),
        (TaskState::Running, 3, Health::Failed),
        (TaskState::Complete, 3, Health::Completed),
    ] {
        (job.task.status.state, job.task.failures) = (state, failures);
        assert_eq!(job.at(1).health, expected);
    }
}

#[test]
fn service_that_does_not_run_has_a_reason() {
    let state = |web: &Fixture| (web.at(1).health, web.at(1).inactivity);
    let stop = |start: Option<StartOrder>| ServiceStop {
        timeout: None,
        cause: model::StopCause::User,
        at: STARTED,
        spec_version: 1,
        page: String::new(),
        start,
    };
    let mut web = Fixture::new();
    web.service.progress.waits = Some(PendingChange { before: Some(Box::new(web.service.clone().into())) });
    assert_eq!(state(&web), (Health::Healthy, None));
    (web.task.status.state, web.task.status.running_at) = (TaskState::Ready, None);
    web.service.progress.waits = Some(PendingChange { before: None });
    assert_eq!(state(&web), (Health::Starting, Some(Inactivity::WaitingForDependencies)));
    web.service.progress.stop = Some(Box::new(stop(Some(StartOrder::AfterDependencies))));
    assert_eq!(state(&web), (Health::Starting, Some(Inactivity::StartingAfterDependencies)));
    web.service.spec.mode = Mode::Replicated { replicas: 0 };
    assert_eq!(state(&web), (Health::Inactive, Some(Inactivity::ScaledToZero)));
    web.service.progress.stop = Some(Box::new(stop(None)));
    assert_eq!(state(&web), (Health::Inactive, Some(Inactivity::Stopped)));
}
