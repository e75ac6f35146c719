//! Tests of the requests that move, back up, restore and remove volumes. They use the embedded engine and virtual time.
//!
//! A move or restore first copies the data into a staging volume (`data.1`). Activation then puts the staged data into
//! the real volume (`data`).

use crate::common::{ExecCall, Fixture, task, task_id, with_desired};
use engine::embedded::{BackupStorage, EngineCall, RepositoryFault};
use engine::{Engine as _, NewContainer, Volumes as _};
use model::{
    BackupRepository, Consistency, ContainerSpec, CopyPass, DataChannel, Mount, NewPoint, OperationFence, SavedPoint,
    StagingVolume, Task, TaskState, Timestamp, TransferProgress, VolumeCall, VolumeFailure, VolumeMessage, VolumeName,
    VolumeRequest, VolumeResponse, persisted, testing,
};
use rpc::proto::exec::Inspect;
use rpc::proto::exec::agent_message::Body;
use rpc::proto::exec::call::What;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::DuplexStream;
use tokio::time::Instant;

type Outcome = Result<VolumeResponse, VolumeFailure>;

pub(crate) fn name(text: &str) -> VolumeName {
    text.parse().unwrap()
}

fn mount() -> Mount {
    Mount { source: "data".into(), target: "/data".into(), ..Mount::default() }
}

fn writer() -> Task {
    let mut task = task(1, "db");
    Arc::make_mut(&mut task.spec).container_mut().unwrap().mounts = vec![mount()];
    task
}

/// Returns a node whose running task has written `one` to the volume `data`.
async fn node_with_writer() -> Fixture {
    let node = Fixture::started(1).await;
    node.manager().assign(1, vec![writer()]);
    node.until_state(1, TaskState::Running).await;
    assert!(node.engine.write_volume(&writer().name(), "data", "one"));
    node
}

async fn stop_writer(node: &Fixture) {
    node.manager().assign(2, vec![with_desired(writer(), TaskState::Shutdown)]);
    node.until_state(1, TaskState::Shutdown).await;
}

async fn run_standalone(node: &Fixture) -> String {
    let spec = ContainerSpec { image: "shell".into(), mounts: vec![mount()], ..ContainerSpec::default() };
    let id = node.engine.create(&NewContainer { name: "debug".into(), spec, ..NewContainer::default() }).await.unwrap();
    node.engine.start(&id).await.unwrap();
    id
}

/// Starts a request. If `version` is set, the request is part of a volume operation with that version.
pub(crate) async fn start(node: &Fixture, version: Option<u64>, request: VolumeRequest) -> ExecCall {
    let fence = version.map(|version| OperationFence { operation: testing::id(1), version });
    node.manager().call(What::Volume(persisted::encode(&VolumeCall { fence, request }).unwrap())).await
}

async fn next(call: &mut ExecCall) -> VolumeMessage {
    match call.output.recv().await {
        Some(Body::VolumeProgress(bytes) | Body::VolumeResult(bytes)) => persisted::decode(&bytes).unwrap(),
        other => panic!("unexpected {other:?}"),
    }
}

pub(crate) async fn finish(mut call: ExecCall) -> Outcome {
    loop {
        if let VolumeMessage::Result(result) = next(&mut call).await {
            return result;
        }
    }
}

pub(crate) async fn call(node: &Fixture, request: VolumeRequest) -> Outcome {
    finish(start(node, Some(1), request).await).await
}

#[track_caller]
fn assert_fails(outcome: Outcome, text: &str) {
    let failure = outcome.expect_err(text);
    assert!(failure.message.contains(text), "{failure}");
}

fn labels() -> BTreeMap<String, String> {
    BTreeMap::from([("com.docker.stack.namespace".into(), "shop".into())])
}

fn stage_request(required_bytes: u64) -> VolumeRequest {
    let (volume, staging) = (name("data"), name("data.1"));
    VolumeRequest::Stage { volume, staging, labels: labels(), required_bytes, required_files: 0 }
}

async fn stage(node: &Fixture) -> StagingVolume {
    match call(node, stage_request(0)).await {
        Ok(VolumeResponse::Staged(staging)) => staging,
        other => panic!("unexpected {other:?}"),
    }
}

