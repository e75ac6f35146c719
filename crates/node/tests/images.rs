//! Tests what workers can learn about pushed images, and which of them they can download.

use crate::support::{Host, cluster, running, service, state, until, until_running};
use api::Swarm as _;
use features::volume_operations::start_move;
use images::{BlobHasher, Compression, Layer, Manifest, digest_of};
use model::{
    ContainerSpec, Digest, Image, Mount, OperationOutcome, Platform, TaskSpec, Timestamp, VolumeName, testing,
};
use rpc::proto::image as pb;
use rpc::{ChannelTimings, Channels};
use seams::Clock as _;
use std::sync::Arc;
use store::Transaction;
use tokio::sync::watch;
use tonic::Code;

/// Pushes an image with one layer. Returns the digests of its configuration (its ID), its layer and its manifest.
pub(crate) async fn push(manager: &Host, name: &str) -> [Digest; 3] {
    let repository = manager.node().images().expect("a manager");
    let mut hasher = BlobHasher::default();
    hasher.add(name.as_bytes());
    let layer = Layer { diff_id: digest_of(name.as_bytes()), compression: Compression::Gzip, blob: hasher.finish() };
    let config = serde_json::json!({"os": "linux", "architecture": "amd64", "rootfs": {"diff_ids": [layer.diff_id]}});
    let config = config.to_string().into_bytes();
    let manifest = Manifest { config: digest_of(&config), layers: vec![layer], variants: Vec::new() }
        .encode()
        .expect("a valid manifest");
    let chunks = [config, name.as_bytes().to_vec(), manifest];
    for chunk in &chunks {
        repository.upload(&digest_of(chunk), chunk.clone().into()).await.expect("uploaded");
    }
    let digests = chunks.map(|chunk| digest_of(&chunk));
    let [id, _, manifest] = digests.clone();
    let (meta, size, pushed_at) = Default::default();
    let platform = Platform { os: "linux".into(), architecture: "amd64".into() };
    let mut tx = Transaction::new(Timestamp(1));
    tx.create(Image {
        id,
        meta,
        tags: [name.to_owned()].into(),
        manifest,
        platform,
        other_platforms: Vec::new(),
        size,
        pushed_at,
    });
    manager.store().propose(tx).await.expect("recorded");
    digests
}

/// Returns the status codes that `node` gets when it resolves an image and downloads each of its chunks.
async fn download(node: &Host, manager: &Host, digests: &[Digest; 3]) -> [Code; 4] {
    let (_sender, identity) = watch::channel(node.node().watch_identity());
    let channels = Channels::new(seams::real::env(), identity, ChannelTimings::default());
    let mut client = rpc::image_data_client(channels.manager(&format!("{}:2377", manager.ip)).expect("an address"));
    let request = |digest: &Digest| pb::Digest { value: digest.to_string() };
    let mut codes = [client.resolve(request(&digests[0])).await.map_or_else(|status| status.code(), |_| Code::Ok); 4];
    for (code, digest) in codes[1..].iter_mut().zip(digests) {
        *code = client.get_chunk(request(digest)).await.map_or_else(|status| status.code(), |_| Code::Ok);
    }
    codes
}

// Promise: image-access
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn worker_downloads_only_the_images_that_it_needs() {
    let mut hosts = cluster(1, 2).await;
    let manager = &hosts[0];
    let (used, unused) = (push(manager, "db:1").await, push(manager, "other:1").await);
    let mounts = vec![Mount { source: "data".into(), target: "/data".into(), ..Mount::default() }];
    let image = format!("db:1@{}", used[0]);
    let container = ContainerSpec { image, is_image_pushed: true, mounts, ..Default::default() };
    let mut db = service("db", 1);
    db.spec.task = Arc::new(TaskSpec { runtime: container.into(), ..Default::default() });
    let now = || Timestamp::from_unix(manager.clock.unix_now());
    let mut tx = Transaction::new(now());
    tx.create(db.clone());
    manager.store().propose(tx).await.expect("created");
    let (_, first) = until_running(manager, &db.id, 1).await.remove(0);
    let volume: VolumeName = "data".parse().expect("a name");
    until("the volume's record", async || state(manager).await.volume(&volume).map(drop)).await;
    hosts.iter().find(|host| host.id() == first).expect("a host").engine.put_volume("data", &["rows"]);

    let target = hosts[1..].iter().find(|host| host.id() != first).expect("an idle worker");
    assert_eq!(download(target, manager, &used).await, [Code::PermissionDenied; 4]);
    assert_eq!(download(manager, manager, &unused).await, [Code::Ok; 4]);

    // The target of a move downloads the image before it has a task.
    let id = testing::id(1);
    let started = start_move(&state(manager).await, &volume, Some(&target.id()), None, Clone::clone(&id), now());
    manager.store().propose(started.expect("a valid move").transaction).await.expect("started");
    let outcome = until("the move's outcome", async || state(manager).await.volume_operation(&id)?.outcome.clone());
    assert_eq!(outcome.await, OperationOutcome::Succeeded);
    until("the task to run on the target", async || {
        matches!(&running(&state(manager).await, &db.id)[..], [(_, node)] if *node == target.id()).then_some(())
    })
    .await;
    assert_eq!(download(target, manager, &used).await, [Code::Ok; 4]);
    assert_eq!(download(target, manager, &unused).await, [Code::PermissionDenied; 4]);
    for host in &mut hosts {
        host.halt().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn worker_asks_the_managers_for_pushed_names() {
    let mut hosts = cluster(1, 1).await;
    let [id, ..] = push(&hosts[0], "web:latest").await;
    let found = hosts[1].node().find_pushed_image("docker.io/library/web").await.expect("an answer");
    assert_eq!(found, Some((id, vec![Platform { os: "linux".into(), architecture: "amd64".into() }])));
    assert_eq!(hosts[1].node().find_pushed_image("web:2").await, Ok(None));
    hosts[0].halt().await;
    assert!(hosts[1].node().find_pushed_image("web").await.is_err());
    hosts[1].halt().await;
}
