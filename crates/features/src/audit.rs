//! Describes a user's transaction for the audit log. A description names fields and labels, but no values that could be
//! secret.
//!
//! `api::access::audit` creates and stores the entries.

use crate::access::stack_of;
use model::{
    Cluster, ContainerSpec, CopyPhase, DataSelection, EndpointSpec, Grant, Node, Service, ServiceSpec, StackCopy,
    TaskSpec, are_same_ports,
};
use std::collections::{BTreeMap, BTreeSet};
use store::{Change, Object, Snapshot, Transaction};

/// The action of the entry that a join leaves.
pub const JOIN: &str = "node join";
/// The maximum number of subjects of one transaction.
const SUBJECTS_MAX: usize = 100;
/// The detail of an update that leaves its object as it was.
const NO_CHANGE: &str = "no change";

/// An object that a request concerns.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Subject {
    /// The name of the object.
    pub object: String,
    /// The stack of the object, or empty.
    pub stack: String,
    /// The changes.
    pub detail: String,
}

/// Returns the objects that a user changes with a transaction. Side effects on other objects are left out. If there are
/// too many objects, the last subject counts the remaining ones.
pub fn subjects(state: &Snapshot, transaction: &Transaction) -> Vec<Subject> {
    let described = transaction.changes.iter().filter_map(|change| match change {
        Change::Put(new) => match state.get(&new.id()) {
            Some(old) if is_side_effect(&old, new, transaction) => None,
            old => describe(old.as_ref(), new),
        },
        Change::Remove(id) => removed(&state.get(id)?),
    });
    let mut all: Vec<Subject> = described.collect();
    if all.len() > SUBJECTS_MAX {
        let rest = all.split_off(SUBJECTS_MAX - 1);
        let is_one_stack = rest.iter().all(|subject| subject.stack == rest[0].stack);
        let stack = if is_one_stack { rest[0].stack.clone() } else { String::new() };
        all.push(Subject { object: String::new(), stack, detail: format!("{} more objects", rest.len()) });
    }
    all
}

/// Returns true if the transaction writes the object only for the sake of another one.
fn is_side_effect(old: &Object, new: &Object, transaction: &Transaction) -> bool {
    match (old, new) {
        // The removal of a volume gives its nodes a new version, which invalidates concurrent task assignments.
        (Object::Node(old), Object::Node(new)) => old.spec == new.spec && transaction.changes.len() > 1,
        // The removal of a network first releases the VIPs that services still have on it.
        (Object::Service(old), Object::Service(new)) => old.spec == new.spec && old.endpoint != new.endpoint,
        _ => false,
    }
}

fn removed(object: &Object) -> Option<Subject> {
    let detail = match object {
        // The entry of the node's join has only its ID.
        Object::Node(node) => format!("ID {}", node.id),
        Object::Image(image) if image.tags.len() > 1 => {
            format!("tags {}", Vec::from_iter(image.tags.clone()).join(", "))
        }
        _ => String::new(),
    };
    Some(Subject { object: name_of(object)?, stack: stack_of(object).to_owned(), detail })
}

fn name_of(object: &Object) -> Option<String> {
    match object {
        Object::Node(node) => Some(node.description.as_ref().map_or(node.id.as_str(), |d| &d.hostname).to_owned()),
        Object::Image(image) => image.tags.first().cloned(),
        Object::VolumeOperation(operation) => operation.volumes.keys().next().map(ToString::to_string),
        other => other.name().map(str::to_owned),
    }
}