fn activate(staging: &StagingVolume) -> VolumeRequest {
    VolumeRequest::Activate { volume: name("data"), staging: staging.clone() }
}

fn discard(staging: &StagingVolume) -> VolumeRequest {
    let directory_id = Some(staging.directory_id.clone());
    VolumeRequest::Discard { volume: name("data"), staging: staging.name.clone(), directory_id }
}

fn staging_state(activated: bool, has_replaced_data: bool) -> VolumeResponse {
    VolumeResponse::Staging { activated, has_replaced_data }
}

fn channel(node: &Fixture, stream: DuplexStream) -> DataChannel {
    node.connector.data_streams.lock().insert("ticket".into(), stream);
    DataChannel { manager: "127.0.0.1:1".parse().unwrap(), ticket: "ticket".into() }
}

/// Copies the volume once from `source` to `target`, and returns the outcomes of the sender and the receiver.
async fn copy(source: &Fixture, target: &Fixture, staging: &StagingVolume, pass: CopyPass) -> (Outcome, Outcome) {
    let (sending, receiving) = tokio::io::duplex(16);
    let send = VolumeRequest::Send { volume: name("data"), pass, channel: channel(source, sending) };
    let receive = VolumeRequest::Receive { staging: staging.clone(), channel: channel(target, receiving) };
    let hang_up = |node: &Fixture, outcome| {
        node.connector.data_streams.lock().clear();
        outcome
    };
    tokio::join!(async { hang_up(source, call(source, send).await) }, async {
        hang_up(target, call(target, receive).await)
    })
}

fn repository() -> BackupRepository {
    BackupRepository {
        location: "/backups".into(),
        password: "password".into(),
        environment: BTreeMap::new(),
        ssh_key: None,
        ssh_known_hosts: None,
        ca_certificate: None,
    }
}

fn new_point(volumes: &[&str], consistency: Consistency, time: u64) -> NewPoint {
    NewPoint {
        volumes: volumes.iter().map(|volume| (name(volume), consistency)).collect(),
        label: model::PointLabel::default(),
        swarm: testing::id(1),
        time: Timestamp(time),
        is_preliminary: false,
        is_hidden_from_older: false,
        create_repository: true,
    }
}

fn backup(consistency: Consistency, time: u64) -> VolumeRequest {
    VolumeRequest::SavePoint { repository: repository(), point: new_point(&["data"], consistency, time) }
}

#[tokio::test(start_paused = true)]
async fn move_copies_all_writes_and_activates_once() {
    let (source, target) = (node_with_writer().await, Fixture::started(1).await);
    let staging = stage(&target).await;
    assert_eq!(stage(&target).await, staging);
    let transferred = |bytes| (Ok(VolumeResponse::Transferred { bytes }), Ok(VolumeResponse::Transferred { bytes }));
    assert_eq!(copy(&source, &target, &staging, CopyPass::Live).await, transferred(3));
    assert!(source.engine.write_volume(&writer().name(), "data", "second"));
    assert_fails(copy(&source, &target, &staging, CopyPass::Final).await.0, &writer().name());
    stop_writer(&source).await;
    assert_eq!(copy(&source, &target, &staging, CopyPass::Final).await, transferred(6));
    for request in [activate(&staging), activate(&staging), discard(&staging)] {
        assert_eq!(call(&target, request).await, Ok(staging_state(true, false)));
    }
    assert_eq!(target.engine.volume_content("data").unwrap(), ["one", "second"]);
    assert_eq!(target.engine.volume_names(), ["data"]);
    assert_eq!(target.engine.volume(&name("data")).await.unwrap().unwrap().labels, labels());
}

#[tokio::test(start_paused = true)]
async fn replaced_data_survives_delayed_requests() {
    let (source, target) = (node_with_writer().await, Fixture::started(1).await);
    target.engine.put_volume("data", &["old"]);
    let staging = stage(&target).await;
    copy(&source, &target, &staging, CopyPass::Live).await.1.unwrap();
    let container = run_standalone(&target).await;
    assert_fails(call(&target, activate(&staging)).await, "the running container debug");
    target.engine.stop(&container, Duration::ZERO).await.unwrap();
    for request in [activate(&staging), activate(&staging), discard(&staging)] {
        assert_eq!(call(&target, request).await, Ok(staging_state(true, true)));
    }
    assert_fails(copy(&source, &target, &staging, CopyPass::Live).await.1, "no longer holds the copied data");
    assert_eq!(target.engine.volume_content("data").unwrap(), ["one"]);
    assert_eq!(target.engine.volume_content("data.1").unwrap(), ["old"]);
}

