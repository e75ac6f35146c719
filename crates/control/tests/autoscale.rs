//! Tests of autoscaling together with the control loops and users' changes.

use crate::common::*;
use crate::{volume_holds, volumes};
use diagnostics::why::explain_service;
use model::*;
use std::sync::Arc;
use swarmlite_control::autoscale::Autoscaler;
use swarmlite_control::change::Rejection;
use swarmlite_control::change::service::{self, ServiceUpdate};
use swarmlite_control::load::{Load, Sampled};

/// A cluster of one node with one autoscaled service.
struct Fixture {
    world: World,
    id: ServiceId,
    autoscaler: Autoscaler,
}

fn spec(options: &str) -> ServiceSpec {
    let labels = [(AUTOSCALE_LABEL.to_owned(), options.to_owned())].into();
    ServiceSpec { labels, task: Arc::new(image("web:1")), ..testing::service("web").spec }
}

fn routed(options: &str) -> ServiceSpec {
    ServiceSpec { routes: vec!["a.org".parse().unwrap()], ..spec(options) }
}

fn enable_proxy(world: &mut World) {
    world.change_cluster(|cluster| cluster.spec.policy.route_nodes = Some(Vec::new()));
    let mut ingress = testing::network("ingress");
    ingress.spec.ingress = true;
    world.commit(|t| _ = t.create(ingress));
}

impl Fixture {
    fn new(spec: ServiceSpec) -> Fixture {
        let mut world = World::with_nodes(1);
        enable_proxy(&mut world);
        let id: ServiceId = world.id().parse().unwrap();
        world.apply(&service::create(&world.snapshot(), id.clone(), spec, world.now).unwrap()).unwrap();
        world.run_for(10 * SECOND);
        Fixture { world, id, autoscaler: Autoscaler::default() }
    }

    fn service(&self) -> Service {
        self.world.service(&self.id)
    }

    fn replicas(&self) -> u64 {
        self.service().spec.replicas().unwrap()
    }

    /// Runs under a constant load, and returns the successive replica counts. Pass `None` for `cores` or `requests` to
    /// omit the samples of that metric.
    fn run(&mut self, seconds: u32, cores: Option<f64>, requests: Option<f64>) -> Vec<u64> {
        let mut counts = vec![self.replicas()];
        for _ in 0..seconds / 2 {
            let (mut load, now, tasks) = (Load::default(), self.world.now, self.world.running(&self.id));
            for task in &tasks {
                load.task_mut(&task.id).usage = cores.map(|cores| {
                    let nano_cpus = (cores * 1e9) as u64 / tasks.len() as u64;
                    Sampled {
                        at: now,
                        value: ResourceSample { nano_cpus, memory_bytes: 90 << 20, ..Default::default() },
                    }
                });
            }
            if let Some(requests) = requests {
                let waiting = if tasks.is_empty() { requests as u64 } else { 0 };
                load.set_demand(&self.id, &self.world.node_ids()[0], requests, waiting, now);
            }
            for step in self.autoscaler.evaluate(&self.world.snapshot(), &load, now) {
                self.world.apply(&step).unwrap();
                counts.push(self.replicas());
            }
            self.world.run_for(2 * SECOND);
        }
        counts
    }

    /// Sends one usage report per percentage. Tasks with the image `web:1` report that CPU usage, and other tasks
    /// report zero. Returns the replica count after each report.
    fn report_cpu(&mut self, percentages: &[u64]) -> Vec<u64> {
        let (mut load, mut counts) = (Load::default(), Vec::new());
        for percent in percentages {
            let (snapshot, now, mut report) = (self.world.snapshot(), self.world.now, UsageReport::default());
            for task in self.world.running(&self.id) {
                let nano_cpus = if task.spec.container().unwrap().image == "web:1" { percent * 10_000_000 } else { 0 };
                report.tasks.insert(task.id.clone(), ResourceSample { nano_cpus, ..Default::default() });
            }
            load.record(&snapshot, &self.world.node_ids()[0], &report, now);
            for step in self.autoscaler.evaluate(&snapshot, &load, now) {
                self.world.apply(&step).unwrap();
            }
            counts.push(self.replicas());
            self.world.run_for(2 * SECOND);
        }
        counts
    }

