//! Tests that each state in which the swarm waits for a person, or has given up, raises an alert that resolves when the
//! state ends.

use crate::alerts::{NO_MESSAGES, messages, messages_of, set, stored, world};
use crate::common::*;
use diagnostics::alerts::{AlertInputs, AlertTracker, problems};
use model::*;
use std::sync::Arc;
use swarmlite_control::certificate_use::CertificateScope;
use swarmlite_control::change::service::{self, ServiceUpdate};
use swarmlite_control::load::Sampled;
use swarmlite_control::{RaftGroup, canary, promotion};

const JOB: Mode = Mode::ReplicatedJob { max_concurrent: 1, total_completions: 1 };

fn once(name: &str) -> TaskSpec {
    with_policy(image(name), RestartPolicy { condition: Some(RestartCondition::None), ..RestartPolicy::default() })
}

fn cron(schedule: &str, concurrency: Concurrency) -> Option<CronSpec> {
    let (schedule, timezone) = (schedule.parse().unwrap(), TimeZoneName::default());
    Some(CronSpec { schedule, timezone, missed_run_window: 60 * SECOND, concurrency, history: 3 })
}

/// Changes a service as the API does.
fn update(world: &mut World, id: &ServiceId, edit: impl FnOnce(&mut ServiceSpec)) {
    let old = world.service(id);
    let mut request = ServiceUpdate { version: old.meta.version, spec: old.spec.clone(), rollback: false };
    edit(&mut request.spec);
    world.apply(&service::update(&world.snapshot(), &old, request, world.now).unwrap()).unwrap();
}

#[track_caller]
fn assert_stored(world: &World, text: &str) {
    assert!(stored(world).alerts.iter().any(|alert| alert.message.contains(text)), "{:?}", stored(world));
}

/// Lists the current problems as `KIND: MESSAGE`, one per line.
fn listed(world: &World, inputs: &AlertInputs) -> String {
    let snapshot = world.snapshot();
    let mut all = problems(&snapshot, inputs, 60 * SECOND, world.now);
    // The webhook's secret does not exist in these tests.
    all.retain(|c| c.key.kind != "webhook-failing");
    all.iter().map(|c| format!("{}: {}", c.key.kind, c.message(&snapshot, world.now))).collect::<Vec<_>>().join("\n")
}

// Promise: alert-left-data
#[test]
fn data_that_was_left_behind_fires_until_the_user_decides() {
    let remedies: [fn(&mut ServiceSpec, &NodeId); 3] = [
        |spec, _| Arc::make_mut(&mut spec.task).force_update += 1,
        |spec, _| drop(spec.labels.insert(OnNodeLoss::LABEL.into(), "start-empty".into())),
        |spec, home| {
            let constraint = format!("node.id=={home}").parse().unwrap();
            Arc::make_mut(&mut spec.task).placement.get_or_insert_default().constraints.push(constraint);
        },
    ];
    for remedy in remedies {
        let (mut world, mut task, inputs) = (world(2), image("db"), AlertInputs::default());
        let bind =
            Mount { kind: MountKind::Bind, source: "/srv/db".into(), target: "/data".into(), ..Mount::default() };
        task.container_mut().unwrap().mounts.push(bind);
        let id = world.create_service("db", 1, task);
        world.settle();
        let home = world.running(&id)[0].node_id.clone().unwrap();
        for availability in [Availability::Drain, Availability::Active] {
            world.set_availability(&home, availability);
            world.settle();
        }
        world.set_status(&world.running(&id)[0].id, TaskState::Failed);
        world.settle();
        let found = listed(&world, &inputs);
        assert!(found.contains("data-left-behind: service db left its data behind in host path /srv/db on"), "{found}");
        assert!(found.contains(&format!("--constraint-add node.id=={home} db`")), "{found}");
        update(&mut world, &id, |spec| remedy(spec, &home));
        world.settle();
        // A return leaves behind what the task has written in the meantime.
        let (found, has_returned) = (listed(&world, &inputs), world.running(&id)[0].node_id == Some(home));
        assert_eq!(found.contains("data-left-behind"), has_returned, "{found}");
        assert!(!found.contains("--constraint-add"), "{found}");
    }
}

