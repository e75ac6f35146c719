//! Tests of volume transfers and activation against a real dockerd. They need root to access its volume directories.

use crate::support::{Fixture, with_fixture};
use futures::FutureExt as _;
use model::{BackupRepository, CopyPass, Mount, StagingVolume, Timestamp, VolumeName, testing};
use seams::BoxStream;
use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::path::Path;
use swarmlite_engine::staging::{self, StagingOutcome};
use swarmlite_engine::{
    ContainerPhase, DockerEngine, DockerOptions, Engine as _, RepositoryAccess, VolumeSize, VolumeWork, Volumes as _,
};

fn size(bytes: u64) -> VolumeSize {
    VolumeSize { bytes, files: 0 }
}

/// Starts a container that runs `script` with the volume at `/data`.
async fn start(fixture: &Fixture, volume: &VolumeName, script: &str) -> String {
    let mut container = fixture.container(script);
    container.spec.mounts = vec![Mount { source: volume.to_string(), target: "/data".into(), ..Mount::default() }];
    fixture.run(&container).await
}

/// Like [`start`], but asserts that the script succeeds and removes the container.
async fn run(fixture: &Fixture, volume: &VolumeName, script: &str) {
    let id = start(fixture, volume, script).await;
    let state = fixture.wait_until(&id, |state| state.phase == ContainerPhase::Exited).await;
    assert_eq!(state.exit_code, Some(0), "{script}");
    fixture.engine.remove(&id).await.unwrap();
}

async fn copy(engine: &DockerEngine, source: &VolumeName, staged: &StagingVolume, pass: CopyPass) -> u64 {
    let (sending, receiving) = tokio::io::duplex(4096);
    let (mut sending, mut receiving): (BoxStream, BoxStream) = (Box::new(sending), Box::new(receiving));
    let work = VolumeWork::default();
    let send = engine.volume_send(source, pass, &mut sending, &work);
    tokio::try_join!(send, engine.volume_receive(&staged.name, &mut receiving, &work)).unwrap().1
}

async fn replace_twice(fixture: &Fixture, [source, target, first, second]: &[VolumeName; 4]) {
    let (engine, work, labels) = (&fixture.engine, &VolumeWork::default(), &BTreeMap::new());
    run(fixture, source, "echo one > /data/file; busybox head -c 6000000 /dev/urandom > /data/large").await;
    assert!(engine.volume_measure(source, work).await.unwrap().bytes >= 6_000_000);
    let too_large = staging::stage(engine, target, first, labels, size(u64::MAX), work).await.unwrap_err();
    assert!(too_large.message.contains("not enough disk space"), "{too_large}");

    // The target volume has no previous data to keep, so activation removes the staging volume.
    let staged = staging::stage(engine, target, first, labels, size(6_000_000), work).await.unwrap();
    assert!(copy(engine, source, &staged, CopyPass::Live).await >= 6_000_000);
    copy(engine, source, &staged, CopyPass::Final).await;
    let outcome = Ok(StagingOutcome { activated: true, has_replaced_data: false });
    assert_eq!(staging::activate(engine, target, &staged, work).await, outcome);
    assert_eq!(staging::activate(engine, target, &staged, work).await, outcome);
    assert_eq!(staging::discard(engine, target, first, Some(&staged.directory_id), work).await, outcome);
    assert_eq!(engine.volume(first).await, Ok(None));
    run(fixture, target, "[ $(cat /data/file) = one ] && [ $(busybox wc -c < /data/large) = 6000000 ]").await;

    // The target volume now has data. After activation, the staging volume remains and holds that previous data.
    run(fixture, source, "echo two > /data/file").await;
    let staged = staging::stage(engine, target, second, labels, size(0), work).await.unwrap();
    copy(engine, source, &staged, CopyPass::Final).await;
    let running = start(fixture, target, "sleep 600").await;
    let in_use = staging::activate(engine, target, &staged, work).await.unwrap_err();
    assert!(in_use.message.contains(&format!("the running container {}", fixture.name)), "{in_use}");
    engine.remove(&running).await.unwrap();
    let outcome = Ok(StagingOutcome { activated: true, has_replaced_data: true });
    assert_eq!(staging::activate(engine, target, &staged, work).await, outcome);
    assert_eq!(staging::activate(engine, target, &staged, work).await, outcome);
    assert_eq!(staging::discard(engine, target, second, Some(&staged.directory_id), work).await, outcome);
    assert!(staging::verify(engine, &staged).await.is_err());
    run(fixture, target, "[ $(cat /data/file) = two ]").await;
    run(fixture, second, "[ $(cat /data/file) = one ]").await;

    // `discard` removes a staging volume that was never activated.
    let staged = staging::stage(engine, target, first, labels, size(0), work).await.unwrap();
    copy(engine, source, &staged, CopyPass::Live).await;
    let outcome = Ok(StagingOutcome { activated: false, has_replaced_data: false });
    assert_eq!(staging::discard(engine, target, first, Some(&staged.directory_id), work).await, outcome);
    assert_eq!(engine.volume(first).await, Ok(None));
}

