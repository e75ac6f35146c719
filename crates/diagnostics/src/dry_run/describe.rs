//! Describes changes to objects for a dry run. The descriptions never contain sensitive values: environment variables,
//! the data of secrets and configs, keys, or tokens.

use model::{Cluster, ContainerSpec, Dependency, Mode, Node, PluginSpec, Runtime, Service, ServiceSpec, TaskSpec};
use std::collections::{BTreeMap, BTreeSet};
use store::{Change, Object, ObjectId, Snapshot, Transaction};

/// Describes the changes of the transactions, one line per changed object. `moves` reports whether a rebalance would
/// move any task of a service; a rebalance that moves nothing is not a change.
pub fn objects(
    before: &Snapshot,
    after: &Snapshot,
    transactions: &[Transaction],
    moves: impl Fn(&Service) -> bool,
) -> Vec<String> {
    changed_ids(transactions).iter().filter_map(|id| object(before.get(id), after.get(id), &moves)).collect()
}

pub(super) fn changed_ids(transactions: &[Transaction]) -> BTreeSet<ObjectId> {
    let changes = transactions.iter().flat_map(|t| &t.changes);
    changes
        .map(|c| match c {
            Change::Put(object) => object.id(),
            Change::Remove(id) => id.clone(),
        })
        .collect()
}

pub(super) fn object(
    before: Option<Object>,
    after: Option<Object>,
    moves: &impl Fn(&Service) -> bool,
) -> Option<String> {
    let subject = subject(after.as_ref().or(before.as_ref())?)?;
    let changes = match (&before, &after) {
        (None, Some(Object::Service(s))) => format!("new: {}", service_summary(&s.spec)),
        (None, _) => "new".into(),
        (_, None) => "removed".into(),
        (Some(Object::Service(b)), Some(Object::Service(a))) => service(b, a, moves(a)).join(", "),
        (Some(Object::Node(b)), Some(Object::Node(a))) => node(b, a).join(", "),
        (Some(Object::Cluster(b)), Some(Object::Cluster(a))) => cluster(b, a).join(", "),
        (Some(b), Some(a)) => match (b.dependency(), a.dependency()) {
            (Some(b), Some(a)) => dependency(&b, &a).join(", "),
            _ => String::new(),
        },
    };
    (!changes.is_empty()).then(|| format!("{subject}: {changes}"))
}

/// Returns the display name of an object, or `None` if the dry run shows it elsewhere. Tasks appear in the list of
/// steps, and a payload (the data of a secret or config) appears as a change to that secret or config.
fn subject(object: &Object) -> Option<String> {
    match object {
        Object::Cluster(_) => Some("swarm".into()),
        Object::Node(n) => Some(format!("node {}", node_name(n))),
        Object::Task(_) | Object::Payload(_) | Object::NetworkAttachment(_) => None,
        named => Some(format!("{} {}", named.kind(), named.name()?)),
    }
}

/// Returns a node's host name, or its ID if it has not reported one.
pub(super) fn node_name(node: &Node) -> String {
    let hostname = node.description.as_ref().map(|d| d.hostname.as_str()).filter(|h| !h.is_empty());
    hostname.unwrap_or(node.id.as_str()).to_owned()
}

// --- services ---

/// Describes a new service in a few words.
pub fn service_summary(spec: &ServiceSpec) -> String {
    format!("{}, {}", mode(&spec.mode), runtime(&spec.task))
}

fn runtime(task: &TaskSpec) -> String {
    match &task.runtime {
        Runtime::Container(container) => format!("image {}", container.image),
        Runtime::Plugin(plugin) => format!("plugin {} from {}", plugin.local_name(), plugin.remote),
    }
}

fn mode(mode: &Mode) -> String {
    match mode {
        Mode::Replicated { replicas } => format!("replicated, replicas {replicas}"),
        Mode::ReplicatedJob { total_completions, .. } => format!("replicated-job, completions {total_completions}"),
        Mode::Global | Mode::GlobalJob => mode.as_str().into(),
    }
}