// Promise: alert-coverage
#[test]
fn failed_job_fires_once_until_a_run_succeeds() {
    for mode in [JOB, Mode::GlobalJob] {
        for schedule in [None, cron("*/5 * * * *", Concurrency::Forbid)] {
            // The last two tasks are retried forever.
            for task in [once("crash/100s"), once("reject"), image("crash/2s"), image("crash/100s")] {
                let (mut world, case) = (world(2), format!("{mode:?} {} {task:?}", schedule.is_some()));
                let id =
                    world.create_service_with("dump", 0, task, |s| (s.mode, s.cron) = (mode.clone(), schedule.clone()));
                assert_eq!(messages(&mut world, 1200).concat().matches("job-failed").count(), 1, "{case}");
                assert_stored(&world, "a run of job dump ");
                update(&mut world, &id, |spec| spec.task = Arc::new(once("done/5s")));
                messages(&mut world, 1200);
                assert_eq!(stored(&world).alerts, [], "{case}");
            }
        }
    }
}

// Promise: alert-quiet
#[test]
fn broken_copy_is_no_problem() {
    let mut world = world(2);
    for (name, mode) in [("pr_web", Mode::Replicated { replicas: 1 }), ("pr_migrate", JOB)] {
        world.create_service_with(name, 1, once("crash/2s"), |spec| {
            spec.mode = mode;
            spec.labels.insert(STACK_LABEL.into(), "pr".into());
        });
    }
    world.run_for(120 * SECOND);
    let ordinary = listed(&world, &AlertInputs::default());
    assert!(ordinary.contains("service-degraded") && ordinary.contains("job-failed"), "{ordinary}");
    world.change_cluster(|cluster| _ = cluster.stack_copies.insert("pr".into(), StackCopy::default()));
    assert_eq!(listed(&world, &AlertInputs::default()), "");
}

// Promise: alert-quiet
#[test]
fn healthy_jobs_send_nothing() {
    let mut world = world(2);
    world.create_service_with("long", 0, image("done/1500s"), |spec| spec.mode = JOB);
    for (name, schedule, task) in [("overlaps", "* * * * *", "done/70s"), ("nightly", "0 3 * * *", "done")] {
        let id = world.create_service_with(name, 0, image(task), |s| {
            (s.mode, s.cron) = (JOB, cron(schedule, Concurrency::Forbid))
        });
        assert_eq!(messages(&mut world, 900), NO_MESSAGES);
        update(&mut world, &id, |spec| spec.cron = cron("*/10 0-13 * * *", Concurrency::Forbid));
    }
    assert_eq!(messages(&mut world, 900), NO_MESSAGES);
}

#[test]
fn job_that_hangs_or_cannot_start_fires() {
    let nowhere = Placement { constraints: vec!["node.labels.typo==1".parse().unwrap()], ..Placement::default() };
    for (task, schedule, kind, text) in [
        (image("hangs"), cron("* * * * *", Concurrency::Forbid), "job-stuck", "skipped its run of"),
        (image("hangs"), cron("* * * * *", Concurrency::Replace), "job-failed", "was stopped before it completed"),
        (TaskSpec { placement: Some(nowhere), ..image("done") }, None, "job-stuck", "no node fits"),
        (image("slow/5000s"), None, "job-stuck", "has not started"),
    ] {
        let mut world = world(1);
        world.create_service_with("dump", 0, task, |spec| (spec.mode, spec.cron) = (JOB, schedule));
        assert_eq!(messages(&mut world, 1200), [format!("+{kind}")], "{text}");
        assert_stored(&world, text);
    }
}