    fn send(&mut self, update: ServiceUpdate) {
        let transaction = service::update(&self.world.snapshot(), &self.service(), update, self.world.now).unwrap();
        self.world.apply(&transaction).unwrap();
        self.world.run();
    }

    fn update(&self, spec: ServiceSpec) -> ServiceUpdate {
        ServiceUpdate { version: self.service().meta.version, spec, rollback: false }
    }

    fn why(&self) -> String {
        explain_service(&self.world.snapshot(), &self.service(), self.world.now).lines.join("\n")
    }
}

#[test]
fn scales_up_quickly_and_down_slowly() {
    let mut web = Fixture::new(spec("min=2,max=10,cpu=50,down-after=30s"));
    assert_eq!(web.run(4, Some(1.05), None), [2]);
    assert_eq!(web.run(14, Some(10.0), None), [2, 6]);
    assert_eq!(web.run(20, Some(10.0), None), [6, 10]);
    assert!(web.why().contains("scaled from 2 to 6: CPU usage is 500% of one core (target 50%)"), "{}", web.why());
    assert_eq!(web.run(26, Some(0.1), None), [10]);
    assert_eq!(web.run(20, Some(0.1), None), [10, 2]);
    assert_eq!(web.world.running(&web.id).len(), 2);
}

#[test]
fn highest_metric_wins_and_missing_metric_blocks_scale_down() {
    let task = Arc::new(with_reservation(image("web:1"), 0, 100 << 20));
    let mut web = Fixture::new(ServiceSpec { task, ..spec("max=9,cpu=50,memory=40,down-after=10s") });
    assert_eq!(web.run(2, Some(0.1), None), [1, 3]);
    assert_eq!(web.report_cpu(&[0; 15]), [3; 15], "no scale-down while memory usage is not reported");

    let mut web = Fixture::new(routed("max=9,cpu=50,requests=10,down-after=10s"));
    assert_eq!(web.run(2, None, Some(35.0)), [1, 4]);
    assert_eq!(web.run(20, None, Some(0.0)), [4]);
    assert_eq!(web.run(20, Some(0.0), None), [4]);
    assert_eq!(web.run(20, Some(0.0), Some(0.0)), [4, 1]);
}

// Promise: autoscale-leader
#[test]
fn leader_change_or_clock_jump_restarts_the_delay() {
    let mut web = Fixture::new(routed("min=0,max=9,requests=10,down-after=20s,idle=20s"));
    assert_eq!(web.run(2, None, Some(40.0)), [1, 4]);
    assert_eq!(web.run(16, None, Some(0.0)), [4]);
    web.autoscaler = Autoscaler::default();
    assert_eq!(web.run(16, None, Some(0.0)), [4]);
    web.world.pass(3600 * SECOND);
    assert_eq!(web.run(16, None, Some(0.0)), [4]);
    assert_eq!(web.run(8, None, Some(0.0)), [4, 0]);
}

#[test]
fn service_sleeps_after_the_clock_was_set_back() {
    let mut web = Fixture::new(routed("min=0,max=1,idle=10s"));
    let (mut load, node) = (Load::default(), web.world.node_ids()[0].clone());
    let mut steps_at = |now: Timestamp, requests: f64| {
        load.set_demand(&web.id, &node, requests, 0, now);
        web.autoscaler.evaluate(&web.world.snapshot(), &load, now).len()
    };
    let now = web.world.now;
    assert_eq!(steps_at(now.plus(3600 * SECOND), 1.0), 0);
    assert_eq!([0, 5, 10].map(|seconds: u32| steps_at(now.plus(seconds * SECOND), 0.0)), [0, 0, 1]);
}

