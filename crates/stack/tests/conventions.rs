//! Tests that Compose's `COMPOSE_*` variables, default file names and keys either take effect or produce a note (a
//! warning).

use crate::support::{Project, read_file};
use docker_api::{ContainerSpec, ServiceSpec};
use swarmlite_stack::{Stack, project_name};

fn images(stack: &Stack) -> String {
    stack.services.iter().map(|service| container(&service.spec).image.as_str()).collect::<Vec<_>>().join(" ")
}

fn container(spec: &ServiceSpec) -> &ContainerSpec {
    spec.task_template.container_spec.as_ref().unwrap()
}

/// Converts a file with one service, `web`, and returns its spec and the notes. `keys` is YAML to add to the service,
/// and `top` is YAML to add at the top level.
fn web(keys: &str, top: &str) -> Result<(ServiceSpec, String), String> {
    let (mut stack, notes) = read_file(&format!("services: {{web: {{image: a, {keys}}}}}\n{top}"))?;
    Ok((stack.services.remove(0).spec, notes))
}

// Promise: stack-conventions
#[test]
fn compose_profiles_applies_unless_the_flag_is_given() {
    let file = ("compose.yml", "services: {a: {image: a}, b: {image: b, profiles: [x]}, c: {image: c, profiles: [y]}}");
    for (settings, flags, expected) in [
        (&[(".env", "COMPOSE_PROFILES=x")][..], &[][..], "a b"),
        (&[("$COMPOSE_PROFILES", " x, y,")], &[], "a b c"),
        (&[("$COMPOSE_PROFILES", "*")], &[], "a b c"),
        (&[(".env", "COMPOSE_PROFILES=x"), ("$COMPOSE_PROFILES", "")], &[], "a"),
        (&[(".env", "COMPOSE_PROFILES=x")], &["y"], "a c"),
    ] {
        let (stack, _) = Project::of(&[settings, &[file]].concat()).read_stack(flags).unwrap();
        assert_eq!(images(&stack), expected, "{settings:?}");
    }
}

// Promise: stack-conventions
#[test]
fn variables_select_compose_files_and_env_files() {
    let files = [
        ("compose.yml", "services: {a: {image: 'default-${A:-none}'}}"),
        ("sub/a.yml", "services: {a: {image: '$A-$B'}}"),
        ("sub/.env", "A=sub\nB=sub"),
        ("b.yml", "services: {b: {image: b}}"),
        ("one.env", "A=one"),
        ("two.env", "A=${A}two"),
        (".env", "A=here"),
    ];
    let read = |settings: &[(&str, &str)]| Project::of(&[&files, settings].concat()).read_stack(&[]);
    for (settings, expected) in [
        (&[][..], "default-here"),
        (&[(".env", "A=here\nCOMPOSE_FILE=sub/a.yml:b.yml")], "here-sub b"),
        (&[("$COMPOSE_FILE", "compose.yml;b.yml"), ("$COMPOSE_PATH_SEPARATOR", ";")], "default-here b"),
        (&[("$COMPOSE_ENV_FILES", "one.env,two.env")], "default-onetwo"),
        (&[("$COMPOSE_DISABLE_ENV_FILE", "true")], "default-none"),
    ] {
        assert_eq!(images(&read(settings).unwrap().0), expected, "{settings:?}");
    }
    for name in ["COMPOSE_FILE", "COMPOSE_ENV_FILES"] {
        let error = read(&[(&format!("${name}"), "missing")]).unwrap_err();
        assert!(error.starts_with(&format!("{name}: cannot read `missing`")), "{error}");
    }
}

// Promise: stack-conventions
#[test]
fn ignored_files_and_variables_get_a_note() {
    for (entry, expected) in [
        (("compose.override.yml", "services: {a: {image: b}}"), "use `-c compose.yml -c compose.override.yml`"),
        (
            ("docker-compose.yml", "services: {a: {image: b}}"),
            "docker-compose.yml: is ignored because compose.yml exists",
        ),
        (("$COMPOSE_REMOVE_ORPHANS", "1"), "use --prune"),
        ((".env", "COMPOSE_PROJECT_NAME=blog"), "COMPOSE_PROJECT_NAME: does not set the stack's name"),
        ((".env", "COMPOSE_ENV_FILES=a.env"), "COMPOSE_ENV_FILES: is ignored in `.env`"),
    ] {
        let (stack, notes) =
            Project::of(&[("compose.yml", "services: {a: {image: a}}"), entry]).read_stack(&[]).unwrap();
        assert!(images(&stack) == "a" && notes.contains(expected), "{entry:?}: {notes}");
    }
}

