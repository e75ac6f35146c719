//! Tests the changes that make the copy `pr` from a Compose file.

use super::{Rewritten, Settings, rewrite};
use crate::validate_offline;
use docker_api::{ContainerSpec, ServiceSpec};
use stack::{BuildMode, FileSource, ProjectDirectory, STACK_LABEL, Source, Stack};
use std::time::Duration;

const PR: Settings<'static> = Settings { name: "pr", domain: "p.test", shared: &[], cron: false };

struct NoFiles;

impl FileSource for NoFiles {
    fn read(&self, _path: &str) -> std::io::Result<Vec<u8>> {
        Err(std::io::ErrorKind::NotFound.into())
    }

    fn variable(&self, _name: &str) -> Option<String> {
        None
    }
}

fn try_copy(text: &str, settings: Settings<'_>) -> Result<(Stack, Rewritten), String> {
    let loaded = stack::load(&[Source { name: "shop.yml".into(), text: text.into() }], &[], &NoFiles).unwrap();
    let directory = ProjectDirectory { path: "/srv".into(), home: "/root".into() };
    let (mut stack, _) =
        stack::convert_with(settings.name, &loaded, &directory, &NoFiles, BuildMode::Always, stack::Dialect::Swarm)
            .unwrap();
    let done = rewrite(&mut stack, settings).map_err(|errors| errors.join("\n"))?;
    let invalid = validate_offline(&stack, Duration::from_secs(1_800_000_000));
    assert!(invalid.is_empty(), "{invalid:?}");
    Ok((stack, done))
}

fn copy(text: &str) -> Stack {
    try_copy(text, PR).unwrap().0
}

fn error(text: &str, settings: Settings<'_>) -> String {
    try_copy(text, settings).err().expect("the stack is rejected")
}

fn spec<'a>(stack: &'a Stack, name: &str) -> &'a ServiceSpec {
    stack.services.iter().map(|service| &service.spec).find(|spec| spec.name == name).unwrap()
}

fn container<'a>(stack: &'a Stack, name: &str) -> &'a ContainerSpec {
    spec(stack, name).task_template.container_spec.as_ref().unwrap()
}

/// Returns a file whose service `web` has the service labels in `lines`.
fn with_labels(lines: &str) -> String {
    let labels: Vec<String> = lines.lines().map(|line| format!("'{}'", line.trim())).collect();
    format!("services:\n  web:\n    image: a\n    deploy: {{labels: [{}]}}\n", labels.join(", "))
}

/// Returns the labels of the service `web`, without those that every service has.
fn labels(stack: &Stack) -> Vec<String> {
    let own = spec(stack, "pr_web").labels.iter().filter(|(label, _)| !label.starts_with("com.docker."));
    own.map(|(label, value)| format!("{label}={value}")).collect()
}

#[test]
fn labels_with_custom_treatment_are_those_that_have_code() {
    let custom = labels::all().filter(|label| label.in_copy == labels::InCopy::Custom);
    let names: Vec<&str> = custom.map(|label| label.name.trim_start_matches("swarmlite.")).collect();
    assert_eq!(names, ["route", "depends-on", "secret-env", "volume.on-node-loss", "cron.schedule", "devices", "copy"]);
}

#[test]
fn harmless_stack_has_no_notes() {
    let text = "services: {web: {image: a, network_mode: none, volumes: ['data:/d', /tmp]}}\nvolumes: {data: {}}";
    let (stack, done) = try_copy(text, Settings { domain: "", ..PR }).unwrap();
    assert!(done.notes.is_empty() && done.images.is_empty(), "{:?}", done.notes);
    assert_eq!(container(&stack, "pr_web").mounts[0].source, "pr_data");
}

