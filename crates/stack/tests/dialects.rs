//! Tests the keys that Docker Swarm lacks, in both dialects.

use crate::support::{Project, read_file};
use docker_api::ContainerSpec;
use swarmlite_stack::{Dialect, Stack};

fn compose(text: &str) -> Result<(Stack, String), String> {
    Project::of(&[("compose.yml", text), ("$PROXY", "laptop")]).read_as(Dialect::Compose, &[])
}

fn web(keys: &str) -> String {
    format!("services: {{web: {{image: nginx, {keys}}}}}")
}

fn container(keys: &str) -> ContainerSpec {
    compose(&web(keys)).unwrap().0.services.remove(0).spec.task_template.container_spec.unwrap()
}

#[test]
fn compose_rejects_all_significant_keys_at_once() {
    let keys = [
        "pid: host",
        "ipc: host",
        "post_start: [{command: x}]",
        "networks: {default: {ipv4_address: 10.1.0.2}}",
        "external_links: ['db:sql']",
        "links: [absent]",
        "tmpfs: ['/run:mode=700,uid=5']",
    ];
    let text = web(&keys.join(", "));
    assert_eq!(compose(&text).unwrap_err().matches("cannot be applied").count(), keys.len());
    assert_eq!(read_file(&text).unwrap().1.matches("`swarmlite deploy` rejects it").count(), keys.len());
    compose(&web("pid: '', ipc: private, runtime: runc, post_start: [], cpu_shares: 2, pull_policy: always")).unwrap();
}

#[test]
fn compose_moves_a_route_or_backup_label_to_the_service() {
    for label in ["swarmlite.route: a.test", "swarmlite.backup.schedule: '@daily'"] {
        let labels = format!("labels: {{{label}}}");
        let spec = |text: &str| compose(&web(text)).unwrap().0.services.remove(0).spec;
        assert_eq!(spec(&labels), spec(&format!("deploy: {{{labels}}}")), "{label}");
        assert!(read_file(&web(&labels)).unwrap().1.contains("move it to `deploy.labels`"), "{label}");
        compose(&web(&format!("{labels}, deploy: {{{labels}}}"))).unwrap();
    }
}

#[test]
fn compose_passes_variables_as_written() {
    let env = container("environment: {A: '{{.Title}}', B: '{{.Task.Slot}}', PROXY: ''}").env;
    assert_eq!(env, [r#"A={{"{{"}}.Title}}"#, "B={{.Task.Slot}}", "PROXY="]);
}

#[test]
fn compose_applies_an_empty_entrypoint_and_a_cpu_quota() {
    assert_eq!(container("entrypoint: [], command: sh").command, [""]);
    assert!(compose(&web("entrypoint: ''")).unwrap_err().contains("set `command`"));
    let task = compose(&web("cpu_quota: 50000")).unwrap().0.services.remove(0).spec.task_template;
    assert_eq!(task.resources.unwrap().limits.unwrap().nano_cpus, 500_000_000);
}

#[test]
fn link_adds_an_alias_and_in_compose_a_dependency() {
    let text = "services: {db: {image: a}, web: {image: a, links: ['db:sql']}}";
    for (result, dependencies) in [(compose(text), 1), (read_file(text), 0)] {
        let services = result.unwrap().0.services;
        assert_eq!(services[0].spec.task_template.networks[0].aliases, ["db", "sql"]);
        assert_eq!(services[1].depends_on.len(), dependencies);
    }
    assert!(compose(&text.replace("sql", "web")).unwrap_err().contains("also names service `web`"));
}

#[test]
fn dots_in_network_names_become_hyphens() {
    let service = web("networks: [a.b, c, d.e], deploy: {labels: {traefik.docker.network: c.org}}");
    let (stack, _) =
        read_file(&format!("{service}\nnetworks: {{a.b: {{}}, c: {{name: c.org}}, d.e: {{external: true}}}}")).unwrap();
    assert_eq!(Vec::from_iter(stack.networks.iter().map(|network| &network.name)), ["shop_a-b", "c-org"]);
    assert_eq!(stack.external_networks, ["d-e"]);
    let spec = &stack.services[0].spec;
    assert_eq!(spec.task_template.networks[0].aliases, ["web.c.org", "web"]);
    assert_eq!(spec.labels["traefik.docker.network"], "c-org");
    let error = read_file(&format!("{}\nnetworks: {{a.b: {{}}, a-b: {{}}}}", web("init: true"))).unwrap_err();
    assert!(error.contains("is also named `shop_a-b`"), "{error}");
}

#[test]
fn dots_in_service_names_become_hyphens() {
    let text = "services: {api.internal: {image: a}, web: {image: a, links: ['api.internal:api']}, \
                z: {image: a, depends_on: [api.internal]}}";
    let services = compose(text).unwrap().0.services;
    let (spec, task) = (&services[0].spec, &services[0].spec.task_template);
    assert_eq!(spec.name, "shop_api-internal");
    assert_eq!(task.networks[0].aliases, ["api.internal", "api"]);
    assert_eq!(task.container_spec.as_ref().unwrap().labels["com.docker.compose.service"], "api.internal");
    assert!(services[1..].iter().all(|service| service.depends_on.contains_key(&spec.name)));
    assert!(!container("init: true").labels.contains_key("com.docker.compose.service"));
    let error = compose(&text.replace("z:", "api-internal:")).unwrap_err();
    assert!(error.contains("is also named `shop_api-internal`"), "{error}");
}

#[test]
fn ports_are_exposed_only_if_a_proxy_has_to_guess() {
    for (keys, is_exposed) in [
        ("environment: [VIRTUAL_HOST=a]", true),
        ("labels: [traefik.enable=true]", true),
        ("environment: [VIRTUAL_HOST=a, VIRTUAL_PORT=80]", false),
        ("labels: [traefik.http.services.a.loadbalancer.server.port=80]", false),
        ("init: true", false),
    ] {
        let labels = container(&format!("expose: [90-91, 53/udp], ports: ['8080:80'], {keys}")).labels;
        let expected = is_exposed.then_some("53/udp,80/tcp,90/tcp,91/tcp");
        assert_eq!(labels.get("swarmlite.expose").map(String::as_str), expected, "{keys}");
    }
    let named = container("container_name: p, environment: [NGINX_PROXY_CONTAINER=p]");
    assert_eq!(named.labels["swarmlite.container-name"], "p");
}