/// Lists the differences from the service spec `b` to `a`, in a few words each.
pub fn service_changes(b: &ServiceSpec, a: &ServiceSpec) -> Vec<String> {
    let mut out = Vec::new();
    if b.name != a.name {
        out.push(format!("name {} -> {}", b.name, a.name));
    }
    match (&b.mode, &a.mode) {
        (Mode::Replicated { replicas: b }, Mode::Replicated { replicas: a }) if a != b => {
            out.push(format!("replicas {b} -> {a}"));
        }
        (b, a) if a != b => out.push(format!("mode {} -> {}", mode(b), mode(a))),
        _ => {}
    }
    labels(&b.labels, &a.labels, &mut out);
    out.extend(task(&b.task, &a.task));
    let others = [
        ("registry credentials", b.task.registry_auth() != a.task.registry_auth()),
        ("update configuration", b.update != a.update),
        ("rollback configuration", b.rollback != a.rollback),
        ("published ports", b.endpoint != a.endpoint),
        ("schedule", b.cron != a.cron),
        ("restart backoff", b.backoff != a.backoff),
        ("label swarmlite.mesh.prefer-local", b.prefer_local != a.prefer_local),
        ("request limits", b.route_limits != a.route_limits),
        ("shutdown delay", b.shutdown_delay != a.shutdown_delay),
        ("dependencies", b.after != a.after),
        ("routes", b.routes != a.routes),
    ];
    out.extend(differing(&others));
    out
}

pub(super) fn service(before: &Service, after: &Service, moves: bool) -> Vec<String> {
    let mut out = service_changes(&before.spec, &after.spec);
    let (b, a) = (&before.progress, &after.progress);
    if let Some(run) = a.job.filter(|run| b.job.is_some_and(|b| b.iteration != run.iteration)) {
        let number = run.iteration + 1;
        out.push(if a.is_run_skipped { "restored without a run".into() } else { format!("run #{number} of the job") });
    }
    if b.stop != a.stop {
        out.push(if after.is_stopped() { "stopped" } else { "started" }.into());
    }
    if b.canary.is_some() && a.canary.is_none() {
        out.push("canaries promoted".into());
    }
    if moves && a.rebalance.is_some() && a.rebalance != b.rebalance {
        out.push("rebalance requested".into());
    }
    out
}

/// Lists the differences between two task specs, in a few words each.
pub(super) fn task(b: &TaskSpec, a: &TaskSpec) -> Vec<String> {
    let mut out = match (&b.runtime, &a.runtime) {
        (Runtime::Container(old), Runtime::Container(new)) => container(old, new),
        (Runtime::Plugin(old), Runtime::Plugin(new)) => plugin(old, new),
        _ => vec![format!("{} -> {}", runtime(b), runtime(a))],
    };
    let parts = [
        ("resources", b.resources != a.resources),
        ("restart policy", b.restart != a.restart),
        ("placement", b.placement != a.placement),
        ("networks", b.networks != a.networks),
        ("log driver", b.log_driver != a.log_driver),
        ("forced", b.force_update != a.force_update),
    ];
    out.extend(differing(&parts));
    if out.is_empty() && b.registry_auth() == a.registry_auth() && b != a {
        let is_data = !b.payloads().eq(a.payloads());
        out.push(if is_data { "new secret or config data" } else { "container settings" }.into());
    }
    out
}

fn container(old: &ContainerSpec, new: &ContainerSpec) -> Vec<String> {
    // Compare secrets and configs without their data versions, because the control loops set those versions.
    let secrets = |of: &ContainerSpec| -> Vec<_> {
        of.secrets.iter().map(|secret| (secret.secret_id.clone(), secret.target.clone())).collect()
    };
    let configs = |of: &ContainerSpec| -> Vec<_> {
        of.configs.iter().map(|config| (config.config_id.clone(), config.target.clone())).collect()
    };
    let variables = |of: &ContainerSpec| -> std::collections::BTreeSet<_> {
        of.secret_variables().map(|(name, secret)| (name.to_owned(), secret.secret_id.clone())).collect::<BTreeSet<_>>()
    };
    let parts = [
        ("command", (&old.command, &old.args, &old.dir, &old.user) != (&new.command, &new.args, &new.dir, &new.user)),
        ("environment", old.env != new.env || variables(old) != variables(new)),
        ("container labels", old.labels != new.labels),
        ("mounts", old.mounts != new.mounts),
        ("health check", old.healthcheck != new.healthcheck),
        ("secrets", secrets(old) != secrets(new)),
        ("configs", configs(old) != configs(new)),
        ("privileges", (&old.privileges, &old.host_access) != (&new.privileges, &new.host_access)),
    ];
    let image = (old.image != new.image).then(|| format!("image {} -> {}", old.image, new.image));
    image.into_iter().chain(differing(&parts)).collect()
}

