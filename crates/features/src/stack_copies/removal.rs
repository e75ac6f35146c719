//! Deletes an expired copy: first its services, then its other objects and its volumes, and finally its record.
//!
//! Nothing is deleted while a service outside the copy uses it. Such an obstacle, or a node that is down, delays only
//! the affected part and the end.

use super::pass::{Pass, SearchScope, Step, shortened, store_copy};
use super::{mounts, tracking};
use crate::volume_operations::{Removal, cancel, start_remove};
use control::certificate_use::{HttpsHosts, ordered_from};
use control::change::stack_copy::is_in_stack;
use control::change::{network, secret};
use control::volume_location::node_name;
use control::volume_moves::group::locate;
use control::volume_moves::require_reachable;
use control::{STACK_RECORD_PREFIX, needed_with_tasks};
use model::{
    Dependency, Image, ImageReference, NodeId, OperationKind, OperationPhase, OperationTrigger, StackCopy, Timestamp,
    VolumeName, VolumeOperation,
};
use seams::Backoff;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use store::{Kind, ObjectId, Snapshot, Transaction};

/// The maximum number of services or images that one transaction deletes.
const REMOVED_AT_ONCE: usize = 100;
/// The delay after a failed removal of a volume.
const BACKOFF: Backoff = Backoff { initial: Duration::from_secs(1), max: Duration::from_mins(5) };

/// The state of one volume's removal.
enum Progress {
    /// The volume has no record any more.
    Done,
    /// Commit this transaction.
    Commit(Transaction),
    /// An operation is running.
    Busy,
    /// A service outside the copy mounts the volume.
    InUse,
    /// Something else is in the way. The second field has the time of the next attempt.
    Blocked(String, Option<Timestamp>),
}

/// Decides the next step for a copy that is being removed.
pub(super) fn next_step(pass: &Pass<'_>) -> Step {
    if let Some(transaction) = remove_services(pass).or_else(|| cancel_operation(pass)) {
        return Step::Commit(transaction);
    }
    if has_tasks(pass) {
        return pass.wait("", None);
    }
    let mut obstacles = Vec::new();
    let objects = remove_object(pass, &mut obstacles).or_else(|| remove_images(pass));
    if let Some(transaction) = objects.or_else(|| remove_certificate(pass)) {
        return Step::Commit(transaction);
    }
    if pass.inputs.bugs.keep_copied_volumes.is_on() {
        return Step::Commit(finish(pass));
    }
    let (mut may_sweep, mut retry_at) = (true, None);
    for name in pass.copy.volumes.keys().chain(mounts::kept_volumes(pass.snapshot, pass.stack)) {
        match remove_volume(pass, name) {
            Progress::Done => {}
            Progress::Commit(transaction) => return Step::Commit(transaction),
            Progress::Busy => may_sweep = false,
            Progress::InUse => {
                may_sweep = false;
                obstacles.push(format!("a service outside the copy mounts volume {name}; remove that mount"));
            }
            Progress::Blocked(obstacle, until) => {
                obstacles.push(obstacle);
                retry_at = retry_at.into_iter().chain(until).min();
            }
        }
    }
    if let Some(sweep) = plan_sweep(pass).filter(|_| may_sweep) {
        return Step::Sweep(sweep);
    }
    let unreachable = pass.copy.nodes.iter().filter(|node| !is_reachable(pass.snapshot, node));
    obstacles.extend(unreachable.map(|node| node_obstacle(pass.snapshot, node)));
    match obstacles.first() {
        None if may_sweep => Step::Commit(finish(pass)),
        obstacle => pass.wait(obstacle.map_or("", String::as_str), retry_at),
    }
}

