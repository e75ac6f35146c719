//! Tests of the alert rules and their timing, against the real control loops.
//!
//! The image name selects a simulated task's behavior. For example, `crash/20s` fails after 20 seconds.

use crate::common::*;
use diagnostics::alerts::*;
use model::*;
use std::time::Duration;
use swarmlite_control::RaftGroup;

pub(crate) const NO_MESSAGES: [&str; 0] = [];

pub(crate) fn world(nodes: usize) -> World {
    let mut world = World::with_nodes(nodes);
    set(&mut world, "secret", "hook");
    world
}

pub(crate) fn set(world: &mut World, setting: &str, value: &str) {
    world.change_cluster(|c| _ = c.spec.labels.insert(format!("swarmlite.alert.{setting}"), value.into()));
}

pub(crate) fn stored(world: &World) -> AlertState {
    world.snapshot().cluster().unwrap().alerts.clone()
}

/// Runs a fresh alert tracker for `seconds`, as a newly elected leader would. Returns the webhook messages, with
/// `+KIND` for a new alert and `-KIND` for a resolved one.
pub(crate) fn messages(world: &mut World, seconds: u64) -> Vec<String> {
    messages_of(&mut AlertTracker::default(), &AlertInputs::default(), world, seconds)
}

/// Like [`messages`], but continues with the same leader.
pub(crate) fn messages_of(
    tracker: &mut AlertTracker,
    inputs: &AlertInputs,
    world: &mut World,
    seconds: u64,
) -> Vec<String> {
    let mut messages = Vec::new();
    for _ in 0..seconds / 5 {
        world.run_for(Duration::from_secs(5));
        let snapshot = world.snapshot();
        let Some(state) = tracker.step(&snapshot, inputs, world.now) else { continue };
        let name = |a: &Alert| format!("{}{}", if a.resolved_at.is_some() { '-' } else { '+' }, a.key.kind);
        messages.push(state.alerts.iter().filter(|a| !a.is_delivered).map(name).collect::<Vec<_>>().join(" "));
        let webhook =
            AlertSettings::of(&snapshot).webhook(&snapshot).expect("alerts are stored only if a webhook is set");
        let state = after_delivery(&state, &webhook, Ok(()), world.now);
        world.change_cluster(|cluster| cluster.alerts = state);
    }
    messages
}

#[test]
fn node_that_went_down_by_a_fast_clock_raises_its_alert() {
    let mut world = world(1);
    let node = world.node_ids().remove(0);
    world.node_down(&node);
    let future = world.now.plus(Duration::from_hours(48));
    world.change_node(&node, |node| node.status.since = future);
    assert_eq!(messages(&mut world, 120), ["+node-down"]);
}

// Promise: alert-grouping
#[test]
fn outage_and_recovery_each_send_one_message() {
    let mut world = world(1);
    let node = world.node_ids().remove(0);
    world.create_service("web", 2, image("v1"));
    world.settle();
    let version = world.snapshot().cluster().unwrap().meta.version;
    world.node_down(&node);
    assert_eq!(messages(&mut world, 120), ["+capacity-missing +node-down +service-degraded"]);
    for _ in 0..3 {
        world.node_up(&node);
        assert_eq!(messages(&mut world, 30), NO_MESSAGES);
        world.node_down(&node);
        assert_eq!(messages(&mut world, 90), NO_MESSAGES);
    }
    world.node_up(&node);
    assert_eq!(messages(&mut world, 120), ["-capacity-missing -node-down -service-degraded"]);
    assert!(stored(&world).alerts.is_empty() && world.snapshot().cluster().unwrap().meta.is_current_at(version));
}

// Promise: alert-quiet
#[test]
fn normal_operation_writes_and_sends_nothing() {
    let mut world = world(3);
    let nodes = world.node_ids();
    let web = world.create_service("web", 4, image("stubborn/80s"));
    world.create_service("large", 1, image("slow/200s"));
    world.create_service("asleep", 0, image("v1"));
    world.create_service_with("agent", 0, image("v1"), |spec| spec.mode = Mode::Global);
    let never = RestartPolicy { condition: Some(RestartCondition::None), ..RestartPolicy::default() };
    world.create_service("migration", 1, with_policy(image("done"), never));
    assert_eq!(messages(&mut world, 300), NO_MESSAGES);
    world.set_image(&web, "v2");
    assert_eq!(messages(&mut world, 700), NO_MESSAGES);
    world.set_availability(&nodes[0], Availability::Drain);
    world.run();
    world.node_down(&nodes[0]);
    world.node_down(&nodes[1]);
    assert_eq!(messages(&mut world, 30), NO_MESSAGES);
    world.node_up(&nodes[1]);
    assert_eq!(messages(&mut world, 300), NO_MESSAGES);
}

