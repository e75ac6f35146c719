//! Tests stack copies with the leader's real drivers: their requests, the filling of their volumes, and their removal.

use crate::common::World;
use crate::volume_operations_swarm::{Swarm, name, node};
use features::stack_copies::{self, CopyError, CopyRequest, Deadlines, Inputs, Step};
use features::volume_operations::start_backup;
use model::*;
use std::sync::Arc;
use std::time::Duration;
use store::Transaction;
use swarmlite_control::InjectedBugs;
use swarmlite_control::certificate_use::CertificateScope;
use swarmlite_control::change::service;
use tokio::time::sleep;

const TTL: Duration = Duration::from_secs(300);

/// Returns a service of the stack that its name begins with. It mounts the volumes of that stack with these suffixes.
fn spec(service: &str, replicas: u64, volumes: &[&str]) -> ServiceSpec {
    let stack = service.split('_').next().unwrap();
    let mount = |(at, suffix): (usize, &&str)| Mount {
        source: format!("{stack}_{suffix}"),
        target: format!("/volume{at}"),
        volume_labels: [(StackCopy::VOLUME_LABEL.to_owned(), stack.to_owned())].into(),
        ..Mount::default()
    };
    let mounts = volumes.iter().enumerate().map(mount).collect();
    let runtime = ContainerSpec { image: "db".into(), mounts, ..ContainerSpec::default() }.into();
    ServiceSpec {
        labels: [(STACK_LABEL.to_owned(), stack.to_owned())].into(),
        task: Arc::new(TaskSpec { runtime, ..TaskSpec::default() }),
        mode: Mode::Replicated { replicas },
        ..testing::service(service).spec
    }
}

async fn create(swarm: &Swarm, spec: ServiceSpec) {
    let id = testing::service(spec.name.as_str()).id;
    swarm.commit(service::create(&swarm.snapshot(), id, spec, swarm.now()).unwrap()).await;
}

/// Returns the request for a copy that may reach the outside, because these swarms have no ingress network to confine it.
fn request(source: &str) -> CopyRequest {
    CopyRequest { source: source.into(), ttl: Some(TTL), allows_outside: true, ..CopyRequest::default() }
}

async fn prepare(swarm: &Swarm, request: &CopyRequest) {
    swarm.commit(stack_copies::prepare(&swarm.snapshot(), "pr", request, None, swarm.now()).unwrap()).await;
}

async fn start(swarm: &Swarm, is_fresh: bool) -> Result<(), CopyError> {
    let transaction = stack_copies::start(&swarm.snapshot(), "pr", is_fresh, None, swarm.now())?;
    swarm.commit(transaction).await;
    Ok(())
}

async fn expire(swarm: &Swarm) {
    swarm.commit(stack_copies::remove(&swarm.snapshot(), "pr", None, swarm.now()).unwrap()).await;
}

fn record(swarm: &Swarm) -> Option<StackCopy> {
    swarm.snapshot().cluster().unwrap().stack_copies.get("pr").cloned()
}

fn running(swarm: &Swarm, service: &str) -> usize {
    let runs = |task: &Task| task.should_run() && task.status.state == TaskState::Running;
    swarm.snapshot().tasks().filter(|task| task.service_name.as_str() == service && runs(task)).count()
}

fn has_status(swarm: &Swarm, text: &str) -> bool {
    swarm.snapshot().unplaced_tasks().any(|task| task.status.err.contains(text))
}

/// Returns the nodes that have a volume whose name starts with `prefix`.
fn nodes_with(swarm: &Swarm, prefix: &str) -> Vec<NodeId> {
    let state = swarm.state();
    state.data.keys().filter(|(_, volume)| volume.as_str().starts_with(prefix)).map(|(node, _)| node.clone()).collect()
}

#[track_caller]
fn until(swarm: &Swarm, condition: impl Fn() -> bool) -> impl Future<Output = ()> {
    let caller = std::panic::Location::caller();
    async move {
        for _ in 0..8000 {
            if condition() {
                return;
            }
            sleep(Duration::from_millis(500)).await;
        }
        panic!("the condition at {caller} does not hold: {:#?}", record(swarm));
    }
}

