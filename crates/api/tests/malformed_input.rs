//! Property tests of the API's input handling. Malformed input must produce a Docker-style error, never a panic or a
//! partial change.

use crate::support::{self, escape, manager};
use proptest::prelude::*;
use serde_json::{Value, json};

/// Generates a service spec in which one field has an arbitrary value.
fn mutated_spec() -> impl Strategy<Value = Value> {
    let pointers = vec![
        "/Name",
        "/Labels",
        "/TaskTemplate",
        "/TaskTemplate/ContainerSpec",
        "/TaskTemplate/ContainerSpec/Image",
        "/TaskTemplate/Resources",
        "/TaskTemplate/Resources/Limits",
        "/TaskTemplate/Placement",
        "/Mode",
        "/Mode/Replicated",
        "/Mode/Replicated/Replicas",
        "/EndpointSpec",
        "/EndpointSpec/Mode",
    ];
    let values = prop_oneof![
        Just(Value::Null),
        any::<i64>().prop_map(Value::from),
        ".{0,12}".prop_map(Value::from),
        Just(json!([])),
        Just(json!([{}])),
        Just(json!({"a": 1})),
        any::<u64>().prop_map(
            |n| json!({"NanoCPUs": n, "MemoryBytes": n, "Ports": [{"TargetPort": n, "PublishMode": "host"}]})
        ),
    ];
    (proptest::sample::select(pointers), values).prop_map(|(pointer, value)| {
        let mut spec = support::minimal("web", 1);
        *spec.pointer_mut(pointer).expect("a field of the spec") = value;
        spec
    })
}

/// Swarmlite's service labels.
const SERVICE_LABELS: [&str; 14] = [
    "swarmlite.cron.schedule",
    "swarmlite.cron.timezone",
    "swarmlite.cron.missed-run-window",
    "swarmlite.cron.history",
    "swarmlite.restart.backoff-max",
    "swarmlite.shutdown-delay",
    "swarmlite.depends-on",
    "swarmlite.mesh.prefer-local",
    "swarmlite.route.timeout",
    "swarmlite.route.body-max",
    "swarmlite.devices",
    "swarmlite.shm-size",
    "swarmlite.gpus",
    "swarmlite.",
];
/// Swarmlite's swarm labels.
const SWARM_LABELS: [&str; 4] =
    ["swarmlite.policy.devices", "swarmlite.policy.shm-size", "swarmlite.autopilot.after", "swarmlite.autopilot"];

/// Generates label values, both plausible and arbitrary.
fn label_value() -> impl Strategy<Value = String> {
    prop_oneof![
        ".{0,16}",
        "[0-9*/,@ -]{0,16}",
        "[0-9]{0,20}[a-zA-Zµ.]{0,4}",
        "/dev/[a-z./:,]{0,16}",
        "device=[a-z0-9,]{0,8}",
        "[A-Z][a-z]{1,8}/[A-Z][a-z_]{1,8}",
    ]
}

