//! Tests backups of pushed images, and their return after a restore, with the `restic` program in `PATH`.
#![expect(clippy::disallowed_methods, reason = "the test changes real files")]

use crate::images::push;
use crate::support::{Host, ip, new_net, service, state, until, until_running};
use api::{InitOptions, Swarm as _};
use control::backup_settings::{REPOSITORY_LABEL, SECRET_LABEL};
use control::volume_moves::OperationError;
use features::backup_health;
use features::volume_operations::{Started, repository_check, start_state_backup};
use images::ImagePeer as _;
use model::{
    Cluster, ContainerSpec, Digest, OperationOutcome, OperationPhase, PayloadId, ServiceId, TaskSpec, Timestamp,
    VolumeOperationId, testing,
};
use seams::{Clock as _, RandExt as _};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use store::{Snapshot, Transaction};
use swarmlite_node::backup::{BackupKey, restore};
use swarmlite_node::{Node, NodeConfig, NodeContext};

fn config(host: &Host) -> NodeConfig {
    NodeConfig { listen_addr: format!("{}:2377", host.ip), ..NodeConfig::new(host.dir.path()) }
}

async fn boot_with_restic(host: &mut Host, cache: &Path) {
    let context = NodeContext { restic: Some(Arc::new(restic::Restic::new(cache.to_owned()))), ..host.context() };
    host.node = Some(Node::open(config(host), context).await.expect("the node starts"));
}

fn now(host: &Host) -> Timestamp {
    Timestamp::from_unix(host.clock.unix_now())
}

/// Runs a script in `dir`, with the settings for the repository there. Returns its output.
fn sh(dir: &Path, script: &str) -> Vec<u8> {
    let mut command = Command::new("sh");
    command.args(["-ec", script]).current_dir(dir).env("RESTIC_CACHE_DIR", dir.join("cache"));
    let output = command.env("RESTIC_REPOSITORY", dir.join("repository")).env("RESTIC_PASSWORD", "x").output().unwrap();
    assert!(output.status.success(), "{script}: {output:?}");
    output.stdout
}

async fn set_repository(host: &Host, location: &Path, key: &BackupKey) {
    let secret = testing::secret("backup");
    let id = PayloadId { of: secret.id.clone().into(), version: secret.data_version };
    let data = format!("RESTIC_PASSWORD=x\nSWARM_BACKUP_KEY={}\n", key.to_text());
    until("the repository to be set", async || {
        let mut cluster = Cluster::clone(state(host).await.cluster()?);
        cluster.spec.labels.insert(REPOSITORY_LABEL.into(), location.display().to_string());
        cluster.spec.labels.insert(SECRET_LABEL.into(), "backup".into());
        let mut tx = Transaction::new(now(host));
        tx.update(cluster).create(secret.clone()).create(testing::payload(id.clone(), data.clone().into_bytes()));
        host.store().propose(tx).await.ok()
    })
    .await;
}

async fn deploy(host: &Host, name: &str, image: &Digest) -> ServiceId {
    let container = ContainerSpec { image: format!("{name}:1@{image}"), is_image_pushed: true, ..Default::default() };
    let mut new = service(name, 1);
    new.spec.task = Arc::new(TaskSpec { runtime: container.into(), ..Default::default() });
    let mut tx = Transaction::new(now(host));
    tx.create(new.clone());
    host.store().propose(tx).await.expect("created");
    new.id
}

async fn run(
    host: &Host,
    start: fn(&Snapshot, VolumeOperationId, Timestamp) -> Result<Started, OperationError>,
) -> OperationOutcome {
    let id: VolumeOperationId = seams::real::OsRand.id25().parse().expect("an ID");
    until("the operation to start", async || {
        let started = start(&state(host).await, id.clone(), now(host)).ok()?;
        host.store().propose(started.transaction).await.ok()
    })
    .await;
    until("the operation to finish", async || {
        let operation = state(host).await.volume_operation(&id)?.clone();
        operation.outcome.clone().filter(|_| operation.phase == OperationPhase::Finished)
    })
    .await
}

// Promise: image-backup
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires restic and root"]
async fn restored_swarm_downloads_its_images_from_the_repository() {
    let (temporary, net) = (tempfile::tempdir().unwrap(), new_net());
    let (dir, key) = (temporary.path(), BackupKey::generate(&seams::real::OsRand));
    let mut lost = Host::stopped(&ip(net, 1));
    boot_with_restic(&mut lost, &dir.join("cache")).await;
    lost.node().init(InitOptions::default()).await.expect("init");
    set_repository(&lost, &dir.join("repository"), &key).await;
    let (used, unused) = (push(&lost, "web:1").await, push(&lost, "other:1").await);
    let web = deploy(&lost, "web", &used[0]).await;
    until_running(&lost, &web, 1).await;
    assert_eq!(run(&lost, start_state_backup).await, OperationOutcome::Succeeded);
    let swarm = state(&lost).await.cluster().unwrap().id.clone();
    lost.halt().await;

    // The leader tries this backup first. Its manifest is wrong, and its other file is a pipe.
    let forge = format!(
        "mkdir forged; cd forged; echo wrong >{}; mkfifo {}; restic backup --host {swarm} --time '2020-01-01 00:00:00' \
         --tag swarmlite,swarm-images,files=2 .",
        used[2].hex(),
        unused[2].hex()
    );
    sh(dir, &forge);
    let file = bytes::Bytes::from(sh(dir, "restic dump --no-lock --tag swarmlite,swarm-state latest /swarm.bak"));
    let mut new = Host::stopped(&ip(net, 2));
    restore(&file, &key, &config(&new), &new.context()).await.expect("restored");
    boot_with_restic(&mut new, &dir.join("new-cache")).await;
    let images = until("the manager to start", async || new.node().images()).await;
    until("the image to return", async || images.complete_images().await.ok()?.contains(&used[0]).then_some(())).await;
    assert_eq!(images.chunk(&used[1]).await.unwrap(), "web:1");
    // The manifest of the unused image is enough for garbage collection.
    assert!(images.chunk(&unused[1]).await.is_err());
    images.collect_garbage().await.unwrap();
    assert_eq!(run(&new, repository_check::start).await, OperationOutcome::Succeeded);

    // An image that is in no backup and on no disk fails the next backup, but the state is saved.
    let gone = push(&new, "gone:1").await;
    std::fs::remove_file(images.chunk_file(&gone[1])).unwrap();
    deploy(&new, "gone", &gone[0]).await;
    let outcome = run(&new, start_state_backup).await;
    let expected = "the state was saved, but not all pushed images: image gone:1";
    assert!(matches!(&outcome, OperationOutcome::Failed(error) if error.starts_with(expected)), "{outcome:?}");
    assert_eq!(backup_health::of_state(&state(&new).await, now(&new)).as_str(), "failed");
    let states = sh(dir, "restic snapshots --no-lock --json --tag swarm-state");
    assert_eq!(serde_json::from_slice::<Vec<serde_json::Value>>(&states).unwrap().len(), 2);
    new.halt().await;
}