// Promise: copy-rewrite
#[test]
fn volumes_are_local_and_belong_to_the_copy() {
    let stack = copy(
        "services: {web: {image: a, volumes: ['a:/a', 'b:/b', 'c:/c']}}
volumes:
  a: {name: rows}
  b: {driver_opts: {type: none, o: bind, device: /srv/b}}
  c: {name: '{{.Service.Name}}-{{.Task.Slot}}'}",
    );
    let mounts = &container(&stack, "pr_web").mounts;
    let names: Vec<&str> = mounts.iter().map(|mount| mount.source.as_str()).collect();
    assert_eq!(names, ["pr_rows", "pr_b", "pr_web-{{.Task.Slot}}"]);
    for options in mounts.iter().map(|mount| mount.volume_options.as_ref().unwrap()) {
        assert!(options.driver_config.is_none() && options.labels["swarmlite.copy"] == "pr", "{options:?}");
    }
    let same = "services: {web: {image: a, volumes: ['a:/a', 'b:/b']}}\nvolumes: {a: {}, b: {name: a}}";
    assert!(error(same, PR).contains("would both be named pr_a"));
}

// Promise: copy-rewrite
#[test]
fn outside_objects_must_be_shared() {
    for (service, rest, name, flag) in [
        ("volumes: ['a:/a']", "volumes: {a: {external: true}}", "a", "a"),
        ("volumes: ['/my files:/a:ro']", "", "/my files", "'/my files'"),
        ("networks: [a]", "networks: {a: {external: true}}", "a", "a"),
        ("network_mode: host", "", "host", "host"),
        ("network_mode: bridge", "", "bridge", "bridge"),
    ] {
        let text = format!("services: {{web: {{image: a, {service}}}}}\n{rest}");
        assert!(error(&text, PR).ends_with(&format!("--share {flag}")), "{service}");
        assert!(try_copy(&text, Settings { shared: &[name.to_owned()], ..PR }).is_ok(), "{service}");
    }
    assert!(error("services: {web: {image: a, devices: ['/dev/sda:/dev/x']}}", PR).ends_with("--share /dev/sda"));
    let own = "services: {web: {image: a, volumes: ['a:/a']}}\nvolumes: {a: {external: true, name: pr_a}}";
    assert!(error(own, Settings { shared: &["pr_a".to_owned()], ..PR }).contains("remove `external`"));
}

#[test]
fn shared_definitions_keep_their_names() {
    let text = "services: {web: {image: a, hostname: web, volumes: ['a:/a'], networks: [default, edge]}}
volumes: {a: {name: media}}
networks: {edge: {name: edge}}";
    let (stack, _) = try_copy(text, Settings { shared: &["edge".to_owned(), "media".to_owned()], ..PR }).unwrap();
    assert_eq!(stack.external_networks, ["edge"]);
    assert_eq!(stack.networks.len(), 1);
    let networks = spec(&stack, "pr_web").task_template.networks.iter();
    let aliases: Vec<(&str, usize)> = networks.map(|at| (at.target.as_str(), at.aliases.len())).collect();
    assert_eq!(aliases, [("edge", 0), ("pr_default", 1)]);
    let web = container(&stack, "pr_web");
    assert_eq!((web.hostname.as_str(), web.mounts[0].source.as_str()), ("", "media"));
    assert!(!web.mounts[0].volume_options.as_ref().unwrap().labels.contains_key(STACK_LABEL));
}

// Promise: copy-rewrite
#[test]
fn names_on_a_shared_network_start_with_the_copy() {
    for (hostname, own, expected) in [
        ("main", "", "pr_pg pr_main"),
        ("db-{{.Task.Slot}}", "pr_db-{{.Task.Slot}}", "pr_pg"),
        ("{{.Service.Name}}-{{.Task.Slot}}", "{{.Service.Name}}-{{.Task.Slot}}", "pr_pg"),
    ] {
        let service = format!("{{image: a, hostname: '{hostname}', networks: {{back: {{aliases: [pg]}}}}}}");
        let text = format!("services: {{db: {service}}}\nnetworks: {{back: {{external: true}}}}");
        let (stack, _) = try_copy(&text, Settings { shared: &["back".to_owned()], ..PR }).unwrap();
        assert_eq!(spec(&stack, "pr_db").task_template.networks[0].aliases.join(" "), expected);
        assert_eq!(container(&stack, "pr_db").hostname, own);
    }
}

