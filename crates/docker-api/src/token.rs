//! Join tokens with an expiry time or a limited number of uses, a Swarmlite extension.

use crate::go::{GoDuration, GoTime, Secret, omit};
use std::collections::BTreeMap;

bodies! {
    /// `POST /swarmlite/tokens`.
    pub struct TokenCreateRequest {
        /// `worker` or `manager`.
        "Role" role: String;
        /// The token's lifetime in nanoseconds, or 0 for no expiry.
        "TTL" ttl: GoDuration, "omit";
        /// The number of nodes that may join with the token, or 0 for no limit.
        "Uses" uses: u64, "omit";
        /// Labels applied to each node that joins with the token.
        "Labels" labels: BTreeMap<String, String>;
    }

    /// The response to a [`TokenCreateRequest`]. No other response contains the token.
    pub struct TokenCreateResponse {
        /// The token ID, for `DELETE /swarmlite/tokens/{id}`.
        "ID" id: String;
        /// The token, `SWMTKN-1-…`.
        "Token" token: Secret;
    }

    /// An entry of `GET /swarmlite/tokens`. It does not contain the secret.
    pub struct TokenSummary {
        /// The token ID.
        "ID" id: String;
        /// `worker` or `manager`.
        "Role" role: String;
        /// The creation time.
        "CreatedAt" created_at: GoTime;
        /// The expiry time, or `null` if it never expires.
        "ExpiresAt" expires_at: Option<GoTime>;
        /// The number of remaining uses, or `null` for no limit.
        "UsesLeft" uses_left: Option<u64>;
        /// Labels applied to each node that joins with the token.
        "Labels" labels: BTreeMap<String, String>;
        /// Whether the root CA was rotated after the token was created. Such a token must be replaced. It contains the
        /// digest of the old root certificate, so a joining node would reject the swarm's new one.
        "OldRoot" old_root: bool;
    }
}