async fn back_up_and_restore(fixture: &Fixture, [source, target, staging, _]: &[VolumeName; 4], dir: &Path) {
    let (engine, work) = (&fixture.engine, &VolumeWork::default());
    let repository = BackupRepository {
        location: dir.join("repository").display().to_string(),
        password: "password".into(),
        environment: BTreeMap::new(),
        ssh_key: None,
        ssh_known_hosts: None,
        ca_certificate: None,
    };
    let access = RepositoryAccess { repository: &repository, cache_dir: &dir.join("cache") };
    run(fixture, source, "echo one > /data/file; busybox chown 70:70 /data").await;
    let new = model::NewPoint {
        volumes: [(source.clone(), model::Consistency::Stopped)].into(),
        label: model::PointLabel::default(),
        swarm: testing::id(1),
        time: Timestamp(1_700_000_000_000_000_000),
        is_preliminary: false,
        is_hidden_from_older: false,
        create_repository: true,
    };
    let backup = engine.save_point(access, &new, work).await.unwrap().point.backup_of(source).unwrap();
    let staged = staging::stage(engine, target, staging, &BTreeMap::new(), size(0), work).await.unwrap();
    run(fixture, staging, "echo partial > /data/leftover").await;
    let download = model::Download { stored: source.clone(), backup, staging: staged.clone(), directory: None };
    engine.download(access, &[download], work).await.unwrap();
    staging::activate(engine, target, &staged, work).await.unwrap();
    let check = "[ $(cat /data/*) = one ] && [ $(busybox stat -c %u /data) = 70 ]";
    run(fixture, target, check).await;
}

fn volume_names(fixture: &Fixture) -> [VolumeName; 4] {
    ["source", "target", "target.1", "target.2"].map(|name| format!("{}-{name}", fixture.name).parse().unwrap())
}

/// Runs a test and removes its volumes, even if the test fails.
async fn with_cleanup(fixture: &Fixture, test: impl Future<Output = ()>) -> std::thread::Result<()> {
    let result = AssertUnwindSafe(test).catch_unwind().await;
    fixture.clean().await;
    for name in &volume_names(fixture) {
        fixture.engine.volume_remove(name).await.unwrap();
        assert_eq!(fixture.engine.volume(name).await, Ok(None));
    }
    result
}