/// Returns a swarm in which `shop_db` has written to these volumes. Its nodes report that every volume has the label
/// of the copy `pr`.
async fn shop(replicas: u64, volumes: &[&str]) -> Swarm {
    let swarm = Swarm::start().await;
    swarm.state().usage.labels.insert(StackCopy::VOLUME_LABEL.into(), "pr".into());
    create(&swarm, spec("shop_db", replicas, volumes)).await;
    until(&swarm, || swarm.state().writes.values().any(|writes| *writes > 4)).await;
    swarm
}

// Promise: copy-data, copy-expiry
#[tokio::test(start_paused = true)]
async fn copy_starts_with_a_fresh_backup_and_leaves_nothing() {
    let mut swarm = shop(1, &["rows", "wal"]).await;
    let home = swarm.running_on("shop_db").unwrap();
    prepare(&swarm, &request("shop")).await;
    create(&swarm, spec("pr_db", 1, &["wal", "rows", "scratch"])).await;
    create(&swarm, spec("pr_web", 3, &["cache"])).await;
    until(&swarm, || has_status(&swarm, "waits until stack copy pr is deployed")).await;
    assert!(start(&swarm, false).await.unwrap_err().to_string().contains("add --fresh"));

    start(&swarm, true).await.unwrap();
    until(&swarm, || has_status(&swarm, "is being restored from a backup of volume shop_wal")).await;
    swarm.change_leader();
    until(&swarm, || running(&swarm, "pr_db") == 1 && running(&swarm, "pr_web") == 3).await;
    let (copy, place) = (record(&swarm).unwrap(), swarm.running_on("pr_db").unwrap());
    for (own, from) in [("pr_rows", "shop_rows"), ("pr_wal", "shop_wal")] {
        let state = swarm.state();
        let (_, backup, data) = state.backups.iter().find(|backup| backup.0 == name(from)).unwrap();
        assert_eq!(copy.volumes[&name(own)].data, CopiedData::Ready(Some(backup.clone())));
        let later_writes = state.writes.get(&name(own)).copied().unwrap_or(0);
        assert_eq!(state.data[&(place.clone(), name(own))], data + later_writes);
    }
    assert_eq!(copy.volumes[&name("pr_cache")], CopiedVolume { data: CopiedData::Ready(None), ..Default::default() });

    // A second deployment keeps the data.
    prepare(&swarm, &CopyRequest::default()).await;
    start(&swarm, true).await.unwrap();
    assert_eq!(record(&swarm).unwrap().volumes, copy.volumes);

    until(&swarm, || record(&swarm).is_some_and(|copy| copy.phase == CopyPhase::Removing)).await;
    swarm.change_leader();
    until(&swarm, || record(&swarm).is_none()).await;
    let snapshot = swarm.snapshot();
    assert!(snapshot.tasks().all(|task| task.service_name.as_str() == "shop_db"));
    assert_eq!((snapshot.services().len(), snapshot.volumes().len(), swarm.operations().len()), (1, 2, 1));
    assert!(nodes_with(&swarm, "pr_").is_empty());
    assert_eq!(swarm.state().expired, Some(Vec::new()));
    swarm.assert_intact("shop_db", "shop_rows", &home);
}

// Promise: copy-data
#[tokio::test(start_paused = true)]
async fn fresh_backup_stops_a_source_with_a_backup_command_and_live_files_are_reported() {
    const COMMAND: (&str, &str) = ("swarmlite.backup.command", "dump");
    for ((label, value), is_fresh, is_live) in
        [(COMMAND, true, false), (COMMAND, false, true), (("swarmlite.backup.method", "live"), true, true)]
    {
        let swarm = shop(1, &["rows"]).await;
        let mut source = swarm.service("shop_db");
        source.spec.labels.insert(label.into(), value.into());
        swarm.update(source).await;
        let backup = swarm.begin(|snapshot, id, now| start_backup(snapshot, &name("shop_rows"), id, now)).await;
        swarm.finish(&backup).await;
        prepare(&swarm, &request("shop")).await;
        create(&swarm, spec("pr_db", 1, &["rows"])).await;
        start(&swarm, is_fresh).await.unwrap();
        let stopped = || stack_copies::stopped_services(&swarm.snapshot(), &record(&swarm).unwrap());
        assert_eq!(stopped().iter().any(|service| service.as_str() == "shop_db"), !is_live, "{label} {is_fresh}");
        until(&swarm, || running(&swarm, "pr_db") == 1).await;
        assert!(stopped().is_empty(), "{label} {is_fresh}");
        assert_eq!(record(&swarm).unwrap().volumes[&name("pr_rows")].is_live, is_live, "{label} {is_fresh}");
        assert_eq!(swarm.state().calls.contains(&"backup-stopped"), !is_live, "{label} {is_fresh}");
    }
}

