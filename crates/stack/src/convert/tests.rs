//! Tests the conversion of Compose files to Docker API objects, and its error messages. A separate conformance test
//! compares the objects with the requests that `docker stack deploy` sends.

use super::{DependencyCondition, ProjectDirectory, Stack, convert};
use crate::{FileSource, Source, load};
use docker_api::{Mount, PortConfig};
use std::collections::BTreeMap;

struct FakeFiles;

impl FileSource for FakeFiles {
    fn read(&self, path: &str) -> std::io::Result<Vec<u8>> {
        if path == "/srv/shop/page.html" {
            Ok(b"hello".to_vec())
        } else {
            Err(std::io::Error::new(std::io::ErrorKind::NotFound, format!("there is no {path}")))
        }
    }

    fn variable(&self, name: &str) -> Option<String> {
        (name == "TOKEN").then(|| "t0ken".to_owned())
    }
}

/// Converts a file, and returns the stack with its notes, or the errors.
fn convert_text(text: &str) -> Result<(Stack, Vec<String>), Vec<String>> {
    let words = |errors: Vec<crate::Diagnostic>| errors.iter().map(ToString::to_string).collect();
    let source = Source { name: "shop.yml".into(), text: text.into() };
    let loaded = load(&[source], &[], &FakeFiles).map_err(words)?;
    let directory = ProjectDirectory { path: "/srv/shop".into(), home: "/root".into() };
    convert("shop", &loaded, &directory, &FakeFiles).map(|(stack, notes)| (stack, words(notes))).map_err(words)
}

fn read(text: &str) -> Stack {
    convert_text(text).unwrap().0
}

fn errors_of(text: &str) -> Vec<String> {
    convert_text(text).unwrap_err()
}

/// Returns a file with a service `web` that has these lines.
fn web(lines: &str) -> String {
    format!("services:\n  web:\n    image: nginx\n    {}\n", lines.replace('\n', "\n    "))
}

fn container(lines: &str) -> docker_api::ContainerSpec {
    read(&web(lines)).services.remove(0).spec.task_template.container_spec.unwrap()
}

#[test]
fn service_joins_the_default_network() {
    let stack = read(&web("expose: [80]"));
    let service = &stack.services[0].spec;
    assert_eq!((service.name.as_str(), stack.networks[0].name.as_str()), ("shop_web", "shop_default"));
    let attached = &service.task_template.networks[0];
    assert_eq!((attached.target.as_str(), &attached.aliases[..]), ("shop_default", &["web".to_owned()][..]));
    assert_eq!(service.labels[super::STACK_LABEL], "shop");
}

#[test]
fn all_port_syntaxes_are_converted() {
    let published = |lines: &str| -> Vec<(u32, u32, String, String)> {
        let ports = read(&web(lines)).services.remove(0).spec.endpoint_spec.unwrap().ports;
        let words = |port: PortConfig| (port.published_port, port.target_port, port.protocol, port.publish_mode);
        ports.into_iter().map(words).collect()
    };
    let port = |outside, inside, protocol: &str, mode: &str| (outside, inside, protocol.to_owned(), mode.to_owned());
    assert_eq!(
        published("ports: ['8080:80', '53:53/udp', '9000-9001:90-91', 7]"),
        [
            port(0, 7, "tcp", "ingress"),
            port(53, 53, "udp", "ingress"),
            port(8080, 80, "tcp", "ingress"),
            port(9000, 90, "tcp", "ingress"),
            port(9001, 91, "tcp", "ingress"),
        ]
    );
    assert_eq!(published("ports: [{target: 80, published: 443, mode: host}]"), [port(443, 80, "tcp", "host")]);
    for bad in ["'80:70000'", "'80-81:80-82'", "'80:80/http'", "'a:b'", "{published: 80}"] {
        assert_eq!(errors_of(&web(&format!("ports: [{bad}]"))).len(), 1, "{bad}");
    }
}