fn run<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime").block_on(future)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 96, ..ProptestConfig::default() })]

    // Promise: noise-http
    #[test]
    fn mutated_spec_creates_one_service_or_none(spec in mutated_spec()) {
        run(async {
            let world = manager().await;
            let reply = world.post("/services/create", &spec).await;
            let created = world.get("/services").await.json().as_array().expect("a list").len();
            match reply.status.as_u16() {
                201 => assert_eq!(created, 1),
                400..=499 => assert!(created == 0 && !reply.message().is_empty()),
                other => panic!("{other}: {}", reply.message()),
            }
        });
    }

    // Promise: noise-http
    #[test]
    fn random_urls_never_cause_server_errors(filter in ".{0,40}", id in "[^/?#\u{0}-\u{20}\u{7f}]{1,20}", query in "[a-z0-9=&%-]{0,30}") {
        run(async {
            let world = manager().await;
            world.service("web", 1).await;
            for path in [
                format!("/services?filters={}", escape(&filter)),
                format!("/tasks?filters={}", escape(&filter)),
                format!("/nodes?filters={}", escape(&filter)),
                format!("/secrets?filters={}", escape(&filter)),
                format!("/configs?filters={}", escape(&filter)),
                format!("/secrets/{}?{query}", escape(&id)),
                format!("/services/{}", escape(&id)),
                format!("/nodes/{}?{query}", escape(&id)),
                format!("/tasks/{}/logs?stdout=1&{query}", escape(&id)),
                format!("/v{query}/services"),
            ] {
                let Ok(uri) = path.parse::<http::Uri>() else { continue };
                let reply = world.get(&uri.to_string()).await;
                let status = reply.status.as_u16();
                // A path with dot segments is redirected.
                assert!(matches!(status, 200 | 301 | 400..=499 | 501), "{path}: {status} {}", reply.message());
            }
        });
    }

    // Promise: api-labels
    #[test]
    fn random_label_values_are_parsed_or_rejected(
        service_label in proptest::sample::select(&SERVICE_LABELS[..]),
        swarm_label in proptest::sample::select(&SWARM_LABELS[..]),
        value in label_value(),
    ) {
        run(async {
            let world = manager().await;
            let mut spec = support::minimal("web", 1);
            spec["Mode"] = json!({"ReplicatedJob": {}});
            spec["Labels"] = json!({"swarmlite.cron.schedule": "@daily", service_label: value});
            let reply = world.post("/services/create", &spec).await;
            let status = reply.status.as_u16();
            assert!(matches!(status, 201 | 400 | 403), "{service_label}={value:?}: {status} {}", reply.message());
            let swarm = world.get("/swarm").await.json();
            let mut spec = swarm["Spec"].clone();
            spec["Labels"] = json!({swarm_label: value});
            let reply = world.post(&format!("/swarm/update?version={}", swarm["Version"]["Index"]), &spec).await;
            let status = reply.status.as_u16();
            let kept = world.get("/swarm").await.json()["Spec"]["Labels"].clone();
            match status {
                200 => assert_eq!(kept, spec["Labels"]),
                400 => assert_eq!(kept, json!({}), "{}", reply.message()),
                other => panic!("{swarm_label}={value:?}: {other} {}", reply.message()),
            }
        });
    }

    // Promise: noise-http
    #[test]
    fn random_constraints_and_templates_are_handled(text in "[a-z.=! {}\"|-]{0,24}", around in 0..3_usize) {
        run(async {
            let world = manager().await;
            let text = [text.clone(), format!("node.labels.{text}==a"), format!("{{{{{text}}}}}")][around].clone();
            let mut spec = support::minimal("web", 1);
            spec["TaskTemplate"]["Placement"] = json!({"Constraints": [text]});
            let reply = world.post("/services/create", &spec).await;
            // As in Docker, an invalid constraint is a 500 error.
            assert!(matches!(reply.status.as_u16(), 201 | 500), "{text:?}: {}", reply.message());
            let mut spec = support::minimal("db", 1);
            spec["TaskTemplate"]["ContainerSpec"]["Hostname"] = json!(text);
            let reply = world.post("/services/create", &spec).await;
            assert!(matches!(reply.status.as_u16(), 201 | 400), "{text:?}: {}", reply.message());
        });
    }

    // Promise: limit-body, noise-http
    #[test]
    fn random_bodies_are_rejected(body in ".{0,60}") {
        run(async {
            let world = manager().await;
            let before = world.get("/swarm").await.json()["Spec"].clone();
            for path in ["/services/create", "/swarm/update?version=1", "/swarm/join", "/nodes/host1/update?version=1", "/secrets/create", "/configs/create", "/secrets/db/update?version=1"] {
                let request = http::Request::post(path).header("content-type", "application/json");
                let request = request.body(http_body_util::Full::from(body.clone())).expect("a request");
                let reply = world.send(request).await;
                // An empty body is a valid partial spec that changes nothing.
                if reply.status == 200 && path.starts_with("/swarm/update") {
                    continue;
                }
                assert!((400..500).contains(&reply.status.as_u16()) || reply.status == 500 && reply.message().contains("out of sequence"), "{path}: {}", reply.message());
            }
            assert_eq!(world.get("/services").await.json(), json!([]));
            assert_eq!(world.get("/swarm").await.json()["Spec"], before);
        });
    }
}
