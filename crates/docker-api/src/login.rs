//! API bodies for dashboard logins, a Swarmlite extension. A login is a secret token with which a user signs in.

use crate::go::{GoDuration, GoTime, Secret, omit};

bodies! {
    /// `POST /swarmlite/logins`.
    pub struct LoginCreateRequest {
        /// The name of the user.
        "Name" name: String;
        /// Whether the login is read-only.
        "Viewer" viewer: bool, "omit";
        /// The login's lifetime in nanoseconds, or 0 for no expiry.
        "TTL" ttl: GoDuration, "omit";
    }

    /// The response to a [`LoginCreateRequest`]. No other response contains the secret token.
    pub struct LoginCreateResponse {
        /// The login ID, for `DELETE /swarmlite/logins/{id}`.
        "ID" id: String;
        /// The secret token, `SWMWEB-1-…`.
        "Login" login: Secret;
    }

    /// An entry of `GET /swarmlite/logins`. It does not contain the secret.
    pub struct LoginSummary {
        /// The login ID.
        "ID" id: String;
        /// The name of the user.
        "Name" name: String;
        /// Whether the login is read-only.
        "Viewer" viewer: bool;
        /// The creation time.
        "CreatedAt" created_at: GoTime;
        /// The expiry time, or `null` if it never expires.
        "ExpiresAt" expires_at: Option<GoTime>;
    }
}
