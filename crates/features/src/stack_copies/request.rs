//! The requests with which a client creates, extends and removes a copy.
//!
//! Each function takes the grant of a limited user. It checks the grant before anything that could reveal another stack,
//! so the user may see its errors. `access::Scope::check` checks the transaction again.

use super::mounts;
use super::pass::store_copy;
use crate::access::{Denial, Scope, image_name};
use control::change::stack_copy::{has_expired, is_in_stack, require_new_volume};
use control::change::stop::services_of;
use control::volume_moves::group::current_copies;
use control::volume_moves::require_reachable;
use model::{Cluster, CopiedData, CopiedVolume, CopyPhase, Grant, StackCopy, Timestamp, VolumeName};
use std::collections::BTreeSet;
use std::time::Duration;
use store::{Snapshot, Transaction};

/// The maximum number of copies, not counting those of restore drills.
const COPIES_MAX: usize = 100;
/// The maximum number of images, and of shared names, of one copy.
const NAMES_MAX: usize = 64;
/// The maximum length of one of those names, and of the source's name.
const NAME_BYTES_MAX: usize = 255;
/// The limit on the size of those names in all copies. The records are part of the cluster object, which must fit into
/// one transaction.
const ALL_NAMES_BYTES_MAX: usize = 64 << 10;
const TTL_MIN: Duration = Duration::from_secs(1);
const TTL_MAX: Duration = Duration::from_hours(365 * 24);

/// A request to create a copy, or to deploy it again.
#[derive(Debug, Clone, Default)]
pub struct CopyRequest {
    /// The stack whose data new volumes start with. If it is empty, an existing copy keeps its source.
    pub source: String,
    /// How long the copy lives. If it is `None`, an existing copy keeps its period.
    pub ttl: Option<Duration>,
    /// The volumes, networks and host paths outside the copy that its services may use.
    pub shared: BTreeSet<String>,
    /// Whether scheduled jobs run.
    pub runs_cron: bool,
    /// Whether the copy's tasks may connect to hosts outside their networks, from now on.
    pub allows_outside: bool,
    /// The names of the images that the client is about to push.
    pub images: BTreeSet<String>,
    /// Whether the client will ask [`start`] for new backups.
    pub is_fresh: bool,
    /// Whether a new copy starts with the source's lost writes instead of its backups.
    pub has_lost_writes: bool,
}

/// The reason why a request about a copy is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CopyError {
    /// The stack is not a copy, or the user does not see it.
    #[error("stack copy {0:.100} not found; `swarmlite stack ls` lists the stacks")]
    NotFound(String),
    /// The request is wrong. The second field has the reason and the remedy.
    #[error("cannot deploy stack copy {0:.100}: {1}")]
    Invalid(String, String),
    /// The state of the swarm does not allow the request. The second field has the reason and the remedy.
    #[error("cannot deploy stack copy {0}: {1}")]
    Conflict(String, String),
    /// The copy, or all copies together, would have too many volumes. The second field has the limit and the remedy.
    #[error("cannot deploy stack copy {0}: {1}")]
    TooManyVolumes(String, String),
    /// No volume of the source has a backup. The fields are the copy, its source, and one of those volumes.
    #[error(
        "cannot deploy stack copy {0}: no volume of stack {1} has a backup; add --fresh to take one now, or run \
         `swarmlite volume backup {2}`"
    )]
    NoBackup(String, String, VolumeName),
    /// The grant does not allow the request.
    #[error("permission denied")]
    Denied(Denial),
}