#[test]
fn run_that_was_missed_without_a_leader_fires() {
    let mut world = world(1);
    world.create_service_with("dump", 0, image("done"), |s| {
        (s.mode, s.cron) = (JOB, cron("0 * * * *", Concurrency::Forbid))
    });
    world.run();
    world.pass(1800 * SECOND);
    assert_eq!(messages(&mut world, 3000), ["+job-stuck", "-job-stuck"]);
}

#[test]
fn exhausted_restart_attempts_fire() {
    let mut world = world(1);
    let policy = RestartPolicy { max_attempts: Some(2), ..RestartPolicy::default() };
    world.create_service("web", 1, with_policy(image("crash/2s"), policy));
    assert_eq!(messages(&mut world, 300), ["+service-degraded"]);
    assert_stored(&world, "its 2 restart attempts are used up");
}

#[test]
fn update_that_waits_for_a_dependency_fires() {
    let mut world = world(1);
    let id = world.create_service("web", 1, image("v1"));
    world.settle();
    update(&mut world, &id, |spec| {
        spec.after.insert("db".parse().unwrap(), DependencyCondition::Running);
        spec.task = Arc::new(image("v2"));
    });
    assert_eq!(messages(&mut world, 500), NO_MESSAGES);
    assert_eq!(messages(&mut world, 200), ["+update-stuck"]);
    assert_stored(&world, "waiting for service db, which does not exist");
    world.create_service("db", 1, image("v1"));
    assert_eq!(messages(&mut world, 200), ["-update-stuck"]);
}

#[test]
fn replacement_that_never_runs_fires_while_the_old_task_serves() {
    for (name, kind) in [("sick", "update-stuck"), ("reject", "update-failed")] {
        let mut world = world(1);
        let config = UpdateConfig {
            order: UpdateOrder::StartFirst,
            failure_action: FailureAction::Continue,
            ..UpdateConfig::default()
        };
        let id = world.create_service_with("web", 1, image("v1"), |spec| spec.update = Some(config));
        world.settle();
        world.set_image(&id, name);
        assert_eq!(messages(&mut world, 1800), [format!("+{kind}")]);
        world.set_image(&id, "v2");
        assert_eq!(messages(&mut world, 600), [format!("-{kind}")]);
    }
}

#[test]
fn canary_fires_until_it_is_promoted() {
    for automatic in [None, Some("after=60s,timeout=120s,on-timeout=wait")] {
        let mut world = routing_world();
        let id = world.create_service_with("web", 2, image("v1"), |spec| {
            spec.routes = vec!["a.org".parse().unwrap()];
            spec.labels.insert(canary::COUNT_LABEL.into(), "1".into());
            spec.labels.extend(automatic.map(|value| (canary::AUTO_PROMOTE_LABEL.into(), value.into())));
        });
        world.settle();
        update(&mut world, &id, |spec| spec.task = Arc::new(image("v2")));
        assert_eq!(messages(&mut world, 500), NO_MESSAGES);
        assert_eq!(messages(&mut world, 400), ["+canary-waiting"]);
        world.apply(&promotion::promote(&world.snapshot(), &world.service(&id), world.now).unwrap()).unwrap();
        assert_eq!(messages(&mut world, 200), ["-canary-waiting"]);
    }
}

fn routing_world() -> World {
    let mut world = world(1);
    world.change_cluster(|cluster| cluster.spec.policy.route_nodes = Some(Vec::new()));
    let mut ingress = testing::network("ingress");
    ingress.spec.ingress = true;
    world.commit(|t| _ = t.create(ingress));
    world
}

fn routed(world: &mut World, labels: &[(&str, &str)]) -> ServiceId {
    let id = world.create_service_with("shop", 1, image("v1"), |spec| {
        spec.has_traefik_routes = true;
        spec.labels = labels.iter().map(|(key, value)| (format!("traefik.http.{key}"), (*value).to_owned())).collect();
    });
    world.settle();
    id
}