fn describe(old: Option<&Object>, new: &Object) -> Option<Subject> {
    let mut object = name_of(new);
    let details = match (old, new) {
        (Some(Object::Cluster(old)), Object::Cluster(new)) => return cluster_change(old, new),
        (Some(Object::Service(old)), Object::Service(new)) => service_changes(old, new),
        (None, Object::Service(new)) if new.progress.one_off.is_some() => vec![program(&new.spec), image(&new.spec)],
        (None, Object::Service(new)) => vec![image(&new.spec)],
        (Some(Object::Node(old)), Object::Node(new)) => node_changes(old, new),
        (old, Object::Image(new)) => {
            // A push is described by the image that gains the tag. The caller describes the removal of a tag.
            let is_new = |tag: &&String| !matches!(old, Some(Object::Image(old)) if old.tags.contains(*tag));
            object = new.tags.iter().find(is_new).cloned();
            vec![new.id.to_string()]
        }
        _ => match old.and_then(Object::dependency).zip(new.dependency()) {
            // A deployment also sends the secrets and configs that have not changed.
            Some((old, new)) if old.data_version == new.data_version && old.spec == new.spec => {
                vec![NO_CHANGE.to_owned()]
            }
            Some((old, new)) => {
                let data = (old.data_version != new.data_version).then(|| "data".to_owned());
                data.into_iter().chain(changed_labels(&old.spec.labels, &new.spec.labels)).collect()
            }
            None => Vec::new(),
        },
    };
    Some(Subject { object: object?, stack: stack_of(new).to_owned(), detail: details.join(", ") })
}

/// Names the program of a one-off command. Its arguments are left out, because they can contain passwords.
fn program(spec: &ServiceSpec) -> String {
    let first = spec.task.container().and_then(|container| container.command.first().or(container.args.first()));
    first.and_then(|word| word.split([' ', '=']).next()).unwrap_or("default command").to_owned()
}

fn image(spec: &ServiceSpec) -> String {
    format!("image {}", spec.task.image_reference())
}

/// Returns the names of the parts that changed.
fn changed<const N: usize>(parts: [(&str, bool); N]) -> impl Iterator<Item = String> {
    parts.into_iter().filter(|(_, is_changed)| *is_changed).map(|(name, _)| name.to_owned())
}

/// Returns the keys that were added, changed or removed.
fn changed_keys<'a, T: PartialEq>(old: &'a BTreeMap<String, T>, new: &'a BTreeMap<String, T>) -> BTreeSet<&'a String> {
    old.keys().chain(new.keys()).filter(|key| old.get(*key) != new.get(*key)).collect()
}

fn changed_labels<'a>(
    old: &'a BTreeMap<String, String>,
    new: &'a BTreeMap<String, String>,
) -> impl Iterator<Item = String> {
    let describe = |key: &String| format!("label {key}{}", if new.contains_key(key) { "" } else { " removed" });
    changed_keys(old, new).into_iter().map(describe)
}

fn service_changes(old: &Service, new: &Service) -> Vec<String> {
    let (a, b) = (&old.spec, &new.spec);
    // The other fields repeat labels, and a service cannot be renamed.
    let ServiceSpec { labels, task, mode, update, rollback, endpoint, .. } = b;
    let (old_task, new_task) = (as_requested(&a.task), as_requested(task));
    let mut all = Vec::new();
    all.extend((old_task.image_reference() != new_task.image_reference()).then(|| image(b)));
    let count = || b.replicas().map_or_else(|| "mode".to_owned(), |count| format!("replicas {count}"));
    all.extend((a.mode != *mode).then(count));
    all.extend(task_changes(&old_task, &new_task));
    let (ends, none) = ([&a.endpoint, endpoint], EndpointSpec::default());
    let [before, after] = ends.map(|endpoint| endpoint.as_ref().unwrap_or(&none));
    all.extend(changed([
        ("ports", !are_same_ports(&before.ports, &after.ports)),
        ("endpoint mode", before.mode != after.mode),
        ("update settings", a.update != *update),
        ("rollback settings", a.rollback != *rollback),
    ]));
    all.extend(changed_labels(&a.labels, labels));
    all.extend(changed([
        ("new run", old.progress.job != new.progress.job),
        ("canaries ended", old.progress.canary.is_some() && new.progress.canary.is_none()),
    ]));
    if all.is_empty() && old.progress == new.progress {
        all.push(NO_CHANGE.to_owned());
    }
    all
}

/// Returns the spec without the differences that no user asked for. A client may spell out a default or reorder a list,
/// and a request lacks the versions of secrets and configs, which the control loops select.
fn as_requested(task: &TaskSpec) -> TaskSpec {
    let mut task = task.normalized();
    if let Some(container) = task.container_mut() {
        container.data_selections_mut().for_each(|(_, selection)| *selection = DataSelection::default());
    }
    task
}

