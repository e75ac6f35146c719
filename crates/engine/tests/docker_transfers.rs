//! Tests of connecting to a container's ports and copying its files, with a real dockerd.

use crate::support::{Fixture, tmpfs, with_fixture};
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use seams::BoxStream;
use std::collections::BTreeMap;
use std::io::Read as _;
use std::time::Duration;
use swarmlite_engine::{Engine as _, EngineError, Execs as _, ExtractOptions, NetworkEndpoint};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{Instant, sleep};

async fn connect_when_listening(fixture: &Fixture, id: &str, port: u16) -> BoxStream {
    let began = Instant::now();
    loop {
        match fixture.engine.connect_to_port(id, port).await {
            Ok(connection) => return connection,
            Err(error) => assert!(began.elapsed() < Duration::from_secs(30), "{error}"),
        }
        sleep(Duration::from_millis(20)).await;
    }
}

// Promise: port-forward
#[tokio::test]
#[ignore = "requires Docker"]
async fn ports_are_reached_without_a_network() {
    with_fixture("ports", |fixture| async move {
        // The second server listens only on an address that is not a loopback address.
        let mut container = fixture.container(
            "busybox ip addr add 192.0.2.1/32 dev lo; busybox httpd -p 192.0.2.1:8000; \
             exec busybox nc -ll -p 7000 -e /bin/cat",
        );
        container.spec.cap_add = ["CAP_NET_ADMIN".to_owned()].into();
        container.networks = vec![NetworkEndpoint { network: "none".into(), ..NetworkEndpoint::default() }];
        let id = fixture.run(&container).await;
        let (mut connection, mut echoed) = (connect_when_listening(&fixture, &id, 7000).await, String::new());
        connection.write_all(b"hello").await.unwrap();
        connection.shutdown().await.unwrap();
        connection.read_to_string(&mut echoed).await.unwrap();
        assert_eq!(echoed, "hello");
        connect_when_listening(&fixture, &id, 8000).await;

        let refused = fixture.engine.connect_to_port(&id, 9).await.err();
        assert!(matches!(&refused, Some(EngineError::Rejected(text)) if text.contains("refused")), "{refused:?}");
        fixture.engine.stop(&id, Duration::ZERO).await.unwrap();
        let stopped = fixture.engine.connect_to_port(&id, 7000).await.err();
        assert!(matches!(stopped, Some(EngineError::Conflict(_))), "{stopped:?}");
    })
    .await;
}

// Promise: copy-files
#[tokio::test]
#[ignore = "requires Docker"]
async fn files_of_a_stopped_container_are_copied() {
    with_fixture("files", |fixture| async move {
        let (engine, options) = (&fixture.engine, ExtractOptions::default());
        let id = fixture.run(&fixture.container("true")).await;
        fixture.wait_until(&id, |state| state.exit_code.is_some()).await;
        let original = engine.read_archive(&id, "/bin/busybox").await.unwrap();
        let chunks: Vec<Bytes> = original.content.try_collect().await.unwrap();
        assert!(matches!(engine.stat_path(&id, "/busybox").await, Err(EngineError::NotFound(_))));
        engine.extract_archive(&id, "/", options, stream::iter(chunks.clone()).boxed()).await.unwrap();

        let stat = engine.stat_path(&id, "/busybox").await.unwrap();
        let copy = engine.read_archive(&id, "/busybox").await.unwrap();
        assert!(!stat.is_empty() && copy.stat == stat);
        let copied: Vec<Bytes> = copy.content.try_collect().await.unwrap();
        assert!(copied.concat() == chunks.concat());

        // The engine responds before the end of the archive.
        let endless = stream::repeat(Bytes::from(vec![0; 64 << 10])).boxed();
        let missing = engine.extract_archive(&id, "/no such&dir", options, endless).await;
        assert!(matches!(&missing, Err(EngineError::NotFound(text)) if text.contains("/no such&dir")), "{missing:?}");
    })
    .await;
}