#[test]
fn mounts_resolve_volumes_and_paths() {
    let mounts = |lines: &str| -> Vec<(String, String, String, bool)> {
        let text = format!("{}volumes:\n  data:\n  old: {{external: true}}\n", web(lines));
        let mounts = read(&text).services.remove(0).spec.task_template.container_spec.unwrap().mounts;
        mounts
            .into_iter()
            .map(|Mount { kind, source, target, read_only, .. }| (kind, source, target, read_only))
            .collect()
    };
    let mount =
        |kind: &str, source: &str, target: &str, read_only| (kind.into(), source.into(), target.into(), read_only);
    assert_eq!(
        mounts("volumes: ['data:/a', 'old:/b:ro', './site:/c', '../x:/d', '~/y:/e', /f]\ntmpfs: /g"),
        [
            mount("volume", "shop_data", "/a", false),
            mount("volume", "old", "/b", true),
            mount("bind", "/srv/shop/site", "/c", false),
            mount("bind", "/srv/x", "/d", false),
            mount("bind", "/root/y", "/e", false),
            mount("volume", "", "/f", false),
            mount("tmpfs", "", "/g", false),
        ]
    );
    assert!(errors_of(&web("volumes: ['site:/a']"))[0].contains("undefined volume `site`"));
    for volumes in ["volumes: [':/a']", "volumes: [':/a:ro']"] {
        assert!(errors_of(&web(volumes))[0].contains("is empty: set its variable"), "{volumes}");
    }
}

// Like moby, the API accepts no tmpfs options other than `exec` and `noexec`.
#[test]
fn unsupported_tmpfs_options_get_a_note() {
    let (mut stack, notes) =
        convert_text(&web("tmpfs:\n  - /run:rw,noexec,nosuid,nodev,size=64m\n  - /tmp:ro,exec,uid=5,noatime")).unwrap();
    let mounts = stack.services.remove(0).spec.task_template.container_spec.unwrap().mounts;
    let options = |mount: &Mount| mount.tmpfs_options.clone().unwrap_or_default();
    let messages: Vec<_> = mounts.iter().map(|mount| (mount.read_only, options(mount).options)).collect();
    assert_eq!(messages, [(false, vec![]), (true, vec![vec!["exec".to_owned()]])]);
    assert_eq!(options(&mounts[0]).size_bytes, 64 << 20);
    let reason = "is ignored: services support only `size`, `mode`, `ro`, `exec` and `noexec`";
    let note = |word: &str| format!("shop.yml:6: services.web.tmpfs[1]: `{word}` {reason}");
    assert_eq!(notes, [note("uid=5"), note("noatime")]);
}

#[test]
fn secrets_and_configs_load_their_data() {
    let stack = read(&format!(
        "{}secrets:\n  token: {{environment: TOKEN}}\n  there: {{external: true}}\nconfigs:\n  page: {{file: page.html}}\n",
        web("secrets: [token, there]\nconfigs: [{source: page, target: /index.html, mode: 0400}]")
    ));
    let created = [&stack.secrets[0], &stack.configs[0]].map(|object| (object.name.as_str(), object.data.0.as_slice()));
    assert_eq!(created, [("shop_token", &b"t0ken"[..]), ("shop_page", b"hello")]);
    let container = stack.services[0].spec.task_template.container_spec.as_ref().unwrap();
    let names: Vec<&str> = container.secrets.iter().map(|secret| secret.secret_name.as_str()).collect();
    assert_eq!((names, container.configs[0].file.as_ref().unwrap().mode), (vec!["shop_token", "there"], 0o400));
    assert!(
        errors_of(&format!("{}secrets: {{a: {{file: none}}}}\n", web("tty: true")))[0]
            .contains("there is no /srv/shop/none")
    );
}

#[test]
fn services_are_sorted_by_dependencies() {
    let text = "
services:
  web: {image: a, depends_on: {job: {condition: service_completed_successfully}, db: {condition: service_healthy}}}
  job: {image: b, depends_on: [db], deploy: {mode: replicated-job}}
  db: {image: c}
";
    let stack = read(text);
    let names: Vec<&str> = stack.services.iter().map(|service| service.spec.name.as_str()).collect();
    assert_eq!(names, ["shop_db", "shop_job", "shop_web"]);
    let after: BTreeMap<String, DependencyCondition> =
        [("shop_db".to_owned(), DependencyCondition::Running), ("shop_job".to_owned(), DependencyCondition::Completed)]
            .into();
    assert_eq!(stack.services[2].depends_on, after);
    assert_eq!(stack.services[2].spec.labels["swarmlite.depends-on"], "shop_db,shop_job:complete");
    let cycle = "services: {a: {image: x, depends_on: [b]}, b: {image: x, depends_on: [a]}}";
    assert!(errors_of(cycle)[0].contains("circular `depends_on`"), "{:?}", errors_of(cycle));
}