fn plugin(old: &PluginSpec, new: &PluginSpec) -> Vec<String> {
    let renamed = [("name", &old.name, &new.name), ("plugin", &old.remote, &new.remote)];
    let renamed = renamed.into_iter().filter(|(_, b, a)| b != a).map(|(field, b, a)| format!("{field} {b} -> {a}"));
    let parts = [
        ("privileges", old.privileges != new.privileges),
        ("environment", old.env != new.env),
        (if new.disabled { "disabled" } else { "enabled" }, old.disabled != new.disabled),
    ];
    renamed.chain(differing(&parts)).collect()
}

fn differing(parts: &[(&'static str, bool)]) -> impl Iterator<Item = String> {
    parts.iter().filter(|(_, differs)| *differs).map(|(field, _)| (*field).to_owned())
}

fn value<T: PartialEq + std::fmt::Debug>(field: &str, b: &T, a: &T) -> Option<String> {
    (b != a).then(|| format!("{field} {b:?} -> {a:?}"))
}

// --- nodes ---

fn node(b: &Node, a: &Node) -> Vec<String> {
    let change = |field: &str, b: &str, a: &str| (b != a).then(|| format!("{field} {b} -> {a}"));
    let parts = [
        change("availability", b.spec.availability.as_str(), a.spec.availability.as_str()),
        change("role", b.spec.role.as_str(), a.spec.role.as_str()),
        value("name", &b.spec.name, &a.spec.name),
        change("state", b.status.state.as_str(), a.status.state.as_str()),
    ];
    let mut out: Vec<String> = parts.into_iter().flatten().collect();
    labels(&b.spec.labels, &a.spec.labels, &mut out);
    out
}

// --- cluster, secrets and configs ---

fn cluster(b: &Cluster, a: &Cluster) -> Vec<String> {
    let (old, new) = (&b.spec, &a.spec);
    let values = [
        value("task history limit", &old.task_history_retention_limit, &new.task_history_retention_limit),
        value("heartbeat period", &old.heartbeat_period, &new.heartbeat_period),
        value("certificate validity", &old.node_cert_expiry, &new.node_cert_expiry),
        value("autolock", &old.autolock, &new.autolock),
    ];
    let mut out: Vec<String> = values.into_iter().flatten().collect();
    labels(&old.labels, &new.labels, &mut out);
    let others = [
        ("snapshot interval", old.snapshot_interval != new.snapshot_interval),
        ("Raft settings", old.raft != new.raft),
        ("default log driver", old.task_log_driver != new.task_log_driver),
        ("policy", old.policy != new.policy),
        ("worker join token", b.join_tokens.worker != a.join_tokens.worker),
        ("manager join token", b.join_tokens.manager != a.join_tokens.manager),
        ("unlock key", b.security.unlock_key != a.security.unlock_key),
        ("root certificate", b.security.root_rotation != a.security.root_rotation),
    ];
    out.extend(differing(&others));
    out
}

fn dependency(b: &Dependency, a: &Dependency) -> Vec<String> {
    let mut out = Vec::new();
    if b.data_version != a.data_version {
        out.push(format!("data {} -> {}", b.data_version, a.data_version));
    }
    labels(&b.spec.labels, &a.spec.labels, &mut out);
    out
}

fn labels(b: &BTreeMap<String, String>, a: &BTreeMap<String, String>, out: &mut Vec<String>) {
    for (key, value) in a {
        match b.get(key) {
            None => out.push(format!("label {key}={value} added")),
            Some(old) if old != value => out.push(format!("label {key} {old} -> {value}")),
            Some(_) => {}
        }
    }
    out.extend(b.keys().filter(|k| !a.contains_key(*k)).map(|k| format!("label {k} removed")));
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::{DataSelection, FileMode, FileTarget, SecretReference, testing};

    #[test]
    fn data_version_change_is_described_as_data() {
        let with = |version| {
            let mut spec = TaskSpec::default();
            spec.container_mut().unwrap().secrets.push(SecretReference {
                secret_id: testing::id(1),
                secret_name: "key".parse().unwrap(),
                target: FileTarget {
                    path: "key".parse().unwrap(),
                    uid: 0,
                    gid: 0,
                    mode: FileMode::DEFAULT,
                    is_directory: false,
                },
                given: DataSelection { version: Some(version), signal: None, templating: None },
                variables: Default::default(),
            });
            spec
        };
        assert_eq!(task(&with(1), &with(2)), ["new secret or config data"]);
    }
}
