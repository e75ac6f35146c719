//! Tests of reading unusual container output, with a real dockerd.

use crate::support::with_fixture;
use futures::TryStreamExt as _;
use model::LogDriver;
use swarmlite_engine::{Engine as _, LogChunk, LogOptions};

const ALL: LogOptions = LogOptions { stdout: true, stderr: true, follow: false, tail: None, since_unix_ns: 0 };

fn text(chunks: &[LogChunk]) -> String {
    chunks.iter().map(|chunk| String::from_utf8_lossy(&chunk.data)).collect()
}

#[tokio::test]
#[ignore = "requires Docker"]
async fn terminal_output_needs_no_final_newline() {
    with_fixture("tty-end", |fixture| async move {
        let script = r"busybox head -c 40000 /dev/zero | busybox tr '\0' '\377'; busybox printf 'a\rb\r\033[0m'";
        let mut container = fixture.container(script);
        container.spec.tty = true;
        let id = fixture.run(&container).await;
        fixture.wait_until(&id, |state| state.exit_code.is_some()).await;
        for follow in [false, true] {
            let logs = fixture.engine.logs(&id, LogOptions { follow, ..ALL }).await.unwrap();
            let read = text(&logs.try_collect::<Vec<_>>().await.unwrap());
            assert_eq!(read.trim_start_matches('\u{fffd}'), "a\rb\r\u{1b}[0m");
        }
    })
    .await;
}

// Promise: logs-tail
#[tokio::test]
#[ignore = "requires root and Docker"]
async fn follower_that_falls_behind_the_rotation_gets_each_line_once() {
    with_fixture("burst", |fixture| async move {
        // The log fills about 20 files, of which the engine keeps 5.
        let script = "trap 'for i in $(busybox seq 0 39); do busybox seq ${i}000 ${i}999; sleep 0.05; done; exit' USR1; \
                      echo ready; while sleep 0.05; do :; done";
        let mut container = fixture.container(script);
        let options = [("max-size", "150k"), ("max-file", "5")].map(|(k, v)| (k.to_owned(), v.to_owned())).into();
        container.log_driver = Some(LogDriver { name: "json-file".into(), options });
        let id = fixture.run(&container).await;
        let mut logs = fixture.engine.logs(&id, LogOptions { follow: true, ..ALL }).await.unwrap();
        assert_eq!(logs.try_next().await.unwrap().unwrap().data, "ready\n");
        fixture.engine.signal(&id, "SIGUSR1").await.unwrap();
        fixture.wait_until(&id, |state| state.exit_code.is_some()).await;
        let read = text(&logs.try_collect::<Vec<_>>().await.unwrap());
        let wrong = read.lines().enumerate().find(|(n, line)| line.parse() != Ok(*n));
        assert_eq!((wrong, read.lines().count()), (None, 40_000));
    })
    .await;
}