#[tokio::test(start_paused = true)]
async fn missing_source_fails_and_staging_is_discarded() {
    let (source, target) = (Fixture::started(1).await, Fixture::started(1).await);
    let staging = stage(&target).await;
    let (sent, received) = copy(&source, &target, &staging, CopyPass::Final).await;
    assert_fails(sent, "volume data does not exist");
    assert_fails(received, "volume transfer between nodes failed");
    assert_eq!(call(&target, discard(&staging)).await, Ok(staging_state(false, false)));
    assert_fails(call(&target, activate(&staging)).await, "was removed");
    assert!(target.engine.volume_names().is_empty());
}

// Promise: volume-prune
#[tokio::test(start_paused = true)]
async fn staged_and_activated_data_survive_a_prune() {
    let node = Fixture::started(1).await;
    let staging = stage(&node).await;
    node.engine.put_volume("data.1", &["one"]);
    node.engine.prune_volumes();
    call(&node, activate(&staging)).await.unwrap();
    node.engine.prune_volumes();
    assert_eq!(node.engine.volume_content("data").unwrap(), ["one"]);
}

#[tokio::test(start_paused = true)]
async fn stage_checks_space_and_names() {
    let node = Fixture::started(1).await;
    node.engine.set_free_bytes(1 << 30);
    assert_fails(call(&node, stage_request(1 << 30)).await, "not enough disk space");
    assert!(node.engine.volume_names().is_empty());
    // Staging needs space for the data that is still to be copied, plus a margin. The margin is 64 MiB plus 5% of the
    // volume's size. Leave only the margin for a 100-byte volume free. A request for 100 bytes then fails while the
    // staging volume is empty, and succeeds once the 100 bytes have been copied.
    stage(&node).await;
    node.engine.set_free_bytes((64 << 20) + 5);
    assert_fails(call(&node, stage_request(100)).await, "not enough disk space");
    node.engine.put_volume("data.1", &[&"x".repeat(100)]);
    call(&node, stage_request(100)).await.unwrap();

    node.engine.put_volume("other", &["kept"]);
    let of_user = VolumeRequest::Discard { volume: name("data"), staging: name("other"), directory_id: None };
    assert_fails(call(&node, of_user).await, "an unrelated volume has that name");
    assert_fails(
        call(&node, VolumeRequest::Remove { volume: name("../data"), facts: Default::default() }).await,
        "invalid volume name",
    );
}

#[tokio::test(start_paused = true)]
async fn backup_is_restored_on_another_node() {
    let (source, target, storage) = (node_with_writer().await, Fixture::started(1).await, BackupStorage::default());
    source.engine.set_backup_storage(storage.clone());
    target.engine.set_backup_storage(storage.clone());
    let point = NewPoint { is_preliminary: true, ..new_point(&["data"], Consistency::Live, 1) };
    call(&source, VolumeRequest::SavePoint { repository: repository(), point }).await.unwrap();
    let Ok(VolumeResponse::Saved(earlier)) = call(&source, backup(Consistency::Live, 2)).await else { panic!() };
    assert_fails(call(&source, backup(Consistency::Stopped, 3)).await, "can write to it");
    stop_writer(&source).await;
    let Ok(VolumeResponse::Saved(SavedPoint { point: latest, .. })) =
        call(&source, backup(Consistency::Stopped, 3)).await
    else {
        panic!()
    };
    let (expired, verify) = (vec![earlier.point.info.id], Some(latest.info.id.clone()));
    let expiry = model::Expiry { repository: repository(), swarm: testing::id(1), expired, verify, prune: true };
    call(&source, VolumeRequest::Expire(expiry)).await.unwrap();
    assert_eq!(storage.backups("/backups").len(), 1);

    let list = VolumeRequest::ListPoints { volumes: [name("data")].into(), repository: repository() };
    assert_eq!(call(&target, list.clone()).await, Ok(VolumeResponse::Points(vec![latest.clone()])));
    let staging = stage(&target).await;
    let download =
        model::Download { stored: name("data"), backup: latest.info, staging: staging.clone(), directory: None };
    let restore = VolumeRequest::Download { repository: repository(), downloads: vec![download] };
    call(&target, restore.clone()).await.unwrap();
    call(&target, activate(&staging)).await.unwrap();
    assert_eq!(target.engine.volume_content("data").unwrap(), ["one"]);
    assert_fails(call(&target, restore).await, "was removed");
    storage.set_fault(Some(RepositoryFault::Unreachable));
    assert!(call(&target, list).await.unwrap_err().retryable);
}

