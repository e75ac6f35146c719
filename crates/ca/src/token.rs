//! Generation, parsing and validation of join tokens: `SWMTKN-1-<digest of the root certificate>-<secret>`.
//!
//! A cluster has two permanent tokens, one for workers and one for managers. Users can create further tokens that have
//! an expiry, a use limit or node labels.

use crate::encoding::{base36, is_base36};
use model::{Cluster, JoinTokens, NodeId, Role, Timestamp};
use seams::Rand;
use sha2::{Digest as _, Sha256};
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use subtle::ConstantTimeEq as _;

/// The length of the digest: SHA-256 in base 36.
const DIGEST_CHARS: usize = 50;
/// The length of the secret: 16 bytes in base 36.
const SECRET_CHARS: usize = 25;

/// A join token. It is a bearer credential, so `Debug` omits the secret. [`fmt::Display`] prints the whole token.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinToken {
    digest: String,
    secret: String,
}

/// An error from parsing a join token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidToken {
    /// The token does not have four parts.
    #[error(
        "invalid join token: a token has the form SWMTKN-1-<digest>-<secret>; copy the whole token from `swarm join-token`"
    )]
    Malformed,
    /// The version is unsupported.
    #[error("invalid join token: its version is not 1; get a token from a Swarmlite manager with `swarm join-token`")]
    Version,
    /// The digest is malformed.
    #[error("invalid join token: its digest is not {DIGEST_CHARS} characters of 0-9 and a-z")]
    Digest,
    /// The secret is malformed.
    #[error("invalid join token: its secret is not {SECRET_CHARS} characters of 0-9 and a-z")]
    Secret,
}

/// The manager's root certificate does not match the token. Nothing was sent to the manager.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "remote CA does not match fingerprint. Expected: {expected}, got: {got}. The token belongs to another cluster or \
     predates a root CA rotation, or the connection to the manager is being intercepted; nothing was sent"
)]
pub struct RootMismatch {
    /// The digest in the token.
    pub expected: String,
    /// The digest of the root certificate that was presented.
    pub got: String,
}

/// Generates the worker and manager tokens.
pub fn generate_join_tokens(root_pem: &str, rand: &dyn Rand) -> JoinTokens {
    JoinTokens {
        worker: JoinToken::generate(root_pem, rand).to_string(),
        manager: JoinToken::generate(root_pem, rand).to_string(),
    }
}

/// The role and labels that a valid token gives to a joining node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinGrant {
    /// The role.
    pub role: Role,
    /// The ID of the user-created token. `None` for the two permanent tokens.
    pub token_id: Option<String>,
    /// The node's initial labels.
    pub labels: BTreeMap<String, String>,
}

/// The reason why a join token is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TokenRejection {
    /// The token is unknown or was revoked. The message matches SwarmKit's.
    #[error("A valid join token is necessary to join this cluster")]
    Unknown,
    /// The token has expired. Only a client that knows the whole token gets this error.
    #[error("the join token has expired; get a new one on a manager with `swarm join-token`")]
    Expired,
    /// The token has no uses left. Only a client that knows the whole token gets this error.
    #[error("the join token has no uses left; get a new one on a manager with `swarm join-token`")]
    UsedUp,
}

/// Validates a presented token and returns what it grants. The token is hashed and compared in constant time with the
/// hash of every token of the cluster. The timing therefore reveals nothing about the valid tokens.
///
/// # Errors
/// Fails if the token is unknown, expired or used up.
pub fn admit(presented: &str, cluster: &Cluster, now: Timestamp) -> Result<JoinGrant, TokenRejection> {
    let permanent = admitted_role(presented, &cluster.join_tokens);
    let presented = token_digest(presented);
    // Compare all tokens, even after a match.
    let custom = cluster.security.tokens.iter().fold(None, |found, (id, token)| {
        let same = bool::from(presented.ct_eq(&token.digest));
        found.or(same.then_some((id, token)))
    });
    let (id, token) = match (permanent, custom) {
        (None, None) => return Err(TokenRejection::Unknown),
        // A user-created token never equals a permanent token, but if both matched, the permanent token would win.
        (Some(role), _) => return Ok(JoinGrant { role, token_id: None, labels: BTreeMap::new() }),
        (None, Some(custom)) => custom,
    };
    if token.expires_at.is_some_and(|end| end <= now) {
        return Err(TokenRejection::Expired);
    }
    if token.uses_left == Some(0) {
        return Err(TokenRejection::UsedUp);
    }
    Ok(JoinGrant { role: token.role, token_id: Some(id.clone()), labels: token.labels.clone() })
}

/// Returns the role of the permanent token that matches, if any. Runs in constant time.
pub fn admitted_role(presented: &str, tokens: &JoinTokens) -> Option<Role> {
    let presented = token_digest(presented);
    let is_worker = presented.ct_eq(&token_digest(&tokens.worker));
    let is_manager = presented.ct_eq(&token_digest(&tokens.manager));
    // The two tokens are never equal, but if they were, the less privileged role would win.
    if bool::from(is_worker) {
        Some(Role::Worker)
    } else if bool::from(is_manager) {
        Some(Role::Manager)
    } else {
        None
    }
}

/// Returns the SHA-256 digest of a whole token. The cluster stores user-created tokens in this form
/// ([`model::CustomJoinToken::digest`]).
pub fn token_digest(token: &str) -> [u8; 32] {
    Sha256::digest(token.as_bytes()).into()
}