// Promise: copy-rewrite
#[test]
fn fixed_names_of_networks_secrets_and_configs_get_the_prefix() {
    let stack = copy(
        "services:
  web:
    image: a
    networks: [back]
    environment: {KEY: 'secret://key'}
    secrets: [outside]
    configs: [page]
networks: {back: {name: back, ipam: {config: [{subnet: 10.9.0.0/24}]}}}
secrets:
  key: {name: key, x-command: echo a}
  outside: {external: true}
  tls: {content: x, labels: {swarmlite.certificate: 'true'}}
configs: {page: {name: page, content: x}}",
    );
    assert_eq!(stack.networks[0].name, "pr_back");
    assert!(stack.networks[0].ipam.is_none());
    assert_eq!(spec(&stack, "pr_web").task_template.networks[0].target, "pr_back");
    assert!(stack.secrets.iter().all(|secret| secret.name.starts_with("pr_") && secret.labels.len() == 1));
    assert!(stack.secret_commands.contains_key("pr_key"));
    assert!(stack.origins.contains_key(&("config".to_owned(), "pr_page".to_owned())));
    assert_eq!(labels(&stack), ["swarmlite.secret-env=KEY=pr_key"]);
    let web = container(&stack, "pr_web");
    let secrets: Vec<(&str, &str)> =
        web.secrets.iter().map(|at| (at.secret_name.as_str(), at.file.as_ref().unwrap().name.as_str())).collect();
    assert_eq!(secrets, [("pr_key", ".swarmlite-env.pr_key"), ("outside", "outside")]);
    assert_eq!(web.configs[0].config_name, "pr_page");
}

// Promise: copy-rewrite
#[test]
fn built_images_get_the_name_of_their_service() {
    let text = "services:
  web: {image: 'team/shop', build: .}
  worker: {image: 'docker.io/team/shop:latest'}
  tool: {build: ./tool}
  db: {image: postgres}";
    let (stack, mut done) = try_copy(text, PR).unwrap();
    done.images.sort();
    assert_eq!(done.images, ["pr-tool:latest", "pr-web:latest"]);
    for (name, image) in [("pr_web", "pr-web"), ("pr_worker", "pr-web"), ("pr_tool", "pr-tool"), ("pr_db", "postgres")]
    {
        assert_eq!(container(&stack, name).image, image);
        assert_eq!(spec(&stack, name).labels[stack::IMAGE_LABEL], image);
    }
    let builds = stack.services.iter().filter_map(|service| service.build.as_ref());
    assert_eq!(builds.filter_map(|build| build.original_name.as_deref()).collect::<Vec<_>>(), ["team/shop:latest"]);
}

// Promise: copy-rewrite
#[test]
fn scheduled_jobs_are_omitted_unless_requested() {
    let text = "services:
  mail: {image: shop, build: ., deploy: {mode: replicated-job, labels: {swarmlite.cron.schedule: '@daily'}}}
  web: {image: shop, depends_on: [mail]}";
    let stack = copy(text);
    let [web] = stack.services.as_slice() else { panic!("{:?}", stack.services) };
    assert!(web.build.is_some() && web.depends_on.is_empty() && labels(&stack).is_empty(), "{web:?}");
    let (stack, _) = try_copy(text, Settings { cron: true, ..PR }).unwrap();
    assert_eq!(spec(&stack, "pr_mail").labels["swarmlite.cron.schedule"], "@daily");
}

#[test]
fn files_that_only_an_omitted_job_mounts_are_not_sent() {
    let text = "services:
  mail:
    image: shop
    configs: [both, declared, own]
    deploy: {mode: replicated-job, labels: {swarmlite.cron.schedule: '@daily'}}
  web: {image: shop, configs: [both]}
configs: {both: {content: a}, declared: {content: b}, own: {content: c}}";
    let (mut stack, _) = try_copy(text, Settings { cron: true, ..PR }).unwrap();
    for config in stack.configs.iter_mut().filter(|config| config.name != "pr_declared") {
        config.labels.insert(labels::RELATIVE_MOUNT.into(), "./file".into());
    }
    rewrite(&mut stack, PR).unwrap();
    assert_eq!(Vec::from_iter(stack.configs.iter().map(|config| config.name.as_str())), ["pr_both", "pr_declared"]);
}

