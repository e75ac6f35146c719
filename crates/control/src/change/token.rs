//! Join tokens: `SWMTKN-1-<digest of the root CA>-<secret>`. The worker and manager tokens are permanent. Additional
//! tokens can expire, and only their digest is stored.

use super::Rejection;
use model::{Cluster, CustomJoinToken, Role, Timestamp, limits};
use seams::{Rand, RandExt as _};
use sha2::{Digest as _, Sha256};
use std::collections::BTreeMap;
use std::time::Duration;
use store::Transaction;

/// A request to create an additional join token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewToken {
    /// The role of the nodes that join with it.
    pub role: Role,
    /// The lifetime, or `None` for a token that never expires.
    pub ttl: Option<Duration>,
    /// The maximum number of uses, or `None` for no limit.
    pub uses: Option<u32>,
    /// The initial labels of the nodes that join with it.
    pub labels: BTreeMap<String, String>,
}

/// Creates a token. Returns the transaction and the token's text.
///
/// # Errors
/// Fails if the maximum number of tokens is reached.
pub fn create(
    cluster: &Cluster,
    id: &str,
    request: &NewToken,
    now: Timestamp,
    rng: &dyn Rand,
) -> Result<(Transaction, String), Rejection> {
    let mut cluster = cluster.clone();
    cluster.security.prune_tokens(now);
    if cluster.security.tokens.values().filter(|token| !token.is_expired_or_used_up(now)).count()
        >= limits::JOIN_TOKENS_MAX
    {
        return Err(Rejection::TooManyTokens);
    }
    let root_digest = root_digest(&cluster).to_owned();
    let text = format!("SWMTKN-1-{root_digest}-{}", rng.id25());
    let token = CustomJoinToken {
        role: request.role,
        digest: Sha256::digest(text.as_bytes()).into(),
        created_at: now,
        expires_at: request.ttl.map(|ttl| now.plus(ttl)),
        uses_left: request.uses,
        labels: request.labels.clone(),
        root_digest,
    };
    cluster.security.tokens.insert(id.to_owned(), token);
    let mut tx = Transaction::new(now);
    tx.update(cluster);
    Ok((tx, text))
}

/// Revokes a token immediately. Nodes that have joined with it stay in the swarm.
pub fn revoke(cluster: &Cluster, id: &str, now: Timestamp) -> Transaction {
    let mut cluster = cluster.clone();
    cluster.security.prune_tokens(now);
    cluster.security.tokens.remove(id);
    let mut tx = Transaction::new(now);
    tx.update(cluster);
    tx
}

/// Returns the root CA digest that the permanent tokens contain. A joining node uses it to verify the root CA.
pub fn root_digest(cluster: &Cluster) -> &str {
    cluster.join_tokens.worker.split('-').nth(2).unwrap_or_default()
}

/// Replaces the secret part of a permanent token.
pub(super) fn rotate(token: &mut String, rng: &dyn Rand) {
    let head = token.rsplit_once('-').map_or("", |(head, _)| head);
    *token = format!("{head}-{}", rng.id25());
}