// Promise: copy-deploy
#[tokio::test(start_paused = true)]
async fn expired_copy_keeps_its_name_until_a_user_removes_it() {
    let swarm = shop(1, &["rows"]).await;
    let ordinary = || service::create(&swarm.snapshot(), testing::id(9), spec("pr_db", 1, &[]), swarm.now());
    prepare(&swarm, &request("")).await;
    start(&swarm, false).await.unwrap();
    until(&swarm, || record(&swarm).is_none()).await;
    assert!(format!("{:?}", ordinary().unwrap_err()).contains("the copy has expired"));

    // The client removes a copy whose first deployment has failed.
    prepare(&swarm, &request("")).await;
    expire(&swarm).await;
    until(&swarm, || record(&swarm).is_none()).await;
    assert!(ordinary().is_err());
    expire(&swarm).await;
    assert!(ordinary().is_ok());
}

// Promise: copy-isolation
#[tokio::test(start_paused = true)]
async fn copy_does_not_replace_the_image_of_another_stack() {
    let swarm = shop(1, &["rows"]).await;
    let mut other = swarm.service("shop_db");
    let container = Arc::make_mut(&mut other.spec.task).container_mut().unwrap();
    (container.image, container.is_image_pushed) = ("pr-web:latest".into(), true);
    swarm.update(other).await;
    let request = CopyRequest { images: ["pr-web".to_owned()].into(), ..request("") };
    let error = stack_copies::prepare(&swarm.snapshot(), "pr", &request, None, swarm.now()).unwrap_err();
    assert!(error.to_string().contains("would replace image pr-web"), "{error}");
}

// Promise: copy-data
#[tokio::test(start_paused = true)]
async fn each_slot_gets_its_own_data_and_later_slots_start_empty() {
    const ROWS: &[&str] = &["rows{{.Task.Slot}}"];
    let swarm = shop(2, ROWS).await;
    prepare(&swarm, &request("shop")).await;
    create(&swarm, spec("pr_db", 2, ROWS)).await;
    start(&swarm, true).await.unwrap();
    until(&swarm, || running(&swarm, "pr_db") == 2).await;
    let mut scaled = swarm.service("pr_db");
    scaled.spec.mode = Mode::Replicated { replicas: 3 };
    swarm.update(scaled).await;
    until(&swarm, || running(&swarm, "pr_db") == 3).await;
    let origins: Vec<_> = record(&swarm).unwrap().volumes.into_values().map(|volume| volume.from).collect();
    assert_eq!(origins, [Some(name("shop_rows1")), Some(name("shop_rows2")), None]);
}

// Promise: copy-data
#[tokio::test(start_paused = true)]
async fn failed_restore_is_repeated_by_the_next_deployment_even_without_replicas() {
    let swarm = shop(1, &["rows"]).await;
    let backup = swarm.begin(|snapshot, id, now| start_backup(snapshot, &name("shop_rows"), id, now)).await;
    swarm.finish(&backup).await;
    swarm.state().failing.insert("restore", VolumeFailure::permanent("the disk is broken"));
    prepare(&swarm, &request("shop")).await;
    create(&swarm, spec("pr_db", 0, &["rows"])).await;
    start(&swarm, false).await.unwrap();
    let data = || record(&swarm).unwrap().volumes[&name("pr_rows")].data.clone();
    until(&swarm, || matches!(data(), CopiedData::Failed(reason) if reason.contains("the disk is broken"))).await;
    swarm.state().failing.clear();
    prepare(&swarm, &request("shop")).await;
    start(&swarm, false).await.unwrap();
    until(&swarm, || matches!(data(), CopiedData::Ready(Some(_)))).await;
}