#[test]
fn crash_loop_fires_once_until_it_is_fixed() {
    let mut world = world(1);
    let id = world.create_service("web", 1, image("crash/20s"));
    assert_eq!(messages(&mut world, 900), ["+service-degraded"]);
    let alert = stored(&world).alerts.remove(0);
    assert!(alert.is_critical && alert.message.contains("crash-looping and has 0/1 replicas; web.1: "), "{alert:?}");
    world.set_image(&id, "v2");
    assert_eq!(messages(&mut world, 900), ["-service-degraded"]);
}

#[test]
fn slow_crash_loop_fires_once_until_it_is_fixed() {
    for name in ["crash/120s", "crash/720s"] {
        let mut world = world(1);
        let id = world.create_service("web", 1, image(name));
        assert_eq!(messages(&mut world, 300), NO_MESSAGES);
        assert_eq!(messages(&mut world, 3600), ["+service-degraded"], "{name}");
        assert!(stored(&world).alerts[0].message.contains("crashed 3 times in 30 minutes"));
        let auth = Some(model::RegistryAuth("new".into()));
        world.edit_service(&id, |service| std::sync::Arc::make_mut(&mut service.spec.task).set_registry_auth(auth));
        assert_eq!(messages(&mut world, 120), NO_MESSAGES, "new credentials do not fix the crashes");
        world.set_image(&id, "v2");
        assert_eq!(messages(&mut world, 120), ["-service-degraded"]);
    }
}

#[test]
fn exit_loop_fires_unless_it_is_periodic_work() {
    for (name, delay, fires) in [("done", 5, true), ("done/8s", 1, true), ("done", 30, false), ("done/30s", 5, false)] {
        let mut world = world(1);
        let policy = RestartPolicy { delay: Some(delay * SECOND), ..RestartPolicy::default() };
        let id = world.create_service("web", 1, with_policy(image(name), policy));
        assert_eq!(messages(&mut world, 300).concat(), if fires { "+service-degraded" } else { "" }, "{name}");
        world.set_image(&id, "v2");
        assert_eq!(messages(&mut world, 120).concat(), if fires { "-service-degraded" } else { "" }, "{name}");
    }
}

#[test]
fn server_that_exits_successfully_fires() {
    for condition in [RestartCondition::OnFailure, RestartCondition::None] {
        let mut world = world(1);
        let task = with_policy(image("done/20s"), RestartPolicy { condition: Some(condition), ..Default::default() });
        world.create_service_with("web", 1, task, |spec| spec.endpoint = Some(host_port(8080)));
        assert_eq!(messages(&mut world, 120), ["+service-degraded"]);
    }
}

#[test]
fn each_automatic_rollback_is_reported() {
    let mut world = world(1);
    let update = UpdateConfig { failure_action: FailureAction::Rollback, ..UpdateConfig::default() };
    let id = world.create_service_with("web", 1, image("v1"), |spec| spec.update = Some(update));
    world.settle();
    for _ in 0..2 {
        world.set_image(&id, "crash");
        assert_eq!(messages(&mut world, 120), ["+update-failed"]);
        assert!(stored(&world).alerts[0].message.contains("update rolled back due to failure"));
    }
    world.set_image(&id, "v2");
    assert_eq!(messages(&mut world, 120), ["-update-failed"]);
}

