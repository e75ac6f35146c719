//! API bodies for grants and the audit log, which are Swarmlite extensions.

use crate::go::{GoTime, omit};

bodies! {
    /// A user's rights: an entry of `GET /swarmlite/access`, and the response to `GET /swarmlite/whoami`. As the body
    /// of `POST /swarmlite/access/{user}/grant` or `revoke`, it lists what to add or to take away.
    pub struct AccessGrant {
        /// The name of the user. Ignored in requests.
        "User" user: String, "omit";
        /// `view`, `plan`, `deploy` or `admin`. Responses can also have `revoked`, and `whoami` has `viewer` for a
        /// read-only certificate or login without a grant. A request can omit it to keep the role.
        "Role" role: String, "omit";
        /// The stacks to which the role applies. In all lists of names, `*` matches any text.
        "Stacks" stacks: Vec<String>, "omit";
        /// The hosts that routes may use.
        "Hosts" hosts: Vec<String>, "omit";
        /// The ports that services may publish, such as `8080` or `8000-8099`. `0` allows automatically assigned ports.
        "Ports" ports: Vec<String>, "omit";
        /// The images that the user may push and run, without tags.
        "Images" images: Vec<String>, "omit";
        /// The networks outside the stacks that services may join.
        "Networks" networks: Vec<String>, "omit";
        /// The secrets outside the stacks that services may use.
        "Secrets" secrets: Vec<String>, "omit";
        /// The configs outside the stacks that services may use.
        "Configs" configs: Vec<String>, "omit";
        /// The volumes outside the stacks that services may mount.
        "Volumes" volumes: Vec<String>, "omit";
        /// The other stacks whose data the user may copy.
        "DataFrom" data_from: Vec<String>, "omit";
        /// Whether the user may read logs.
        "Logs" logs: bool, "omit";
        /// Whether the user may run commands in containers.
        "Exec" exec: bool, "omit";
        /// Requests have public keys in OpenSSH's format, one per element; `revoke` also accepts fingerprints.
        /// Responses have fingerprints, such as `SHA256:…`.
        "SSHKeys" ssh_keys: Vec<String>, "omit";
    }

    /// An entry of `GET /swarmlite/audit`.
    pub struct AuditRecord {
        /// The time of the request.
        "Time" time: GoTime;
        /// The name of the user, or empty if it is unknown.
        "User" user: String;
        /// The kind of credential (`socket`, `ssh-key`, `certificate` or `login`), and the client's address if known.
        "From" from: String;
        /// The hostname of the manager that received the request.
        "Node" node: String;
        /// The request, such as `service update`.
        "Action" action: String;
        /// The name of the object.
        "Object" object: String;
        /// The stack of the object.
        "Stack" stack: String;
        /// `ok`, `denied`, `failed` or `unknown`.
        "Result" result: String;
        /// The changed fields, or the reason for a rejection.
        "Detail" detail: String;
        /// The number of this user's earlier rejections that the rate limit left out.
        "Omitted" omitted: u64, "omit";
    }

    /// A part of the audit log that is full, and so drops its oldest entries.
    pub struct FullAuditPart {
        /// `changes`, `commands` or `rejections`.
        "Part" part: String;
        /// The time of the oldest entry that the part still has.
        "Oldest" oldest: GoTime;
    }
}
