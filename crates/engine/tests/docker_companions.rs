//! Tests the copy of a stopped container's companions against a real dockerd.
#![allow(clippy::disallowed_methods)] // the tests write real files

use crate::support::{Fixture, with_fixture};
use futures::TryStreamExt as _;
use model::{Mount, MountKind};
use std::fs;
use std::path::Path;
use swarmlite_engine::{ContainerPhase, Engine as _, LogOptions, NewContainer};

/// Prints what the tests compare.
const LIST: &str = "cd /; busybox find app -path app/db -o -print | busybox sort | while read -r path; do \
                    busybox stat -c '%N %F %a %u:%g' \"$path\"; done; busybox find app -type f | busybox sort | busybox xargs cat";

async fn create(fixture: &Fixture, name: &str, script: &str, mounts: &[(&Path, &str)]) -> String {
    let mut container = NewContainer { name: format!("{}-{name}", fixture.name), ..fixture.container(script) };
    container.spec.mounts.extend(mounts.iter().map(|(source, target)| Mount {
        kind: MountKind::Bind,
        source: source.display().to_string(),
        target: (*target).into(),
        ..Mount::default()
    }));
    fixture.engine.create(&container).await.unwrap()
}

/// Runs a container to its end, and returns its output.
async fn output(fixture: &Fixture, id: &str) -> String {
    fixture.engine.start(id).await.unwrap();
    fixture.wait_until(id, |state| state.phase == ContainerPhase::Exited).await;
    let options = LogOptions { stdout: true, stderr: true, ..LogOptions::default() };
    let chunks: Vec<_> = fixture.engine.logs(id, options).await.unwrap().try_collect().await.unwrap();
    chunks.iter().map(|chunk| String::from_utf8_lossy(&chunk.data).into_owned()).collect()
}

#[tokio::test]
#[ignore = "requires Docker"]
async fn successors_have_the_same_companions() {
    with_fixture("changed-files", async |fixture| {
        let write = "b=busybox; cd /app; a=db.d; $b mkdir -p $a/empty; echo row >$a/rows; $b ln $a/rows $a/same; \
                     $b ln -s ../x//y $a/link; $b mkfifo $a/pipe; echo long >$a/$($b printf %0200d 1); \
                     echo latin >$a/$($b printf '\\351'); $b chown -R 3000000:7 $a; $b chmod 2750 $a; echo wal >db-wal;";
        let many = "for n in $($b seq 40); do echo $n >db.$n; done;";
        for (case, (extra, loses_mount)) in [("", false), (many, false), ("", true)].into_iter().enumerate() {
            let (file, secrets) = (tempfile::NamedTempFile::new().unwrap(), tempfile::tempdir().unwrap());
            let mounts = [(file.path(), "/app/db"), (secrets.path(), "/secrets")];
            let mut old = create(&fixture, &format!("{case}"), &format!("{write}{extra}{LIST}"), &mounts).await;
            let expected = output(&fixture, &old).await;
            assert!(expected.contains("2750 3000000:7") , "{expected}");
            if loses_mount {
                fs::remove_dir(secrets.path()).unwrap();
            }
            for generation in 1..=2 {
                let new = create(&fixture, &format!("{case}-{generation}"), LIST, &mounts[..1]).await;
                for _ in 0..generation {
                    fixture.engine.copy_companions(&old, &new).await.unwrap();
                }
                assert_eq!(output(&fixture, &new).await, expected, "case {case}");
                old = new;
            }
        }
    })
    .await;
}

#[tokio::test]
#[ignore = "requires Docker"]
async fn log_stays_away_from_a_restored_file() {
    with_fixture("companions", async |fixture| {
        let file = tempfile::NamedTempFile::new().unwrap();
        let mounts = [(file.path(), "/app/db")];
        let old = create(&fixture, "old", "cd /app; echo 1 >db; echo 2 >db-wal; echo 3 >other", &mounts).await;
        output(&fixture, &old).await;
        let files_after = async |name: &str| {
            let new = create(&fixture, name, "cd /app; echo *", &mounts).await;
            fixture.engine.copy_companions(&old, &new).await.unwrap();
            output(&fixture, &new).await
        };
        assert_eq!(files_after("update").await, "db db-wal\n");
        assert!(fixture.engine.has_current_companions(&old).await.unwrap());
        fs::write(file.path(), "0").unwrap();
        file.as_file().set_modified(std::time::UNIX_EPOCH).unwrap();
        assert_eq!(files_after("restored").await, "db\n");
        assert!(!fixture.engine.has_current_companions(&old).await.unwrap());
    })
    .await;
}