#[test]
fn missing_capacity_is_listed_without_a_webhook() {
    let mut world = world(1);
    set(&mut world, "secret", "");
    let large = with_reservation(image("v1"), 1_500_000_000, 1 << 30);
    world.create_service("web", 4, large.clone());
    let nowhere = Placement { constraints: vec!["node.labels.typo==1".parse().unwrap()], ..Placement::default() };
    world.create_service("typo", 1, TaskSpec { placement: Some(nowhere), ..large });
    assert_eq!(messages(&mut world, 120), NO_MESSAGES);
    let (alerts, _) = diagnostics::alerts::list(&world.snapshot(), &AlertInputs::default(), world.now);
    let alert = alerts.iter().find(|alert| alert.key.kind == "capacity-missing").unwrap();
    assert_eq!(alert.message, "no node has capacity for 2 tasks (3 CPUs and 2 GiB of memory in total)");
    assert_eq!(alert.phase, AlertPhase::Firing);
}

#[test]
fn stored_alerts_are_bounded() {
    let mut world = world(ALERTS_PER_KIND_MAX + 5);
    world.node_ids().iter().for_each(|node| world.node_down(node));
    assert_eq!(messages(&mut world, 200).len(), 1);
    assert_eq!(stored(&world).alerts.len(), ALERTS_PER_KIND_MAX + 1);
    assert!(stored(&world).alerts[0].message.starts_with("too many node-down alerts to list: 5 more omitted; "));
}

// Promise: alert-flood
#[test]
fn new_outage_is_sent_during_a_flood() {
    let (mut world, mut tracker) = (world(1), AlertTracker::default());
    let mut run = |world: &mut World, seconds| messages_of(&mut tracker, &AlertInputs::default(), world, seconds);
    let nowhere = Placement { constraints: vec!["node.labels.typo==1".parse().unwrap()], ..Placement::default() };
    let broken = TaskSpec { placement: Some(nowhere), ..image("v1") };
    let mut create = |n| world.create_service(&format!("preview{n}"), 1, broken.clone());
    let previews: Vec<ServiceId> = (0..ALERTS_PER_KIND_MAX + 2).map(&mut create).collect();
    let shop = world.create_service("shop", 2, image("v1"));
    assert_eq!(run(&mut world, 200).len(), 1);

    // The same service fails twice. Each failure is one message, however long it lasts.
    for _ in 0..2 {
        world.set_status(&world.running(&shop)[0].id, TaskState::Failed);
        let node = world.node_ids().remove(0);
        world.set_availability(&node, Availability::Pause);
        assert_eq!(run(&mut world, 300).iter().filter(|m| m.contains("+service-degraded")).count(), 1);
        let summary = stored(&world).alerts.into_iter().find(|alert| alert.key.subject == "(others)").unwrap();
        assert!(summary.message.contains("3 more omitted; most recent: shop, "), "{summary:?}");
        assert!(summary.message.contains("service shop has 1/2 replicas"), "{summary:?}");
        world.set_availability(&node, Availability::Active);
        assert!(!run(&mut world, 200).concat().contains("service-degraded"));
        assert_eq!(stored(&world).alerts.len(), ALERTS_PER_KIND_MAX + 1);
    }
    // A service that has failed repeatedly counts as recovered only after a while.
    assert_eq!(run(&mut world, 1800), [""; 0]);
    assert_eq!(messages(&mut world, 200), ["+service-degraded"], "a new leader repeats only the summary");
    previews.iter().for_each(|id| world.remove_service(id));
    assert_eq!(run(&mut world, 200).len(), 1);
    assert_eq!(stored(&world).alerts, []);
}

#[test]
fn omitted_alert_is_stored_once_there_is_room() {
    let (mut world, mut tracker) = (world(ALERTS_PER_KIND_MAX + 1), AlertTracker::default());
    let mut run = |world: &mut World| messages_of(&mut tracker, &AlertInputs::default(), world, 300);
    let nodes = world.node_ids();
    nodes.iter().for_each(|node| world.node_down(node));
    assert_eq!(run(&mut world).len(), 1);
    world.node_up(&nodes[0]);
    assert_eq!(run(&mut world), ["-node-down", "+node-down", "-node-down"]);
    assert!(stored(&world).alerts.iter().all(|alert| alert.key.subject != "(others)"));
}