#[test]
fn wait_for_health_is_noted_where_compose_has_none() {
    for (dependency, check, is_noted) in [
        ("[db]", "{test: ping}", true),
        ("{db: {condition: service_started}}", "{test: ping}", true),
        ("{db: {condition: service_healthy, restart: false}}", "{test: ping}", false),
        ("[db]", "{disable: true}", false),
    ] {
        let text = format!(
            "services: {{web: {{image: a, depends_on: {dependency}}}, db: {{image: b, healthcheck: {check}}}}}"
        );
        let (stack, notes) = convert_text(&text).unwrap();
        assert_eq!(notes.concat().contains("`service_started`"), is_noted, "{text}: {notes:?}");
        assert_eq!(stack.services[1].spec.labels["swarmlite.depends-on"], "shop_db");
    }
}

#[test]
fn service_that_must_complete_becomes_a_job() {
    for (keys, completions, restart) in [
        ("", Some(None), "none"),
        ("restart: on-failure", Some(None), "on-failure"),
        ("deploy: {replicas: 2, update_config: {order: start-first}}", Some(Some(2)), "none"),
        ("deploy: {mode: global}", None, "none"),
    ] {
        let web = "{image: a, depends_on: {setup: {condition: service_completed_successfully}}}";
        let (stack, notes) = convert_text(&format!("services: {{web: {web}, setup: {{image: b, {keys}}}}}")).unwrap();
        assert!(notes.concat().contains("services.setup: is deployed as a job"), "{notes:?}");
        let (job, web) = (&stack.services[0].spec, &stack.services[1].spec);
        assert_eq!(job.mode.replicated_job.as_ref().map(|mode| mode.total_completions), completions, "{keys}");
        assert_eq!(job.mode.global_job.is_some(), completions.is_none(), "{keys}");
        assert_eq!(job.task_template.restart_policy.as_ref().unwrap().condition, restart, "{keys}");
        assert!(job.update_config.is_none() && web.mode.replicated.is_some(), "{keys}");
    }
}

#[test]
fn keys_docker_drops_are_applied_or_noted() {
    let stack = read(&web("privileged: true\ndevices: ['/dev/a:/dev/b']\nshm_size: 1g\ncontainer_name: front"));
    let service = &stack.services[0].spec;
    assert_eq!(service.labels["swarmlite.privileged"], "true");
    assert_eq!(service.labels["swarmlite.devices"], "/dev/a:/dev/b");
    assert_eq!(service.labels["swarmlite.shm-size"], "1g");
    assert_eq!(service.task_template.networks[0].aliases, ["web", "front"]);
    let device = |keys: &str| read(&web(&format!("devices: [{{{keys}}}]"))).services.remove(0).spec.labels;
    assert_eq!(device("source: /dev/a, target: /dev/b, permissions: r")["swarmlite.devices"], "/dev/a:/dev/b:r");
    assert_eq!(device("source: /dev/a, permissions: rw")["swarmlite.devices"], "/dev/a:rw");
    assert_eq!(errors_of(&web("devices: [{target: /dev/b}]")).len(), 1);
    assert_eq!(convert_text(&web("cgroupns_mode: private")).unwrap().1.len(), 1);
    let host = read(&web("network_mode: host"));
    assert_eq!(host.services[0].spec.task_template.networks[0].target, "host");
    let (_, notes) = convert_text(&web("build: .")).unwrap();
    assert_eq!(notes, ["shop.yml:4: services.web.build: is ignored unless you deploy with --build"]);
}