/// Records the result of a [`Step::Sweep`] on each node. Returns `None` if that changes nothing.
pub fn record_sweep(
    snapshot: &Snapshot,
    stack: &str,
    results: &BTreeMap<NodeId, Result<(), String>>,
    now: Timestamp,
) -> Option<Transaction> {
    let cluster = snapshot.cluster()?;
    let old = cluster.stack_copies.get(stack)?;
    let mut copy = StackCopy { is_swept: true, waiting: String::new(), ..old.clone() };
    // Only the listed nodes are known to have had a task, so a failure on another node does not delay the removal.
    for (node, result) in results.iter().filter(|(node, _)| old.nodes.contains(*node)) {
        match result {
            Ok(()) => {
                copy.nodes.remove(node);
            }
            Err(error) => copy.waiting = shortened(&format!("node {}: {error}", node_name(snapshot, node))),
        }
    }
    (copy != *old).then(|| store_copy(cluster, stack, copy, now))
}

fn remove_services(pass: &Pass<'_>) -> Option<Transaction> {
    let mut transaction = Transaction::new(pass.inputs.now);
    for service in mounts::services(pass.snapshot, pass.stack).into_iter().take(REMOVED_AT_ONCE) {
        transaction.remove(&service.id, service.meta.version);
    }
    (!transaction.is_empty()).then_some(transaction)
}

/// Returns true if the operation concerns only volumes of the copy.
fn is_own_operation(pass: &Pass<'_>, operation: &VolumeOperation) -> bool {
    let is_kept = |name: &VolumeName| mounts::kept_volumes(pass.snapshot, pass.stack).any(|kept| kept == name);
    operation.volumes.keys().all(|name| pass.copy.volumes.contains_key(name) || name.is_anonymous() && is_kept(name))
}

/// Cancels a backup that was started for the copy, or an operation on its volumes.
fn cancel_operation(pass: &Pass<'_>) -> Option<Transaction> {
    let (snapshot, copy) = (pass.snapshot, pass.copy);
    let awaited = copy.operations.values().filter_map(|id| snapshot.volume_operation(id));
    let volumes = copy.volumes.keys().chain(mounts::kept_volumes(snapshot, pass.stack));
    let own = volumes.flat_map(|name| snapshot.operations_of(name)).filter(|o| is_own_operation(pass, o));
    let mut unfinished =
        awaited.chain(own).filter(|o| !o.has_result() && !matches!(o.kind, OperationKind::Remove { .. }));
    unfinished.find_map(|operation| cancel(snapshot, &operation.id, pass.inputs.now).ok())
}

/// Returns true until the control loops have deleted the tasks of the copy's services.
fn has_tasks(pass: &Pass<'_>) -> bool {
    let snapshot = pass.snapshot;
    let removed = snapshot.services_with_tasks().filter(|id| snapshot.service(id).is_none());
    let mut samples = removed.filter_map(|id| snapshot.tasks_of_service(id).next());
    samples.any(|task| StackCopy::is_own_name(pass.stack, task.service_name.as_str()))
        || pass.copy.volumes.keys().any(|name| !tracking::own_tasks(pass, name).is_empty())
}

/// Removes a network, secret or config. The label alone does not prove that the copy created it, because a deployment
/// can add the label to an existing object.
fn remove_object(pass: &Pass<'_>, obstacles: &mut Vec<String>) -> Option<Transaction> {
    let (snapshot, stack, now) = (pass.snapshot, pass.stack, pass.inputs.now);
    let is_own = |name: &str, labels: &BTreeMap<String, String>| {
        is_in_stack(labels, stack)
            && (StackCopy::is_own_name(stack, name) || name.strip_prefix(STACK_RECORD_PREFIX) == Some(stack))
    };
    let in_use = |kind: &str, name: &str| format!("{kind} {name} is in use outside the copy; stop using it");
    for own in snapshot.networks().filter(|network| is_own(network.spec.name.as_str(), &network.spec.labels)) {
        match network::remove(snapshot, own, now) {
            Ok(transaction) => return Some(transaction),
            Err(_) => obstacles.push(in_use("network", own.spec.name.as_str())),
        }
    }
    let secrets = snapshot.secrets().filter(|secret| is_own(secret.spec.name.as_str(), &secret.spec.labels));
    let configs = snapshot.configs().filter(|config| is_own(config.spec.name.as_str(), &config.spec.labels));
    let ids = secrets.map(|secret| ObjectId::from(&secret.id)).chain(configs.map(|config| ObjectId::from(&config.id)));
    for own in ids.filter_map(|id| snapshot.get(&id)?.dependency()) {
        match secret::remove(snapshot, &own, now) {
            Ok(transaction) => return Some(transaction),
            Err(_) => obstacles.push(in_use(own.id.kind().as_str(), own.spec.name.as_str())),
        }
    }
    None
}