fn task_changes(old: &TaskSpec, new: &TaskSpec) -> Vec<String> {
    let TaskSpec { runtime, resources, restart, placement, log_driver, networks, force_update } = new;
    let mut all: Vec<String> = match old.container().zip(new.container()) {
        Some((old, new)) => container_changes(old, new),
        None => changed([("plugin", old.runtime != *runtime)]).collect(),
    };
    all.extend(changed([
        ("networks", old.networks != *networks),
        ("resources", old.resources != *resources),
        ("restart policy", old.restart != *restart),
        ("placement", old.placement != *placement),
        ("log driver", old.log_driver != *log_driver),
        ("forced", old.force_update != *force_update),
    ]));
    all
}

/// Destructures the spec without `..`, so that a new field does not compile until it has a name here.
fn container_changes(old: &ContainerSpec, new: &ContainerSpec) -> Vec<String> {
    let ContainerSpec {
        // `service_changes` describes these two.
        image: _,
        is_image_pushed: _,
        labels,
        command,
        args,
        hostname,
        env,
        dir,
        user,
        groups,
        stop_signal,
        stop_grace_period,
        tty,
        open_stdin,
        read_only,
        init,
        mounts,
        healthcheck,
        hosts,
        dns,
        sysctls,
        cap_add,
        cap_drop,
        ulimits,
        registry_auth,
        secrets,
        configs,
        oom_score_adj,
        privileges,
        host_access,
    } = new;
    let all = changed([
        ("environment", old.env != *env),
        ("command", (&old.command, &old.args) != (command, args)),
        ("mounts", old.mounts != *mounts),
        ("secrets", old.secrets != *secrets),
        ("configs", old.configs != *configs),
        ("privileges", (&old.cap_add, &old.privileges) != (cap_add, privileges)),
        ("host access", old.host_access != *host_access),
        ("user", (&old.user, &old.groups) != (user, groups)),
        ("dropped capabilities", old.cap_drop != *cap_drop),
        ("read-only root", old.read_only != *read_only),
        ("sysctls", old.sysctls != *sysctls),
        ("ulimits", old.ulimits != *ulimits),
        ("OOM score", old.oom_score_adj != *oom_score_adj),
        ("health check", old.healthcheck != *healthcheck),
        ("container labels", old.labels != *labels),
        ("hostname", old.hostname != *hostname),
        ("hosts", old.hosts != *hosts),
        ("DNS", old.dns != *dns),
        ("working directory", old.dir != *dir),
        ("stop settings", (&old.stop_signal, &old.stop_grace_period) != (stop_signal, stop_grace_period)),
        ("terminal", (old.tty, old.open_stdin) != (*tty, *open_stdin)),
        ("init", old.init != *init),
        ("registry credentials", old.registry_auth != *registry_auth),
    ]);
    all.collect()
}

fn node_changes(old: &Node, new: &Node) -> Vec<String> {
    let (old, new) = (&old.spec, &new.spec);
    if old == new {
        return vec![NO_CHANGE.to_owned()];
    }
    let role = (old.role != new.role).then(|| format!("role {}", new.role.as_str()));
    let availability =
        (old.availability != new.availability).then(|| format!("availability {}", new.availability.as_str()));
    let name = changed([("name", old.name != new.name)]);
    role.into_iter().chain(availability).chain(name).chain(changed_labels(&old.labels, &new.labels)).collect()
}