const RULE: (&str, &str) = ("routers.a.rule", "Host(`a.org`)");

// Promise: alert-coverage
#[test]
fn route_fires_only_for_lasting_errors() {
    let (mut world, mut tracker, inputs) = (routing_world(), AlertTracker::default(), AlertInputs::default());
    let (id, node) = (routed(&mut world, &[RULE]), world.node_ids().remove(0));
    // Sends `count` reports, one every `seconds`.
    let mut serve = |count: u32, seconds: u64, requests: u64, errors: u64| {
        let mut sent = Vec::new();
        for _ in 0..count {
            let routes = [("a".to_owned(), RequestCounts { requests, errors, ..RequestCounts::default() })].into();
            let services = [(id.clone(), ServiceTraffic { routes, ..ServiceTraffic::default() })].into();
            let report =
                UsageReport { traffic: TrafficSample { interval_micros: 1, services }, ..UsageReport::default() };
            inputs.load.update(|load| load.record(&world.snapshot(), &node, &report, world.now));
            sent.extend(messages_of(&mut tracker, &inputs, &mut world, seconds));
        }
        sent
    };
    assert_eq!(serve(50, 5, 100, 10), NO_MESSAGES, "a few errors");
    assert_eq!(serve(1, 600, 100, 100), NO_MESSAGES, "one burst, and then no requests");
    assert_eq!(serve(5, 5, 100, 0), NO_MESSAGES);
    // With few requests, the alert is a warning at first, and is sent again once it is critical.
    for (seconds, requests, errors, count) in [(5, 100, 100, 1), (5, 100, 50, 1), (300, 1, 1, 2)] {
        assert_eq!(serve(30, seconds, requests, errors), vec!["+route-failing"; count], "{errors} of {requests}");
        assert_eq!(serve(1, 600, 0, 0), NO_MESSAGES, "silence is no recovery");
        assert_eq!(serve(1, 200, 1, 0), ["-route-failing"]);
    }
}

// Promise: stop-start
#[test]
fn stop_resolves_the_alert_of_a_route() {
    let mut world = routing_world();
    let id = routed(&mut world, &[RULE, ("routers.a.middlewares", "missing")]);
    assert_eq!(messages(&mut world, 120), ["+route-failing"]);
    crate::stop::stop(&mut world, &[&id]);
    world.run();
    assert_eq!(messages(&mut world, 600), ["-route-failing"]);
}

#[test]
fn blocked_route_fires_without_requests() {
    let unknown_middleware = [RULE, ("routers.a.middlewares", "missing")];
    let unknown_authenticator =
        [RULE, ("routers.a.middlewares", "m"), ("middlewares.m.forwardauth.address", "http://gone/")];
    for labels in [&unknown_middleware[..], &unknown_authenticator, &[("routers.a.rule", "Host(")]] {
        let mut world = routing_world();
        let id = routed(&mut world, labels);
        assert_eq!(messages(&mut world, 120), ["+route-failing"], "{labels:?}");
        world.edit_service(&id, |service| {
            service.spec.labels = [(format!("traefik.http.{}", RULE.0), RULE.1.into())].into()
        });
        assert_eq!(messages(&mut world, 120), ["-route-failing"], "{labels:?}");
    }
}

#[test]
fn node_without_a_proxy_or_networks_fires() {
    let mut world = routing_world();
    let node = world.node_ids().remove(0);
    routed(&mut world, &[RULE]);
    world.change_node(&node, |n| n.description.as_mut().unwrap().proxy_error = Some("port 80 is in use".into()));
    assert_eq!(messages(&mut world, 120), ["+route-failing"]);
    world.change_node(&node, |n| n.description.as_mut().unwrap().no_networks = Some("no vxlan".into()));
    assert!(messages(&mut world, 120).concat().contains("+network-unavailable"));
}

