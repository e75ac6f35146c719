//! Tests `verify-release`, and how the node commands get their software from a release that `minisign` has signed. A
//! script stands in for `ssh`.
#![cfg(target_os = "linux")]
#![allow(clippy::disallowed_methods)] // the tests write and serve their own files

use crate::support::{FakeDaemon, Reply, RunOutput, finish, swarmlite};
use seams::Tasks;
use serde_json::json;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::Command;

const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The nodes, and the facts in which they differ.
const NODES: [(&str, &str); 5] = [
    ("x86-a", "architecture=x86_64"),
    ("x86-b", "architecture=x86_64"),
    ("arm", "architecture=aarch64"),
    ("deb", "architecture=aarch64\nhas=package"),
    ("rpm", "architecture=x86_64\nhas=rpm-package"),
];
/// Creates two key pairs, a release, and an `ssh` that answers every command with the file `HOST.facts`.
const SETUP: &str = r#"
minisign -G -W -p key.pub -s key
minisign -G -W -p other.pub -s other
mkdir bin release
archive() {
    name=swarmlite-$VERSION-$1-linux
    mkdir -p "$name"
    { printf '\177ELF\2\1'; head -c 12 /dev/zero; printf "$2"; head -c 45 /dev/zero; } >"$name/swarmlite"
    tar -czf "release/$name.tar.gz" "$name"
}
archive x86_64 '\76'
archive aarch64 '\267'
for name in amd64 arm64; do printf '!<arch>\ndebian-binary' >"release/swarmlite_$VERSION-1_$name.deb"; done
for name in x86_64 aarch64; do printf '\355\253\356\333' >"release/swarmlite-$VERSION-1.$name.rpm"; done
sign key "$VERSION"
cat >bin/ssh <<'END'
#!/bin/sh
cd "$(dirname "$0")/.." || exit
echo swarmlite-ready-1
case $* in *ControlMaster=yes*) exec cat ;; esac
for word; do
    if [ -f "$word.facts" ]; then
        echo "$word" >>commands
        cat "$word.facts"
    fi
done
END
chmod +x bin/ssh
"#;
/// A shell function that lists and signs the release's files. Arguments: the secret key and the version.
const SIGN: &str = r#"
sign() (
    cd release
    sha256sum swarmlite* >SHA256SUMS
    minisign -S -s "../$1" -m SHA256SUMS -t "swarmlite $2"
)
"#;
/// Commands that damage a release, and a part of the resulting error.
const FAULTS: [(&str, &str); 5] = [
    ("truncate -s 40 release/*-aarch64-linux.tar.gz", "wrong checksum"),
    ("sign other $VERSION", "signature was made with another key"),
    ("sed -i 1d release/SHA256SUMS", "signature does not match"),
    ("sign key 0.0.1", "\"swarmlite 0.0.1\", but this program has version"),
    ("rm release/*aarch64*; sign key $VERSION", "arm: cannot get Swarmlite for aarch64"),
];

struct Fixture {
    dir: tempfile::TempDir,
    daemon: FakeDaemon,
    /// The address of a web server for the release directory.
    address: String,
    /// The names of the files that the server has sent.
    downloads: Arc<Mutex<Vec<String>>>,
    tasks: Tasks,
}

impl Fixture {
    async fn new() -> Fixture {
        let (dir, mut nodes) = (tempfile::tempdir().unwrap(), Vec::new());
        for (name, facts) in NODES {
            let swarm = json!({"NodeID": name, "LocalNodeState": "active"});
            let facts = format!("has=systemd\nhas=ip\nhas=swarmlite\ndaemon-pid=7\nswarm={swarm}\n{facts}\n");
            std::fs::write(dir.path().join(format!("{name}.facts")), facts).unwrap();
            nodes.push(json!({
                "ID": name, "Spec": {"Role": "manager"}, "Description": {"Hostname": name}, "Status": {"State": "ready"},
                "ManagerStatus": {"Reachability": "reachable", "Addr": "192.0.2.1:2377"},
            }));
        }
        let token = Reply::json(json!({"ID": "id", "Token": "SWMTKN-1-a-b"}));
        let daemon =
            FakeDaemon::start().on("GET /nodes", Reply::json(json!(nodes))).on("POST /swarmlite/tokens", token);
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let (downloads, tasks) = (Arc::new(Mutex::new(Vec::new())), Tasks::new());
        tasks.spawn("web server", serve(listener, dir.path().join("release"), downloads.clone()));
        let fixture = Fixture { dir, daemon, address, downloads, tasks };
        fixture.shell(SETUP).await;
        fixture
    }