/// Derives a joining node's ID from a secret that the node generated, so that a retried join gets the same ID. The ID
/// is public and reveals nothing about the secret.
pub fn node_id_from_secret(secret: &str) -> Option<NodeId> {
    // Like every object ID, a node ID is 16 bytes written as 25 base-36 digits.
    base36(&Sha256::digest(secret.as_bytes())[..16], SECRET_CHARS).parse().ok()
}

/// SHA-256 of the root certificate's PEM text, in base 36.
fn root_digest(root_pem: &str) -> String {
    base36(&Sha256::digest(root_pem.as_bytes()), DIGEST_CHARS)
}

// === impl JoinToken ===

impl JoinToken {
    /// Generates a token for the cluster with this root certificate.
    pub fn generate(root_pem: &str, rand: &dyn Rand) -> JoinToken {
        let mut secret = [0; 16];
        rand.fill(&mut secret);
        JoinToken { digest: root_digest(root_pem), secret: base36(&secret, SECRET_CHARS) }
    }

    /// Checks that the root certificate that a manager presents matches the token.
    ///
    /// # Errors
    /// Fails on a mismatch. The joining node must then stop without sending anything.
    pub fn check_root(&self, root_pem: &str) -> Result<(), RootMismatch> {
        let got = root_digest(root_pem);
        if got == self.digest { Ok(()) } else { Err(RootMismatch { expected: self.digest.clone(), got }) }
    }
}

impl FromStr for JoinToken {
    type Err = InvalidToken;

    fn from_str(s: &str) -> Result<JoinToken, InvalidToken> {
        let parts: Vec<&str> = s.splitn(6, '-').collect();
        let ["SWMTKN", version, rest @ ..] = parts.as_slice() else { return Err(InvalidToken::Malformed) };
        if *version != "1" {
            return Err(InvalidToken::Version);
        }
        let [digest, secret] = rest else { return Err(InvalidToken::Malformed) };
        if digest.len() != DIGEST_CHARS || !is_base36(digest) {
            return Err(InvalidToken::Digest);
        }
        if secret.len() != SECRET_CHARS || !is_base36(secret) {
            return Err(InvalidToken::Secret);
        }
        Ok(JoinToken { digest: (*digest).to_owned(), secret: (*secret).to_owned() })
    }
}

impl fmt::Display for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SWMTKN-1-{}-{}", self.digest, self.secret)
    }
}

impl fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JoinToken").field("digest", &self.digest).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use seams::real::OsRand;

    const ROOT: &str = "a root certificate";

    #[test]
    fn token_round_trips_and_verifies_its_root() {
        let token = JoinToken::generate(ROOT, &OsRand);
        let text = token.to_string();
        assert_eq!(text.len(), "SWMTKN-1-".len() + 50 + 1 + 25);
        let parsed: JoinToken = text.parse().unwrap();
        assert_eq!(parsed, token);
        assert_eq!(parsed.check_root(ROOT), Ok(()));
        assert!(parsed.check_root("another").unwrap_err().to_string().contains("nothing was sent"));
        assert!(!format!("{token:?}").contains(&token.secret));
    }

    #[test]
    fn malformed_token_reports_reason() {
        let good = JoinToken::generate(ROOT, &OsRand).to_string();
        for (bad, expected) in [
            (String::new(), InvalidToken::Malformed),
            ("SWMTKN-1".into(), InvalidToken::Malformed),
            ("SWMTKN-1-abc".into(), InvalidToken::Malformed),
            (format!("{good}-x"), InvalidToken::Malformed),
            (good.replace("SWMTKN-1", "SWMTKN-2"), InvalidToken::Version),
            (format!("SWMTKN-1-{}-{}", "a".repeat(49), "a".repeat(25)), InvalidToken::Digest),
            (format!("SWMTKN-1-{}-{}", "A".repeat(50), "a".repeat(25)), InvalidToken::Digest),
            (format!("SWMTKN-1-{}-{}", "a".repeat(50), "a".repeat(26)), InvalidToken::Secret),
            (format!("{good} "), InvalidToken::Secret),
        ] {
            assert_eq!(bad.parse::<JoinToken>(), Err(expected), "{bad}");
            assert!(expected.to_string().starts_with("invalid join token"));
        }
    }

    // Promise: join-token
    #[test]
    fn only_exact_token_admits_with_its_role() {
        let tokens = generate_join_tokens(ROOT, &OsRand);
        assert_eq!(admitted_role(&tokens.worker, &tokens), Some(Role::Worker));
        assert_eq!(admitted_role(&tokens.manager, &tokens), Some(Role::Manager));
        for bad in ["", &tokens.worker[..tokens.worker.len() - 1], &format!("{}a", tokens.manager)] {
            assert_eq!(admitted_role(bad, &tokens), None);
        }
        let rotated = generate_join_tokens(ROOT, &OsRand);
        assert_eq!(admitted_role(&tokens.worker, &rotated), None);
    }

    proptest! {
        // Promise: noise-ca
        #[test]
        fn random_input_is_rejected_without_panic(text in "\\PC{0,120}") {
            prop_assert!(text.parse::<JoinToken>().is_err());
        }

        #[test]
        fn modified_token_never_parses_as_the_original(at in 0..84_usize, with in any::<char>()) {
            let good = JoinToken::generate(ROOT, &OsRand).to_string();
            let bad: String = good.chars().enumerate().map(|(i, c)| if i == at { with } else { c }).collect();
            if bad != good {
                prop_assert!(bad.parse::<JoinToken>().map(|t| t.to_string()) != Ok(good));
            }
        }
    }
}
