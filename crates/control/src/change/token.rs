//! Join tokens: `SWMTKN-1-<digest of the root>-<secret>`. Two stand as long as the swarm; others have an end, and of those only a
//! digest is stored.

use super::Rejection;
use model::{Cluster, CustomJoinToken, Role, Timestamp, limits};
use seams::{Rand, RandExt as _};
use sha2::{Digest as _, Sha256};
use std::collections::BTreeMap;
use std::time::Duration;
use store::Transaction;

/// What a user wants of a token with an end.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewToken {
    /// The role that it admits to.
    pub role: Role,
    /// For how long; `None` for ever.
    pub ttl: Option<Duration>,
    /// How often; `None` for any number.
    pub uses: Option<u32>,
    /// Labels that a node is born with.
    pub labels: BTreeMap<String, String>,
}

/// Makes a token, and says its text.
///
/// # Errors
/// There are as many as there can be.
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

/// Takes a token back: from now on it admits nobody. Nodes that it has admitted stay.
pub fn revoke(cluster: &Cluster, id: &str, now: Timestamp) -> Transaction {
    let mut cluster = cluster.clone();
    cluster.security.prune_tokens(now);
    cluster.security.tokens.remove(id);
    let mut tx = Transaction::new(now);
    tx.update(cluster);
    tx
}

/// The digest that the standing tokens name: that of the root which joiners are to find.
pub fn root_digest(cluster: &Cluster) -> &str {
    cluster.join_tokens.worker.split('-').nth(2).unwrap_or_default()
}

/// Puts another secret into a standing token.
pub(super) fn rotate(token: &mut String, rng: &dyn Rand) {
    let head = token.rsplit_once('-').map_or("", |(head, _)| head);
    *token = format!("{head}-{}", rng.id25());
}