/// Begins a deployment: creates the record of a copy, or extends its time.
///
/// # Errors
/// Fails if the request is invalid or denied, if the stack exists and is not a copy, or if a limit is reached.
pub fn prepare(
    state: &Snapshot,
    stack: &str,
    request: &CopyRequest,
    grant: Option<&Grant>,
    now: Timestamp,
) -> Result<Transaction, CopyError> {
    let invalid = |reason: &str| CopyError::Invalid(stack.to_owned(), reason.to_owned());
    let conflict = |reason: String| CopyError::Conflict(stack.to_owned(), reason);
    validate(stack, request).map_err(|reason| invalid(&reason))?;
    let cluster = state.cluster().ok_or_else(|| conflict("the swarm is still starting; try again".into()))?;
    let old = find(state, stack, grant).ok().map(|(_, copy)| copy);
    if old.is_none() && request.source.is_empty() && request.ttl.is_none() {
        return Err(invalid("a new copy needs a source or a time limit; add --data-from STACK or --ttl DURATION"));
    }
    let source = old.filter(|_| request.source.is_empty()).map_or(&request.source, |old| &old.source);
    if let Some(grant) = grant {
        check_grant(&Scope::new(state, grant), stack, source, request.is_fresh)?;
    }
    let mut copy = match old {
        Some(old) => check_redeployment(stack, old, source).map(|()| old.clone()),
        None => check_creation(state, cluster, stack, source).map(|()| StackCopy {
            source: source.clone(),
            has_lost_writes: request.has_lost_writes,
            created_at: now,
            is_confined: true,
            ..StackCopy::default()
        }),
    }
    .map_err(conflict)?;
    if request.has_lost_writes {
        check_lost_writes(state, stack, &copy, old.is_some()).map_err(conflict)?;
    }
    check_images(state, stack, request).map_err(conflict)?;
    // The removal of the copy deletes the listed images, so it lists only those that it creates.
    let pushed: BTreeSet<String> = state.images().flat_map(|image| &image.tags).map(|tag| image_name(tag)).collect();
    copy.images.extend(request.images.iter().map(|image| image_name(image)).filter(|name| !pushed.contains(name)));
    copy.shared.clone_from(&request.shared);
    copy.is_confined &= !request.allows_outside;
    if copy.is_confined {
        state.require_upgrade("a copy without --allow-outside").map_err(|error| conflict(error.to_string()))?;
    }
    (copy.ttl, copy.runs_cron) = (request.ttl.or(copy.ttl), request.runs_cron);
    check_size(cluster, stack, &copy).map_err(conflict)?;
    Ok(store_copy(cluster, stack, renewed(copy, CopyPhase::Deploying, now), now))
}

/// Ends a deployment: lists the volumes of the copy's services, so that the leader fills them. With `is_fresh`, the
/// leader first backs up their sources.
///
/// # Errors
/// Fails if the copy does not exist or is being removed, if the request is denied, if one of its volumes exists
/// already, if no volume of the source has a backup, or if a limit is reached.
pub fn start(
    state: &Snapshot,
    stack: &str,
    is_fresh: bool,
    grant: Option<&Grant>,
    now: Timestamp,
) -> Result<Transaction, CopyError> {
    let conflict = |reason: String| CopyError::Conflict(stack.to_owned(), reason);
    let (cluster, old) = find(state, stack, grant)?;
    let (scope, source) = (grant.map(|grant| Scope::new(state, grant)), &old.source);
    if let Some(scope) = &scope {
        check_grant(scope, stack, source, is_fresh)?;
    }
    check_redeployment(stack, old, source).map_err(conflict)?;
    let mut copy = old.clone();
    let mut origins = mounts::origins(state, stack, source);
    let is_own = |name: &VolumeName| old.volumes.contains_key(name) && !old.unchecked.contains(name);
    // A volume that failed is planned again if a service still mounts it. Otherwise, only its remains matter.
    for (name, _) in old.volumes.iter().filter(|(_, volume)| matches!(volume.data, CopiedData::Failed(_))) {
        copy.volumes.remove(name);
        copy.unchecked.remove(name);
        if is_own(name) && state.volume(name).is_some() {
            origins.entry(name.clone()).or_default();
        }
    }
    origins.retain(|name, _| !copy.volumes.contains_key(name));
    if !origins.is_empty() {
        mounts::check_count(&cluster.stack_copies, stack, copy.volumes.len() + origins.len())
            .map_err(|reason| CopyError::TooManyVolumes(stack.to_owned(), reason))?;
    }
    let mut without_backup = None;
    for (name, origin) in origins {
        if !is_own(&name) {
            require_new_volume(state, stack, &name).map_err(conflict)?;
            copy.unchecked.insert(name.clone());
        }
        if let Some((scope, from)) = scope.as_ref().zip(origin.as_ref()) {
            scope.check_origin(source, &name, from).map_err(CopyError::Denied)?;
        }
        let volume = match origin.as_ref().and_then(|from| first_step(state, old, from, is_fresh, now)) {
            Some(data) => CopiedVolume { from: origin, data, is_live: false },
            None => {
                without_backup = without_backup.or(origin);
                // The leader creates an empty volume together with the restored ones that the same tasks mount.
                CopiedVolume::default()
            }
        };
        copy.volumes.insert(name, volume);
    }
    if copy.volumes.values().all(|volume| volume.from.is_none()) {
        if let Some(example) = without_backup.filter(|_| !copy.has_lost_writes) {
            return Err(CopyError::NoBackup(stack.to_owned(), source.clone(), example));
        }
        copy.volumes.values_mut().for_each(|volume| volume.data = CopiedData::Ready(None));
    }
    Ok(store_copy(cluster, stack, renewed(copy, CopyPhase::Deployed, now), now))
}

