//! Writes the Compose file of a stack.

use crate::features::Feature::{self, *};
use crate::generate::{SERVICES, STACKS};
use crate::scenario::{Service, Stack, original_name};
use crate::swarm::Swarm;
use serde_json::{Value, json};
use swarmlite_tests::image;

/// The external network of the stacks with [`SharedNetwork`].
pub(crate) const SHARED_NETWORK: &str = "shared";
/// The volume that services with [`ForeignVolume`] mount.
pub(crate) const FOREIGN_VOLUME: &str = "shop_db";
/// The start of every secret's value, its encoding in base64, and the password of the backup repository.
pub(crate) const SECRET_MARKERS: [&str; 3] = ["secret-value", "c2VjcmV0LXZhbHVl", REPOSITORY_PASSWORD];
pub(crate) const REPOSITORY_PASSWORD: &str = "correct horse";
/// Where a service keeps its rows.
pub(crate) const DATA_PATH: &str = "/data";
/// The label in which an image from [`Build`] has its release.
pub(crate) const BUILT_LABEL: &str = "test.release";
/// The file of [`SentFile`] and [`SentDirectory`], relative to the directory.
const SENT_FILE: &str = "conf.d/app.conf";

/// Returns the names and contents of the files that the deployment of a stack reads. The Compose file is last, so that
/// a concurrent deployment finds all files that it names.
pub(crate) fn files(stack: &Stack, swarm: &Swarm) -> Vec<(String, String)> {
    let (name, revision) = (&stack.name, stack.secret_revision);
    let mut top = json!({ "version": "3.9" });
    if stack.has(SharedNetwork) {
        top["networks"]["default"] = json!({ "external": true, "name": SHARED_NETWORK });
    } else if stack.has(EncryptedNetwork) {
        top["networks"]["default"] = json!({ "driver_opts": { "encrypted": "" } });
    }
    let mut dockerfiles = Vec::new();
    let mut text = String::from("services:\n");
    for (index, service) in stack.services.iter().enumerate() {
        let mut definition = basics(service, swarm);
        for &feature in &service.features {
            let (own, shared) = keys(feature, stack, index, swarm);
            merge(&mut definition, own);
            merge(&mut top, shared);
        }
        if service.has(Build)
            && let Some(Value::String(base)) = definition.as_object_mut().and_then(|keys| keys.remove("image"))
        {
            let dockerfile = format!("FROM {base}\nCOPY Dockerfile /\nLABEL {BUILT_LABEL}={}\n", service.release);
            dockerfiles.push((format!("{}-image/Dockerfile", sent_directory(stack, service)), dockerfile));
        }
        text.push_str(&format!("  {}: {definition}\n", service.name));
    }
    text.extend(top.as_object().into_iter().flatten().map(|(key, value)| format!("{key}: {value}\n")));
    let secret = top.get("secrets").map(|_| (format!("{name}.key"), secret_value(revision)));
    let config = top.get("configs").map(|_| (format!("{name}.page"), format!("page-{revision}\n")));
    let senders = stack.services.iter().filter(|service| service.has(SentFile) || service.has(SentDirectory));
    let sent = senders.map(|service| {
        (format!("{}/{SENT_FILE}", sent_directory(stack, service)), format!("sent-{}-{revision}\n", service.release))
    });
    sent.chain(dockerfiles).chain(secret).chain(config).chain([(format!("{name}.yml"), text)]).collect()
}

/// Each release has its own directory, so a task's file must match its release even if deployments overlap. A new
/// revision changes the file in place.
fn sent_directory(stack: &Stack, service: &Service) -> String {
    format!("./{}-{}-{}", stack.name, service.name, service.release)
}

pub(crate) fn secret_value(revision: u32) -> String {
    format!("{}-{revision}\n", SECRET_MARKERS[0])
}

/// Returns the directory that a service with [`BindMount`] uses on each host.
pub(crate) fn bind_source(swarm: &Swarm, stack: &str, service: &str) -> String {
    format!("{}/{}-{service}", swarm.host_data().display(), original_name(stack))
}