#[test]
fn service_level_restart_is_applied() {
    let restart = |lines: &str| {
        let (mut stack, notes) = convert_text(&web(lines)).unwrap();
        let policy = stack.services.remove(0).spec.task_template.restart_policy;
        (policy.map(|policy| policy.condition).unwrap_or_default(), notes)
    };
    for no in ["'no'", "no", "false"] {
        let (condition, notes) = restart(&format!("restart: {no}"));
        assert_eq!((condition.as_str(), notes.len()), ("none", 1), "{no}");
        assert!(notes[0].starts_with("shop.yml:4: services.web.restart: tasks are not restarted"), "{notes:?}");
    }
    for (lines, expected) in [
        ("restart: ''", ""),
        ("restart: unless-stopped", "any"),
        ("restart: on-failure:3", "on-failure"),
        ("restart: 'no'\ndeploy: {restart_policy: {condition: none}}", "none"),
        ("restart: 'no'\ndeploy: {restart_policy: {condition: any}}", "any"),
    ] {
        assert_eq!(restart(lines), (expected.to_owned(), Vec::new()), "{lines}");
    }
}

#[test]
fn errors_give_location_and_advice() {
    for (lines, expected) in [
        ("comand: x", "shop.yml:4: services.web.comand: unknown key; did you mean `command`?"),
        ("deploy: {replicas: many}", "shop.yml:4: services.web.deploy.replicas: expected a number, found `many`"),
        ("tty: 5", "shop.yml:4: services.web.tty: expected `true` or `false`, found `5`"),
        ("command: it's", "shop.yml:4: services.web.command: unterminated quote"),
        (
            "volumes_from: [db]",
            "shop.yml:4: services.web.volumes_from: not supported; to share a volume, define it in the top-level `volumes` section and mount it in each service",
        ),
        (
            "stop_grace_period: soon",
            "shop.yml:4: services.web.stop_grace_period: expected a duration such as `30s` or `1m30s`, found `soon`",
        ),
    ] {
        assert_eq!(errors_of(&web(lines)), [expected]);
    }
    assert_eq!(errors_of("services: {web: {tty: true}}").len(), 1, "no image");
    assert_eq!(
        convert_text(&web("volumes_from: []")).map(|(_, notes)| notes),
        Ok(Vec::new()),
        "an empty list is allowed"
    );
    assert!(errors_of("version: '3'")[0].contains("no services are defined"));
}

#[test]
fn image_with_empty_variable_is_an_error() {
    let file = |image: &str| format!("services: {{web: {{image: '{image}'}}}}");
    for (image, left) in [("nginx:${TAG}", "nginx:"), ("${REGISTRY}/nginx", "/nginx")] {
        let messages = errors_of(&file(image));
        assert_eq!(messages.len(), 1, "{messages:?}");
        assert!(messages[0].contains(&format!("services.web: invalid image reference `{left}`")), "{messages:?}");
    }
    assert!(convert_text(&file("nginx:${TOKEN}")).is_ok());
}

#[test]
fn invalid_choice_lists_valid_values() {
    for (section, key, known) in [
        ("update_config", "order", "`stop-first` or `start-first`"),
        ("rollback_config", "failure_action", "`pause`, `continue` or `rollback`"),
        ("restart_policy", "condition", "`none`, `on-failure` or `any`"),
    ] {
        let messages = errors_of(&web(&format!("deploy: {{{section}: {{{key}: always}}}}")));
        let location = format!("shop.yml:4: services.web.deploy.{section}.{key}");
        assert_eq!(messages, [format!("{location}: invalid value `always`: expected {known}")]);
    }
}

#[test]
fn route_labels_on_container_get_a_note() {
    let notes = |lines: &str| convert_text(&web(lines)).unwrap().1;
    for label in ["traefik.enable", "swarmlite.route"] {
        let misplaced = format!("labels: {{{label}: a}}");
        let messages = notes(&misplaced);
        assert_eq!(messages.len(), 1, "{messages:?}");
        assert!(messages[0].contains(&format!("the label `{label}` has no effect on the container")), "{messages:?}");
        assert!(notes(&format!("{misplaced}\ndeploy: {{{misplaced}}}")).is_empty(), "{label}");
    }
    assert!(notes("labels: {team: a}").is_empty());
}

#[test]
fn backup_labels_belong_in_deploy_labels() {
    let labels = "labels: {swarmlite.backup.schedule: '0 3 * * *', swarmlite.volume.on-node-loss: restore}";
    let (stack, notes) = convert_text(&web(&format!("deploy: {{{labels}}}"))).unwrap();
    assert_eq!(stack.services[0].spec.labels["swarmlite.backup.schedule"], "0 3 * * *");
    assert!(notes.is_empty(), "{notes:?}");
    let (_, notes) = convert_text(&web(&format!("{labels}\ndeploy: {{labels: {{swarmlite.route: a}}}}"))).unwrap();
    assert!(notes.concat().contains("the label `swarmlite.backup.schedule` has no effect"), "{notes:?}");
}

