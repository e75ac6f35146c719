//! Tests of `service port-forward` and `service cp`, with a real daemon on the embedded engine.
#![allow(clippy::disallowed_methods)] // the tests use their own files and sockets

use crate::support::{FakeDaemon, Reply, finish, finish_with_input, start_daemon, swarmlite};
use serde_json::json;
use std::fs;
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::process::Command;

/// The limit on each test.
const PATIENCE: Duration = Duration::from_secs(120);

/// A swarm of one node that runs the service `web`. Commands run in its directory.
struct Swarm {
    directory: tempfile::TempDir,
    _daemon: crate::support::RealDaemon,
}

impl Swarm {
    async fn start(ip: &str) -> Swarm {
        let directory = tempfile::tempdir().unwrap();
        let mut daemon = swarmlite(&["daemon", "--engine", "embedded", "--data-dir", "data", "--socket", "api.sock"]);
        daemon.args(["--listen-addr", &format!("{ip}:2377")]).current_dir(directory.path());
        let swarm = Swarm { _daemon: start_daemon(daemon).await, directory };
        swarm.succeed(&format!("swarm init --advertise-addr {ip}")).await;
        swarm.succeed("service create --name web --no-resolve-image --quiet --update-monitor 100ms nginx").await;
        swarm
    }

    fn command(&self, line: &str) -> Command {
        let mut command = swarmlite(&line.split(' ').collect::<Vec<_>>());
        command.env("SWARMLITE_HOST", format!("unix://{}/api.sock", self.directory.path().display()));
        command.current_dir(self.directory.path());
        command
    }

    async fn succeed(&self, line: &str) -> String {
        let run = finish(self.command(line)).await;
        assert_eq!(run.code, Some(0), "{line}: {run:?}");
        run.stdout
    }
}

/// Sends data, closes the sending side, and returns the whole response.
async fn exchange(mut connection: TcpStream, data: &[u8]) -> Vec<u8> {
    let ((mut from, mut to), mut received) = (connection.split(), Vec::new());
    let send = async {
        to.write_all(data).await.unwrap();
        to.shutdown().await.unwrap();
    };
    let (read, ()) = tokio::join!(from.read_to_end(&mut received), send);
    read.unwrap();
    received
}

// Promise: port-forward
#[tokio::test]
async fn port_forward_survives_refusals_resets_and_a_new_task() {
    let swarm = Swarm::start("127.67.53.11").await;
    let mut command = swarm.command("service port-forward web 0:7 0:13 0:80");
    let mut forward = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(forward.stdout.take().unwrap()).lines();
    let mut errors = BufReader::new(forward.stderr.take().unwrap()).lines();
    let scenario = async {
        let mut addresses: Vec<String> = Vec::new();
        for port in [7, 13, 80] {
            let line = lines.next_line().await.unwrap().unwrap();
            assert!(line.starts_with("Forwarding 127.0.0.1:") && line.ends_with(&format!(" to web:{port}")), "{line}");
            addresses.push(line.split(' ').nth(1).unwrap().to_owned());
        }
        let connect = async |index: usize| TcpStream::connect(addresses[index].as_str()).await.unwrap();
        let first_task = exchange(connect(1).await, b"").await;
        assert!(first_task.starts_with(b"web.1."));

        assert_eq!(connect(2).await.read(&mut [0]).await.unwrap(), 0);
        let error = errors.next_line().await.unwrap().unwrap();
        assert!(
            error.starts_with("failed to forward a connection to web:80: ") && error.contains("refused"),
            "{error}"
        );

        // Closing a socket with unread data resets its connection.
        let mut reset = connect(0).await;
        reset.write_all(b"unread").await.unwrap();
        reset.peek(&mut [0]).await.unwrap();
        drop(reset);
        let large: Vec<u8> = (0..8_000_000_u32).map(|n| (n % 251) as u8).collect();
        assert!(exchange(connect(0).await, &large).await == large);

        swarm.succeed("service scale --detach web=0").await;
        while !swarm.succeed("service ps --quiet --filter desired-state=running web").await.is_empty() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        let mut next_error = async || errors.next_line().await.unwrap().unwrap();
        assert_eq!(connect(1).await.read(&mut [0]).await.unwrap(), 0);
        while !next_error().await.contains("service web is scaled to 0") {}
        let run = finish(swarm.command("service port-forward web 0:7")).await;
        assert!(run.code == Some(1) && run.stderr.contains("swarmlite service scale web=1"), "{run:?}");

        swarm.succeed("service update --detach --replicas 1 --constraint-add node.hostname==none web").await;
        let waiting = connect(1).await;
        while !next_error().await.contains("is waiting: service web has no running task") {}
        swarm.succeed("service update --detach --constraint-rm node.hostname==none web").await;
        let second_task = exchange(waiting, b"").await;
        assert!(second_task.starts_with(b"web.") && second_task != first_task);
    };
    tokio::time::timeout(PATIENCE, scenario).await.expect("the scenario timed out");
}