/// Removes the copy's tags, and its images unless they have other tags or are needed. A tag that a service names stays.
fn remove_images(pass: &Pass<'_>) -> Option<Transaction> {
    let (snapshot, copy) = (pass.snapshot, pass.copy);
    let is_own = |image: &Image| {
        copy.image_ids.contains(&image.id) || image.tags.iter().any(|tag| tracking::is_own_tag(copy, tag))
    };
    let images: Vec<_> = snapshot.images().filter(|image| is_own(image)).collect();
    if images.is_empty() {
        return None;
    }
    let needed = needed_with_tasks(snapshot, snapshot.tasks().filter(|task| task.is_active()));
    let references = snapshot.services().flat_map(|service| service.specs()).map(|spec| spec.task.image_reference());
    let named: BTreeSet<&str> = references.map(|reference| ImageReference::new(reference).without_digest()).collect();
    let mut transaction = Transaction::new(pass.inputs.now);
    for image in images {
        let mut tags = image.tags.clone();
        tags.retain(|tag| !tracking::is_own_tag(copy, tag) || named.contains(tag.as_str()));
        if transaction.changes.len() == REMOVED_AT_ONCE {
            break;
        } else if tags.is_empty() && !needed.contains(image.id.as_str()) {
            transaction.remove(&image.id, image.meta.version);
        } else if tags != image.tags {
            transaction.update(Image { tags, ..Image::clone(image) });
        }
    }
    (!transaction.is_empty()).then_some(transaction)
}

/// Removes an ACME certificate that has only hosts of the copy, unless a route needs it. The ACME client removes the
/// orders of hosts that have no route.
fn remove_certificate(pass: &Pass<'_>) -> Option<Transaction> {
    let (snapshot, stack, domain) = (pass.snapshot, pass.stack, StackCopy::domain(pass.cluster));
    // The secret is named after its host, or after a hash. This avoids parsing all certificates.
    let may_be_own = |secret: &Dependency| {
        let host = secret.spec.name.as_str().strip_prefix("certificate.");
        ordered_from(&secret.spec).is_some() && host.is_some_and(|host| host.starts_with(stack) || !host.contains('.'))
    };
    let secrets = snapshot.objects_of(Kind::Secret).filter_map(|object| object.dependency());
    secrets.filter(may_be_own).find_map(|certificate| {
        let scope = (pass.inputs.parse_certificate)(snapshot.payload(&certificate.payload_id())?.data.expose())?;
        let is_own = !scope.hosts.is_empty()
            && scope.hosts.iter().all(|host| StackCopy::may_use_host(stack, domain, &host.to_string()));
        if !is_own || HttpsHosts::new(snapshot).served_by(&scope).next().is_some() {
            return None;
        }
        secret::remove(snapshot, &certificate, pass.inputs.now).ok()
    })
}