/// Starts a container with a tmpfs at `/data/tmp`, and waits until it has run a script.
async fn run_with_tmpfs(fixture: &Fixture, script: &str) -> String {
    let mut container = fixture.container(&format!("cd /data/tmp; {script}; echo >/done; exec sleep 1000"));
    container.spec.mounts = vec![tmpfs("/data/tmp")];
    let id = fixture.run(&container).await;
    let began = Instant::now();
    while let Err(error) = fixture.engine.stat_path(&id, "/done").await {
        assert!(began.elapsed() < Duration::from_secs(30), "{error}");
        sleep(Duration::from_millis(20)).await;
    }
    id
}

async fn download(fixture: &Fixture, id: &str, path: &str) -> Result<Vec<u8>, EngineError> {
    Ok(fixture.engine.read_archive(id, path).await?.content.try_collect::<Vec<Bytes>>().await?.concat())
}

async fn upload(fixture: &Fixture, id: &str, path: &str, archive: &[u8]) -> Result<(), EngineError> {
    let content = stream::iter([Bytes::copy_from_slice(archive)]).boxed();
    fixture.engine.extract_archive(id, path, ExtractOptions::default(), content).await
}

/// Returns the mode, the owner, and the data or link target of each entry.
fn entries(archive: &[u8]) -> BTreeMap<String, String> {
    let mut archive = tar::Archive::new(archive);
    let entries = archive.entries().unwrap().map(|entry| {
        let (mut entry, mut text) = (entry.unwrap(), String::new());
        entry.read_to_string(&mut text).unwrap();
        text.push_str(&String::from_utf8_lossy(&entry.link_name_bytes().unwrap_or_default()));
        let (mode, uid) = (entry.header().mode().unwrap(), entry.header().uid().unwrap());
        (String::from_utf8_lossy(&entry.path_bytes()).into_owned(), format!("{mode:o} {uid} {text}"))
    });
    entries.collect()
}

// Promise: copy-files
#[tokio::test]
#[ignore = "requires root and Docker"]
async fn files_in_a_tmpfs_are_copied_while_they_exist() {
    with_fixture("tmpfs-files", |fixture| async move {
        let long = "n".repeat(200);
        let script = format!(
            "echo one >{long}; busybox chown 7 {long}; busybox chmod 4750 {long}; busybox ln -s /dev/shm up; \
             busybox mkfifo -m 600 pipe"
        );
        let id = run_with_tmpfs(&fixture, &script).await;
        let archive = download(&fixture, &id, "/data").await.unwrap();
        let found = entries(&archive);
        assert_eq!(found[&format!("data/tmp/{long}")], "4750 7 one\n");
        assert_eq!([&found["data/tmp/up"], &found["data/tmp/pipe"]], ["777 0 /dev/shm", "600 0 "]);

        // The absolute link is resolved in the container.
        upload(&fixture, &id, "/data/tmp/up", &archive).await.unwrap();
        assert_eq!(entries(&download(&fixture, &id, "/dev/shm/data").await.unwrap()), found);
        assert!(entries(&download(&fixture, &id, "/data/.").await.unwrap()).contains_key("./tmp/pipe"));
        let all = download(&fixture, &id, "/").await.unwrap();
        let mut all = tar::Archive::new(&all[..]);
        let names: Vec<Vec<u8>> = all.entries().unwrap().map(|entry| entry.unwrap().path_bytes().into()).collect();
        assert_eq!(names.iter().filter(|name| name.starts_with(b"/proc") || name.starts_with(b"/sys")).count(), 2);
        for path in ["/proc/1/status", "/sys", "/dev/null"] {
            assert!(matches!(download(&fixture, &id, path).await, Err(EngineError::Rejected(_))), "{path}");
        }
        assert!(matches!(download(&fixture, &id, "/data/none").await, Err(EngineError::NotFound(_))));

        // An incomplete file replaces nothing.
        let file = download(&fixture, &id, &format!("/data/tmp/{long}")).await.unwrap();
        let cut = file.windows(4).position(|window| window == b"one\n").unwrap() + 1;
        assert!(upload(&fixture, &id, "/data/tmp", &file[..cut]).await.is_err());
        assert_eq!(entries(&download(&fixture, &id, "/data").await.unwrap()), found);
        // Neither is a mount point replaced.
        let hosts = download(&fixture, &id, "/etc/hosts").await.unwrap();
        assert!(upload(&fixture, &id, "/etc", &hosts).await.is_err());

        fixture.engine.stop(&id, Duration::ZERO).await.unwrap();
        for result in
            [download(&fixture, &id, "/data/tmp").await.map(drop), upload(&fixture, &id, "/dev/shm", &file).await]
        {
            assert!(matches!(&result, Err(EngineError::Rejected(text)) if text.contains("is a tmpfs")), "{result:?}");
        }
    })
    .await;
}