/// Returns `None` if only the swarm's own bookkeeping changed.
fn cluster_change(old: &Cluster, new: &Cluster) -> Option<Subject> {
    let (before, after) = (&old.security, &new.security);
    if let Some(user) = changed_keys(&before.access, &after.access).pop_first() {
        let detail = after.access.get(user).map(|new| grant_change(before.access.get(user), new)).unwrap_or_default();
        return Some(Subject { object: user.clone(), stack: String::new(), detail });
    }
    if let Some(stack) = changed_keys(&old.stack_copies, &new.stack_copies).pop_first() {
        let copy = new.stack_copies.get(stack).filter(|copy| copy.phase != CopyPhase::Removing);
        let detail = copy.map(copy_summary).unwrap_or_default();
        return Some(Subject { object: stack.clone(), stack: stack.clone(), detail });
    }
    // Creating a login also drops the expired ones, so look for a new one first.
    let logins = changed_keys(&before.logins, &after.logins);
    let login = [&after.logins, &before.logins].into_iter().find_map(|all| logins.iter().find_map(|id| all.get(*id)));
    if let Some(login) = login {
        let detail = if login.is_viewer { "read-only" } else { "administrator" }.to_owned();
        return Some(Subject { object: login.name.clone(), stack: String::new(), detail });
    }
    let (a, b) = (&old.spec, &new.spec);
    let mut all: Vec<String> = changed_labels(&a.labels, &b.labels).collect();
    all.extend(changed([
        ("task history limit", a.task_history_retention_limit != b.task_history_retention_limit),
        ("Raft settings", (a.snapshot_interval, &a.raft) != (b.snapshot_interval, &b.raft)),
        ("heartbeat period", a.heartbeat_period != b.heartbeat_period),
        ("certificate expiry", a.node_cert_expiry != b.node_cert_expiry),
        ("autolock", a.autolock != b.autolock),
        ("log driver", a.task_log_driver != b.task_log_driver),
        ("external CAs", a.external_cas != b.external_cas),
        ("root CA", old.signing_root() != new.signing_root()),
        ("unlock key", before.unlock_key != after.unlock_key),
        ("worker join token", old.join_tokens.worker != new.join_tokens.worker),
        ("manager join token", old.join_tokens.manager != new.join_tokens.manager),
        ("name", a.name != b.name),
    ]));
    // Creating a token also drops the expired ones.
    let tokens = changed_keys(&before.tokens, &after.tokens);
    let has_new = tokens.iter().any(|id| after.tokens.contains_key(*id));
    let kept = if has_new { &after.tokens } else { &before.tokens };
    all.extend(tokens.into_iter().filter_map(|id| Some(format!("{} join token {id}", kept.get(id)?.role.as_str()))));
    (!all.is_empty()).then(|| Subject { object: "swarm".to_owned(), stack: String::new(), detail: all.join(", ") })
}

fn copy_summary(copy: &StackCopy) -> String {
    let mut all = Vec::new();
    all.extend((!copy.source.is_empty()).then(|| format!("data from {}", copy.source)));
    all.extend(copy.ttl.map(|ttl| format!("TTL {}s", ttl.as_secs())));
    all.extend(copy.shared.iter().map(|name| format!("shares {name}")));
    all.join(", ")
}

/// Returns the role and the differences. A whole grant can be longer than an entry, which would then omit the change.
fn grant_change(old: Option<&Grant>, new: &Grant) -> String {
    let (before, after) = (old.map(grant_items).unwrap_or_default(), grant_items(new));
    let was = old.filter(|old| old.role != new.role).map(|old| format!(" (was {})", old.role.as_str()));
    let mut all = vec![format!("role {}{}", new.role.as_str(), was.unwrap_or_default())];
    for (verb, items) in [("added", after.difference(&before)), ("removed", before.difference(&after))] {
        let items: Vec<&str> = items.map(String::as_str).collect();
        all.extend((!items.is_empty()).then(|| format!("{verb} {}", items.join(", "))));
    }
    all.join("; ")
}

