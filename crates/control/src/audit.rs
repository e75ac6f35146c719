//! Describes a user's transaction for the audit log. A description names fields and labels, but no values that could be
//! secret.

use crate::access::stack_of;
use model::{Cluster, Feature, Grant, Node, Service, ServiceSpec, StackCopy};
use std::collections::{BTreeMap, BTreeSet};
use store::{Change, Object, Snapshot, Transaction};

/// The maximum number of subjects of one transaction.
const SUBJECTS_MAX: usize = 100;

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

/// Returns true if the managers keep an audit log. A manager of an earlier release would ignore the entries, and would
/// then differ from the others even after its upgrade.
pub fn is_kept(state: &Snapshot) -> bool {
    !state.managers().any(|(node, _)| node.is_known_to_lack(Feature::AccessControl))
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
    Some(Subject { object: name_of(object)?, stack: stack_of(object).to_owned(), detail: String::new() })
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
                vec!["no change".to_owned()]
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
    changed_keys(old, new).into_iter().map(|key| format!("label {key}"))
}

fn service_changes(old: &Service, new: &Service) -> Vec<String> {
    let (old, new) = (&old.spec, &new.spec);
    let mut all = Vec::new();
    all.extend((old.task.image_reference() != new.task.image_reference()).then(|| image(new)));
    all.extend(new.replicas().filter(|_| old.mode != new.mode).map(|count| format!("replicas {count}")));
    if let Some((old, new)) = old.task.container().zip(new.task.container()) {
        all.extend(changed([
            ("environment", old.env != new.env),
            ("command", (&old.command, &old.args) != (&new.command, &new.args)),
            ("mounts", old.mounts != new.mounts),
            ("secrets", old.secrets != new.secrets),
            ("configs", old.configs != new.configs),
            ("privileges", (&old.cap_add, &old.privileges, &old.user) != (&new.cap_add, &new.privileges, &new.user)),
            ("dropped capabilities", old.cap_drop != new.cap_drop),
            ("sysctls", old.sysctls != new.sysctls),
            ("health check", old.healthcheck != new.healthcheck),
        ]));
    }
    all.extend(changed([
        ("ports", old.endpoint != new.endpoint),
        ("networks", old.task.networks != new.task.networks),
        ("resources", old.task.resources != new.task.resources),
        ("placement", old.task.placement != new.task.placement),
        ("log driver", old.task.log_driver != new.task.log_driver),
        ("forced", old.task.force_update != new.task.force_update),
    ]));
    all.extend(changed_labels(&old.labels, &new.labels));
    if all.is_empty() && old != new {
        all.push("other settings".to_owned());
    }
    all
}

fn node_changes(old: &Node, new: &Node) -> Vec<String> {
    let (old, new) = (&old.spec, &new.spec);
    let role = (old.role != new.role).then(|| format!("role {}", new.role.as_str()));
    let availability =
        (old.availability != new.availability).then(|| format!("availability {}", new.availability.as_str()));
    role.into_iter().chain(availability).chain(changed_labels(&old.labels, &new.labels)).collect()
}

/// Returns `None` if only the swarm's own bookkeeping changed.
fn cluster_change(old: &Cluster, new: &Cluster) -> Option<Subject> {
    let (before, after) = (&old.security, &new.security);
    if let Some(user) = changed_keys(&before.access, &after.access).pop_first() {
        let detail = after.access.get(user).map(|new| grant_change(before.access.get(user), new)).unwrap_or_default();
        return Some(Subject { object: user.clone(), stack: String::new(), detail });
    }
    if let Some(stack) = changed_keys(&old.stack_copies, &new.stack_copies).pop_first() {
        let detail = new.stack_copies.get(stack).map(copy_summary).unwrap_or_default();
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
        ("join tokens", old.join_tokens != new.join_tokens || before.tokens != after.tokens),
    ]));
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
    let mut all = vec![format!("role {}", new.role.as_str())];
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
        let (mut node, name) = (testing::node("h1"), "shop_data".parse::<VolumeName>().unwrap());
        node.description.as_mut().unwrap().reads_format = Feature::AccessControl.format();
        let (id, hostname, services) = (node.id.clone(), "h1".to_owned(), ["gone".parse().unwrap()].into());
        let copy = VolumeCopy { node: id.clone(), hostname, engine_id: String::new(), since: Timestamp(1), services };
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
