//! Tests of copies whose client stalls.

use crate::common::{Fixture, task, task_id};
use engine::{Execs as _, ExtractOptions};
use futures::{StreamExt as _, stream};
use model::TaskState;
use rpc::proto::exec::Archive;
use rpc::proto::exec::agent_message::Body;
use rpc::proto::exec::call::What;
use std::time::Duration;

/// Returns a tar archive of the file `f`, whose size is a multiple of 512 bytes.
fn archive_of_zeros(size: usize) -> Vec<u8> {
    let mut archive = vec![0; 512 + size];
    archive[0] = b'f';
    archive[124..135].copy_from_slice(format!("{size:011o}").as_bytes());
    archive[148..156].fill(b' ');
    let checksum: u32 = archive[..512].iter().copied().map(u32::from).sum();
    archive[148..155].copy_from_slice(format!("{checksum:06o}\0").as_bytes());
    archive
}

// Promise: copy-files
#[tokio::test(start_paused = true)]
async fn stalled_download_is_canceled_when_the_engine_asks_for_it() {
    let fixture = Fixture::started(1).await;
    fixture.manager().assign(1, vec![task(1, "web")]);
    fixture.until_state(1, TaskState::Running).await;
    let container_id = fixture.manager().status(&task_id(1)).container.unwrap().id;
    let content = stream::iter([archive_of_zeros(8 << 20).into()]).boxed();
    fixture.engine.extract_archive(&container_id, "/tmp", ExtractOptions::default(), content).await.unwrap();
    let request = Archive { container_id, path: "/tmp/f".into(), ..Archive::default() };
    let mut call = fixture.manager().call(What::Archive(request)).await;
    tokio::time::sleep(Duration::from_secs(20)).await;
    loop {
        match call.output.recv().await.unwrap() {
            Body::PathStat(_) | Body::Output(_) => {}
            Body::Failure(failure) => break assert!(failure.message.contains("15 s without progress"), "{failure:?}"),
            other => panic!("unexpected {other:?}"),
        }
    }
}