fn grant_items(grant: &Grant) -> BTreeSet<String> {
    let mut all: BTreeSet<String> = changed([("logs", grant.logs), ("exec", grant.exec)]).collect();
    for (kind, patterns) in &grant.names {
        all.extend(patterns.iter().map(|pattern| format!("{} {pattern}", kind.as_str())));
    }
    all.extend(grant.ports.iter().map(|range| format!("port {range}")));
    all.extend(grant.ssh_keys.keys().map(|key| format!("key {key}")));
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::volume_operations::{Removal, start_remove};
    use model::{STACK_LABEL, Timestamp, Volume, VolumeCopy, VolumeName, testing};
    use store::Store;

    const NOW: Timestamp = Timestamp(2);

    fn objects(state: &Snapshot, transaction: &Transaction) -> Vec<String> {
        subjects(state, transaction).into_iter().map(|subject| subject.object).collect()
    }

    // Promise: audit-log
    #[test]
    fn removal_of_a_volume_does_not_name_its_node() {
        let (node, name) = (testing::node("h1"), "shop_data".parse::<VolumeName>().unwrap());
        let (id, hostname, services) = (node.id.clone(), "h1".to_owned(), ["gone".parse().unwrap()].into());
        let copy = VolumeCopy {
            node: id.clone(),
            hostname,
            engine_id: String::new(),
            since: Timestamp(1),
            services,
            origin: model::CopyOrigin::Swarm,
            staleness: None,
        };
        let (store, mut tx) = (Store::new(), Transaction::new(Timestamp(1)));
        tx.create(testing::cluster()).create(node).create(Volume { copies: vec![copy], ..Volume::new(name.clone()) });
        store.apply(1, &tx).unwrap();
        let state = store.snapshot();

        let removal = start_remove(&state, &name, Removal::default(), testing::id(1), NOW).unwrap().transaction;
        assert!(removal.changes.iter().any(|change| matches!(change, Change::Put(Object::Node(_)))));
        assert_eq!(objects(&state, &removal), ["shop_data"]);
        // A `node update` that changes nothing still concerns the node.
        assert_eq!(objects(&state, Transaction::new(NOW).update(Node::clone(state.node(&id).unwrap()))), ["h1"]);
    }

    // Promise: audit-log
    #[test]
    fn last_subject_counts_the_omitted_objects() {
        let last_of = |stacks: &[&str]| {
            let mut transaction = Transaction::new(NOW);
            for (n, stack) in stacks.iter().enumerate() {
                let mut secret = testing::secret(&format!("s{n}"));
                secret.spec.labels.insert(STACK_LABEL.to_owned(), (*stack).to_owned());
                transaction.create(secret);
            }
            let all = subjects(&Snapshot::default(), &transaction);
            assert_eq!(all.len(), SUBJECTS_MAX);
            let Subject { object, stack, detail } = &all[SUBJECTS_MAX - 1];
            format!("{object}|{stack}|{detail}")
        };
        let mut stacks = vec!["shop"; SUBJECTS_MAX];
        assert_eq!(last_of(&stacks), "s99|shop|");
        stacks.push("shop");
        assert_eq!(last_of(&stacks), "|shop|2 more objects");
        stacks.push("blog");
        assert_eq!(last_of(&stacks), "||3 more objects");
    }

    // Promise: audit-log
    #[test]
    fn selected_data_version_is_not_a_change() {
        let with = |path: &str, version: Option<u64>| {
            let (path, mode) = (path.parse().unwrap(), model::FileMode::DEFAULT);
            let reference = model::SecretReference {
                secret_id: testing::id(7),
                secret_name: "key".parse().unwrap(),
                target: model::FileTarget { path, uid: 0, gid: 0, mode, is_directory: false },
                given: DataSelection { version, ..DataSelection::default() },
                variables: BTreeSet::new(),
            };
            let mut service = testing::service("web");
            std::sync::Arc::make_mut(&mut service.spec.task).container_mut().unwrap().secrets = vec![reference];
            service
        };
        assert_eq!(service_changes(&with("key", Some(3)), &with("key", None)), [NO_CHANGE]);
        assert_eq!(service_changes(&with("key", Some(3)), &with("other", None)), ["secrets"]);
    }

    #[test]
    fn change_of_only_its_allocations_does_not_name_a_service() {
        let mut service = testing::service("web");
        let (store, mut tx) = (Store::new(), Transaction::new(Timestamp(1)));
        tx.create(service.clone());
        store.apply(1, &tx).unwrap();
        assert_eq!(objects(&store.snapshot(), Transaction::new(NOW).update(service.clone())), ["web"]);
        service.endpoint.ports.push(testing::port(80));
        assert!(objects(&store.snapshot(), Transaction::new(NOW).update(service)).is_empty());
    }
}