#[tokio::test(start_paused = true)]
async fn frozen_backup_saves_linked_volumes_while_their_task_runs() {
    let (node, storage) = (node_with_writer().await, BackupStorage::default());
    node.engine.set_backup_storage(storage.clone());
    node.engine.put_volume("uploads", &["photo"]);
    let point = new_point(&["uploads", "data"], Consistency::Frozen, 1);
    let Ok(VolumeResponse::Saved(saved)) =
        call(&node, VolumeRequest::SavePoint { repository: repository(), point }).await
    else {
        panic!()
    };
    let stored = storage.backups("/backups");
    assert!(stored.iter().all(|found| found.info.id == saved.point.info.id && !found.preliminary));
    assert_eq!(Vec::from_iter(stored.iter().map(|found| found.writes.clone())), [["one"], ["photo"]]);
    assert!(node.engine.write_volume(&writer().name(), "data", "two"));
}

#[tokio::test(start_paused = true)]
async fn writer_that_starts_during_a_stopped_backup_fails_it() {
    let (node, storage) = (Fixture::started(1).await, BackupStorage::default());
    node.engine.set_backup_storage(storage.clone());
    node.engine.put_volume("data", &["one"]);
    node.engine.set_transfer_time(Duration::from_secs(3));
    let mut running = start(&node, Some(1), backup(Consistency::Stopped, 1)).await;
    next(&mut running).await;
    let container = run_standalone(&node).await;
    assert!(node.engine.write_volume(&container, "data", "two"));
    node.engine.stop(&container, Duration::ZERO).await.unwrap();
    assert_fails(finish(running).await, "the volume changed during the backup");
    assert_eq!(storage.backups("/backups"), []);
}

#[tokio::test(start_paused = true)]
async fn newer_request_or_disconnect_cancels_a_request() {
    let (node, storage) = (Fixture::started(1).await, BackupStorage::default());
    node.engine.put_volume("data", &["four"]);
    node.engine.set_backup_storage(storage.clone());
    node.engine.set_transfer_time(Duration::from_secs(10));
    let query = async || finish(start(&node, None, VolumeRequest::Progress { operation: testing::id(1) }).await).await;
    let progress = TransferProgress { volume: Some(name("data")), done_bytes: 2 };

    let mut first = start(&node, Some(5), backup(Consistency::Live, 1)).await;
    assert_eq!(next(&mut first).await, VolumeMessage::Progress(progress.clone()));
    assert_fails(finish(start(&node, Some(4), stage_request(0)).await).await, "a newer request");
    assert_eq!(query().await, Ok(VolumeResponse::Progress(Some(progress))));
    let mut second = start(&node, Some(6), backup(Consistency::Live, 2)).await;
    assert_fails(finish(first).await, "a newer request");
    next(&mut second).await;
    drop(second);
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_eq!(query().await, Ok(VolumeResponse::Progress(None)));
    tokio::time::sleep(Duration::from_secs(20)).await;
    assert_eq!(storage.backups("/backups"), []);
}

#[tokio::test(start_paused = true)]
async fn silent_peer_ends_the_transfer() {
    let node = Fixture::started(1).await;
    let (ours, _silent_peer) = tokio::io::duplex(16);
    let receive = VolumeRequest::Receive { staging: stage(&node).await, channel: channel(&node, ours) };
    assert_fails(call(&node, receive).await, "no progress for 10 minutes");
}