#[tokio::test]
#[ignore = "requires root and Docker"]
#[allow(clippy::disallowed_methods)] // the test occupies a port of the host
async fn start_obstacles_are_found_without_creating_a_container() {
    with_fixture("obstacles", |fixture| async move {
        let mut container = fixture.container("true");
        let bind =
            Mount { kind: model::MountKind::Bind, source: "/etc".into(), target: "/e".into(), ..Mount::default() };
        let device =
            model::Device { on_host: "/dev/null".into(), in_container: "/dev/d".into(), permissions: "r".into() };
        (container.spec.mounts, container.spec.host_access.devices) = (vec![bind], vec![device]);
        assert_eq!(fixture.engine.start_obstacle(&container).await, Ok(None));
        assert_eq!(fixture.engine.inspect(&container.name).await, Ok(None));

        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let published_port = listener.local_addr().unwrap().port();
        container.ports = vec![model::PortConfig {
            name: String::new(),
            protocol: model::Protocol::Tcp,
            target_port: 80,
            published_port,
            mode: model::PublishMode::Host,
            host_ips: Vec::new(),
            allow_from: Vec::new(),
        }];
        let obstacle = async |container| fixture.engine.start_obstacle(&container).await.unwrap().unwrap();
        assert_eq!(obstacle(container.clone()).await, format!("host port {published_port}/tcp is already in use"));
        container.spec.host_access.devices[0].on_host = "/dev/missing".into();
        assert_eq!(obstacle(container.clone()).await, "device /dev/missing does not exist");
        container.spec.mounts[0].source = "/missing/db.conf".into();
        assert!(obstacle(container).await.contains("/missing/db.conf"));
    })
    .await;
}

#[tokio::test]
#[ignore = "requires root and Docker"]
async fn staged_data_replaces_a_volume() {
    with_fixture("staging", |fixture| async move {
        with_cleanup(&fixture, replace_twice(&fixture, &volume_names(&fixture))).await.unwrap();
    })
    .await;
}

#[tokio::test]
#[ignore = "requires root, Docker and restic"]
#[allow(clippy::disallowed_methods)] // the test removes its own directory
async fn backup_is_restored_to_another_volume() {
    with_fixture("restore", |fixture| async move {
        let dir = std::env::temp_dir().join(&fixture.name);
        std::fs::create_dir(&dir).unwrap();
        let result = with_cleanup(&fixture, back_up_and_restore(&fixture, &volume_names(&fixture), &dir)).await;
        std::fs::remove_dir_all(&dir).unwrap();
        result.unwrap();
    })
    .await;
}

#[tokio::test]
async fn remote_engine_has_no_accessible_volumes() {
    // The call fails before it connects.
    let options = DockerOptions { host: "tcp://127.0.0.1:1".into(), ..DockerOptions::default() };
    let failure = DockerEngine::new(&options).unwrap().volume_free_space().await.unwrap_err();
    assert!(failure.message.contains("remote Docker Engine") && !failure.retryable, "{failure}");
}

// Promise: volume-prune
#[tokio::test]
#[ignore = "requires Docker"]
async fn kept_volume_survives_a_prune() {
    use bollard::query_parameters::{PruneContainersOptionsBuilder, RemoveVolumeOptions};
    with_fixture("keeper", |fixture| async move {
        let (engine, client, owner) = (&fixture.engine, crate::support::client(), fixture.name.as_str());
        let volume: VolumeName = fixture.name.parse().unwrap();
        engine.volume_keep(owner, &volume).await.unwrap();
        assert_eq!(engine.volume(&volume).await.unwrap(), None, "a missing volume is not created");

        run(&fixture, &volume, "echo row >/data/table").await;
        for _ in 0..2 {
            engine.volume_keep(owner, &volume).await.unwrap();
        }
        // Other tests share the engine, so prune only this test's containers.
        let filters = [("label", vec![format!("com.swarmlite.keeper-of={owner}")])].into();
        client.prune_containers(Some(PruneContainersOptionsBuilder::new().filters(&filters).build())).await.unwrap();
        let removed = client.remove_volume(volume.as_str(), None::<RemoveVolumeOptions>).await;
        let (kept, users) = (engine.kept_volumes(owner).await, engine.volume_users(&volume).await);
        engine.volume_remove(&volume).await.unwrap();
        assert!(removed.is_err());
        assert_eq!((kept.unwrap(), users.unwrap()), (vec![volume], vec![]));
        assert_eq!(engine.kept_volumes(owner).await.unwrap(), []);
    })
    .await;
}