// Promise: copy-files
#[tokio::test]
#[ignore = "requires root and Docker"]
async fn impossible_uploads_are_client_errors() {
    with_fixture("refused-copy", |fixture| async move {
        let mut container = fixture.container("exec sleep 1000");
        container.name.push_str("-read-only");
        container.spec.read_only = true;
        let id = fixture.run(&container).await;
        let hosts = download(&fixture, &id, "/etc/hosts").await.unwrap();
        let writable = fixture.run(&fixture.container("exec sleep 1000")).await;
        for (id, path, archive, reason) in [
            (&id, "/", &hosts[..], "read-only"),
            (&writable, "/etc", &hosts[..], "mount point"),
            (&writable, "/", &hosts[..513], "incomplete"),
            (&writable, "/", &[0x1b_u8; 1024][..], "not a valid tar archive"),
        ] {
            let result = upload(&fixture, id, path, archive).await;
            assert!(matches!(&result, Err(EngineError::Rejected(text)) if text.contains(reason)), "{result:?}");
        }
    })
    .await;
}

// Promise: copy-files
#[tokio::test]
#[ignore = "requires root and Docker"]
async fn archives_are_sorted_by_name() {
    with_fixture("sorted-copy", |fixture| async move {
        let id = run_with_tmpfs(&fixture, "echo >b; echo >c; echo >a").await;
        let archive = download(&fixture, &id, "/data/tmp").await.unwrap();
        let mut archive = tar::Archive::new(&archive[..]);
        let names = archive.entries().unwrap().map(|entry| entry.unwrap().path().unwrap().display().to_string());
        assert_eq!(names.collect::<Vec<_>>(), ["tmp/", "tmp/a", "tmp/b", "tmp/c"]);
    })
    .await;
}

// Promise: copy-files
#[tokio::test]
#[ignore = "requires root and Docker"]
async fn stalled_copies_do_not_lock_a_running_container() {
    with_fixture("stalled-copy", |fixture| async move {
        let id = run_with_tmpfs(&fixture, "busybox truncate -s 64M /large").await;
        let mut unread = fixture.engine.read_archive(&id, "/large").await.unwrap().content;
        let start = unread.try_next().await.unwrap().unwrap();
        let (started, has_started) = tokio::sync::oneshot::channel();
        let stall = stream::once(async move {
            started.send(()).unwrap();
            std::future::pending().await
        });
        let content = stream::iter([start]).chain(stall).boxed();
        let stop = async {
            has_started.await.unwrap();
            fixture.engine.stop(&id, Duration::ZERO).await.unwrap();
        };
        tokio::select! {
            biased;
            result = fixture.engine.extract_archive(&id, "/data", ExtractOptions::default(), content) => panic!("{result:?}"),
            () = stop => {}
        }
        let error = unread.try_for_each(async |_| Ok(())).await.unwrap_err().to_string();
        assert!(error.contains("the container stopped"), "{error}");
    })
    .await;
}
