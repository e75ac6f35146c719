//! The service keys that a swarm cannot apply.

use super::reader::{Field, Section};
use crate::Value;

/// The remedy for the `models` keys.
pub(super) const NO_MODELS: &str = "a swarm has no model runner; run the model as a service";

const ENGINE_CGROUPS: &str = "each engine's cgroup settings apply; remove the key, and set them in `daemon.json`";

/// The keys without which a container behaves the same, each with the reason or an alternative.
const HARMLESS: &[(&str, &str)] = &[
    ("annotations", "use `labels`"),
    ("attach", "use `swarmlite service logs` to see a service's output"),
    ("cpu_count", "use `cpus`"),
    ("cpu_percent", "use `cpus`"),
    ("cpu_period", "use `cpus`"),
    ("cpu_quota", "use `cpus`; `swarmlite deploy` applies this key"),
    ("cpu_shares", "use `cpus`, or reserve CPUs under `deploy.resources`"),
    ("develop", "it applies only to `docker compose` on a single host"),
    ("expose", "services on the same network can reach each other on all ports"),
    ("oom_kill_disable", "use `oom_score_adj`"),
];

/// The other keys, each with the values that a default engine applies anyway, and with a remedy.
const SIGNIFICANT: &[(&str, &[&str], &str)] = &[
    ("blkio_config", &[], "a swarm limits only CPU, memory and processes, under `deploy.resources`; remove the key"),
    ("cgroup", &["private"], ENGINE_CGROUPS),
    ("cgroup_parent", &[], ENGINE_CGROUPS),
    ("cgroupns_mode", &["private"], ENGINE_CGROUPS),
    ("cpu_rt_period", &["0"], "use `cpus`"),
    ("cpu_rt_runtime", &["0"], "use `cpus`"),
    ("cpuset", &[], "use `cpus`, because a service cannot be pinned to specific CPU cores"),
    ("device_cgroup_rules", &[], "list the devices under `devices`"),
    ("domainname", &[], "include the domain in `hostname`"),
    ("ipc", &["private", "shareable"], "services cannot share an IPC namespace; use `shm_size` for more shared memory"),
    ("label_file", &[], "use `labels`"),
    ("mac_address", &[], "the swarm assigns each task's addresses; remove the key, or use `network_mode: host`"),
    ("models", &[], NO_MODELS),
    ("pid", &[], "a service has its own PID namespace; remove the key, and mount `/proc` to read the host's processes"),
    ("post_start", &[], "run the command as a `pre_start` step, or from the image's entrypoint"),
    ("pre_stop", &[], "handle the stop signal in the application"),
    ("runtime", &["runc"], "use `gpus` for a GPU, or set `default-runtime` in Docker's `daemon.json` on each node"),
    ("storage_opt", &[], "set `storage-opts` in Docker's `daemon.json` on each node"),
    ("use_api_socket", &["false"], "mount `/var/run/docker.sock` under `volumes`"),
    ("userns_mode", &["host"], "set `userns-remap` in Docker's `daemon.json` on each node"),
    ("uts", &[], "a service has its own UTS namespace; for the node's name, set `hostname: '{{.Node.Hostname}}'`"),
];

/// Consumes those of the keys that the conversion has not read.
pub(super) fn service_keys(service: &mut Section<'_>) {
    service.ignore(HARMLESS);
    for (key, defaults, remedy) in SIGNIFICANT {
        report(service.take(key), defaults, remedy);
    }
    for link in service.take("external_links").iter().flat_map(Field::one_or_many) {
        if link.scalar().is_some_and(|text| text.split_once(':').is_some_and(|(name, alias)| name != alias)) {
            link.unsupported("give the other service that alias on a network that both services join");
        } else {
            link.note("is ignored: services on the same network resolve each other by name");
        }
    }
}

/// Consumes the keys of a service's attachment to a network.
pub(super) fn attachment_keys(options: &mut Section<'_>) {
    for key in ["ipv4_address", "ipv6_address", "link_local_ips", "mac_address"] {
        let remedy = "the swarm assigns each task's addresses; remove the key, and reach the service by its name";
        report(options.take(key), &[], remedy);
    }
    report(options.take("interface_name"), &[], "the engine names a task's interfaces; remove the key");
    options.ignore(&[
        ("priority", "networks are attached in order of their names"),
        ("gw_priority", "the swarm chooses a task's default gateway"),
    ]);
}

fn report(field: Option<Field<'_>>, defaults: &[&str], remedy: &str) {
    let Some(field) = field else { return };
    // An unset variable produces an empty value.
    let is_default = match &field.node.value {
        Value::List(items) => items.is_empty(),
        Value::Map(entries) => entries.is_empty(),
        _ => field.scalar().is_some_and(|text| text.is_empty() || defaults.contains(&text.as_str())),
    };
    if is_default {
        field.note("is ignored: each engine's default applies");
    } else {
        field.unsupported(remedy);
    }
}