#[test]
fn certificate_that_nothing_renews_fires_before_it_expires() {
    let mut world = routing_world();
    routed(&mut world, &[RULE]);
    // The data of a certificate is the day of its expiry. The test starts on day 11.
    let parse_certificate = |data: &[u8]| {
        let expires_at = Timestamp::from_unix(u32::from(data[0]) * 24 * 3600 * SECOND);
        Some(CertificateScope { hosts: vec!["a.org".parse().unwrap()], expires_at, is_staging: false })
    };
    let inputs = AlertInputs { parse_certificate, ..AlertInputs::default() };
    for (day, expected) in [(10_u8, "has expired"), (20, "expires within 9 days"), (90, "")] {
        let mut secret = Secret { id: world.id().parse().unwrap(), ..testing::secret(&format!("tls{day}")) };
        secret.spec.labels.insert(DependencySpec::CERTIFICATE.into(), "yes".into());
        world.commit(|t| _ = t.create(testing::payload(secret.payload_id(), vec![day])).create(secret));
        let found = listed(&world, &inputs);
        assert!(found.contains(expected) && found.is_empty() == expected.is_empty(), "{found}");
    }
}

#[test]
fn autoscaled_service_fires_only_if_its_maximum_is_too_low() {
    for (max, percent, fires) in [(2, 200, true), (2, 50, false), (3, 200, false)] {
        let (mut world, inputs) = (world(1), AlertInputs::default());
        let label = (AUTOSCALE_LABEL.to_owned(), format!("min=1,max={max},cpu=50"));
        let id = world.create_service_with("web", 2, image("v1"), |spec| spec.labels = [label].into());
        world.run_for(30 * SECOND);
        for task in world.running(&id) {
            let value = ResourceSample { nano_cpus: percent * 10_000_000, ..ResourceSample::default() };
            inputs.load.update(|load| load.task_mut(&task.id).usage = Some(Sampled { at: world.now, value }));
        }
        assert_eq!(listed(&world, &inputs).starts_with("autoscale-at-max"), fires, "{max} {percent}");
    }
}

#[test]
fn drained_manager_that_is_locked_or_never_joins_is_listed() {
    let mut world = world(5);
    let nodes = world.node_ids();
    world.change_cluster(|cluster| cluster.spec.autolock = true);
    world.change_node(&nodes[4], |node| {
        (node.spec.role, node.spec.availability) = (Role::Manager, Availability::Drain);
        node.manager = Some(ManagerStatus { raft_id: 5, addr: "192.0.2.5:2377".into() });
    });
    for (voters, reachable, expected) in [(5, 5, ""), (5, 4, "swarm unlock"), (4, 4, "has not joined")] {
        let [voters, reachable] = [voters, reachable].map(|count| nodes.iter().take(count).cloned().collect());
        let found = listed(
            &world,
            &AlertInputs { managers: RaftGroup { voters, reachable, ..Default::default() }, ..AlertInputs::default() },
        );
        assert!(found.contains(expected) && found.starts_with("manager-unreachable") != expected.is_empty(), "{found}");
    }
}

#[test]
fn stuck_rotation_and_overdue_renewal_fire() {
    let mut world = world(1);
    let (node, now) = (world.node_ids().remove(0), world.now);
    let tls = NodeTls { valid: Some((now, now.plus(1000 * SECOND))), ..NodeTls::default() };
    world.change_node(&node, |node| node.description.as_mut().unwrap().tls = Some(tls));
    world.change_cluster(|cluster| {
        let new = RootCa { cert_pem: "new".into(), ..cluster.root_ca.clone() };
        cluster.security.root_rotation = Some(RootRotation { new, cross_signed_pem: String::new(), started_at: now });
    });
    assert_eq!(messages(&mut world, 950), ["+rotation-stuck", "+node-certificate-expiring"]);
    assert_stored(&world, "bring the nodes back, or remove them");
    world.change_cluster(|cluster| {
        cluster.security.attestation = Some(AttestationKey { key: [0; 32], required: false })
    });
    assert!(listed(&world, &AlertInputs::default()).contains("the setup of the external CA has not finished"));
}