// Promise: copy-expiry
#[tokio::test(start_paused = true)]
async fn removal_waits_for_other_users_and_lost_nodes_and_keeps_unlabeled_volumes() {
    let swarm = shop(1, &["rows"]).await;
    prepare(&swarm, &request("")).await;
    create(&swarm, spec("pr_db", 1, &["rows"])).await;
    create(&swarm, spec("pr_web", 3, &["cache"])).await;
    start(&swarm, false).await.unwrap();
    until(&swarm, || nodes_with(&swarm, "pr_cache").len() == 3 && nodes_with(&swarm, "pr_rows").len() == 1).await;
    let reader = swarm.create("reader", &["pr_rows"], &[]).await;
    let mut others = ["a", "b", "c"].into_iter().filter(|hostname| node(hostname) != reader);
    let (lost, unlabeled) = (others.next().unwrap(), node(others.next().unwrap()));
    swarm.state().sizes.insert((unlabeled.clone(), name("pr_cache")), VolumeUsage::default());
    swarm.set_state(lost, NodeState::Down).await;

    expire(&swarm).await;
    let waits_for = |text: &str| record(&swarm).unwrap().waiting.contains(text);
    until(&swarm, || waits_for("a service outside the copy mounts volume pr_rows")).await;
    swarm.assert_intact("reader", "pr_rows", &reader);
    let refused = stack_copies::prepare(&swarm.snapshot(), "pr", &request(""), None, swarm.now());
    assert!(refused.unwrap_err().to_string().contains("it is being removed"));

    swarm.commit(service::remove(&swarm.service("reader").id, swarm.now())).await;
    until(&swarm, || nodes_with(&swarm, "pr_").len() == 2 && waits_for(&format!("node {lost} is not ready"))).await;
    swarm.set_state(lost, NodeState::Ready).await;
    until(&swarm, || record(&swarm).is_none()).await;
    assert_eq!(nodes_with(&swarm, "pr_"), [unlabeled]);
}

// Promise: copy-expiry
#[tokio::test(start_paused = true)]
async fn clock_jump_does_not_shorten_the_lifetime() {
    let swarm = shop(1, &["rows"]).await;
    prepare(&swarm, &request("")).await;
    start(&swarm, false).await.unwrap();
    swarm.set_clock_ahead(TTL * 100);
    sleep(TTL - Duration::from_secs(1)).await;
    assert_eq!(record(&swarm).unwrap().phase, CopyPhase::Deployed);
    until(&swarm, || record(&swarm).is_none()).await;
}

#[tokio::test(start_paused = true)]
async fn record_of_an_abandoned_deployment_is_removed() {
    let swarm = shop(1, &["rows"]).await;
    prepare(&swarm, &CopyRequest { ttl: None, ..request("shop") }).await;
    until(&swarm, || record(&swarm).is_none()).await;
}

// Promise: copy-expiry
#[tokio::test(start_paused = true)]
async fn removal_deletes_only_what_the_copy_created() {
    let swarm = shop(1, &["rows"]).await;
    let image = |digit: u8, tags: &[&str]| {
        let (meta, platform, other_platforms, size, pushed_at) = Default::default();
        let id: Digest = format!("sha256:{digit:064}").parse().unwrap();
        let tags = tags.iter().map(|tag| (*tag).to_owned()).collect();
        Image { manifest: id.clone(), id, meta, tags, platform, other_platforms, size, pushed_at }
    };
    swarm.commit(Transaction::new(swarm.now()).create(image(1, &["pr-old:latest"])).clone()).await;
    let images = ["pr-old", "pr-web:latest", "pr-api"].map(str::to_owned).into();
    prepare(&swarm, &CopyRequest { images, ..request("") }).await;
    let mut deployment = Transaction::new(swarm.now());
    deployment.create(image(2, &["pr-web:latest"])).create(image(3, &["pr-api:latest", "shop-api:latest"]));
    for config in ["pr_site", "swarmlite.stack.pr", "adopted"] {
        let mut config = testing::config(config);
        config.spec.labels.insert(STACK_LABEL.into(), "pr".into());
        deployment.create(config);
    }
    swarm.commit(deployment).await;
    until(&swarm, || record(&swarm).unwrap().image_ids.len() == 2).await;
    let second = Image::clone(swarm.snapshot().image(&image(2, &[]).id).unwrap());
    swarm.update(Image { tags: Default::default(), ..second }).await;

    expire(&swarm).await;
    until(&swarm, || record(&swarm).is_none()).await;
    let snapshot = swarm.snapshot();
    let tags: Vec<Vec<&String>> = snapshot.images().map(|image| image.tags.iter().collect()).collect();
    assert_eq!(tags, [["pr-old:latest"], ["shop-api:latest"]]);
    assert_eq!(snapshot.configs().map(|config| config.spec.name.as_str()).collect::<Vec<_>>(), ["adopted"]);
}