    async fn shell(&self, script: &str) {
        let mut shell = Command::new("sh");
        shell.arg("-ec").arg(format!("{SIGN}{script}")).env("VERSION", VERSION).current_dir(self.dir.path());
        let run = finish(shell).await;
        assert_eq!(run.code, Some(0), "{script}: {}", run.stderr);
    }

    fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.dir.path().join(name)).unwrap_or_default()
    }

    fn key(&self, name: &str) -> String {
        self.read(name).lines().nth(1).unwrap().to_owned()
    }

    fn url(&self) -> String {
        format!("http://ann:hunter2@{}/moved/", self.address)
    }

    fn command(&self, args: &str) -> Command {
        let mut command = self.daemon.command(&args.split(' ').collect::<Vec<_>>());
        let path = format!("{}/bin:{}", self.dir.path().display(), std::env::var("PATH").unwrap());
        command.env("PATH", path).env("no_proxy", "127.0.0.1").current_dir(self.dir.path());
        command.env("SWARMLITE_RELEASE_KEY", self.key("key.pub")).env_remove("SWARMLITE_RELEASE");
        command
    }

    async fn run(&self, args: &str) -> RunOutput {
        finish(self.command(args)).await
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        self.tasks.stop();
    }
}

/// Serves the files of a directory, and redirects `/moved/NAME` to `/NAME`.
async fn serve(listener: tokio::net::TcpListener, directory: PathBuf, downloads: Arc<Mutex<Vec<String>>>) {
    while let Ok((stream, _)) = listener.accept().await {
        let (mut stream, mut request) = (BufReader::new(stream), String::new());
        while !request.ends_with("\r\n\r\n") && stream.read_line(&mut request).await.unwrap_or(0) > 0 {}
        let response = respond(request.split(' ').nth(1).unwrap_or_default(), &directory, &downloads);
        // A client that disconnects early is not an error.
        let _ = stream.get_mut().write_all(&response).await;
    }
}

fn respond(path: &str, directory: &Path, downloads: &Mutex<Vec<String>>) -> Vec<u8> {
    let name = path.trim_start_matches('/');
    let (status, body) = if let Some(name) = name.strip_prefix("moved/") {
        (format!("302 Found\r\nLocation: /{name}"), Vec::new())
    } else if let Ok(body) = std::fs::read(directory.join(name)) {
        downloads.lock().unwrap().push(name.to_owned());
        ("200 OK".to_owned(), body)
    } else {
        ("404 Not Found".to_owned(), Vec::new())
    };
    let head = format!("HTTP/1.1 {status}\r\nContent-Length: {}\r\nConnection: close\r\n\r\n", body.len());
    [head.into_bytes(), body].concat()
}

#[track_caller]
fn assert_fails(run: &RunOutput, error: &str) {
    assert!(run.code == Some(1) && run.stderr.contains(error), "expected {error:?}: {run:?}");
    assert!(!run.stderr.contains("hunter2"), "{run:?}");
}

#[tokio::test]
async fn each_needed_file_is_fetched_once() {
    let fixture = Fixture::new().await;
    for release in ["release".to_owned(), fixture.url()] {
        let run = fixture.run(&format!("node upgrade --plan --release {release}")).await;
        assert_eq!((run.code, run.stdout.matches("would be upgraded").count()), (Some(2), NODES.len()), "{run:?}");
        assert!(!run.stderr.contains("hunter2"), "{run:?}");
    }
    let mut downloads = fixture.downloads.lock().unwrap().clone();
    downloads.sort();
    let expected = "SHA256SUMS SHA256SUMS.minisig swarmlite-#-1.x86_64.rpm swarmlite-#-aarch64-linux.tar.gz \
                    swarmlite-#-x86_64-linux.tar.gz swarmlite_#-1_arm64.deb";
    assert_eq!(downloads.join(" "), expected.replace('#', VERSION));
}

#[tokio::test]
async fn faulty_release_changes_nothing() {
    let mislabeled = "cp release/*-x86_64-linux.tar.gz release/*-aarch64-linux.tar.gz; sign key $VERSION";
    let others = [(mislabeled, "does not contain what its name says"), ("rm release/*.minisig", "SHA256SUMS.minisig")];
    for (fault, error) in FAULTS.into_iter().chain(others) {
        let fixture = Fixture::new().await;
        fixture.shell(fault).await;
        for release in ["release".to_owned(), fixture.url()] {
            fixture.shell("rm -f commands").await;
            assert_fails(&fixture.run(&format!("node upgrade --release {release}")).await, error);
            let commands = fixture.read("commands");
            assert!(commands.lines().count() <= NODES.len(), "a node is at most inspected: {commands}");
        }
    }
}

