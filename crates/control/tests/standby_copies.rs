//! Tests which standbys of a stack's data exist, and when a failover may use them. The simulation runs their rounds.

use crate::volume_operations::MINUTE;
use crate::volume_operations_swarm::{Swarm, name, node};
use diagnostics::protection::node_loss;
use features::standby::{Work, lease, plan, record_failure, record_round};
use features::volume_operations::advance::{Step, next_step};
use features::volume_operations::{automatic_failover, start_failover};
use model::{
    Capture, CapturedVolume, NodeState, OnNodeLoss, Round, RoundFault, STACK_LABEL, StagingVolume, Standby, testing,
};
use model::{Lease, LeaseIntent, LeaseRequest, LeaseResponse, LeaseState, ManagerStatus};
use std::time::Duration;
use store::Transaction;
use tokio::time::sleep;

async fn shop(policy: &str) -> Swarm {
    let swarm = Swarm::start().await;
    assert_eq!(
        swarm.create("shop_db", &["rows"], &[(STACK_LABEL, "shop"), (OnNodeLoss::LABEL, policy)]).await,
        node("a")
    );
    swarm
}

fn work(swarm: &Swarm) -> Work {
    let snapshot = swarm.snapshot();
    plan(&snapshot, &|| testing::id(100 + snapshot.index()), swarm.now())
}

fn current(swarm: &Swarm, standby: &Standby) -> Standby {
    Standby::clone(swarm.snapshot().standby(&standby.id).unwrap())
}

/// Creates the one standby that the plan asks for.
async fn create(swarm: &Swarm) -> Standby {
    let [new] = <[Standby; 1]>::try_from(work(swarm).new).unwrap();
    swarm.commit(Transaction::new(swarm.now()).create(new.clone()).clone()).await;
    current(swarm, &new)
}

async fn complete_round(swarm: &Swarm, standby: &Standby) {
    let (standby, now) = (current(swarm, standby), swarm.now());
    let side = standby.spare_side();
    let staged = standby
        .names(side)
        .into_iter()
        .map(|(volume, name)| (volume, StagingVolume { name, directory_id: "1".into() }));
    let round =
        Round { side, time: now, mark: now, is_in_doubt: false, staged: staged.collect(), capture: Capture::default() };
    swarm.commit(record_round(&standby, round, now)).await;
}

fn report(swarm: &Swarm) -> String {
    let losses = node_loss::of_stack(&swarm.snapshot(), "shop", swarm.now());
    losses.into_iter().map(|loss| format!("{}; {}", loss.cost, loss.remedy.unwrap_or_default())).collect()
}

fn refusal(swarm: &Swarm) -> Option<String> {
    swarm.plan(|state, id, now| start_failover(state, "shop", id, now)).err().map(|error| error.to_string())
}

#[tokio::test(start_paused = true)]
async fn stack_without_the_label_is_told_its_cost() {
    let swarm = shop("wait").await;
    assert!(work(&swarm).new.is_empty());
    assert!(report(&swarm).starts_with("down until you act; its data lost"), "{}", report(&swarm));
    assert!(report(&swarm).ends_with("swarmlite.volume.on-node-loss=failover"), "{}", report(&swarm));
    swarm.set_state("a", NodeState::Down).await;
    assert!(refusal(&swarm).unwrap().contains("no service has the label"));
}

#[tokio::test(start_paused = true)]
async fn failover_needs_a_round_and_a_lost_node() {
    let swarm = shop("failover").await;
    let standby = create(&swarm).await;
    assert!(report(&swarm).ends_with("the first round is in progress"), "{}", report(&swarm));
    swarm.set_state("a", NodeState::Down).await;
    assert!(refusal(&swarm).unwrap().contains("no node that is up has a complete standby"));
    swarm.set_state("a", NodeState::Ready).await;
    complete_round(&swarm, &standby).await;
    assert!(refusal(&swarm).unwrap().contains("its data is on node a, which is not down"));
    for (cause, is_allowed) in [(RoundFault::Data, true), (RoundFault::Other, false)] {
        swarm.commit(record_failure(&current(&swarm, &standby), "failed", cause, swarm.now())).await;
        assert_eq!(refusal(&swarm).is_none(), is_allowed);
    }
    swarm.set_state("a", NodeState::Down).await;
    assert_eq!(refusal(&swarm), None);
    let mut outdated = current(&swarm, &standby);
    outdated.round.as_mut().unwrap().is_in_doubt = true;
    swarm.update(outdated).await;
    assert!(refusal(&swarm).is_some() && work(&swarm).obsolete.is_empty());
}

#[tokio::test(start_paused = true)]
async fn old_standby_stays_until_its_successor_is_complete() {
    let swarm = shop("failover").await;
    let old = create(&swarm).await;
    complete_round(&swarm, &old).await;
    swarm.commit(record_failure(&current(&swarm, &old), "no space", RoundFault::Node, swarm.now())).await;
    let new = create(&swarm).await;
    assert_ne!(new.node, old.node);
    assert_eq!((work(&swarm).active, work(&swarm).obsolete), ([new.id.clone()].into(), [].into()));
    complete_round(&swarm, &new).await;
    assert_eq!(work(&swarm).obsolete, [old.id].into());
}

