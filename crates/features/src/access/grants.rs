//! Granting and revoking access.

use model::{AccessRole, Cluster, Grant, GrantedName, Timestamp};
use store::{Object, Snapshot, Transaction, bytes_of};

/// The limit on the size of all grants. They are part of the cluster object, which must fit into one transaction.
const GRANTS_BYTES_MAX: u64 = 256 << 10;
/// The maximum length of a user name, which is also that of a login's name and a certificate's common name.
const USER_CHARS_MAX: usize = 64;

/// The reason why a grant cannot be changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum GrantError {
    /// The user has no grant.
    #[error("user {0} has no grant: run `swarmlite access ls` to list the grants")]
    NotFound(String),
    /// The swarm has never heard of the user.
    #[error(
        "user {0} has no grant and no dashboard login: check the name with `swarmlite access ls`, or to block a \
         certificate or a Unix user of that name, add --force"
    )]
    Unknown(String),
    /// The request is invalid. The second field has the reason and the remedy.
    #[error("cannot change the access of user {0}: {1}")]
    Invalid(String, String),
}

/// Adds the names, ports, permissions and keys of `added` to a user's grant, and sets the role if there is one.
///
/// # Errors
/// Fails if the grant would be incomplete, or if another user has one of the keys.
pub fn grant(state: &Snapshot, user: &str, role: Option<AccessRole>, added: &Grant) -> Result<Grant, GrantError> {
    let invalid = |reason: &str| Err(GrantError::Invalid(user.to_owned(), reason.to_owned()));
    let mut grant = find(state, user).cloned().unwrap_or_default();
    grant.role = role.unwrap_or(grant.role);
    for (kind, patterns) in added.names.iter().filter(|(_, patterns)| !patterns.is_empty()) {
        grant.names.entry(*kind).or_default().extend(patterns.iter().cloned());
    }
    grant.ports.extend(&added.ports);
    grant.ssh_keys.extend(added.ssh_keys.clone());
    (grant.logs, grant.exec) = (grant.logs || added.logs, grant.exec || added.exec);
    let mut others = state.cluster().into_iter().flat_map(|c| &c.security.access).filter(|(name, _)| *name != user);
    if let Some((other, _)) =
        others.find(|(_, other)| added.ssh_keys.keys().any(|key| other.ssh_keys.contains_key(key)))
    {
        return invalid(&format!("the SSH key already identifies user {other}; use a separate key for each user"));
    }
    let is_restricted = !added.names.is_empty() || !added.ports.is_empty();
    match grant.role {
        _ if user == "root" => invalid("root on a manager always has full access; choose another name"),
        AccessRole::Revoked => invalid("the user has no role; add --role view, plan, deploy or admin"),
        AccessRole::Admin if is_restricted => {
            invalid("the role admin cannot be limited to stacks or other names; use --role deploy")
        }
        AccessRole::Admin => Ok(Grant { role: grant.role, ssh_keys: grant.ssh_keys, ..Grant::default() }),
        _ if grant.patterns(GrantedName::Stack).next().is_none() => {
            invalid("the role applies to no stack; add --stack NAME, or --stack '*' for all stacks")
        }
        _ => Ok(grant),
    }
}

/// Removes the names, ports, permissions and keys of `removed` from a user's grant. If `removed` is empty, revokes all
/// access. The swarm does not know the certificates and Unix users, so a user who has only those needs `is_forced`.
///
/// # Errors
/// Fails if the grant lacks one of them, so that a typo does not leave access in place.
pub fn revoke(state: &Snapshot, user: &str, removed: &Grant, is_forced: bool) -> Result<Grant, GrantError> {
    if *removed == Grant::default() {
        let has_login = state.cluster().is_some_and(|cluster| cluster.security.logins.contains_key(user));
        let is_known = is_forced || has_login || find(state, user).is_some();
        return if is_known { Ok(Grant::default()) } else { Err(GrantError::Unknown(user.to_owned())) };
    }
    let mut grant = find(state, user).ok_or_else(|| GrantError::NotFound(user.to_owned()))?.clone();
    let mut missing = Vec::new();
    for (kind, patterns) in &removed.names {
        let granted = grant.names.entry(*kind).or_default();
        missing.extend(patterns.iter().filter(|p| !granted.remove(p)).map(|p| format!("--{} {p}", kind.as_str())));
    }
    grant.names.retain(|_, patterns| !patterns.is_empty());
    missing
        .extend(removed.ports.iter().filter(|range| !grant.ports.remove(range)).map(|range| format!("--port {range}")));
    let keys = removed.ssh_keys.keys().filter(|key| grant.ssh_keys.remove(*key).is_none());
    missing.extend(keys.map(|key| format!("the SSH key {key}")));
    for (flag, is_removed, is_granted) in
        [("--logs", removed.logs, &mut grant.logs), ("--exec", removed.exec, &mut grant.exec)]
    {
        if is_removed && !std::mem::take(is_granted) {
            missing.push(flag.to_owned());
        }
    }
    match missing.first() {
        Some(item) => {
            let reason = format!("the grant does not list {item}; run `swarmlite access ls` to see what it lists");
            Err(GrantError::Invalid(user.to_owned(), reason))
        }
        None => Ok(grant),
    }
}

/// Stores a user's grant. None is ever removed, because the user's credentials would regain their own rights.
///
/// # Errors
/// Fails if the name is invalid, or if the grants would be too large.
pub fn store(cluster: &Cluster, user: &str, grant: Grant, now: Timestamp) -> Result<Transaction, GrantError> {
    let invalid = |reason: String| Err(GrantError::Invalid(format!("{:.64}", user.escape_debug().to_string()), reason));
    if !(1..=USER_CHARS_MAX).contains(&user.chars().count()) || user.contains(char::is_control) || user.trim() != user {
        return invalid(format!("use 1 to {USER_CHARS_MAX} characters, without control characters or outer spaces"));
    }
    let (mut tx, mut new) = (Transaction::new(now), cluster.clone());
    let old = new.security.access.remove(user);
    if old.as_ref() == Some(&grant) {
        return Ok(tx);
    }
    // Taking access away always succeeds.
    let grows = !old.unwrap_or_default().includes(&grant);
    new.security.access.insert(user.to_owned(), grant);
    if grows && grants_bytes(&new) > GRANTS_BYTES_MAX {
        let limit = GRANTS_BYTES_MAX >> 10;
        return invalid(format!("all grants would exceed {limit} KiB; use patterns, or remove unused grants"));
    }
    tx.update(new);
    Ok(tx)
}

fn grants_bytes(cluster: &Cluster) -> u64 {
    let mut without = cluster.clone();
    without.security.access.clear();
    bytes_of(&Object::from(cluster.clone())) - bytes_of(&Object::from(without))
}

/// Returns the grant of a user.
pub fn find<'a>(state: &'a Snapshot, user: &str) -> Option<&'a Grant> {
    state.cluster()?.security.access.get(user)
}