#[test]
fn disks_and_certificates_fire_unless_muted() {
    let mut world = world(1);
    let node = world.node_ids().remove(0);
    world.change_node(&node, |n| n.description.as_mut().unwrap().is_disk_full = true);
    for (host, failures) in [("once.org", 1), ("often.org", 3), ("muted.org", 3)] {
        let order = CertificateOrder { failures, error: "refused\n".repeat(100), ..CertificateOrder::default() };
        world.change_cluster(|cluster| _ = cluster.acme.orders.insert(host.into(), order));
    }
    set(&mut world, "mute", "certificate-failing:muted.org");
    assert_eq!(messages(&mut world, 120), ["+certificate-failing +disk-full"]);
    let message = stored(&world).alerts.remove(0).message;
    assert!(message.contains("often.org") && message.len() < 410 && !message.contains('\n'), "{message}");
}

#[test]
fn failed_state_backup_fires() {
    let mut world = world(1);
    world.change_cluster(|cluster| {
        let labels = [("swarmlite.policy.backup-repository", "/backups"), ("swarmlite.policy.backup-secret", "key")];
        cluster.spec.labels.extend(labels.map(|(label, value)| (label.to_owned(), value.to_owned())));
        cluster.state_backup.last_failure = Some((Timestamp(1), "no space".into()));
    });
    assert_eq!(messages(&mut world, 120), ["+backup-failing"]);
}

#[test]
fn quorum_is_at_risk_only_after_a_failure() {
    let world = World::with_nodes(5);
    let first = |count: usize| world.node_ids().into_iter().take(count).collect();
    for (voters, reachable, kind) in [(1, 1, ""), (5, 4, ""), (3, 2, "quorum-at-risk"), (3, 1, "quorum-lost")] {
        let group = RaftGroup { voters: first(voters), reachable: first(reachable), ..Default::default() };
        let found = conditions(&world.snapshot(), &group, Duration::ZERO, world.now);
        assert_eq!(found.into_iter().map(|condition| condition.key.kind).collect::<String>(), kind);
    }
}

#[test]
fn quorum_stays_at_risk_until_the_removed_manager_is_replaced() {
    for last in [3, 1] {
        let (mut world, mut tracker) = (world(3), AlertTracker::default());
        let mut run = |voters: usize, reachable: usize| {
            let first = |count: usize| world.node_ids().into_iter().take(count).collect();
            let managers = RaftGroup { voters: first(voters), reachable: first(reachable), ..Default::default() };
            let sent = messages_of(&mut tracker, &AlertInputs { managers, ..Default::default() }, &mut world, 120);
            sent.iter().flat_map(|text| text.split(' ')).filter(|name| name.contains("quorum")).collect::<String>()
        };
        let sent = [run(2, 2), run(3, 2), run(2, 2), run(last, last)];
        assert_eq!(sent, ["", "+quorum-at-risk", "", "-quorum-at-risk"]);
    }
}

#[test]
fn errors_of_settings_never_quote_the_url() {
    for label in LABELS {
        let error = AlertSettings::from_labels(&[(label.into(), "https://a/TOKEN".into())].into()).unwrap_err();
        assert!(error.contains(label) && !error.contains("TOKEN"), "{error}");
        assert!(AlertSettings::from_labels(&[(label.into(), "9".repeat(1000))].into()).unwrap_err().len() < 700);
    }
    for data in ["", "a/TOKEN", "https:///TOKEN", "https://a/TOKEN\nb"] {
        assert!(!parse_url("hook", data.as_bytes()).unwrap_err().contains("TOKEN"));
    }
    assert_eq!(parse_url("hook", b"https://a/b\r\n").unwrap(), "https://a/b");
}

#[test]
fn full_disk_is_critical_and_only_critical_alerts_are_repeated() {
    let mut world = world(1);
    let node = world.node_ids().remove(0);
    world.change_node(&node, |node| node.description.as_mut().unwrap().is_disk_full = true);
    assert_eq!(messages(&mut world, 120), ["+disk-full"]);
    world.change_node(&node, |node| node.description.as_mut().unwrap().is_disk_exhausted = true);
    assert_eq!(messages(&mut world, 120), ["+disk-exhausted"]);
    world.run_for(Duration::from_hours(3));
    assert_eq!(messages(&mut world, 120), NO_MESSAGES);
    world.run_for(Duration::from_hours(1));
    assert_eq!(messages(&mut world, 120), ["+disk-exhausted"]);
}
