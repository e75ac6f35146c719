//! `/swarmlite/access`, `/swarmlite/whoami` and `/swarmlite/audit`: grants and the audit log.

use crate::Api;
use crate::access::rights::Rights;
use crate::handlers::logs::tail;
use crate::transport::reply::{Reply, json, json_bytes};
use crate::transport::request::{Request, unix_ns};
use convert::access::{audit_record, parse_grant};
use convert::rejection::no_cluster;
use docker_api::{AccessGrant, Failure, FullAuditPart};
use features::access::grants::{self, GrantError};
use http::StatusCode;
use model::{AccessRole, AuditEntry, AuditSection, Grant, PackedAuditEntry, Timestamp};
use serde::{Serialize, Serializer};
use std::collections::BTreeMap;
use store::Snapshot;

/// `GET /swarmlite/access`
pub(crate) async fn list(api: &Api, request: &Request) -> Result<Reply, Failure> {
    let state = api.read(request).await?;
    let all = &state.cluster().ok_or_else(no_cluster)?.security.access;
    Ok(json(&all.iter().map(|(user, grant)| convert::access::grant(user, grant)).collect::<Vec<_>>()))
}

/// `GET /swarmlite/whoami`. It needs no quorum.
pub(crate) fn whoami(api: &Api) -> Reply {
    json(&own_grant(api))
}

/// Returns the client's name and rights.
pub(super) fn own_grant(api: &Api) -> AccessGrant {
    let user = &api.caller().name;
    let with_role = |role: &str| AccessGrant { user: user.clone(), role: role.to_owned(), ..AccessGrant::default() };
    match &api.client.rights {
        Rights::Limited(grant) => convert::access::grant(user, grant),
        Rights::Admin => with_role(AccessRole::Admin.as_str()),
        Rights::Viewer => with_role("viewer"),
        Rights::None => with_role(AccessRole::Revoked.as_str()),
    }
}

/// `POST /swarmlite/access/{user}/grant`
pub(crate) async fn grant(api: &Api, mut request: Request, user: &str) -> Result<Reply, Failure> {
    let (role, added) = parse_grant(request.json().await?, false)?;
    let grant = set(api, user, |state| grants::grant(state, user, role, &added)).await?;
    Ok(json(&convert::access::grant(user, &grant)))
}

/// `POST /swarmlite/access/{user}/revoke`
pub(crate) async fn revoke(api: &Api, mut request: Request, user: &str) -> Result<Reply, Failure> {
    let (role, removed) = parse_grant(request.json().await?, true)?;
    if role.is_some() {
        return Err(Failure::bad_request("a role cannot be revoked alone: grant a lower role, or revoke all access"));
    }
    let is_forced = request.query.is_on("force");
    let grant = set(api, user, |state| grants::revoke(state, user, &removed, is_forced)).await?;
    Ok(json(&convert::access::grant(user, &grant)))
}

/// `DELETE /swarmlite/access/{user}`
pub(crate) async fn remove(api: &Api, user: &str) -> Result<Reply, Failure> {
    set(api, user, |state| grants::revoke(state, user, &Grant::default(), false)).await?;
    Ok(json_bytes(StatusCode::NO_CONTENT, ""))
}

/// Replaces a user's grant with the result of `build`, and returns it.
async fn set(
    api: &Api,
    user: &str,
    build: impl Fn(&Snapshot) -> Result<Grant, GrantError> + Sync,
) -> Result<Grant, Failure> {
    let mut stored = Grant::default();
    api.change(|state, now| {
        stored = build(state).map_err(failure)?;
        let caller = api.caller();
        let stays_admin = stored.role == AccessRole::Admin;
        if caller.can_have_grant() && caller.name == user && !stays_admin {
            let advice = "ask another administrator, or run the command as root on a manager";
            return Err(Failure::new(409, format_args!("user {user} cannot reduce their own access: {advice}")).into());
        }
        Ok(grants::store(state.cluster().ok_or_else(no_cluster)?, user, stored.clone(), now).map_err(failure)?)
    })
    .await?;
    Ok(stored)
}

fn failure(error: GrantError) -> Failure {
    let status = match error {
        GrantError::NotFound(_) | GrantError::Unknown(_) => 404,
        GrantError::Invalid(..) => 400,
    };
    Failure::new(status, error)
}

/// Returns true if the entry is about the stack. A volume's record has no stack label, so its name decides.
fn concerns_stack(entry: &AuditEntry, stack: &str) -> bool {
    let has_prefix = || entry.object.strip_prefix(stack).is_some_and(|rest| rest.starts_with('_'));
    entry.stack == stack || (entry.action.starts_with("volume ") && has_prefix())
}

/// Names a joined node by its hostname, which the swarm learns only after the join.
fn with_hostname(state: &Snapshot, mut entry: AuditEntry) -> AuditEntry {
    let id = entry.object.parse().ok().filter(|_| entry.action == features::audit::JOIN);
    if let Some(description) = id.and_then(|id| state.node(&id)?.description.as_ref()) {
        entry.object.clone_from(&description.hostname);
    }
    entry
}

/// An audit entry that is unpacked only while it is serialized. All entries together would take as much memory as the
/// rest of a manager, and the allocator would keep much of it.
struct LazyRecord<'a> {
    state: &'a Snapshot,
    packed: &'a PackedAuditEntry,
}

impl Serialize for LazyRecord<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        audit_record(&with_hostname(self.state, self.packed.unpack())).serialize(serializer)
    }
}

/// `GET /swarmlite/audit/full`
pub(crate) async fn full_audit_parts(api: &Api, request: &Request) -> Result<Reply, Failure> {
    let state = api.read(request).await?;
    api.compute(move || {
        let mut parts: BTreeMap<AuditSection, (Timestamp, usize)> = BTreeMap::new();
        state.audit_entries().for_each(|entry| parts.entry(entry.section).or_insert((entry.at, 0)).1 += 1);
        parts.retain(|section, (_, count)| *count >= section.capacity());
        let part = |(section, (oldest, _)): (AuditSection, (Timestamp, usize))| FullAuditPart {
            part: section.as_str().to_owned(),
            oldest: convert::time(oldest),
        };
        json(&parts.into_iter().map(part).collect::<Vec<_>>())
    })
    .await
}

/// `GET /swarmlite/audit`
pub(crate) async fn audit(api: &Api, request: &Request) -> Result<Reply, Failure> {
    let query = request.query.clone();
    let since = unix_ns("since", query.get("since"))?.unwrap_or(0);
    let until = unix_ns("until", query.get("until"))?.unwrap_or(u64::MAX);
    let limit = tail(query.get("tail"))?.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX);
    let state = api.read(request).await?;
    api.compute(move || {
        let (stack, user) = (query.get("stack"), query.get("user"));
        let is_selected = |entry: &AuditEntry| {
            (since..=until).contains(&entry.at.0)
                && (stack.is_empty() || concerns_stack(entry, stack))
                && (user.is_empty() || entry.user == user)
        };
        let time_if_selected =
            |packed: &PackedAuditEntry| Some(packed.unpack()).filter(is_selected).map(|entry| entry.at);
        let mut entries: Vec<(Timestamp, LazyRecord<'_>)> = state
            .packed_audit_entries()
            .filter_map(|packed| Some((time_if_selected(packed)?, LazyRecord { state: &state, packed })))
            .collect();
        entries.sort_by_key(|(at, _)| *at);
        let skipped = entries.len().saturating_sub(limit);
        json(&entries.iter().skip(skipped).map(|(_, record)| record).collect::<Vec<_>>())
    })
    .await
}