#[test]
fn service_wakes_once_when_its_volume_reaches_another_node() {
    for rejoins in [true, false] {
        let (mut world, id, a) = volumes::database();
        enable_proxy(&mut world);
        let ServiceSpec { labels, routes, .. } = routed("min=0,max=1,idle=10s");
        world.change_service(&id, |spec| (spec.labels, spec.routes) = (labels, routes));
        world.scale(&id, 0);
        let mut db = Fixture { world, id, autoscaler: Autoscaler::default() };
        assert_eq!(db.run(10, None, None), [0]);
        if rejoins {
            db.world.node_down(&a);
            db.world.remove_node(&a);
            assert_eq!(db.run(10, None, None), [0]);
            volumes::join(&mut db.world, "a", "a");
        } else {
            let moving = volume_holds::hold(&mut db.world, Some("b"));
            volume_holds::release(&mut db.world, &moving, OperationOutcome::Succeeded);
        }
        assert_eq!(db.run(10, None, None), [0, 1]);
        let woken = db.world.running(&db.id).pop().unwrap_or_else(|| panic!("{}", db.why()));
        assert_eq!(
            woken.required_volumes,
            ["rows".parse().unwrap()],
            "a pruned volume is not replaced by an empty one"
        );
        db.world.scale(&db.id, 0);
        assert_eq!(db.run(10, None, None), [0]);
        let tasks: Vec<_> = db.world.tasks(&db.id).iter().map(|task| (task.id.clone(), task.parked)).collect();
        assert_eq!(tasks, [(woken.id.clone(), Some(Parked::Asleep))]);
    }
}

#[test]
fn updates_and_rollbacks_keep_the_count() {
    let original = spec("max=9,cpu=50");
    let mut web = Fixture::new(original.clone());
    let release = web.update(ServiceSpec { task: Arc::new(image("web:2")), ..original.clone() });
    assert_eq!(web.run(2, Some(1.4), None), [1, 3]);
    assert_eq!(service::autoscaling_warning(&web.service(), &release, Some(1)), None);
    assert!(service::autoscaling_warning(&web.service(), &release, Some(7)).unwrap().contains("7 is ignored"));
    web.send(release);
    assert_eq!(web.run(40, Some(2.4), None), [3, 5]);
    web.send(ServiceUpdate { rollback: true, ..web.update(original) });
    web.world.settle();
    assert_eq!(web.world.images(&web.id), ["web:1"; 5]);
    web.send(web.update(spec("max=2,cpu=50")));
    assert_eq!(web.replicas(), 2);
}

#[test]
fn count_of_zero_takes_effect_or_is_rejected() {
    let stopped = |spec: ServiceSpec| ServiceSpec { mode: Mode::Replicated { replicas: 0 }, ..spec };
    let web = Fixture::new(spec("max=9,cpu=50"));
    let update = web.update(stopped(spec("max=9,cpu=50")));
    let result = service::update(&web.world.snapshot(), &web.service(), update, web.world.now);
    assert!(matches!(result, Err(Rejection::Autoscaling { reason, .. }) if reason.contains("below its minimum")));

    let mut wiki = Fixture::new(routed("min=0,max=9,requests=10"));
    wiki.send(wiki.update(stopped(routed("min=0,max=9,requests=10"))));
    assert_eq!(wiki.run(10, None, Some(0.0)), [0]);
}

#[test]
fn unfinished_update_restricts_scaling() {
    let original = routed("max=9,requests=10,down-after=10s");
    let mut web = Fixture::new(original.clone());
    let update = Some(UpdateConfig { delay: 600 * SECOND, ..UpdateConfig::default() });
    web.send(web.update(ServiceSpec { task: Arc::new(image("web:2")), update, ..original }));
    assert_eq!(web.run(2, None, Some(30.0)), [1, 3]);
    assert_eq!(web.run(20, None, Some(0.0)), [3]);
    web.world.edit_service(&web.id, |service| service.update_status.as_mut().unwrap().state = UpdateState::Paused);
    assert_eq!(web.run(4, None, Some(90.0)), [3]);
    assert!(web.why().contains("does not autoscale while its update is paused"));
}

