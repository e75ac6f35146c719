//! Tests how managers free disk space, and what they must keep.

use super::*;
use tokio::time::advance;

const MINUTE: Duration = Duration::from_secs(60);

/// Returns a swarm whose disks have room for one image with a full chunk, but not for two.
fn small_swarm() -> Arc<Swarm> {
    let swarm = Swarm::new();
    swarm.disks.iter().for_each(|disk| *disk.size.lock() = Some(519 << 20));
    swarm
}

fn large(byte: u8) -> TestImage {
    TestImage::new(&[&vec![byte; CHUNK_BYTES]])
}

fn is_full<T>(result: Result<T, ImageError>) -> bool {
    matches!(result, Err(ImageError::NoSpace(_)))
}

async fn stages(swarm: &Swarm) -> Vec<PushStage> {
    swarm.manager(0).unfinished_pushes().await.unwrap().iter().map(|push| push.stage).collect()
}

fn restart(swarm: &Arc<Swarm>, n: usize) {
    swarm.managers.lock()[n] = swarm.start(n);
}

// Promise: image-removal
#[tokio::test(start_paused = true)]
async fn removal_makes_room_on_all_managers_at_once() {
    let swarm = small_swarm();
    *swarm.unreachable.lock() = vec![2];
    let old = swarm.push_image(&large(1)).await.unwrap();
    assert!(is_full(swarm.push_image(&large(2)).await));
    swarm.remove(&old).await;
    let new = swarm.push_image(&large(2)).await.unwrap();
    assert_eq!(stages(&swarm).await, []);

    // The first manager reports that the push has ended, and the second one then deletes its hold.
    swarm.maintain_after(0, 0).await;
    swarm.maintain_after(0, 1).await;
    for n in 0..2 {
        restart(&swarm, n);
        tokio::time::timeout(Duration::from_secs(1), swarm.manager(n).maintain()).await.unwrap_err();
    }
    swarm.remove(&new).await;
    for n in 0..2 {
        swarm.manager(n).collect_garbage().await.unwrap();
        assert_eq!(swarm.disks[n].files().len(), 0, "manager {n} has restarted");
    }
}

#[tokio::test(start_paused = true)]
async fn removal_keeps_what_a_client_was_told_is_present() {
    for request in ["known layers", "missing chunks"] {
        let (swarm, new) = (Swarm::new(), TestImage::new(&[b"base", b"new"]));
        let old = swarm.push(&[b"base", b"old"]).await.unwrap();
        match request {
            "known layers" => assert_eq!(swarm.manager(0).known_layers(&new.diff_ids).await.unwrap().len(), 1),
            _ => assert!(!swarm.announce(&new).await.unwrap().contains(&digest_of(b"base"))),
        }
        swarm.remove(&old).await;
        *swarm.disks[0].size.lock() = Some(0);
        assert!(is_full(swarm.announce(&large(1)).await));
        assert_eq!((swarm.has(0, b"base"), swarm.has(0, b"old")), (true, false), "{request}");
    }
}

#[tokio::test(start_paused = true)]
async fn confirmed_copy_survives_a_restart_a_full_disk_and_the_end_of_an_identical_push() {
    let (swarm, image) = (Swarm::new(), TestImage::new(&[b"app"]));
    *swarm.unreachable.lock() = vec![2];
    swarm.upload(&image).await.unwrap();
    let slow = swarm.replicate(&image).await.unwrap();
    assert_eq!(stages(&swarm).await, [PushStage::Committing]);
    swarm.remove(&swarm.push_image(&image).await.unwrap()).await;
    restart(&swarm, 1);
    for n in 0..2 {
        *swarm.disks[n].size.lock() = Some(0);
        swarm.manager(n).collect_garbage().await.unwrap();
        advance(20 * MINUTE).await;
        swarm.maintain_after(0, n).await;
    }
    swarm.record(&image, &slow).await;
    for n in 0..2 {
        assert_eq!(swarm.manager(n).complete_images().await.unwrap().len(), 1, "manager {n}");
    }
}