// Promise: copy-rewrite
#[test]
fn ports_and_backups_are_removed_and_routes_keep_their_port() {
    let text = with_labels(
        "swarmlite.route=shop.test,shop.test/api=81
         swarmlite.backup.schedule=@daily
         swarmlite.volume.on-node-loss=restore
         swarmlite.volume.restore-after=1m
         swarmlite.publish.allow-from=8080=10.0.0.0/8
         traefik.http.routers.a.rule=Host(`shop.test`)",
    );
    let ports = "    ports: ['127.0.0.1:8080:3000', {target: 53, published: 53, protocol: udp, mode: host}]";
    let stack = copy(&format!("{text}{ports}"));
    assert!(spec(&stack, "pr_web").endpoint_spec.as_ref().unwrap().ports.is_empty());
    assert_eq!(
        labels(&stack),
        [
            "swarmlite.route=pr.p.test=3000,pr.p.test/api=81",
            "swarmlite.volume.on-node-loss=wait",
            "traefik.http.routers.pr_a.rule=Host(`pr.p.test`)",
            "traefik.http.services.pr_web.loadbalancer.server.port=3000",
        ]
    );
}

// Promise: copy-rewrite
#[test]
fn hosts_move_below_the_preview_domain() {
    for (routes, expected) in [
        ("Shop.test,api.shop.test/v1,shop.test/x", "pr.p.test,pr-api.p.test/v1,pr.p.test/x"),
        ("shop.test,*.shop.test", "pr.p.test,pr-any.p.test"),
        ("shop.test,www.a.test,www.b.test", "pr.p.test,pr-www-a-test.p.test,pr-www-b-test.p.test"),
        ("api.shop.test,pr.p.test", "pr-api.p.test,pr.p.test"),
    ] {
        let stack = copy(&with_labels(&format!("swarmlite.route={routes}")));
        assert_eq!(labels(&stack), [format!("swarmlite.route={expected}")]);
    }
    let text = with_labels("swarmlite.route=shop.test");
    assert!(error(&text, Settings { domain: "", ..PR }).contains("--policy preview-domain=DOMAIN"));
    assert!(error(&text, Settings { name: "PR", ..PR }).contains("lowercase"));
    assert!(error(&with_labels("swarmlite.route=a.test,b.test,pr-b.p.test"), PR).contains("would both become"));
}

#[test]
fn main_host_is_the_first_in_the_file() {
    let stack = copy(
        "services:
  web: {image: a, depends_on: [api], deploy: {labels: {swarmlite.route: shop.test}}}
  api: {image: a, deploy: {labels: {swarmlite.route: api.shop.test}}}",
    );
    assert_eq!(spec(&stack, "pr_web").labels["swarmlite.route"], "pr.p.test");
    assert_eq!(spec(&stack, "pr_api").labels["swarmlite.route"], "pr-api.p.test");
}

// Promise: copy-rewrite
#[test]
fn rules_match_only_the_hosts_of_the_copy() {
    for (rule, expected) in [
        ("Host(`a.test`) && PathPrefix(`/Host(x)`)", "Host(`pr.p.test`) && PathPrefix(`/Host(x)`)"),
        ("host(\"a.test\", `b.test`)", "(Host(`pr.p.test`) || Host(`pr-b.p.test`))"),
        ("Host(`a.test`) && !Host(`b.test`)", "Host(`pr.p.test`) && !Host(`pr-b.p.test`)"),
        ("Host(`a.test`) || HostRegexp(`{s:[a-z]+}.a.test`)", "Host(`pr.p.test`) || Host(`pr-any.p.test`)"),
        ("HostRegexp(`(a|b).+`)", "Host(`pr.p.test`)"),
        ("PathPrefix(`/`)", "Host(`pr.p.test`) && (PathPrefix(`/`))"),
        ("Host(`a.test`) || Path(`/x`)", "Host(`pr.p.test`) && (Host(`pr.p.test`) || Path(`/x`))"),
    ] {
        let stack = copy(&with_labels(&format!("traefik.http.routers.a.rule={rule}")));
        let priority = format!("traefik.http.routers.pr_a.priority={}", rule.len() + 1);
        assert_eq!(labels(&stack), [priority, format!("traefik.http.routers.pr_a.rule={expected}")]);
    }
    for (rule, expected) in [
        ("Host:a.test,b.test;PathPrefixStrip:/x", "Host:pr.p.test,pr-b.p.test;PathPrefixStrip:/x"),
        ("PathPrefix:/x", "Host:pr.p.test;PathPrefix:/x"),
    ] {
        let stack = copy(&with_labels(&format!("traefik.backend=shop\ntraefik.frontend.rule={rule}")));
        assert_eq!(labels(&stack), ["traefik.backend=pr_shop".to_owned(), format!("traefik.frontend.rule={expected}")]);
    }
    for rule in ["Host(`a.test`", "Path(`/a`)) || (Path(`/b`)", "ü(", ")"] {
        let text = with_labels(&format!("traefik.http.routers.a.rule={rule}"));
        assert!(error(&text, PR).contains("is invalid or unsupported"), "{rule}");
    }
}