/// Lets the leader remove a copy, and frees its name for an ordinary stack.
///
/// # Errors
/// Fails if the stack is not a copy.
pub fn remove(state: &Snapshot, stack: &str, grant: Option<&Grant>, now: Timestamp) -> Result<Transaction, CopyError> {
    let without_name = |cluster: &Cluster| {
        let mut cluster = cluster.clone();
        cluster.expired_copies.retain(|name| name != stack);
        cluster
    };
    if let Some(cluster) = state.cluster().filter(|_| is_expired(state, stack, grant)) {
        let mut transaction = Transaction::new(now);
        transaction.update(without_name(cluster));
        return Ok(transaction);
    }
    let (cluster, copy) = find(state, stack, grant)?;
    // A client undoes a failed first deployment this way. If the name was that of an expired copy, it still is.
    let cluster = if copy.phase == CopyPhase::Deploying { cluster.clone() } else { without_name(cluster) };
    Ok(store_copy(&cluster, stack, StackCopy { phase: CopyPhase::Removing, ..copy.clone() }, now))
}

/// Returns true if only the name of the copy `stack` remains, and the user sees it.
pub fn is_expired(state: &Snapshot, stack: &str, grant: Option<&Grant>) -> bool {
    grant.is_none_or(|grant| Scope::new(state, grant).has_stack(stack)) && has_expired(state, stack)
}

fn check_grant(scope: &Scope<'_>, stack: &str, source: &str, is_fresh: bool) -> Result<(), CopyError> {
    scope.check_copy(stack, source).map_err(CopyError::Denied)?;
    if is_fresh {
        scope.check_fresh_backup(source).map_err(CopyError::Denied)?;
    }
    Ok(())
}

/// Returns a copy that the user sees.
fn find<'a>(
    state: &'a Snapshot,
    stack: &str,
    grant: Option<&Grant>,
) -> Result<(&'a Cluster, &'a StackCopy), CopyError> {
    let cluster = state.cluster().filter(|_| grant.is_none_or(|grant| Scope::new(state, grant).has_stack(stack)));
    let found = cluster.and_then(|cluster| Some((&**cluster, cluster.stack_copies.get(stack)?)));
    found.ok_or_else(|| CopyError::NotFound(stack.to_owned()))
}

fn renewed(copy: StackCopy, phase: CopyPhase, now: Timestamp) -> StackCopy {
    StackCopy { phase, renewed_at: now, expires_at: copy.ttl.map(|ttl| now.plus(ttl)), ..copy }
}

/// Returns the state in which a volume with the origin `from` begins, or `None` if there is no data to copy.
fn first_step(
    state: &Snapshot,
    copy: &StackCopy,
    from: &VolumeName,
    is_fresh: bool,
    now: Timestamp,
) -> Option<CopiedData> {
    let record = state.volume(from)?;
    if copy.has_lost_writes {
        return record.lost_writes().map(|_| CopiedData::Pending);
    }
    if is_fresh && current_copies(record).next().is_some() {
        return Some(CopiedData::AwaitingBackup(now));
    }
    record.backup.last_success.is_some().then_some(CopiedData::Pending)
}

fn validate(stack: &str, request: &CopyRequest) -> Result<(), String> {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    if !(1..=63).contains(&stack.len()) || !stack.bytes().all(is_allowed) || stack.trim_matches('-') != stack {
        return Err(
            "its name becomes part of a host name, so use 1 to 63 lowercase letters, digits and inner hyphens".into()
        );
    }
    let prefix = StackCopy::DRILL_PREFIX;
    if stack.starts_with(prefix) || request.source.starts_with(prefix) {
        return Err(format!("names that start with {prefix} are reserved for restore drills; use another name"));
    }
    if request.source == stack {
        return Err("a stack cannot be a copy of itself; give the copy another name".into());
    }
    if request.ttl.is_some_and(|ttl| !(TTL_MIN..=TTL_MAX).contains(&ttl)) {
        return Err("its time limit is out of range; use 1 second to 365 days".into());
    }
    if request.shared.len().max(request.images.len()) > NAMES_MAX {
        return Err(format!("a copy can have at most {NAMES_MAX} images and {NAMES_MAX} shared names; use fewer"));
    }
    let is_invalid = |name: &String| name.len() > NAME_BYTES_MAX || name.contains(char::is_control);
    let mut names = request.shared.iter().chain(&request.images);
    if is_invalid(&request.source) || names.any(|name| name.is_empty() || is_invalid(name)) {
        return Err(format!(
            "the name of the source, an image or a shared object is invalid; use 1 to {NAME_BYTES_MAX} bytes without \
             control characters"
        ));
    }
    match request.shared.iter().find(|name| StackCopy::is_own_name(stack, name)) {
        Some(name) => Err(format!("{name} has a name of the copy, so it cannot be shared; omit it from --share")),
        None => Ok(()),
    }
}