#[tokio::test(start_paused = true)]
async fn nodes_that_have_failed_are_tried_again_later() {
    let swarm = shop("failover").await;
    for _ in ["b", "c"] {
        swarm.commit(record_failure(&create(&swarm).await, "no space", RoundFault::Node, swarm.now())).await;
    }
    assert!(work(&swarm).new.is_empty() && work(&swarm).active.is_empty() && work(&swarm).obsolete.is_empty());
    assert!(report(&swarm).ends_with("it has no standby: no space"), "{}", report(&swarm));
    sleep(11 * MINUTE).await;
    assert_eq!(work(&swarm).active.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn standby_outlasts_its_label_only_while_it_may_be_the_last_copy() {
    let swarm = shop("failover").await;
    let standby = create(&swarm).await;
    complete_round(&swarm, &standby).await;
    swarm.set_state("a", NodeState::Down).await;
    let mut service = swarm.service("shop_db");
    service.spec.labels.remove(OnNodeLoss::LABEL);
    swarm.update(service).await;
    assert!(work(&swarm).obsolete.is_empty());
    swarm.set_state("a", NodeState::Ready).await;
    assert_eq!(work(&swarm).obsolete, [standby.id].into());
}

#[tokio::test(start_paused = true)]
async fn standby_follows_a_host_that_has_joined_again() {
    let swarm = shop("failover").await;
    let standby = create(&swarm).await;
    complete_round(&swarm, &standby).await;
    swarm.update(Standby { source: testing::id(99), ..current(&swarm, &standby) }).await;
    let successor = create(&swarm).await;
    assert!(work(&swarm).obsolete.is_empty());
    swarm.commit(record_failure(&successor, "the volume is missing", RoundFault::Data, swarm.now())).await;
    assert_eq!(refusal(&swarm), None);
}

#[test]
fn only_an_empty_new_directory_counts_as_vanished_data() {
    let capture = |directory_id: &str, is_empty| Capture {
        volumes: [(name("rows"), CapturedVolume { directory_id: directory_id.into(), is_empty, digest: None })].into(),
        ..Capture::default()
    };
    let has_vanished = |(id, is_empty)| capture(id, is_empty).vanished_since(&capture("1", false)).is_some();
    assert_eq!([("2", true), ("1", true), ("2", false)].map(has_vanished), [true, false, false]);
}

async fn ask(swarm: &Swarm, intent: LeaseIntent, enforced: Option<u64>) -> LeaseResponse {
    let request = LeaseRequest { intent, enforced, volumes: [name("rows")].into() };
    let (response, transaction) = lease::answer(&swarm.snapshot(), &node("a"), &request, &|_| None, swarm.now());
    if let Some(transaction) = transaction {
        swarm.commit(transaction).await;
    }
    response
}

async fn renew(swarm: &Swarm, enforced: Option<u64>) -> Option<Lease> {
    ask(swarm, LeaseIntent::Renew, enforced).await.lease
}

/// Returns three managers, of which `a` has the data, a standby and its lease.
async fn leased_shop() -> (Swarm, Standby, u64) {
    let swarm = shop("failover").await;
    let standby = create(&swarm).await;
    complete_round(&swarm, &standby).await;
    assert!(renew(&swarm, None).await.is_none() && report(&swarm).contains("fewer than three managers"));
    for (raft_id, host) in (1..).zip(["a", "b", "c"]) {
        let manager = Some(ManagerStatus { raft_id, addr: format!("{host}:2377") });
        swarm.update(model::Node { manager, ..model::Node::clone(swarm.snapshot().node(&node(host)).unwrap()) }).await;
    }
    let offer = renew(&swarm, None).await.unwrap();
    assert!(offer.state == LeaseState::Offered && report(&swarm).contains("holds no lease"));
    assert_eq!(renew(&swarm, Some(offer.epoch)).await.unwrap().state, LeaseState::Held);
    assert!(report(&swarm).contains("by itself"), "{}", report(&swarm));
    (swarm, standby, offer.epoch)
}

/// Loses node `a`, and returns whether the failover starts once its lease has expired.
async fn fails_over(swarm: &Swarm) -> bool {
    let starts = || automatic_failover(&swarm.snapshot(), &testing::id(7), swarm.now(), Default::default()).is_some();
    swarm.set_state("a", NodeState::Down).await;
    assert!(!ask(swarm, LeaseIntent::Renew, None).await.is_granted && !starts());
    let expiry = lease::expiring(&swarm.snapshot()).next().map(|node| lease::expire(node, swarm.now()));
    if let Some(expiry) = expiry {
        swarm.commit(expiry).await;
    }
    starts()
}

#[tokio::test(start_paused = true)]
async fn delayed_request_cannot_revive_a_released_lease() {
    let (swarm, _, epoch) = leased_shop().await;
    assert_eq!(ask(&swarm, LeaseIntent::Release, Some(epoch)).await.lease, None);
    for _ in 0..2 {
        assert_eq!(renew(&swarm, Some(epoch)).await.unwrap().state, LeaseState::Offered);
    }
    assert!(!fails_over(&swarm).await && refusal(&swarm).is_none());
}

#[tokio::test(start_paused = true)]
async fn lease_ends_with_the_last_spare_manager() {
    let (swarm, standby, epoch) = leased_shop().await;
    let request = LeaseRequest { intent: LeaseIntent::Renew, enforced: Some(epoch), volumes: [].into() };
    for (lagging, seconds, keeps_lease) in [(1, 0, true), (1, 9, true), (2, 9, true), (1, 10, false), (2, 10, false)] {
        let lag = |raft_id| (raft_id == lagging).then_some(Duration::from_secs(seconds));
        let (response, _) = lease::answer(&swarm.snapshot(), &node("a"), &request, &lag, swarm.now());
        assert_eq!(response.lease.is_some(), keeps_lease, "manager {lagging} lags for {seconds} s");
    }
    swarm.set_state(if standby.node == node("b") { "c" } else { "b" }, NodeState::Disconnected).await;
    assert!(lease::is_any_at_risk(&swarm.snapshot()));
    assert!(renew(&swarm, Some(epoch)).await.is_none() && report(&swarm).contains("no manager to spare"));
}

#[tokio::test(start_paused = true)]
async fn restore_waits_for_a_lease_on_any_of_its_volumes() {
    let (swarm, ..) = leased_shop().await;
    swarm.set_state("a", NodeState::Down).await;
    let mut restore = start_failover(&swarm.snapshot(), "shop", testing::id(7), swarm.now()).unwrap().operation;
    restore.phase = model::OperationPhase::Stopping;
    restore.volumes.insert(name("uploads"), Default::default());
    let mut draft = store::Draft::new(swarm.snapshot());
    for task in swarm.snapshot().tasks_of_service(&swarm.service("shop_db").id) {
        let task = model::Task { desired: model::TaskState::Shutdown, ..model::Task::clone(task) };
        draft.apply(Transaction::new(swarm.now()).update(task).clone()).unwrap();
    }
    assert!(matches!(next_step(&draft.snapshot(), &restore, swarm.now()), Step::Wait(_)));
    draft.apply(lease::expire(draft.snapshot().node(&node("a")).unwrap(), swarm.now())).unwrap();
    assert!(matches!(next_step(&draft.snapshot(), &restore, swarm.now()), Step::Commit(_)));
}

// Promise: standby-waits
#[tokio::test(start_paused = true)]
async fn only_a_recent_standby_starts_by_itself() {
    assert!(fails_over(&leased_shop().await.0).await);

    let (swarm, ..) = leased_shop().await;
    sleep(6 * MINUTE).await;
    assert!(!fails_over(&swarm).await && report(&swarm).contains("more than 5 minutes behind"));

    let (swarm, standby, _) = leased_shop().await;
    swarm.update(Standby { is_closed: true, ..current(&swarm, &standby) }).await;
    assert!(!fails_over(&swarm).await && report(&swarm).contains("a restore began"));

    let (swarm, standby, _) = leased_shop().await;
    let mut job = swarm.service("shop_db");
    (job.id, job.spec.name, job.spec.mode) = (testing::id(8), "shop_migrate".parse().unwrap(), model::Mode::GlobalJob);
    std::sync::Arc::make_mut(&mut job.spec.task).container_mut().unwrap().mounts.clear();
    sleep(MINUTE).await;
    swarm.commit(Transaction::new(swarm.now()).create(job.clone()).clone()).await;
    sleep(MINUTE).await;
    let mut task = model::Task::clone(swarm.snapshot().tasks_of_service(&swarm.service("shop_db").id).next().unwrap());
    (task.id, task.service_id, task.spec) = (testing::id(9), job.id, job.spec.task);
    (task.status.state, task.status.at) = (model::TaskState::Complete, swarm.now());
    swarm.commit(Transaction::new(swarm.now()).create(task).clone()).await;
    assert!(report(&swarm).contains("a migration"), "{}", report(&swarm));
    complete_round(&swarm, &standby).await;
    assert!(fails_over(&swarm).await);
}

#[tokio::test(start_paused = true)]
async fn drain_uses_only_the_target_that_it_names() {
    let swarm = shop("wait").await;
    for (target, expected) in [(node("b"), Some(node("b"))), (node("c"), Some(node("c"))), (testing::id(99), None)] {
        let (draft, mut drained) =
            (&mut store::Draft::new(swarm.snapshot()), model::Node::clone(swarm.snapshot().node(&node("a")).unwrap()));
        drained.spec.availability = model::Availability::Drain;
        drained.spec.labels.insert("swarmlite.drain-to".into(), target.to_string());
        draft.apply(Transaction::new(swarm.now()).update(drained).clone()).unwrap();
        let plan =
            swarmlite_control::volume_moves::drain_plan(&draft.snapshot(), &node("a"), &name("rows"), swarm.now());
        assert_eq!(plan.ok().map(|plan| plan.target), expected);
    }
}