/// Returns the keys that every service has. The short periods keep the steps short.
fn basics(service: &Service, swarm: &Swarm) -> Value {
    let behaviors = [
        ("slow", service.has(SlowStart)),
        ("stubborn", service.has(IgnoresSignals)),
        ("odd", service.has(OddOutput)),
        ("broken", service.is_broken),
        ("job", service.is_job()),
    ];
    let behavior: Vec<&str> = behaviors.iter().filter(|(_, applies)| *applies).map(|(word, _)| *word).collect();
    let image = match (swarm.is_embedded, service) {
        (false, _) if service.has(AnonymousVolume) => image::APP_WITH_VOLUME,
        (false, _) => image::APP,
        (true, _) if service.is_broken => "localhost/exit:3",
        (true, _) if service.is_job() => "localhost/exit:0",
        (true, _) if service.has(IgnoresSignals) => "localhost/stubborn:1",
        (true, _) => "localhost/app:1",
    };
    let mut definition = json!({
        "image": image,
        "environment": {
            "SERVICE": "{{.Service.Name}}", "RELEASE": service.release.to_string(), "BEHAVIOR": behavior.join(" "),
        },
        "stop_grace_period": "2s",
        "deploy": { "restart_policy": { "delay": "500ms" } },
    });
    if service.is_broken {
        // Without a limit, the swarm would never become quiet.
        definition["deploy"]["restart_policy"]["max_attempts"] = 1.into();
    }
    if !service.is_job() {
        // A simulated container exits after a second.
        let monitor = if swarm.is_embedded && service.is_broken { "2s" } else { "1s" };
        definition["deploy"]["update_config"] = json!({ "monitor": monitor });
        definition["deploy"]["rollback_config"] = json!({ "monitor": monitor });
    }
    definition
}