// Promise: copy-isolation
#[tokio::test(start_paused = true)]
async fn volume_without_a_record_is_neither_used_nor_deleted() {
    // The first volume would be restored, and the second would start empty.
    for (source, is_fresh) in [("shop", true), ("", false)] {
        let swarm = shop(1, &["rows"]).await;
        let key = (node("b"), name("pr_rows"));
        swarm.state().data.insert(key.clone(), 7);
        swarm.state().sizes.insert(key.clone(), VolumeUsage::default());
        swarm.state().failing.insert("inspect", VolumeFailure::transient("the engine is down"));
        prepare(&swarm, &request(source)).await;
        create(&swarm, spec("pr_db", 1, &["rows"])).await;
        start(&swarm, is_fresh).await.unwrap();
        until(&swarm, || has_status(&swarm, "the engine is down")).await;
        swarm.state().failing.clear();
        until(&swarm, || has_status(&swarm, "node b has a volume of that name")).await;
        start(&swarm, is_fresh).await.unwrap();
        until(&swarm, || matches!(record(&swarm).unwrap().volumes[&key.1].data, CopiedData::Failed(_))).await;

        expire(&swarm).await;
        until(&swarm, || record(&swarm).is_none()).await;
        assert_eq!(nodes_with(&swarm, "pr_"), [node("b")]);
        assert_eq!(swarm.state().data[&key], 7);
    }
}

// Promise: copy-data
#[tokio::test(start_paused = true)]
async fn sleeping_service_wakes_with_its_data() {
    let swarm = shop(1, &["rows"]).await;
    prepare(&swarm, &request("shop")).await;
    create(&swarm, spec("pr_db", 0, &["rows"])).await;
    start(&swarm, true).await.unwrap();
    until(&swarm, || matches!(record(&swarm).unwrap().volumes[&name("pr_rows")].data, CopiedData::Ready(_))).await;
    let mut woken = swarm.service("pr_db");
    woken.spec.mode = Mode::Replicated { replicas: 1 };
    swarm.update(woken).await;
    until(&swarm, || swarm.state().writes.contains_key(&name("pr_rows"))).await;
    let (place, state) = (swarm.running_on("pr_db").unwrap(), swarm.state());
    assert_eq!(state.data[&(place, name("pr_rows"))], state.backups[0].2 + state.writes[&name("pr_rows")]);
}

// Promise: copy-isolation
#[test]
fn shared_network_needs_all_services_of_the_copy() {
    let mut world = World::with_nodes(1);
    let (subnet, gateway) = ("10.1.0.0/24".parse().unwrap(), "10.1.0.1".parse().unwrap());
    let subnets = vec![Subnet { subnet, range: None, gateway, reserved: Vec::new() }];
    let back = Network { subnets, ..testing::network("back") };
    world.commit(|transaction| _ = transaction.create(back.clone()));
    let copy = StackCopy { shared: ["back".to_owned()].into(), ..StackCopy::default() };
    world.change_cluster(|cluster| _ = cluster.stack_copies.insert("pr".into(), copy));
    let create = |world: &mut World, name: &str, aliases: Vec<String>| {
        let (mut spec, network) = (spec(name, 1, &[]), NetworkTarget::Swarm(back.id.clone()));
        Arc::make_mut(&mut spec.task).networks.push(NetworkRequest { network, aliases, options: Default::default() });
        let id: ServiceId = world.id().parse().unwrap();
        let transaction =
            service::create(&world.snapshot(), id.clone(), spec, world.now).map_err(|e| format!("{e:?}"))?;
        world.apply(&transaction).unwrap();
        Ok::<_, String>(id)
    };
    create(&mut world, "shop_db", vec!["db".into()]).unwrap();
    let app = create(&mut world, "pr_app", Vec::new()).unwrap();
    world.run();
    assert!(world.running(&app).is_empty());

    create(&mut world, "pr_db", Vec::new()).unwrap();
    world.change_cluster(|cluster| cluster.stack_copies.get_mut("pr").unwrap().phase = CopyPhase::Deployed);
    world.run();
    assert_eq!(world.running(&app).len(), 1);
}

