//! Tests that builds and pushes use the right image while other commands move its name. A script stands in for
//! `docker`.
#![allow(clippy::disallowed_methods)] // the tests write their own files

use crate::support::{FakeDaemon, Reply, RunOutput, finish};
use serde_json::json;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Stdio;
use std::time::Duration;
use tokio::process::Command;

/// An engine in which each file in `tags` names an image, and each image is a word. A build produces the image `own`.
/// After every call, another user gives the name `shop:latest` to the image `other`. The engine cannot push.
const DOCKER: &str = r#"#!/bin/sh
cd "$(dirname "$0")" || exit
file() { echo "tags/$(echo "$1" | tr / _)"; }
image() { case $1 in sha256:*) echo "${1#sha256:}" ;; *) cat "$(file "$1")" ;; esac; }
for last; do :; done
case "$1 $2" in
    'build --tag='*) echo own >"$(file "${2#--tag=}")"; [ ! -e hang ] || { echo building >&2; exec sleep 600; } ;;
    'image inspect')
        id=$(image "$3") || exit
        echo "[{\"Id\": \"sha256:$id\", \"RepoTags\": [\"$3\"], \"Config\": \"$id\"}]" ;;
    'tag '*) id=$(image "$2") && echo "$id" >"$(file "$3")" ;;
    'save '*)
        echo "{\"os\": \"linux\", \"architecture\": \"$(image "$last")\", \"rootfs\": {}}" >config
        echo '[{"Config": "config"}]' >manifest.json
        tar -c config manifest.json ;;
    'import '*) echo empty >"$(file "$last")" ;;
    'rmi '*) echo "$last $(image "$last")" >>removed; rm "$(file "$last")" ;;
    'push '*) exit 1 ;;
esac
echo other >tags/next.$$ && mv tags/next.$$ tags/shop:latest
"#;

struct Fixture {
    dir: tempfile::TempDir,
    daemon: FakeDaemon,
}

impl Fixture {
    fn new(services: &str) -> Fixture {
        let (dir, none) = (tempfile::tempdir().unwrap(), || Reply::json(json!([])));
        std::fs::create_dir(dir.path().join("tags")).unwrap();
        let compose = format!("services: {services}");
        for (name, text) in [
            ("docker", DOCKER),
            ("compose.yml", &compose),
            ("Dockerfile", "FROM scratch"),
            ("derived", "FROM shop"),
            ("tags/shop:latest", "own"),
        ] {
            std::fs::write(dir.path().join(name), text).unwrap();
        }
        std::fs::set_permissions(dir.path().join("docker"), std::fs::Permissions::from_mode(0o755)).unwrap();
        let mut daemon = FakeDaemon::start();
        for route in ["GET /nodes", "GET /services", "GET /networks", "GET /configs", "GET /secrets"] {
            daemon = daemon.on(route, none());
        }
        for route in ["images/known-layers", "images/missing-chunks", "images"] {
            daemon = daemon.on(&format!("POST /swarmlite/{route}"), none());
        }
        for kind in ["networks", "configs", "services"] {
            daemon = daemon.on(&format!("POST /{kind}/create"), Reply::json(json!({"ID": "n".repeat(25)})));
        }
        Fixture { dir, daemon }
    }

    fn command(&self, args: &str) -> Command {
        let mut command = self.daemon.command(&args.split(' ').collect::<Vec<_>>());
        let path = format!("{}:{}", self.dir.path().display(), std::env::var("PATH").unwrap());
        command.env("PATH", path).current_dir(self.dir.path());
        command
    }

    async fn deploy(&self) -> RunOutput {
        finish(self.command("stack deploy --build -c compose.yml shop")).await
    }

    fn has_sent(&self, text: &str) -> bool {
        self.daemon.requests().iter().any(|(line, body)| line.contains(text) || body.contains(text))
    }

    /// Waits until the private tag is removed, and returns the image that it had at that time.
    async fn removed_image(&self) -> String {
        let removal = async {
            loop {
                let removed = std::fs::read_to_string(self.dir.path().join("removed")).unwrap_or_default();
                if let Some(line) = removed.lines().find(|line| line.contains("swarmlite-temporary")) {
                    return line.rsplit(' ').next().unwrap().to_owned();
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), removal).await.expect("the tag is removed")
    }
}

/// Returns the reference under which the script's image `own` is pushed.
fn own_reference() -> String {
    let config = "{\"os\": \"linux\", \"architecture\": \"own\", \"rootfs\": {}}\n";
    format!("shop:latest@{}", images::digest_of(config.as_bytes()))
}

// Promise: image-own-build
#[tokio::test]
async fn deployment_uses_its_own_build() {
    let fixture = Fixture::new("{web: {image: shop, build: .}, db: {build: .}}");
    let run = fixture.deploy().await;
    assert!(fixture.has_sent(&own_reference()), "{}", run.stderr);
    assert_eq!(fixture.removed_image().await, "empty", "the built image is not deleted with its tag");
}

#[tokio::test]
async fn push_sends_the_image_that_had_the_name_first() {
    let fixture = Fixture::new("{}");
    let run = finish(fixture.command("image push shop:latest")).await;
    assert_eq!(run.stdout.trim(), own_reference(), "{}", run.stderr);
}

#[tokio::test]
async fn ambiguous_builds_deploy_nothing() {
    for (second, error) in [
        ("{build: {dockerfile: derived}, depends_on: [base]}", "it may be based on the wrong image"),
        ("{image: shop, build: {args: {STAGE: test}}}", "give each build its own `image`"),
    ] {
        let fixture = Fixture::new(&format!("{{base: {{image: shop, build: .}}, web: {second}}}"));
        let run = fixture.deploy().await;
        assert!(run.code == Some(1) && run.stderr.contains(error), "{}", run.stderr);
        assert!(!fixture.has_sent("/create") && !fixture.has_sent("missing-chunks"));
    }
}

#[tokio::test]
async fn interrupted_build_leaves_no_tag() {
    use tokio::io::AsyncBufReadExt as _;
    let fixture = Fixture::new("{web: {build: .}}");
    std::fs::write(fixture.dir.path().join("hang"), "").unwrap();
    let mut command = fixture.command("stack deploy --build -c compose.yml shop");
    let mut child = command.process_group(0).stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = tokio::io::BufReader::new(child.stderr.take().unwrap()).lines();
    while lines.next_line().await.unwrap().expect("the build starts") != "building" {}
    // Like Ctrl-C, this reaches the whole process group. SIGINT itself is ignored if the tests run in the background.
    let group = rustix::process::Pid::from_raw(child.id().unwrap().cast_signed()).unwrap();
    rustix::process::kill_process_group(group, rustix::process::Signal::TERM).unwrap();
    assert!(!child.wait().await.unwrap().success());
    assert_eq!(fixture.removed_image().await, "empty");
}