#[test]
fn memswap_limit_of_zero_is_not_set() {
    for (limit, swap) in [("0", None), ("0m", None), ("-1", Some(-1)), ("1m", Some(0)), ("3m", Some(2 << 20))] {
        let service = read(&web(&format!("mem_limit: 1m\nmemswap_limit: {limit}"))).services.remove(0);
        assert_eq!(service.spec.task_template.resources.unwrap().swap_bytes, swap, "{limit}");
    }
}

#[test]
fn memswap_limit_below_the_memory_limit_is_rejected() {
    // One byte less would become -1, which means unlimited swap.
    for memory in ["mem_limit: 1m", "deploy: {resources: {limits: {memory: 1m}}}"] {
        assert!(errors_of(&web(&format!("{memory}\nmemswap_limit: 1048575")))[0].contains("below the memory limit"));
    }
}

#[test]
fn pids_limit_can_be_removed() {
    for (lines, pids) in [
        ("pids_limit: 5", Some(5)),
        ("pids_limit: -1", None),
        ("pids_limit: 5\ndeploy: {resources: {limits: {pids: -1}}}", None),
    ] {
        let resources = read(&web(lines)).services.remove(0).spec.task_template.resources.unwrap();
        assert_eq!(resources.limits.map(|limits| limits.pids), pids, "{lines}");
    }
}

#[test]
fn numbers_and_booleans_can_be_strings() {
    let service = read(&web("deploy: {replicas: '3'}\ntty: 'true'")).services.remove(0).spec;
    assert_eq!(service.mode.replicated.unwrap().replicas, Some(3));
    assert!(service.task_template.container_spec.unwrap().tty);
    assert_eq!(container("environment: {A: 1, B: true, C: }").env, ["A=1", "B=true", "C"]);
}

// Promise: network-host-ip
#[test]
fn port_host_ips_become_a_label() {
    let label = |lines: &str| {
        let (mut stack, notes) = convert_text(&web(lines)).unwrap();
        assert_eq!(notes, [""; 0]);
        let mut spec = stack.services.remove(0).spec;
        (spec.labels.remove(docker_api::HOST_IP_LABEL).unwrap_or_default(), spec.endpoint_spec.unwrap().ports.len())
    };
    for (ports, expected, count) in [
        ("'127.0.0.1:8080:80', '81:81'", "127.0.0.1:8080/tcp", 2),
        ("'127.0.0.1:53:53/udp', '[::1]:53:53/udp'", "127.0.0.1:53/udp,[::1]:53/udp", 1),
        ("'::1:6000-6001:6000-6001'", "[::1]:6000-6001/tcp", 2),
        ("'127.0.0.1::80'", "127.0.0.1::80/tcp", 1),
        ("{target: 80, published: 8080, host_ip: 10.0.0.5, mode: host}", "10.0.0.5:8080/tcp", 1),
        ("'0.0.0.0:80:80', '[::]:80:80'", "", 1),
    ] {
        assert_eq!(label(&format!("ports: [{ports}]")), (expected.to_owned(), count), "{ports}");
    }
    for bad in [
        "ports: ['localhost:80:80']",
        "ports: [{target: 80, host_ip: nowhere}]",
        "ports: ['80:80']\ndeploy: {labels: {swarmlite.publish.host-ip: '127.0.0.1:81'}}",
    ] {
        assert_eq!(errors_of(&web(bad)).len(), 1, "{bad}");
    }
}

/// Converts files as `--build` does, and returns the first service or the first error.
fn built(files: &[&str]) -> Result<super::StackService, String> {
    let sources: Vec<_> = files.iter().map(|text| Source { name: "shop.yml".into(), text: (*text).into() }).collect();
    let loaded = load(&sources, &[], &FakeFiles).unwrap();
    let directory = ProjectDirectory { path: "/srv/shop".into(), home: "/root".into() };
    let converted =
        super::convert_with("Shop", &loaded, &directory, &FakeFiles, super::BuildMode::Always, super::Dialect::Swarm);
    converted.map(|(mut stack, _)| stack.services.remove(0)).map_err(|errors| errors[0].to_string())
}