/// Returns the keys that a feature adds to a service, and those that it adds to the top level of the file.
fn keys(feature: Feature, stack: &Stack, index: usize, swarm: &Swarm) -> (Value, Value) {
    let (service, original) = (&stack.services[index], original_name(&stack.name));
    let (name, host) = (service.name.as_str(), format!("{}.{original}.test", service.name));
    let position = |names: &[&str], name: &str| names.iter().position(|other| *other == name).unwrap_or_default();
    let port = 8000 + 10 * position(&STACKS, original) + position(&SERVICES, name);
    let deploy = |keys: Value| json!({ "deploy": keys });
    let label = |key: &str, value: &str| deploy(json!({ "labels": { key: value } }));
    let mount = |source: &str| json!({ "volumes": [format!("{source}:{DATA_PATH}")] });
    let sent =
        |mount: String| json!({ "volumes": [mount], "environment": { "SENT": format!("/etc/app/{SENT_FILE}") } });
    let own = match feature {
        Replicas => deploy(json!({ "replicas": 2 })),
        Global => deploy(json!({ "mode": "global" })),
        Job => deploy(json!({ "mode": "replicated-job" })),
        CronJob => deploy(json!({ "mode": "replicated-job", "labels": { "swarmlite.cron.schedule": "* * * * *" } })),
        Autoscale => label("swarmlite.autoscale", "min=2,max=3,cpu=80,down-after=10s"),
        Sleep => label("swarmlite.autoscale", "min=0,max=1,idle=10s"),
        SentFile => sent(format!("{}/{SENT_FILE}:/etc/app/{SENT_FILE}", sent_directory(stack, service))),
        SentDirectory => sent(format!("{}:/etc/app:ro", sent_directory(stack, service))),
        Build => json!({ "build": sent_directory(stack, service) + "-image", "environment": { "BUILT": "1" } }),
        // The directory does not exist, so it stands for the same volume as its name.
        NamedVolume if service.has(DataDirectory) => mount(&format!("./{name}")),
        NamedVolume | SlotVolume => mount(name),
        BindMount => mount(&bind_source(swarm, original, name)),
        ForeignVolume => json!({ "volumes": ["foreign:/foreign:ro"] }),
        Tmpfs => json!({ "volumes": [{ "type": "tmpfs", "target": "/cache" }] }),
        BackupSchedule => deploy(json!({ "labels": {
            "swarmlite.backup.schedule": format!("{} 3 29 2 *", port % 60), "swarmlite.backup.keep": "last=1",
        } })),
        BackupLive => label("swarmlite.backup.method", "live"),
        BackupCommand => deploy(json!({ "labels": {
            "swarmlite.backup.command": "dump", "swarmlite.backup.verify-command": "load",
        } })),
        Secret => json!({ "secrets": ["key"] }),
        SecretVariable => json!({ "environment": { "KEY": "secret://key" } }),
        Config => json!({ "configs": ["page"] }),
        SignalOnUpdate => label("swarmlite.update", "signal"),
        Route => label("swarmlite.route", &host),
        TraefikLabels => deploy(json!({ "labels": {
            format!("traefik.http.routers.{original}-{name}.rule"): format!("Host(`{host}`)"),
            format!("traefik.http.services.{original}-{name}.loadbalancer.server.port"): "80",
        } })),
        Port => json!({ "ports": [format!("{port}:80")] }),
        HostPort => json!({ "ports": [{ "published": port, "target": 80, "mode": "host" }] }),
        DnsRoundRobin => deploy(json!({ "endpoint_mode": "dnsrr" })),
        // Only one such task fits on a node.
        Reservation => {
            deploy(json!({ "resources": { "reservations": { "memory": (swarm.memory * 3 / 5).to_string() } } }))
        }
        Constraint => {
            deploy(json!({ "placement": { "constraints": [format!("node.hostname=={}", swarm.name(service.node))] } }))
        }
        OnePerNode => deploy(json!({ "placement": { "max_replicas_per_node": 1 } })),
        DependsOn => match stack.services[..index].last() {
            Some(other) if other.has(Job) => {
                json!({ "depends_on": { &other.name: { "condition": "service_completed_successfully" } } })
            }
            Some(other) if !other.is_job() => json!({ "depends_on": [other.name] }),
            _ => Value::Null,
        },
        StartFirst => deploy(json!({ "update_config": { "order": "start-first" } })),
        Canary => deploy(json!({ "labels": {
            "swarmlite.update.canary": "1", "swarmlite.update.canary-auto-promote": "after=1s,requests=0",
        } })),
        AutomaticRollback => deploy(json!({ "update_config": { "failure_action": "rollback" } })),
        Terminal => json!({ "tty": true }),
        Init => json!({ "init": true }),
        HealthCheck => json!({ "healthcheck": {
            "test": ["CMD", "/app", "health"], "interval": "2s", "timeout": "9s", "retries": 3, "start_period": "5s",
        } }),
        _ => Value::Null,
    };
    let volume = |definition: Value| json!({ "volumes": { name: definition } });
    let shared = match feature {
        NamedVolume if !service.has(DataDirectory) => volume(json!({})),
        SlotVolume => volume(json!({ "name": format!("{original}_{name}-{{{{.Task.Slot}}}}") })),
        VolumeName => volume(json!({ "name": format!("{original}-{name}-rows") })),
        ForeignVolume => json!({ "volumes": { "foreign": { "external": true, "name": FOREIGN_VOLUME } } }),
        Secret | SecretVariable => json!({ "secrets": { "key": { "file": format!("./{}.key", stack.name) } } }),
        Config => json!({ "configs": { "page": { "file": format!("./{}.page", stack.name) } } }),
        _ => Value::Null,
    };
    (own, shared)
}

/// Adds the keys and list items of `addition` to `target`.
fn merge(target: &mut Value, addition: Value) {
    match (target, addition) {
        (_, Value::Null) => {}
        (Value::Array(items), Value::Array(more)) => items.extend(more),
        (Value::Object(keys), Value::Object(more)) => {
            more.into_iter().for_each(|(key, value)| merge(keys.entry(key).or_insert(Value::Null), value));
        }
        (target, addition) => *target = addition,
    }
}