#[test]
fn scale_up_during_canary_uses_the_stable_spec() {
    let mut original = routed("max=9,requests=10");
    original.labels.insert("swarmlite.update.canary".into(), "1".into());
    let mut web = Fixture::new(original.clone());
    web.send(web.update(ServiceSpec { task: Arc::new(image("web:2")), ..original.clone() }));
    assert_eq!(web.run(4, None, Some(30.0)), [1, 3]);
    let mut images = web.world.images(&web.id);
    images.sort();
    assert_eq!(images, ["web:1", "web:1", "web:1", "web:2"]);
    web.send(ServiceUpdate { rollback: true, ..web.update(original) });
    web.world.settle();
    assert_eq!(web.world.images(&web.id), ["web:1"; 3]);
}

// Promise: autoscale-sleep
#[test]
fn service_sleeps_only_if_requests_can_wake_it() {
    let original = routed("min=0,max=1,idle=10s");
    let mut web = Fixture::new(original.clone());
    assert_eq!(web.run(14, None, None), [1], "the service stays awake while the proxy sends no reports");
    assert_eq!(web.run(14, None, Some(0.0)), [1, 0]);
    web.send(web.update(original.clone()));
    assert!(web.why().starts_with("it is asleep"));
    assert!(!web.why().contains("lower load"), "down-after= has no effect with max=1");
    assert_eq!(web.run(14, None, Some(1.0)), [0, 1]);
    assert_eq!(web.run(14, None, Some(0.0)), [1, 0]);
    web.send(web.update(ServiceSpec { task: Arc::new(image("web:2")), ..original }));
    assert_eq!(web.run(14, None, Some(0.0)), [1, 0], "an image update wakes the service");
    web.world.change_cluster(|cluster| cluster.spec.policy.route_nodes = None);
    assert_eq!(web.run(20, None, Some(0.0)), [0, 1]);
}

#[test]
fn idle_time_begins_when_a_task_runs() {
    let mut web = Fixture::new(routed("min=0,max=1,idle=10s"));
    assert_eq!(web.run(14, None, Some(0.0)), [1, 0]);
    let node = web.world.node_ids()[0].clone();
    web.world.set_availability(&node, Availability::Pause);
    assert_eq!(web.run(2, None, Some(1.0)), [0, 1]);
    assert_eq!(web.run(20, None, Some(0.0)), [1]);
    web.world.set_availability(&node, Availability::Active);
    assert_eq!(web.run(6, None, Some(0.0)), [1]);
    assert_eq!(web.run(14, None, Some(0.0)), [1, 0]);
}

#[test]
fn short_cpu_burst_adds_no_tasks() {
    let mut web = Fixture::new(spec("max=9,cpu=50"));
    assert_eq!(web.report_cpu(&[20, 20, 20, 150, 20, 20, 20, 150, 150]), [1, 1, 1, 1, 1, 1, 1, 1, 2]);
}

#[test]
fn idle_canary_does_not_hide_an_overload() {
    let mut original = routed("max=9,cpu=50");
    original.labels.insert("swarmlite.update.canary".into(), "1".into());
    let mut web = Fixture::new(original.clone());
    web.send(web.update(ServiceSpec { task: Arc::new(image("web:2")), ..original }));
    assert_eq!(web.report_cpu(&[100]), [2]);
}

#[test]
fn blue_green_scales_with_the_version_that_serves() {
    for (percent, replicas) in [("0", 1), ("100", 2)] {
        let mut release = routed("max=9,cpu=50");
        release.labels.insert("swarmlite.update.canary".into(), "9".into());
        release.labels.insert("swarmlite.update.canary-traffic".into(), percent.into());
        let mut web = Fixture::new(ServiceSpec { task: Arc::new(image("web:0")), ..release.clone() });
        web.send(web.update(release));
        web.world.run_for(12 * SECOND);
        assert_eq!(web.report_cpu(&[100]), [replicas]);
    }
}

