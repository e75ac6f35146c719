//! `/swarmlite/tokens`: join tokens with an expiry time or a limited number of uses. Only a digest is stored; the token
//! is returned once, at creation.

use crate::Api;
use crate::transport::reply::{Reply, json, json_bytes, json_with};
use crate::transport::request::Request;
use control::change::Rejection;
use control::change::token::{self, NewToken, root_digest};
use convert::lookup;
use convert::rejection::{ChangeError, no_cluster};
use docker_api::errors::Code;
use docker_api::{Failure, GoDuration, GoTime, Secret, TokenCreateRequest, TokenCreateResponse, TokenSummary};
use http::StatusCode;
use model::{Cluster, CustomJoinToken, Role, Timestamp, limits};
use seams::{Rand, RandExt as _};
use std::collections::BTreeMap;
use std::time::Duration;
use store::Transaction;

/// `GET /swarmlite/tokens`
pub(crate) async fn list(api: &Api, request: &Request) -> Result<Reply, Failure> {
    let snapshot = api.read(request).await?;
    let cluster = snapshot.cluster().ok_or_else(no_cluster)?;
    let mut live: Vec<_> = live(cluster, api.now()).collect();
    live.sort_by_key(|(_, token)| token.created_at);
    let root = root_digest(cluster);
    let shown: Vec<TokenSummary> = live.into_iter().map(|(id, token)| summary(id, token, root)).collect();
    Ok(json(&shown))
}

/// Returns the tokens that are still valid, with their IDs.
fn live(cluster: &Cluster, now: Timestamp) -> impl Iterator<Item = (&String, &CustomJoinToken)> {
    cluster.security.tokens.iter().filter(move |(_, token)| !token.is_expired_or_used_up(now))
}

fn summary(id: &str, token: &CustomJoinToken, root: &str) -> TokenSummary {
    let time = |t: Timestamp| GoTime::from_unix_ns(t.0);
    TokenSummary {
        id: id.to_owned(),
        role: token.role.as_str().into(),
        created_at: time(token.created_at),
        expires_at: token.expires_at.map(time),
        uses_left: token.uses_left.map(u64::from),
        labels: token.labels.clone(),
        old_root: token.root_digest != root,
    }
}

/// `POST /swarmlite/tokens`
pub(crate) async fn create(api: &Api, mut request: Request) -> Result<Reply, Failure> {
    let new = parse_request(request.json().await?)?;
    let created = issue(api, |cluster, id, now, rand| token::create(cluster, id, &new, now, rand)).await;
    created.map(|(id, token)| json_with(StatusCode::CREATED, &TokenCreateResponse { id, token }))
}

/// `DELETE /swarmlite/tokens/{id}`
pub(crate) async fn revoke(api: &Api, id: &str) -> Result<Reply, Failure> {
    change_cluster(api, |cluster, now| {
        let found = live(cluster, now).map(|(known, _)| known).filter(|known| known.starts_with(id));
        Ok(token::revoke(cluster, lookup::unique("token", id, found)?, now))
    })
    .await?;
    Ok(json_bytes(StatusCode::NO_CONTENT, ""))
}

fn parse_request(sent: TokenCreateRequest) -> Result<NewToken, Failure> {
    let role = Role::parse(&sent.role).ok_or_else(|| {
        let shown: String = sent.role.chars().take(64).collect();
        Failure::invalid(format_args!("unknown role {shown:?}: must be worker or manager"))
    })?;
    let ttl = ttl(sent.ttl, "token")?;
    let uses = u32::try_from(sent.uses).map_err(|_| {
        Failure::invalid(format_args!("a join token's Uses must be at most {}; omit it for unlimited uses", u32::MAX))
    })?;
    check_labels(&sent.labels)?;
    Ok(NewToken { role, ttl, uses: Some(uses).filter(|n| *n > 0), labels: sent.labels })
}

fn check_labels(labels: &BTreeMap<String, String>) -> Result<(), Failure> {
    let bytes: usize = labels.iter().map(|(k, v)| k.len() + v.len()).sum();
    if labels.len() > limits::JOIN_TOKEN_LABELS_MAX || bytes > limits::JOIN_TOKEN_LABEL_BYTES_MAX {
        return Err(Failure::invalid(format_args!(
            "a join token can have at most {} labels and {} bytes of labels, but the request has {} labels and {bytes} bytes",
            limits::JOIN_TOKEN_LABELS_MAX,
            limits::JOIN_TOKEN_LABEL_BYTES_MAX,
            labels.len()
        )));
    }
    match labels
        .iter()
        .find(|(k, v)| k.trim().is_empty() || k.contains(char::is_control) || v.contains(char::is_control))
    {
        Some((key, _)) => Err(Failure::invalid(format_args!(
            "invalid label {key:?}: a label needs a name, and its name and value must not contain control characters"
        ))),
        None => Ok(()),
    }
}

/// Validates a lifetime. `None` means no expiry.
pub(crate) fn ttl(sent: GoDuration, kind: &str) -> Result<Option<Duration>, Failure> {
    let ttl = sent.to_std().ok_or_else(|| {
        Failure::invalid(format_args!("TTL must not be negative; omit it for a {kind} that never expires"))
    })?;
    Ok(Some(ttl).filter(|ttl| !ttl.is_zero()))
}

/// Creates a token or login, and returns its ID and secret.
pub(crate) async fn issue(
    api: &Api,
    mut create: impl FnMut(&Cluster, &str, Timestamp, &dyn Rand) -> Result<(Transaction, String), Rejection> + Send,
) -> Result<(String, Secret), Failure> {
    let rand = &*api.deps().env.rand;
    let id = rand.id25();
    let mut text = String::new();
    change_cluster(api, |cluster, now| {
        let (tx, created) = create(cluster, &id, now, rand)?;
        text = created;
        Ok(tx)
    })
    .await?;
    Ok((id, Secret(text)))
}

/// Changes the cluster object. If the change keeps conflicting with other writes, the error is "unavailable". The usual
/// "out of sequence" error would blame an outdated object version, but the client sent no version.
pub(crate) async fn change_cluster(
    api: &Api,
    mut build: impl FnMut(&Cluster, Timestamp) -> Result<Transaction, ChangeError> + Send,
) -> Result<(), Failure> {
    let result = api.change(|state, now| build(state.cluster().ok_or(Rejection::NoCluster)?, now)).await;
    result.map_err(|error| match error == Failure::out_of_sequence() {
        true => Failure::rpc(Code::Unavailable, "the swarm is receiving too many concurrent changes; try again"),
        false => error,
    })
}