/// Reads a certificate whose data is its host.
fn parse_certificate(data: &[u8]) -> Option<CertificateScope> {
    let hosts = vec![std::str::from_utf8(data).ok()?.parse().ok()?];
    Some(CertificateScope { hosts, expires_at: Timestamp(u64::MAX), is_staging: false })
}

// Promise: copy-expiry
#[test]
fn removal_deletes_the_ordered_certificates_of_its_hosts() {
    let (store, mut setup, mut cluster) = (store::Store::new(), Transaction::new(Timestamp(1)), testing::cluster());
    cluster.spec.labels.insert(StackCopy::DOMAIN_LABEL.into(), "p.test".into());
    cluster.stack_copies.insert("pr".into(), StackCopy { phase: CopyPhase::Removing, ..StackCopy::default() });
    setup.create(cluster);
    let acme = "https://ca.test";
    for (host, origin) in [("pr.p.test", acme), ("pr-api.p.test", acme), ("pr2.p.test", acme), ("pr-own.p.test", "")] {
        let mut secret = testing::secret(&format!("certificate.{host}"));
        secret.spec.labels.insert(DependencySpec::CERTIFICATE.into(), origin.into());
        setup.create(testing::payload(secret.payload_id(), host.as_bytes().to_vec())).create(secret);
    }
    store.apply(1, &setup).unwrap();
    let new_id = || -> VolumeOperationId { testing::id(1) };
    let (deadlines, bugs) = (Deadlines::default(), InjectedBugs::default());
    let inputs = Inputs { now: Timestamp(2), deadlines, new_id: &new_id, parse_certificate, bugs };
    while let Step::Commit(transaction) = stack_copies::next_step(&store.snapshot(), "pr", &inputs) {
        store.apply(store.snapshot().index() + 1, &transaction).unwrap();
    }
    let mut left: Vec<String> = store.snapshot().secrets().map(|secret| secret.spec.name.to_string()).collect();
    left.sort();
    assert_eq!(left, ["certificate.pr-own.p.test", "certificate.pr2.p.test"]);
}

// Promise: copy-isolation
#[tokio::test(start_paused = true)]
async fn existing_data_never_becomes_part_of_a_copy() {
    let swarm = shop(1, &["rows"]).await;
    swarm.create("plain", &["old_rows"], &[]).await;
    prepare(&swarm, &request("shop")).await;
    for (stack, request, expected) in [
        ("shop", request(""), "has services or volumes"),
        ("old", request(""), "has services or volumes"),
        ("new", request("new"), "a copy of itself"),
        ("new", request("missing"), "does not exist"),
        ("new", CopyRequest::default(), "needs a source or a time limit"),
        ("new", CopyRequest { ttl: Some(Duration::ZERO), ..request("") }, "1 second to 365 days"),
        ("new", CopyRequest { shared: (0..65).map(|n| format!("v{n}")).collect(), ..request("") }, "at most 64"),
        ("New", request(""), "lowercase letters"),
        ("a_b", request(""), "lowercase letters"),
        ("swarmlite-drill-1", request(""), "reserved"),
        ("pr", request("old"), "its source cannot change"),
    ] {
        let error = stack_copies::prepare(&swarm.snapshot(), stack, &request, None, swarm.now()).unwrap_err();
        assert!(error.to_string().contains(expected), "{stack}: {error}");
    }
    create(&swarm, spec("pr_db", 1, &["rows"])).await;
    swarm.create("squatter", &["pr_rows"], &[]).await;
    assert!(start(&swarm, true).await.unwrap_err().to_string().contains("the copy did not create it"));
}