#[tokio::test]
async fn port_forward_fails_at_once_on_an_earlier_release() {
    let service = Reply::json(json!({"ID": "s", "Spec": {"Name": "web"}}));
    let run =
        FakeDaemon::start().on("GET /services/web", service).run(&["service", "port-forward", "web", "0:80"]).await;
    assert!(run.code == Some(1) && run.stderr.contains("does not support port forwarding"), "{run:?}");
}

// Promise: copy-files
#[tokio::test]
async fn files_and_directories_are_copied_in_both_directions() {
    let swarm = Swarm::start("127.67.53.12").await;
    let (local, text) = (swarm.directory.path(), "line\n".repeat(100_000));
    fs::create_dir_all(local.join("site/css")).unwrap();
    fs::create_dir(local.join("out")).unwrap();
    fs::write(local.join("site/css/main.css"), &text).unwrap();
    for (upload, download, copy) in [
        ("site web:/tmp", "web:/tmp/site out", "out/site/css/main.css"),
        ("site web.1:/tmp/renamed", "web:/tmp/renamed new", "new/css/main.css"),
        ("site/. web:/tmp", "web:/tmp/css/. out", "out/main.css"),
        ("site/css/main.css web:/tmp/one", "web:tmp/one out/two", "out/two"),
        ("site/css/main.css web:/tmp/one", "web:/tmp/one out/", "out/one"),
    ] {
        swarm.succeed(&format!("service cp {upload}")).await;
        swarm.succeed(&format!("service cp {download}")).await;
        assert!(fs::read_to_string(local.join(copy)).unwrap() == text, "{copy}");
    }

    let archive = swarm.command("service cp web:/tmp/one -").output().await.unwrap().stdout;
    let run = finish_with_input(swarm.command("service cp - web:/tmp/site"), &archive).await;
    assert_eq!(run.code, Some(0), "{run:?}");
    swarm.succeed("service cp web:/tmp/site/one three").await;
    assert!(fs::read_to_string(local.join("three")).unwrap() == text);

    for (arguments, expected) in [
        ("web:/none out", "Could not find the file /none"),
        ("three web:/none/file", "Could not find the file /none"),
        ("none web:/tmp", "cannot read none"),
        ("web:/tmp/site three", "a directory cannot replace a file"),
        ("site web:/tmp/one", "a directory cannot replace a file"),
        ("web:/tmp/one none/", "the destination directory does not exist"),
        ("web:/tmp/one none/file", "the directory none does not exist"),
        ("- web:/tmp/one", "must be a directory"),
        ("site out", "exactly one of"),
    ] {
        let run = finish(swarm.command(&format!("service cp {arguments}"))).await;
        assert!(run.code == Some(1) && run.stderr.contains(expected), "{arguments}: {run:?}");
    }
}
