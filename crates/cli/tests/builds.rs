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
/// If the file `platforms` exists, a build's image is its architecture instead, and the build is logged in that file.
const DOCKER: &str = r#"#!/bin/sh
cd "$(dirname "$0")" || exit
file() { echo "tags/$(echo "$1" | tr / _)"; }
image() { case $1 in sha256:*) echo "${1#sha256:}" ;; *) cat "$(file "$1")" ;; esac; }
for last; do :; done
case "$1 $2" in
    'build --help') echo --secret --build-context ;;
    'version --format') echo amd64 ;;
    'build --tag='*)
        echo own >"$(file "${2#--tag=}")"
        [ ! -e hang ] || { echo building >&2; exec sleep 600; }
        [ ! -e platforms ] || {
            echo "${3##*/}" >"$(file "${2#--tag=}")"
            echo "$* stdin=$(cat) secret=$SWARMLITE_BUILD_SECRET_0" >>platforms
            [ "${3##*/}" != s390x ] || exit
        } ;;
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
        Fixture::with_daemon(services, FakeDaemon::start().on("GET /nodes", Reply::json(json!([]))))
    }

    fn with_daemon(services: &str, mut daemon: FakeDaemon) -> Fixture {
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
        for route in ["GET /services", "GET /networks", "GET /configs", "GET /secrets"] {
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
    assert_eq!(fixture.removed_image().await, "empty", "the image that lost its name is not deleted");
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

// Promise: copy-deploy
#[tokio::test]
async fn copy_that_is_removed_during_the_build_or_the_push_gets_no_services() {
    const COPY: &str = "GET /swarmlite/stack-copies/pr";
    for (live_reads, error) in [(1, "removed during the build"), (2, "removed during its deployment")] {
        let mut daemon = FakeDaemon::start().on("GET /nodes", Reply::json(json!([])));
        for _ in 0..live_reads {
            daemon = daemon.on(COPY, Reply::json(json!({"Name": "pr", "Phase": "deployed"})));
        }
        let daemon = daemon
            .on(COPY, Reply::error(404, "no such copy"))
            .on("GET /swarm", Reply::json(json!({})))
            .on("POST /swarmlite/stack-copies/pr/prepare", Reply::json(json!({})));
        let fixture = Fixture::with_daemon("{web: {build: .}}", daemon);
        let run = finish(fixture.command("stack deploy --build -c compose.yml pr")).await;
        assert!(run.code == Some(1) && run.stderr.contains(error), "{}", run.stderr);
        assert!(!fixture.has_sent("/create"));
    }
}

#[tokio::test]
async fn image_of_a_copy_does_not_stay_on_the_engine() {
    let daemon = FakeDaemon::start()
        .on("GET /nodes", Reply::json(json!([])))
        .on("GET /swarmlite/stack-copies/pr", Reply::json(json!({"Name": "pr", "Phase": "deployed"})))
        .on("GET /swarm", Reply::json(json!({})))
        .on("POST /swarmlite/stack-copies/pr/prepare", Reply::json(json!({})));
    let fixture = Fixture::with_daemon("{web: {build: .}}", daemon);
    let run = finish(fixture.command("stack deploy --build -c compose.yml pr")).await;
    assert!(fixture.has_sent("pr-web:latest@sha256:"), "{}", run.stderr);
    assert!(!fixture.dir.path().join("tags/pr-web:latest").exists());
    assert_eq!(fixture.removed_image().await, "own");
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

impl Fixture {
    /// Creates a fixture with a node for each of the machine types, whose builds have the requested platform.
    fn with_nodes(services: &str, machines: &[&str]) -> Fixture {
        let node = |(index, machine): (usize, &&str)| {
            json!({
                "ID": format!("{index:025}"),
                "Spec": {"Role": "worker", "Availability": "active"},
                "Description": {"Platform": {"OS": "linux", "Architecture": machine}},
            })
        };
        let nodes: Vec<serde_json::Value> = machines.iter().enumerate().map(node).collect();
        let daemon = FakeDaemon::start().on("GET /nodes", Reply::json(json!(nodes)));
        let fixture = Fixture::with_daemon(services, daemon);
        std::fs::write(fixture.dir.path().join("platforms"), "").unwrap();
        fixture
    }

    /// Returns one line for each `docker build`.
    fn builds(&self) -> Vec<String> {
        std::fs::read_to_string(self.dir.path().join("platforms")).unwrap().lines().map(String::from).collect()
    }
}

// Promise: image-platforms
#[tokio::test]
async fn builds_follow_the_eligible_nodes() {
    let on_arm = "{build: ., deploy: {placement: {constraints: [node.platform.arch==aarch64]}}}";
    for (service, expected) in [
        ("{build: .}", vec!["amd64", "arm64"]),
        (on_arm, vec!["arm64"]),
        ("{build: {platforms: [linux/arm64, linux/riscv64]}}", vec!["arm64", "riscv64"]),
        ("{build: {platforms: [linux/arm64/v9, linux/arm64]}}", vec!["arm64"]),
        ("{build: {dockerfile_inline: FROM --platform=linux/arm64 os}}", vec!["arm64"]),
    ] {
        let fixture = Fixture::with_nodes(&format!("{{web: {service}}}"), &["x86_64", "aarch64"]);
        let run = fixture.deploy().await;
        assert_eq!(fixture.builds().len(), expected.len(), "{}", run.stderr);
        let sent = fixture.daemon.body_of("POST /v1.52/swarmlite/validate");
        let platforms = sent["Services"][0]["TaskTemplate"]["Placement"]["Platforms"].as_array().unwrap();
        let architectures: Vec<&str> = platforms.iter().map(|p| p["Architecture"].as_str().unwrap()).collect();
        assert_eq!(architectures, expected, "{service}");
    }
}

#[tokio::test]
async fn platform_errors_say_what_to_do_and_deploy_nothing() {
    for (service, machine, error) in [
        ("{build: ., platform: linux/arm64}", "x86_64", "build it for linux/amd64"),
        ("{build: .}", "s390x", "your Docker cannot emulate linux/s390x: install QEMU"),
    ] {
        let fixture = Fixture::with_nodes(&format!("{{web: {service}}}"), &[machine]);
        let run = fixture.deploy().await;
        assert!(run.code == Some(1) && run.stderr.contains(error), "{}", run.stderr);
        assert!(!fixture.has_sent("/create") && !fixture.has_sent("missing-chunks"));
    }
}

#[tokio::test]
async fn further_platform_is_skipped_unless_the_file_requests_it() {
    let with_base = "{web: {build: {additional_contexts: [os=service:base]}}, base: {build: .}}";
    for (services, builds, is_deployed) in [
        ("{web: {build: .}}", 2, true),
        (with_base, 3, true),
        ("{web: {build: {platforms: [linux/amd64, linux/s390x]}}}", 1, false),
    ] {
        let fixture = Fixture::with_nodes(services, &["x86_64", "s390x"]);
        let run = fixture.deploy().await;
        assert_eq!(
            (fixture.builds().len(), fixture.has_sent("missing-chunks")),
            (builds, is_deployed),
            "{}",
            run.stderr
        );
        assert_eq!(run.stderr.contains("skipping the platform linux/s390x"), is_deployed, "{}", run.stderr);
        assert!(!fixture.has_sent("s390x"), "{services}");
    }
}

#[tokio::test]
async fn last_stage_of_another_platform_causes_a_warning() {
    for platform in ["linux/amd64", "$$BUILDPLATFORM"] {
        let services = format!("{{web: {{build: {{dockerfile_inline: 'FROM --platform={platform} os'}}}}}}");
        let fixture = Fixture::with_nodes(&services, &["aarch64"]);
        let run = fixture.deploy().await;
        assert!(run.stderr.contains("may not run on linux/arm64"), "{}", run.stderr);
    }
}

// Promise: image-build-secrets
#[tokio::test]
async fn build_gets_its_dockerfile_secret_and_base_for_each_platform() {
    let services = "
  web: {build: {dockerfile_inline: FROM os, secrets: [token], additional_contexts: [os=service:base]}}
  base: {build: ., platform: linux/amd64}
secrets: {token: {environment: TOKEN}}";
    let fixture = Fixture::with_nodes(services, &["x86_64", "aarch64"]);
    let mut command = fixture.command("stack deploy --build -c compose.yml shop");
    command.env("TOKEN", "t0ken");
    let run = finish(command).await;
    let builds = fixture.builds();
    assert_eq!(builds.len(), 4, "{}", run.stderr);
    for (base, web) in builds[..2].iter().zip(&builds[2..]) {
        let words: Vec<&str> = base.split(' ').collect();
        let context = words[1].replace("--tag=", "--build-context=os=docker-image://");
        let arguments = web.strip_suffix(" stdin=FROM os secret=t0ken").expect("the Dockerfile and the secret");
        assert!(arguments.contains(&context) && arguments.contains(words[2]) && !arguments.contains("t0ken"), "{web}");
    }
    assert!(fixture.has_sent("missing-chunks") && !fixture.has_sent("shop_token"), "{}", run.stderr);
}

#[tokio::test]
async fn services_with_the_same_build_are_built_once() {
    let services = "{web: {build: .}, worker: {build: ., platform: linux/arm64}, test: {build: {target: test}}}";
    let fixture = Fixture::with_nodes(services, &["x86_64", "aarch64"]);
    let run = fixture.deploy().await;
    assert_eq!(fixture.builds().len(), 4, "two builds for two platforms: {}", run.stderr);
    for name in ["shop-web:latest", "shop-worker:latest", "shop-test:latest"] {
        assert!(fixture.has_sent(&format!("{name}@sha256:")), "{name}: {}", run.stderr);
        assert!(fixture.dir.path().join("tags").join(name).exists(), "{name}");
    }
}