// Promise: stack-conventions
#[test]
fn project_name_is_unknown_if_an_error_may_hide_it() {
    const NAMED: &str = "COMPOSE_PROJECT_NAME=test";
    for (files, expected) in [
        (&[(".env", "A='open\nCOMPOSE_PROJECT_NAME=test")][..], None),
        (&[(".env", "COMPOSE_PROJECT_NAME=shop-${STAGE:?}")], None),
        (&[(".env", "A=${B:?}\nCOMPOSE_FILE=b.yml")], None),
        (&[(".env", "A=${B:?}\nSTAGE=test"), ("compose.yaml", "name: shop${STAGE:-}")], None),
        (&[("$COMPOSE_ENV_FILES", "a,b"), ("a", NAMED), ("b", "!\nCOMPOSE_PROJECT_NAME=b")], None),
        (&[("$COMPOSE_ENV_FILES", "missing")], None),
        (&[("$COMPOSE_FILE", "compose.yml:missing")], None),
        (&[("$COMPOSE_ENV_FILES", "missing"), ("$COMPOSE_PROJECT_NAME", "test")], Some("test")),
        (&[(".env", "COMPOSE_PROJECT_NAME=test\nA=${B:?}")], Some("test")),
        (&[(".env", "A=${B:?}\nC=d")], Some("shop")),
    ] {
        let project = Project::of(&[files, &[("compose.yml", "services: {}")]].concat());
        let name = project_name(&[], "/shop", &project).ok().map(Option::unwrap);
        assert_eq!(name.as_deref(), expected, "{files:?}");
    }
}

#[test]
fn project_name_falls_back_to_the_stack_name() {
    let (spec, notes) = web("hostname: '$COMPOSE_PROJECT_NAME-${COMPOSE_PROJECT_NAME:-kept}'", "").unwrap();
    assert_eq!(container(&spec).hostname, "shop-kept");
    assert!(notes.contains("using the stack name `shop`, except where the file gives a default"), "{notes}");
}

// Promise: stack-conventions
#[test]
fn keys_without_effect_get_a_note() {
    for (keys, top, expected) in [
        ("models: [m]", "models: {m: {model: ai/x}}", "compose.yml:2: models: "),
        ("post_start: [{command: x}]", "", "web.post_start: "),
        ("pull_refresh_after: 1h", "", "web.pull_refresh_after: "),
        ("use_api_socket: true", "", "web.use_api_socket: "),
        ("networks: {default: {gw_priority: 1}}", "", "default.gw_priority: "),
        ("networks: {default: {interface_name: eth7}}", "", "default.interface_name: "),
        ("network_mode: host, networks: [default]", "", "web.networks: is ignored"),
        ("platform: arm64", "", "`platform: arm64` is ignored"),
        ("entrypoint: []", "", "web.entrypoint: an empty value is ignored"),
        ("volumes: ['/a:/b:Z']", "", "`Z` is ignored"),
        ("scale: 2, deploy: {replicas: 3}", "", "`scale` is ignored"),
        ("gpus: [{count: 1}, {count: 2}]", "", "gpus[1]: is ignored"),
        ("env_file: [{path: a, required: false, fromat: raw}]", "", "env_file.fromat: unknown key"),
        ("", "name: blog", "name: is ignored"),
        ("", "networks: {n: {external: true, internal: true}}", "n.internal: is ignored"),
        ("", "volumes: {v: {external: true, driver: nfs}}", "the volume is external"),
        ("", "secrets: {s: {external: true, file: a}}", "s.file: is ignored"),
        ("", "secrets: {s: {content: a, driver_opts: {a: b}}}", "s.driver_opts: "),
    ] {
        let (_, notes) = web(keys, top).unwrap();
        assert!(notes.contains(expected), "{keys} {top}: {notes}");
    }
    let error = read_file("services: {db: {provider: {type: cloud}}}").unwrap_err();
    assert!(error.lines().count() == 1 && error.contains("cannot run Compose provider plugins"), "{error}");
}

// Promise: stack-conventions
#[test]
fn alternative_forms_are_accepted() {
    let keys = "gpus: [{count: -1}], extra_hosts: {db: [10.0.0.1, '::1']}, dns: ['', 1.1.1.1], ports: [{target: 80, published: ''}]";
    let (spec, _) = web(keys, "").unwrap();
    assert_eq!(spec.labels["swarmlite.gpus"], "all");
    assert_eq!(container(&spec).hosts, ["10.0.0.1 db", "::1 db"]);
    assert_eq!(container(&spec).dns_config.as_ref().unwrap().nameservers, ["1.1.1.1"]);
    assert_eq!(spec.endpoint_spec.unwrap().ports[0].published_port, 0);
}

#[test]
fn repeated_ports_and_targets_are_merged() {
    let keys = "ports: ['0.0.0.0:80:80', '[::]:80:80', '80:80/udp'], volumes: ['/a:/d', '/b:/d'], secrets: [a, {source: b, target: a}]";
    let (spec, notes) = web(keys, "secrets: {a: {external: true}, b: {external: true}}").unwrap();
    assert_eq!(container(&spec).mounts.iter().map(|mount| &mount.source).collect::<Vec<_>>(), ["/b"]);
    assert_eq!(container(&spec).secrets.iter().map(|secret| &secret.secret_name).collect::<Vec<_>>(), ["b"]);
    assert_eq!(spec.endpoint_spec.unwrap().ports.len(), 2);
    assert_eq!(notes.matches("replaces an earlier entry").count(), 2, "{notes}");
}

#[test]
fn dns_server_must_be_an_ip_address() {
    for invalid in ["dns.example.com", "1.1.1.1:53", "1.1.1.1,8.8.8.8", "10.0.0.0/8", "010.0.0.1", "1.1.1.1%eth0"] {
        let error = web(&format!("dns: '{invalid}'"), "").unwrap_err();
        assert!(error.starts_with("compose.yml:1: services.web.dns: invalid DNS server"), "{error}");
    }
    web("dns: ['2606:4700::1111', 'fe80::1%eth0']", "").unwrap();
}