#[test]
fn build_sections_are_merged_and_become_docker_flags() {
    let service = built(&[
        "services: {web: {build: ./app}}",
        "services: {web: {build: {dockerfile: prod/Dockerfile, args: [A=1, TOKEN, UNSET]}}}",
        "services: {web: {build: {target: run, args: {A: '2 $$(x)'}, platforms: [linux/arm64]}}}",
    ])
    .unwrap();
    assert_eq!(service.spec.task_template.container_spec.unwrap().image, "shop-web");
    let build = service.build.unwrap();
    assert_eq!((build.context.as_str(), build.platforms), ("/srv/shop/app", vec!["linux/arm64".to_owned()]));
    assert_eq!(
        build.flags,
        ["--build-arg=A=2 $(x)", "--build-arg=TOKEN=t0ken", "--target=run", "--file=/srv/shop/app/prod/Dockerfile"]
    );
    let remote = built(&[&web("build: {context: 'git@example.org:a/b.git', dockerfile: D}")]).unwrap().build.unwrap();
    assert_eq!((remote.context.as_str(), remote.flags), ("git@example.org:a/b.git", vec!["--file=D".to_owned()]));
}

#[test]
fn build_ssh_is_a_list_or_a_map() {
    for ssh in ["[default, git=/key]", "{default: null, git: /key}"] {
        let build = built(&[&web(&format!("build: {{ssh: {ssh}}}"))]).unwrap().build.unwrap();
        assert_eq!(build.flags, ["--ssh=default", "--ssh=git=/key"]);
    }
}

#[test]
fn build_paths_are_relative_to_their_file() {
    for (keys, expected) in [
        ("ssh: [git=./key]", "--ssh=git=DIR/key"),
        ("ssh: git=key", "--ssh=git=DIR/key"),
        ("ssh: {git: 'keys/a,~/b,/c'}", "--ssh=git=DIR/keys/a,/root/b,/c"),
        ("ssh: default", "--ssh=default"),
        ("cache_from: ['type=local,src=cache']", "--cache-from=type=local,src=DIR/cache"),
        ("cache_to: ['dest=~/cache,type=local,mode=max']", "--cache-to=dest=/root/cache,type=local,mode=max"),
        ("cache_from: ['type=registry,ref=team/cache']", "--cache-from=type=registry,ref=team/cache"),
        ("cache_from: [team/cache]", "--cache-from=team/cache"),
        ("additional_contexts: [lib=lib]", "--build-context=lib=DIR/lib"),
        ("additional_contexts: {lib: ~/lib}", "--build-context=lib=/root/lib"),
        ("additional_contexts: {os: 'docker-image://alpine:3'}", "--build-context=os=docker-image://alpine:3"),
        ("additional_contexts: ['a=https://example.org/a.git']", "--build-context=a=https://example.org/a.git"),
        ("dockerfile: ~/Dockerfile", "--file=/root/Dockerfile"),
    ] {
        let text = web(&format!("build: {{context: app, {keys}}}"));
        assert_eq!(built(&[&text]).unwrap().build.unwrap().flags, [expected.replace("DIR", "/srv/shop")]);

        // `include` and `extends` relocate a file from another directory.
        let mut loaded = load(&[Source { name: "shop.yml".into(), text: text.into() }], &[], &FakeFiles).unwrap();
        crate::paths::relocate_all(&mut loaded.tree, "parts");
        let directory = ProjectDirectory { path: "/srv/shop".into(), home: "/root".into() };
        let (stack, _) = super::convert_with(
            "shop",
            &loaded,
            &directory,
            &FakeFiles,
            super::BuildMode::Always,
            super::Dialect::Swarm,
        )
        .unwrap();
        assert_eq!(stack.services[0].build.as_ref().unwrap().flags, [expected.replace("DIR", "/srv/shop/parts")]);
    }
}

#[test]
fn build_is_validated_only_when_it_is_used() {
    let file = web("build: {privileged: true}");
    assert!(built(&[&file]).unwrap_err().contains("build.privileged: is not supported by --build"));
    assert_eq!(read(&file).services[0].build, None);
    assert_eq!(
        errors_of("services: {web: {build: .}}"),
        ["shop.yml:1: services.web.build: the service has no `image`: deploy with --build to build it"]
    );
}