#[tokio::test(start_paused = true)]
async fn remove_deletes_only_containers_of_ended_tasks() {
    let node = node_with_writer().await;
    let remove = || call(&node, VolumeRequest::Remove { volume: name("data"), facts: Default::default() });
    assert_fails(remove().await, "still uses it");
    stop_writer(&node).await;
    let standalone = run_standalone(&node).await;
    node.engine.stop(&standalone, Duration::ZERO).await.unwrap();
    assert_fails(remove().await, "container debug uses it");
    assert_eq!(node.engine.containers().len(), 2);
    node.engine.remove(&standalone).await.unwrap();
    assert_eq!((remove().await, remove().await), (Ok(VolumeResponse::Done), Ok(VolumeResponse::Done)));
    assert_eq!(node.engine.volume(&name("data")).await, Ok(None));
}

#[tokio::test(start_paused = true)]
async fn command_runs_only_in_a_running_task() {
    let node = node_with_writer().await;
    let run = |n, command: &str| call(&node, VolumeRequest::RunCommand { task: task_id(n), command: command.into() });
    assert_eq!(run(1, "echo done").await, Ok(VolumeResponse::Done));
    assert_fails(run(1, "dump").await, "exited with code 127: OCI runtime exec failed");
    assert_fails(run(2, "true").await, "is not running");
}

#[tokio::test(start_paused = true)]
async fn sizes_are_cached_on_request() {
    let node = Fixture::started(1).await;
    let size = async |allow_cached| {
        let request =
            VolumeRequest::Inspect { volumes: vec![name("data"), name("missing")], allow_cached, allow_partial: false };
        let Ok(VolumeResponse::Usage { volumes, .. }) = call(&node, request).await else { panic!() };
        volumes.values().map(|usage| usage.bytes).collect::<Vec<_>>()
    };
    node.engine.put_volume("data", &["one"]);
    assert_eq!(size(true).await, [3]);
    node.engine.put_volume("data", &["one", "two"]);
    assert_eq!((size(true).await, size(false).await), (vec![3], vec![6]));
}

#[tokio::test(start_paused = true)]
async fn volume_that_cannot_be_measured_does_not_hide_the_others() {
    let node = Fixture::started(1).await;
    let volumes = vec![name("data"), name("logs")];
    volumes.iter().for_each(|volume| node.engine.put_volume(volume.as_str(), &["one"]));
    node.engine.break_measurement("data");
    let inspect = |allow_partial| {
        call(&node, VolumeRequest::Inspect { volumes: volumes.clone(), allow_cached: true, allow_partial })
    };
    assert_fails(inspect(false).await, "cannot be read");
    let Ok(VolumeResponse::Usage { volumes: measured, .. }) = inspect(true).await else { panic!() };
    assert_eq!(measured.into_keys().collect::<Vec<_>>(), [name("logs")]);
}

#[tokio::test(start_paused = true)]
async fn check_names_the_tasks_that_could_not_start() {
    let node = Fixture::started(1).await;
    let tasks = vec![writer(), task(2, "fail:create")];
    let expected = format!("service {}: bind source path does not exist", tasks[1].service_name);
    assert_eq!(call(&node, VolumeRequest::CheckTasks { tasks }).await, Ok(VolumeResponse::Obstacles(vec![expected])));
    assert_eq!(node.engine.containers(), []);
}

#[tokio::test(start_paused = true)]
async fn slow_queries_block_neither_operations_nor_exec() {
    let node = node_with_writer().await;
    node.engine.faults().slow(EngineCall::Pull, Duration::from_secs(600));
    let pull = || start(&node, None, VolumeRequest::Pull { images: vec![("db".into(), None)] });
    let mut pulls = Vec::new();
    for _ in 0..32 {
        pulls.push(pull().await);
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let started_at = Instant::now();
    assert_fails(finish(pull().await).await, "too many volume requests");
    stage(&node).await;
    let mut inspect = node.manager().call(What::Inspect(Inspect { container_id: writer().name() })).await;
    assert!(matches!(inspect.output.recv().await, Some(Body::Container(_))));
    assert!(started_at.elapsed() < Duration::from_secs(5));
}