/// Deletes the copies of a volume that its record lists, except foreign ones, and then the record.
fn remove_volume(pass: &Pass<'_>, name: &VolumeName) -> Progress {
    let (snapshot, now) = (pass.snapshot, pass.inputs.now);
    if is_mounted(snapshot, name) {
        return Progress::InUse;
    }
    if let Some(operation) = snapshot.operations_of(name).find(|o| o.phase != OperationPhase::Finished) {
        let lost = operation.target.as_ref().filter(|node| !is_reachable(snapshot, node));
        return lost.map_or(Progress::Busy, |node| Progress::Blocked(node_obstacle(snapshot, node), None));
    }
    let Some(record) = snapshot.volume(name) else { return Progress::Done };
    let volume = locate(snapshot, name);
    let nodes = volume.copies.iter().filter(|copy| !copy.is_foreign()).map(|copy| &copy.node);
    let nodes = nodes.chain(volume.replaced.iter().filter(|copy| !copy.is_foreign()).map(|copy| &copy.node));
    // The data on a node that was removed from the swarm is out of reach for good.
    let (reachable, lost): (Vec<&NodeId>, Vec<&NodeId>) =
        nodes.filter(|node| snapshot.node(node).is_some()).partition(|node| is_reachable(snapshot, node));
    let removal = match (reachable.first(), lost.first()) {
        (None, None) => {
            let mut transaction = Transaction::new(now);
            transaction.remove(name, record.meta.version);
            return Progress::Commit(transaction);
        }
        (None, Some(node)) => return Progress::Blocked(node_obstacle(snapshot, node), None),
        (Some(_), None) => Removal::default(),
        // `force` allows deleting a stale copy while the current one is out of reach.
        (Some(&node), Some(_)) => Removal { node: Some(node.clone()), force: true, ..Removal::default() },
    };
    let is_failed = |o: &VolumeOperation| matches!(o.kind, OperationKind::Remove { .. }) && o.error().is_some();
    let failures: Vec<_> = snapshot.operations_of(name).filter(|operation| is_failed(operation)).collect();
    if let Some(last) = failures.iter().max_by_key(|operation| operation.meta.version) {
        let retry_at = last.phase_since.plus(BACKOFF.delay(u32::try_from(failures.len()).unwrap_or(u32::MAX)));
        // A failure in the future means that the clock was set back.
        if (last.phase_since..retry_at).contains(&now) {
            return Progress::Blocked(last.error().unwrap_or_default().to_owned(), Some(retry_at));
        }
    }
    match start_remove(snapshot, name, removal, (pass.inputs.new_id)(), now) {
        Ok(started) => Progress::Commit(started.with_trigger(OperationTrigger::Copy).transaction),
        // The other causes have been ruled out, and the error would name the service.
        Err(_) => Progress::InUse,
    }
}

/// Returns true if a service or a task mounts the volume. The copy's own are gone by now.
fn is_mounted(snapshot: &Snapshot, name: &VolumeName) -> bool {
    let id = ObjectId::from(name);
    let is_referenced = snapshot.services_referencing(&id).next().is_some();
    // That index has only the volumes of the first slot.
    is_referenced
        || snapshot.tasks_mounting(name).any(|task| {
            let service = snapshot.service(&task.service_id);
            !task.status.state.is_terminal()
                || service.is_some_and(|service| service.local_mounts(task.slot).any(|mount| mount.name == *name))
        })
}

/// Returns the search for volumes without a record: first on all nodes, and then on the listed nodes that remain.
fn plan_sweep(pass: &Pass<'_>) -> Option<SearchScope> {
    let (snapshot, copy) = (pass.snapshot, pass.copy);
    let searches_all = !copy.is_swept && !copy.is_drill && !copy.volumes.is_empty();
    let nodes = snapshot.nodes().map(|node| &node.id).filter(|id| searches_all || copy.nodes.contains(*id));
    let nodes: Vec<NodeId> = nodes.filter(|id| is_reachable(snapshot, id)).cloned().collect();
    (!nodes.is_empty()).then(|| SearchScope { nodes, volumes: copy.volumes.keys().cloned().collect() })
}

/// Deletes the record of the copy, and the history of its volumes.
fn finish(pass: &Pass<'_>) -> Transaction {
    let (mut cluster, mut transaction) = (pass.cluster.clone(), Transaction::new(pass.inputs.now));
    cluster.stack_copies.remove(pass.stack);
    transaction.update(cluster);
    for operation in pass.snapshot.volume_operations().filter(|o| o.phase == OperationPhase::Finished) {
        if !operation.volumes.is_empty() && is_own_operation(pass, operation) {
            transaction.remove(&operation.id, operation.meta.version);
        }
    }
    transaction
}

fn is_reachable(snapshot: &Snapshot, node: &NodeId) -> bool {
    require_reachable(snapshot, node, "").is_ok()
}

fn node_obstacle(snapshot: &Snapshot, node: &NodeId) -> String {
    let name = node_name(snapshot, node);
    let reason = require_reachable(snapshot, node, name).err().unwrap_or_default();
    format!("a node has data of the copy, but {reason}, or remove the node from the swarm")
}