// Promise: image-build-secrets
#[test]
fn build_secrets_stay_out_of_flags_and_of_the_swarm() {
    let file = r#"
services:
  web: {image: web, secrets: [page], build: {secrets: [token, page, {source: key, target: 'a,b'}]}}
  tool: {profiles: [tools], build: {secrets: [unset]}}
secrets:
  token: {environment: TOKEN}
  page: {file: page.html}
  key: {file: 'my "key"'}
  unset: {environment: UNSET}
"#;
    let build = built(&[file]).unwrap().build.unwrap();
    assert_eq!(
        build.flags,
        [
            "--secret=id=token,env=SWARMLITE_BUILD_SECRET_0",
            "--secret=id=page,src=/srv/shop/page.html",
            r#"--secret="id=a,b","src=/srv/shop/my ""key""""#,
        ]
    );
    assert_eq!(build.secret_variables["SWARMLITE_BUILD_SECRET_0"].0, b"t0ken");
    assert!(!format!("{build:?}").contains("t0ken"));
    let created: Vec<String> = read(file).secrets.into_iter().map(|secret| secret.name).collect();
    assert_eq!(created, ["shop_page"]);
}

#[test]
fn invalid_build_inputs_are_reported() {
    for (keys, expected) in [
        ("secrets: [absent]", "undefined secret `absent`"),
        ("secrets: [unset]", "the environment variable UNSET is not set"),
        ("secrets: [outside]", "a build cannot read secrets from the swarm"),
        ("dockerfile: D, dockerfile_inline: FROM scratch", "conflicts with `dockerfile`"),
        ("dockerfile_inline: ''", "build.dockerfile_inline: the Dockerfile is empty"),
        ("dockerfile_inline: ' '", "build.dockerfile_inline: the Dockerfile is empty"),
        ("secrets: [{target: token}]", "build.secrets[0]: a build secret requires a `source`"),
        ("platforms: [linux/amd64, arm64]", "build.platforms[1]: invalid platform `arm64`"),
        ("platforms: [linux/]", "invalid platform"),
        ("platforms: 'linux/amd64,linux/arm64'", "invalid platform"),
        ("additional_contexts: [lib]", "invalid context `lib`"),
        ("additional_contexts: ['a=service:absent']", "names service `absent`"),
        ("additional_contexts: ['a=service:db']", "names service `db`"),
        ("additional_contexts: ['a=service:web']", "circular `build.additional_contexts`"),
        ("additional_contexts: ['a=service:tool']", "circular `build.additional_contexts`"),
    ] {
        let secret = if keys.contains("unset") { "unset: {environment: UNSET}" } else { "outside: {external: true}" };
        let others = "db: {image: db}, tool: {build: {additional_contexts: {web: 'service:web'}}}";
        let file = format!("services: {{web: {{build: {{{keys}}}}}, {others}}}\nsecrets: {{{secret}}}");
        let error = built(&[&file]).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn service_contexts_are_built_first() {
    let text = "services:
  web: {build: {additional_contexts: [base=service:base], dockerfile_inline: FROM base}}
  job: {build: ., depends_on: [web]}
  base: {build: {platforms: [linux/amd64, linux/arm64]}}
";
    let loaded = load(&[Source { name: "shop.yml".into(), text: text.into() }], &[], &FakeFiles).unwrap();
    let directory = ProjectDirectory { path: "/srv/shop".into(), home: "/root".into() };
    let (stack, _) =
        super::convert_with("shop", &loaded, &directory, &FakeFiles, super::BuildMode::Always, super::Dialect::Swarm)
            .unwrap();
    let order = stack.build_order();
    let names: Vec<&str> = order.iter().map(|service| service.spec.name.as_str()).collect();
    assert_eq!(names, ["shop_base", "shop_web", "shop_job"]);
    let [base, web] = [0, 1].map(|at: usize| order[at].build.clone().unwrap());
    assert_eq!(base.platforms, ["linux/amd64", "linux/arm64"]);
    assert_eq!(web.service_contexts["base"], "shop_base");
    assert_eq!(web.inline_dockerfile.as_deref(), Some("FROM base"));
}