/// A push cancels the slower copy once it has a majority, and records its image after that manager's read.
// Promise: S44
#[tokio::test(start_paused = true)]
async fn collection_spares_the_chunk_whose_write_was_canceled() {
    let (swarm, image) = (Swarm::new(), TestImage::new(&[b"app"]));
    swarm.upload(&image).await.unwrap();
    *swarm.disks[1].hangs_in_sync.lock() = true;
    let hold = swarm.replicate(&image).await.unwrap();
    assert!(swarm.has(1, &image.chunks[&image.manifest]));
    *swarm.read_delay.lock() = MINUTE;
    let manager = swarm.manager(1);
    let (collected, ()) = futures::future::join(manager.collect_garbage(), swarm.record(&image, &hold)).await;
    collected.unwrap();
    assert!(swarm.has(1, &image.chunks[&image.manifest]));
}

#[tokio::test(start_paused = true)]
async fn hold_of_a_push_that_never_ends_times_out() {
    let (swarm, image) = (Swarm::new(), TestImage::new(&[b"app"]));
    swarm.upload(&image).await.unwrap();
    swarm.manager(1).replicate(&Hold { manifest: image.manifest, push: 1 }).await.unwrap();
    swarm.maintain_after(1, 1).await;
    assert!(swarm.has(1, b"app"));
    swarm.maintain_after(1, 1).await;
    assert_eq!(swarm.disks[1].files().len(), 0);
}

#[tokio::test(start_paused = true)]
async fn collection_spares_an_image_that_is_pushed_after_its_read() {
    let (swarm, image) = (Swarm::new(), TestImage::new(&[b"app"]));
    swarm.remove(&swarm.push_image(&image).await.unwrap()).await;
    *swarm.read_delay.lock() = MINUTE;
    let manager = swarm.manager(0);
    let (collected, pushed) = futures::future::join(manager.collect_garbage(), swarm.push_image(&image)).await;
    collected.unwrap();
    assert_eq!(manager.complete_images().await.unwrap(), [pushed.unwrap()].into());
}

#[tokio::test(start_paused = true)]
async fn manager_that_missed_a_push_keeps_the_layers_that_it_shares() {
    let swarm = Swarm::new();
    *swarm.unreachable.lock() = vec![2];
    let old = swarm.push(&[b"base", b"old"]).await.unwrap();
    *swarm.unreachable.lock() = vec![1];
    swarm.push(&[b"base", b"new"]).await.unwrap();
    swarm.remove(&old).await;
    swarm.manager(1).collect_garbage().await.unwrap();
    assert_eq!((swarm.has(1, b"base"), swarm.has(1, b"old")), (true, false));
}

#[tokio::test(start_paused = true)]
async fn push_gives_way_only_when_its_client_is_gone() {
    let (swarm, first) = (small_swarm(), large(1));
    let manager = swarm.manager(0);
    swarm.announce(&first).await.unwrap();
    assert!(is_full(swarm.announce(&large(2)).await), "the space is promised to the first push");
    swarm.upload(&first).await.unwrap();
    let slow_request = manager.receiving(&first.id).await.unwrap();
    advance(5 * MINUTE).await;
    assert!(is_full(swarm.announce(&large(2)).await));
    assert_eq!(stages(&swarm).await, [PushStage::Uploading]);
    drop(slow_request);
    advance(MINUTE).await;
    assert_eq!(stages(&swarm).await, [PushStage::Interrupted]);
    swarm.push_image(&large(2)).await.unwrap();
    assert_eq!(stages(&swarm).await, []);
}

#[tokio::test(start_paused = true)]
async fn interrupted_push_is_deleted_on_request_or_when_the_disk_fills() {
    for is_requested in [true, false] {
        let (swarm, image) = (Swarm::new(), TestImage::new(&[b"base", b"new"]));
        swarm.push(&[b"base"]).await.unwrap();
        swarm.upload(&image).await.unwrap();
        swarm.maintain_after(1, 0).await;
        let [push] = &swarm.manager(0).unfinished_pushes().await.unwrap()[..] else { panic!("expected one push") };
        assert_eq!(push.size as usize, image.chunks.values().map(Bytes::len).sum::<usize>() - b"base".len());
        if is_requested {
            swarm.manager(0).abandon(&push.id).await.unwrap();
        } else {
            *swarm.disks[0].size.lock() = Some(0);
        }
        swarm.maintain_after(0, 0).await;
        assert_eq!((swarm.has(0, b"base"), swarm.has(0, b"new")), (true, false));
        assert!(matches!(swarm.replicate(&image).await, Err(ImageError::Missing(_))));
    }
}