// Promise: copy-rewrite
#[test]
fn traefik_objects_get_their_own_names() {
    let text = with_labels(
        r"traefik.http.routers.Shop.rule=Host(`shop.test`)
          traefik.http.routers.Shop.priority=5
          traefik.http.routers.Shop.service=shop
          traefik.http.routers.Shop.middlewares=all@swarm,sso,all@file
          traefik.http.routers.Shop.tls.domains[0].main=shop.test
          traefik.http.routers.www.rule=Host(`www.shop.test`)
          traefik.http.routers.www.service=production@swarm
          traefik.http.services.shop.loadbalancer.server.port=80
          traefik.http.middlewares.all.chain.middlewares=bare, users
          traefik.http.middlewares.bare.redirectregex.regex=^https://www\.shop\.test/(.*)
          traefik.http.middlewares.bare.redirectregex.replacement=https://shop.test/x.shop.test
          traefik.http.middlewares.head.headers.customRequestHeaders.X-Shop=1
          traefik.http.middlewares.users.basicauth.usersfile=/run/secrets/users
          traefik.tcp.routers.db.rule=HostSNI(`*`)",
    );
    let stack = copy(&format!("{text}secrets: {{users: {{name: users, content: x}}}}"));
    assert_eq!(
        labels(&stack),
        [
            "traefik.http.middlewares.pr_all.chain.middlewares=pr_bare,pr_users",
            "traefik.http.middlewares.pr_bare.redirectregex.regex=^https://pr-www.p.test/(.*)",
            "traefik.http.middlewares.pr_bare.redirectregex.replacement=https://pr.p.test/x.shop.test",
            "traefik.http.middlewares.pr_head.headers.customRequestHeaders.X-Shop=1",
            "traefik.http.middlewares.pr_users.basicauth.usersfile=/run/secrets/pr_users",
            "traefik.http.routers.pr_shop.middlewares=pr_all@swarm,sso,all@file",
            "traefik.http.routers.pr_shop.priority=6",
            "traefik.http.routers.pr_shop.rule=Host(`pr.p.test`)",
            "traefik.http.routers.pr_shop.service=pr_shop",
            "traefik.http.routers.pr_shop.tls=true",
            "traefik.http.routers.pr_www.priority=22",
            "traefik.http.routers.pr_www.rule=Host(`pr-www.p.test`)",
            "traefik.http.services.pr_shop.loadbalancer.server.port=80",
        ]
    );
}

#[test]
fn routes_that_cannot_be_copied_are_removed() {
    for lines in [
        "traefik.enable=true\ntraefik.tcp.routers.db.rule=HostSNI(`*`)",
        "traefik.enable=false\ntraefik.http.routers.a.rule=Host(`shop.test`)",
    ] {
        let on_container = "    labels: ['traefik.enable=true', 'traefik.http.routers.b.rule=Host(`shop.test`)']";
        let text = format!("{}{on_container}", with_labels(lines));
        let (stack, _) = try_copy(&text, Settings { domain: "", ..PR }).unwrap();
        assert_eq!(labels(&stack), ["traefik.enable=false"]);
        assert!(container(&stack, "pr_web").labels.keys().all(|label| !label.starts_with("traefik.")));
    }
}