#[tokio::test]
async fn package_flag_wins_over_the_environment() {
    let fixture = Fixture::new().await;
    let run = async |args: &str| {
        let mut command = fixture.command(args);
        command.env("SWARMLITE_RELEASE", "nowhere");
        finish(command).await
    };
    assert_fails(&run("node upgrade --plan").await, "release at nowhere");
    assert_eq!(run("node upgrade --plan --release release").await.code, Some(2));
    let packages = "node upgrade --plan --package release/swarmlite-#-x86_64-linux.tar.gz \
                    --package release/swarmlite-#-aarch64-linux.tar.gz --package release/swarmlite_#-1_arm64.deb \
                    --package release/swarmlite-#-1.x86_64.rpm";
    let packages = packages.replace('#', VERSION);
    let accepted = run(&packages).await;
    assert_eq!(accepted.code, Some(2), "{accepted:?}");
    assert_fails(&run(&format!("{packages} --release release")).await, "cannot be used with");
}

#[tokio::test]
async fn cloud_init_script_has_the_checksums_of_the_release() {
    let fixture = Fixture::new().await;
    let print = "node add --print-cloud-init --release";
    assert_fails(&fixture.run(&format!("{print} {}", fixture.url())).await, "needs --package-url");
    let run = fixture.run(&format!("{print} release --package-url https://example.org/v1/")).await;
    assert!(run.stdout.contains("\nurl='https://example.org/v1'\n"), "{run:?}");
    for line in fixture.read("release/SHA256SUMS").lines().filter(|line| line.ends_with(".tar.gz")) {
        assert!(run.stdout.contains(&line.replace("  ", " /")), "{line}: {run:?}");
    }
}

#[tokio::test]
async fn wget_replaces_a_missing_curl() {
    let fixture = Fixture::new().await;
    let url = format!("http://{}/moved", fixture.address);
    let run = async || {
        let mut command = fixture.command(&format!("node add --print-cloud-init --release {url}"));
        command.env("PATH", fixture.dir.path().join("bin"));
        finish(command).await
    };
    assert_fails(&run().await, "neither curl nor wget");
    fixture.shell("ln -s \"$(command -v wget)\" bin/").await;
    let run = run().await;
    assert!(run.stdout.contains(&format!("\nurl='{url}'\n")), "{run:?}");
}

#[tokio::test]
async fn verify_release_checks_the_files_that_are_present() {
    let fixture = Fixture::new().await;
    fixture.shell("rm -f release/*.deb release/*.rpm release/*aarch64*").await;
    let key = fixture.key("key.pub");
    let mut command = swarmlite(&["verify-release", "--release-key", key.as_str(), "release"]);
    command.env("SWARMLITE_CONTEXT", "missing").env("SWARMLITE_RELEASE_KEY", fixture.key("other.pub"));
    command.current_dir(fixture.dir.path());
    let run = finish(command).await;
    let expected =
        "Verified the signature of swarmlite #.\nswarmlite-#-x86_64-linux.tar.gz: OK\n".replace('#', VERSION);
    assert_eq!((run.code, run.stdout), (Some(0), expected), "{}", run.stderr);
    fixture.shell("rm release/swarmlite*").await;
    assert_fails(&fixture.run("verify-release release").await, "none of the files");
}

#[tokio::test]
async fn wrong_path_of_a_release_gets_advice() {
    let fixture = Fixture::new().await;
    for path in ["missing", ".", "release/SHA256SUMS"] {
        let command = format!("verify-release {path}");
        assert_fails(&fixture.run(&command).await, "name the directory that holds one release's files");
    }
}

#[tokio::test]
async fn verify_release_rejects_a_faulty_release() {
    // A release that lacks an architecture is valid.
    for (fault, error) in FAULTS.into_iter().filter(|(_, error)| !error.contains("aarch64")) {
        let fixture = Fixture::new().await;
        fixture.shell(fault).await;
        let run = fixture.run("verify-release release").await;
        assert_fails(&run, error);
        assert_eq!(run.stdout, "");
    }
}