#[test]
fn failed_move_off_a_drained_node_and_endless_hold_are_listed() {
    let (mut world, _, a) = crate::volumes::database();
    let operation = VolumeOperation {
        id: world.id().parse().unwrap(),
        meta: Meta::default(),
        kind: OperationKind::Move,
        trigger: OperationTrigger::Drain,
        volumes: [("rows".parse().unwrap(), OperationVolume::default())].into(),
        source: Some(a.clone()),
        target: Some(crate::volumes::node(&world, "b")),
        phase: OperationPhase::Finished,
        phase_since: world.now,
        live_passes: 0,
        failures: 0,
        last_failure: None,
        stopped_at: None,
        released_at: None,
        outcome: Some(OperationOutcome::Failed("no space".into())),
        details: Default::default(),
    };
    let backup = VolumeOperation {
        id: world.id().parse().unwrap(),
        kind: OperationKind::Backup(BackupMethod::Stop),
        trigger: OperationTrigger::Schedule,
        target: None,
        phase: OperationPhase::Finalizing,
        stopped_at: Some(world.now),
        outcome: None,
        ..operation.clone()
    };
    let create = |world: &mut World, operation: VolumeOperation| {
        let mut change = store::Transaction::new(world.now);
        change.create(operation);
        world.apply_unchecked(&change);
    };
    // A move whose tasks did not run on the target has succeeded as a copy, but the volume went back.
    let went_back = VolumeOperation {
        id: world.id().parse().unwrap(),
        outcome: Some(OperationOutcome::Succeeded),
        details: model::OperationDetails { start_failure: Some("no start".into()), ..Default::default() },
        ..operation.clone()
    };
    create(&mut world, operation);
    assert_eq!(listed(&world, &AlertInputs::default()), "");
    world.set_availability(&a, Availability::Drain);
    let expected = "volume-stuck: volume rows is still on node a, because its automatic move failed: no space";
    assert_eq!(listed(&world, &AlertInputs::default()), expected);
    world.now = world.now.plus(SECOND);
    create(&mut world, went_back);
    assert_eq!(listed(&world, &AlertInputs::default()), expected.replace("no space", "no start"));
    world.set_availability(&a, Availability::Active);
    create(&mut world, backup);
    let found = problems(&world.snapshot(), &AlertInputs::default(), SECOND, world.now);
    assert_eq!(found.iter().map(|c| (&*c.key.kind, c.wait)).collect::<Vec<_>>(), [("volume-stuck", 3600 * SECOND)]);
}

#[test]
fn failing_webhook_is_listed_but_not_sent() {
    let mut world = world(1);
    set(&mut world, "secret", "missing");
    assert_eq!(problems(&world.snapshot(), &AlertInputs::default(), SECOND, world.now)[0].key.kind, "webhook-failing");
    assert_eq!(messages(&mut world, 120), NO_MESSAGES);
}

// Promise: alert-coverage
#[test]
fn task_that_waits_for_a_missing_volume_gets_no_time_to_start() {
    let mut world = world(1);
    let id = world.create_service("db", 1, image("v1"));
    world.control();
    let mut task = Task::clone(world.snapshot().tasks_of_service(&id).next().unwrap());
    task.required_volumes.push("rows".parse().unwrap());
    world.commit(|t| _ = t.update(task.clone()));
    world.set_status_with(&task.id, TaskState::Preparing, |status| status.err = "waiting for volume rows".into());
    let snapshot = world.snapshot();
    let all = problems(&snapshot, &AlertInputs::default(), 60 * SECOND, world.now);
    let degraded = all.iter().find(|c| c.key.kind == "service-degraded").unwrap();
    let message = degraded.message(&snapshot, world.now);
    assert!(
        degraded.wait == 60 * SECOND && message.contains("volume rows") && !message.contains("pulling"),
        "{message}"
    );
}