#[test]
fn count_holds_while_every_proxy_node_is_down() {
    let mut web = Fixture::new(routed("max=9,requests=10,down-after=10s"));
    assert_eq!(web.run(2, None, Some(40.0)), [1, 4]);
    let node = web.world.node_ids()[0].clone();
    web.world.node_down(&node);
    assert_eq!(web.run(20, None, None), [4]);
}

#[test]
fn unsuitable_settings_are_rejected() {
    let web = Fixture::new(spec("max=2, cpu=70%"));
    let mut limited = image("web:1");
    let limits = Some(Limits { nano_cpus: 500_000_000, ..Limits::default() });
    limited.resources = Some(ResourceRequirements { limits, ..ResourceRequirements::default() });
    let with_volume = crate::volumes::mounting(&["data"]);
    for (spec, expected) in [
        (spec(""), "max= is missing"),
        (spec("max=3"), "a target is missing"),
        (spec("min=4,max=3,cpu=1"), "greater than max=3"),
        (spec("max=3,cpu=0"), "from 1 to 10000"),
        (spec("max=99999999999999999999"), "from 1 to 100000"),
        (spec("max=3,max=4"), "specified twice"),
        (spec("max=3,cpus=70"), "invalid option \"cpus=70\""),
        (spec("max=1,down-after=1s"), "from 10s to 24h"),
        (spec("max=1,idle=1m"), "only with min=0"),
        (spec("max=3,memory=70"), "reservation or limit"),
        (spec("max=3,requests=5"), "add a route"),
        (spec("min=0,max=1"), "add a route"),
        (ServiceSpec { endpoint: Some(host_port(8080)), ..routed("min=0,max=1") }, "published port"),
        (ServiceSpec { mode: Mode::Global, ..spec("max=3,cpu=70") }, "its mode is global"),
        (ServiceSpec { task: Arc::new(limited), ..spec("max=3,cpu=95") }, "never scale up"),
        (ServiceSpec { task: Arc::new(with_volume), ..spec("max=3,cpu=70") }, "exists on one node"),
    ] {
        let spec = ServiceSpec { name: "other".parse().unwrap(), ..spec };
        match service::create(&web.world.snapshot(), testing::id(99), spec, web.world.now) {
            Err(Rejection::Autoscaling { reason, .. }) => assert!(reason.contains(expected), "{reason}"),
            other => panic!("expected {expected}, but got {other:?}"),
        }
    }
}

// Promise: autoscale-idle-first
#[test]
fn scale_down_keeps_the_busy_task() {
    for (busy_slot, nano_cpus, in_flight_micros) in [(3, 50_000_000, 0), (2, 0, 1_000_000)] {
        let mut fixture = Fixture::new(routed("min=3,max=3,requests=2"));
        fixture.send(fixture.update(routed("min=1,max=3,requests=2,down-after=10s")));
        let tasks = fixture.world.running(&fixture.id);
        let busy = &tasks.iter().find(|task| task.slot_key().slot == SlotId::Number(busy_slot)).unwrap().id;
        let mut report = UsageReport::default();
        report.tasks.extend(tasks.iter().map(|task| (task.id.clone(), ResourceSample::default())));
        report.tasks.insert(busy.clone(), ResourceSample { nano_cpus, ..Default::default() });
        let requests = [(busy.clone(), RequestCounts { in_flight_micros, ..Default::default() })].into();
        let services = [(fixture.id.clone(), ServiceTraffic { tasks: requests, ..Default::default() })].into();
        report.traffic = TrafficSample { interval_micros: 1_000_000, services };
        for _ in 0..10 {
            let (mut load, snapshot, now) = (Load::default(), fixture.world.snapshot(), fixture.world.now);
            load.record(&snapshot, &fixture.world.node_ids()[0], &report, now);
            for step in fixture.autoscaler.evaluate(&snapshot, &load, now) {
                fixture.world.apply(&step).unwrap();
            }
            fixture.world.run_for(2 * SECOND);
        }
        let left: Vec<_> = fixture.world.running(&fixture.id).iter().map(|task| task.id.clone()).collect();
        assert_eq!((tasks.len(), &left[..]), (3, std::slice::from_ref(busy)));
    }
}
