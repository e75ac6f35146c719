//! Creation, revocation and lookup of dashboard logins. A login token has the form `SWMWEB-1-<secret>`, and only its
//! digest is stored.

use super::Rejection;
use model::{Cluster, Login, Timestamp, limits};
use seams::{Rand, RandExt as _};
use sha2::{Digest as _, Sha256};
use std::time::Duration;
use store::Transaction;

/// A request to create a login.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewLogin {
    /// The name of the user.
    pub name: String,
    /// Whether the login is read-only.
    pub is_viewer: bool,
    /// The lifetime, or `None` for a login that never expires.
    pub ttl: Option<Duration>,
}

/// Creates a login. Returns the transaction and the secret token.
///
/// # Errors
/// Fails if the name is taken or the maximum number of logins is reached.
pub fn create(
    cluster: &Cluster,
    id: &str,
    request: &NewLogin,
    now: Timestamp,
    rng: &dyn Rand,
) -> Result<(Transaction, String), Rejection> {
    let mut cluster = cluster.clone();
    let logins = &mut cluster.security.logins;
    logins.retain(|_, login| !login.is_expired(now));
    if logins.values().any(|login| login.name == request.name) {
        return Err(Rejection::LoginExists(request.name.clone()));
    }
    if logins.len() >= limits::LOGINS_MAX {
        return Err(Rejection::TooManyLogins);
    }
    let token = format!("SWMWEB-1-{}", rng.id25());
    let login = Login {
        name: request.name.clone(),
        is_viewer: request.is_viewer,
        digest: digest(&token),
        created_at: now,
        expires_at: request.ttl.map(|ttl| now.plus(ttl)),
    };
    logins.insert(id.to_owned(), login);
    let mut tx = Transaction::new(now);
    tx.update(cluster);
    Ok((tx, token))
}

/// Revokes a login immediately.
pub fn revoke(cluster: &Cluster, id: &str, now: Timestamp) -> Transaction {
    let mut cluster = cluster.clone();
    cluster.security.logins.remove(id);
    let mut tx = Transaction::new(now);
    tx.update(cluster);
    tx
}

/// Returns the ID and the login for a token, unless it is unknown or expired.
pub fn find<'a>(cluster: &'a Cluster, token: &str, now: Timestamp) -> Option<(&'a String, &'a Login)> {
    // Comparing digests leaks nothing about the token through timing.
    let digest = digest(token);
    cluster.security.logins.iter().find(|(_, login)| login.digest == digest && !login.is_expired(now))
}

fn digest(token: &str) -> [u8; 32] {
    Sha256::digest(token.as_bytes()).into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::testing;
    use store::{Change, Object};

    fn after(tx: Transaction) -> Cluster {
        match tx.changes.into_iter().next() {
            Some(Change::Put(Object::Cluster(cluster))) => Cluster::clone(&cluster),
            other => panic!("{other:?}"),
        }
    }

    // Promise: dashboard-login
    #[test]
    fn login_is_valid_until_expired_or_revoked() {
        let rng = seams::real::OsRand;
        let request = NewLogin { name: "ann".into(), is_viewer: true, ttl: Some(Duration::from_nanos(10)) };
        let (tx, token) = create(&testing::cluster(), "id", &request, Timestamp(5), &rng).unwrap();
        let cluster = after(tx);
        let name =
            |cluster: &Cluster, token: &str, at| find(cluster, token, Timestamp(at)).map(|(_, l)| l.name.clone());
        assert_eq!(name(&cluster, &token, 14).as_deref(), Some("ann"));
        assert_eq!((name(&cluster, &token, 15), name(&cluster, "SWMWEB-1-x", 14)), (None, None));
        assert_eq!(name(&after(revoke(&cluster, "id", Timestamp(6))), &token, 7), None);
    }
}