fn check_creation(state: &Snapshot, cluster: &Cluster, stack: &str, source: &str) -> Result<(), String> {
    let volume_of = |stack: &str| state.volumes().find(|volume| StackCopy::is_own_name(stack, volume.id.as_str()));
    let has_volumes = volume_of(stack).is_some() || mounts::kept_volumes(state, stack).next().is_some();
    if !mounts::services(state, stack).is_empty() || has_volumes {
        return Err(format!(
            "a stack of that name has services or volumes, which would be deleted with the copy; use another name, or \
             first run `swarmlite stack rm --volumes {stack}`"
        ));
    }
    if !source.is_empty() && mounts::services(state, source).is_empty() && volume_of(source).is_none() {
        return Err(format!("its source, stack {source}, does not exist; `swarmlite stack ls` lists the stacks"));
    }
    if cluster.stack_copies.values().filter(|copy| !copy.is_drill).count() >= COPIES_MAX {
        return Err(format!("the limit of {COPIES_MAX} copies has been reached; remove one with `swarmlite stack rm`"));
    }
    Ok(())
}

fn check_redeployment(stack: &str, old: &StackCopy, source: &str) -> Result<(), String> {
    if old.is_drill {
        return Err("the stack belongs to a restore drill; use another name".into());
    }
    if old.phase == CopyPhase::Removing {
        let obstacle = if old.waiting.is_empty() { String::new() } else { format!(" ({})", old.waiting) };
        return Err(format!("it is being removed{obstacle}; try again when `swarmlite stack ls` no longer lists it"));
    }
    if old.source != source {
        return Err(format!(
            "it was created with other data, and its source cannot change; omit --data-from, or first run `swarmlite \
             stack rm {stack}`"
        ));
    }
    Ok(())
}

/// Fails unless a node that is up has writes that the copy's source has lost.
fn check_lost_writes(state: &Snapshot, stack: &str, copy: &StackCopy, is_redeployed: bool) -> Result<(), String> {
    let source = &copy.source;
    let mounts = services_of(state, source).flat_map(|service| service.local_mounts(1));
    let stale = Vec::from_iter(mounts.filter_map(|mount| state.volume(&mount.name)?.lost_writes()));
    // A copy keeps the data of its first deployment.
    if !copy.has_lost_writes || stale.iter().any(|(_, until, _)| is_redeployed && *until > copy.created_at) {
        return Err(format!(
            "it was created with other data; use another name, or first run `swarmlite stack rm --volumes {stack}`"
        ));
    }
    if stale.is_empty() {
        return Err(format!("stack {source} has no lost writes; omit --lost-writes to start with its backups"));
    }
    stale.iter().try_for_each(|(own, ..)| require_reachable(state, own.node, own.host))
}

/// Fails if the copy would replace another stack's image: service `web` of the copy `shop-admin` has the same image
/// name as service `admin-web` of the stack `shop`. Other names are not compared, because the error would reveal them.
fn check_images(state: &Snapshot, stack: &str, request: &CopyRequest) -> Result<(), String> {
    let prefix = format!("{stack}-");
    let own: BTreeSet<String> =
        request.images.iter().map(|image| image_name(image)).filter(|name| name.starts_with(&prefix)).collect();
    let others = state.services().filter(|other| !own.is_empty() && !is_in_stack(&other.spec.labels, stack));
    let pushed = others.filter_map(|other| other.spec.task.container()).filter(|container| container.is_image_pushed);
    match pushed.map(|container| image_name(&container.image)).find(|name| own.contains(name)) {
        Some(name) => Err(format!("it would replace image {name}, which a service outside it uses; use another name")),
        None => Ok(()),
    }
}

fn check_size(cluster: &Cluster, stack: &str, copy: &StackCopy) -> Result<(), String> {
    let others = cluster.stack_copies.iter().filter(|(name, _)| *name != stack).map(|(_, other)| other);
    let names = others.chain([copy]).flat_map(|copy| copy.images.iter().chain(&copy.shared));
    if copy.images.len() > NAMES_MAX {
        Err(format!("its deployments have built more than {NAMES_MAX} images; remove the copy, and deploy it again"))
    } else if names.map(String::len).sum::<usize>() > ALL_NAMES_BYTES_MAX {
        let limit = ALL_NAMES_BYTES_MAX >> 10;
        Err(format!("the image names and shared names of all copies would exceed {limit} KiB; remove unused copies"))
    } else {
        Ok(())
    }
}
