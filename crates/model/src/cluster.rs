//! The cluster object, which holds a swarm's settings, root CA, join tokens and keys. Each swarm has exactly one.

use crate::{Acme, ClusterId, Meta, NodeId, Role, Timestamp, Vni, limits};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

/// Cluster-wide configuration and state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cluster {
    /// The cluster ID.
    pub id: ClusterId,
    /// Version and timestamps.
    pub meta: Meta,
    /// The user-editable settings.
    pub spec: ClusterSpec,
    /// The root CA.
    pub root_ca: RootCa,
    /// The worker and manager join tokens.
    pub join_tokens: JoinTokens,
    /// The gossip keyring. The first key encrypts, and all keys decrypt.
    pub gossip_keys: Vec<SharedKey>,
    /// Address pools for overlay networks, in CIDR form. They are fixed when the swarm is created.
    pub default_addr_pool: Vec<String>,
    /// The prefix length of subnets allocated from the pools.
    pub subnet_size: u32,
    /// UDP port of the data path.
    pub data_path_port: u16,
    /// The most recently allocated VXLAN network identifier (VNI). Creating a network advances it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub newest_vni: Option<Vni>,
    /// Whether the ingress network was ever created. If users remove it, it is not re-created automatically.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ingress_made: bool,
    /// The keys of encrypted networks.
    #[serde(default, skip_serializing_if = "TunnelKeys::is_none")]
    pub tunnel_keys: TunnelKeys,
    /// The stage that nodes must apply, on the way to or from [`crate::ClusterPolicy::encrypts_all`].
    #[serde(default, skip_serializing_if = "crate::meta::is_default")]
    pub encryption: crate::EncryptionStage,
    /// The time of the last change of `encryption`. Zero if it has never changed.
    #[serde(default, skip_serializing_if = "crate::meta::is_default")]
    pub encryption_since: Timestamp,
    /// The DNS records of [`crate::ClusterPolicy::route_dns`].
    #[serde(default, skip_serializing_if = "crate::meta::is_default")]
    pub route_dns: crate::RouteDnsState,
    /// The ACME account and the pending certificate orders for route hosts.
    #[serde(default, skip_serializing_if = "Acme::is_none")]
    pub acme: Acme,
    /// The results of backing up the swarm's state to the backup repository.
    #[serde(default, skip_serializing_if = "crate::BackupStatus::is_empty")]
    pub state_backup: crate::BackupStatus,
    /// The identity under which the swarm writes backups.
    #[serde(default, skip_serializing_if = "crate::meta::is_default")]
    pub backup_history: crate::BackupHistory,
    /// Whether `recover --rehearsal` created the swarm beside its original, which it must not disturb.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_rehearsal: bool,
    /// The last report that a backup repository has lost data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup_damage: Option<crate::RepositoryDamage>,
    /// The other facts about the backups.
    #[serde(default, skip_serializing_if = "crate::meta::is_default")]
    pub backups: crate::BackupRecords,
    /// The stacks that are copies.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub stack_copies: crate::StackCopies,
    /// The names of the copies that expired and that no user has removed since, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub expired_copies: Vec<String>,
    /// The results of the scheduled checks of the backup repository. `last_success` has only a time.
    #[serde(default, skip_serializing_if = "crate::BackupStatus::is_empty")]
    pub repository_check: crate::BackupStatus,
    /// The alerts that have fired, and their delivery to the webhook.
    #[serde(default, skip_serializing_if = "crate::meta::is_default")]
    pub alerts: crate::AlertState,
    /// The other branches of the swarm's history.
    #[serde(default, skip_serializing_if = "crate::meta::is_default")]
    pub forks: crate::Forks,
    /// Removed nodes, each with the time its last certificate expires. Their certificates are rejected until then.
    pub removed_nodes: BTreeMap<NodeId, Timestamp>,
    /// Security state other than the root CA and the two join tokens.
    pub security: ClusterSecurity,
}

/// A cluster's security state other than its root CA and its two permanent join tokens.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ClusterSecurity {
    /// The CA rotation in progress. `None` when all nodes trust only [`Cluster::root_ca`].
    pub root_rotation: Option<RootRotation>,
    /// Docker's `ForceRotate`. A spec with a different value starts a CA rotation.
    pub force_rotate: u64,
    /// Records that invalidate previously issued certificates.
    pub certificates: CertificateHistory,
    /// User-created join tokens, which can expire.
    pub tokens: BTreeMap<String, CustomJoinToken>,
    /// Dashboard logins that need no client certificate, by ID.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub logins: BTreeMap<String, Login>,
    /// The rights of named users.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub access: crate::Grants,
    /// The key that unlocks the managers' disks. `None` when autolock is off.
    pub unlock_key: Option<UnlockKey>,
    /// When the primary gossip key became primary. `Timestamp(0)` stands for the cluster's creation time.
    pub gossip_key_since: Timestamp,
    /// The progress of the rotation of [`Cluster::gossip_keys`].
    pub gossip_rotation: GossipRotation,
    /// The key for attestations in certificates. `None` until an external CA is configured.
    #[serde(rename = "grants")]
    pub attestation: Option<AttestationKey>,
}

/// The key for attestations. An attestation is a message authentication code in a certificate. It proves that a manager
/// approved the certificate, and managers add one to every certificate that they approve. A certificate without an
/// attestation may have been signed by an external CA without the swarm's approval (docs/internals/adr/0009). The key
/// is generated when the first external CA is configured and never changes.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttestationKey {
    /// The key material.
    pub key: [u8; 32],
    /// Whether certificates without an attestation are rejected. Set once every node reports an attested certificate.
    pub required: bool,
}

/// The state of gossip key rotation. A new key is first added as a secondary key, and becomes primary once it has been
/// distributed.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct GossipRotation {
    /// Whether a user requested a new key. Cleared when the key is generated.
    pub asked: bool,
    /// When the newest key was added as a secondary key. A key starts as a secondary key so that every node has it
    /// before any node encrypts with it.
    pub staged_at: Timestamp,
}

/// The keyring from which each encrypted network's keys are derived. It stays empty until the swarm's first network is
/// created, which proves that all managers support networks.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TunnelKeys {
    /// The first (primary) key encrypts, and all keys decrypt. A new key is a secondary key until it has been
    /// distributed to the nodes.
    pub keys: Vec<SharedKey>,
    /// When the primary key became primary.
    pub since: Timestamp,
    /// When the newest key was added as a secondary key.
    pub staged_at: Timestamp,
    /// Whether a new key was requested. Cleared when the key is generated.
    pub asked: bool,
}

/// Past changes that affect issued certificates. Managers validate a certificate against both this history and the
/// current node objects.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct CertificateHistory {
    /// For each promoted node, the Raft log index just before its latest promotion. The node's certificates grant
    /// manager access only if they were issued after this index. This keeps a demoted node's old manager certificate
    /// invalid if the node is promoted again.
    pub promoted_after: BTreeMap<NodeId, u64>,
    /// For each demoted node, the Raft log index just before it left the Raft group. Its earlier certificates have no say
    /// in a comparison of histories, whereas a later one shows a promotion that this state may have lost.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub demoted_after: BTreeMap<NodeId, u64>,
    /// The Raft ID and node ID of each former Raft member, oldest first. A Raft ID is never assigned to another node.
    pub retired_raft_ids: Vec<(u64, NodeId)>,
    /// When the validity period is shortened, existing certificates keep their longer validity. This is the time by
    /// which all of them have expired.
    pub longest_until: Timestamp,
}

/// A root CA rotation. Nodes trust both roots until it completes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RootRotation {
    /// The new root CA.
    pub new: RootCa,
    /// A certificate with the new root's public key and name, signed by the old root. It lets a node verify new
    /// certificates while the node still trusts only the old root.
    pub cross_signed_pem: String,
    /// When the rotation started.
    pub started_at: Timestamp,
}

/// A user-created join token, which is valid until it expires, is used up or is revoked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CustomJoinToken {
    /// The role of nodes that join with it.
    pub role: Role,
    /// The SHA-256 digest of the full token. The token itself is shown once, at creation, and is never stored.
    pub digest: [u8; 32],
    /// The creation time.
    pub created_at: Timestamp,
    /// The expiry time. `None` if it never expires.
    pub expires_at: Option<Timestamp>,
    /// The number of remaining uses. `None` if unlimited.
    pub uses_left: Option<u32>,
    /// The initial labels of nodes that join with it.
    pub labels: BTreeMap<String, String>,
    /// The root CA digest, exactly as it appears in the token. It is not secret. A CA rotation makes the token
    /// unusable: the new root does not match this digest, so the joining node aborts.
    pub root_digest: String,
}

/// A dashboard credential for a user without a client certificate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Login {
    /// The user name that appears in events and logs.
    pub name: String,
    /// Whether the login is read-only.
    pub is_viewer: bool,
    /// The SHA-256 digest of the login secret, which is shown once, at creation, and is never stored.
    pub digest: [u8; 32],
    /// The creation time.
    pub created_at: Timestamp,
    /// The expiry time. `None` if it never expires.
    pub expires_at: Option<Timestamp>,
}

/// The key that encrypts the managers' data keys. The API shows it as `SWMKEY-1-<base64>`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnlockKey {
    /// Increases with every rotation.
    pub generation: u64,
    /// The key material.
    pub key: [u8; 32],
}

// === impl Cluster ===

impl Cluster {
    /// Returns the root CA that signs new certificates. During a rotation, this is the new root.
    pub fn signing_root(&self) -> &RootCa {
        self.security.root_rotation.as_ref().map_or(&self.root_ca, |r| &r.new)
    }

    /// Returns the PEM root certificates that nodes should trust. Normally there is one. During a rotation, the old
    /// root comes first and the new root second. Join tokens then refer to the old root, while the new root signs
    /// certificates.
    pub fn trusted_roots_pem(&self) -> String {
        match &self.security.root_rotation {
            None => self.root_ca.cert_pem.clone(),
            Some(rotation) => format!("{}{}", self.root_ca.cert_pem, rotation.new.cert_pem),
        }
    }

    /// Returns the external CAs that sign for `root`. If there are any, managers do not sign with that root themselves.
    pub fn external_cas_of(&self, root: &RootCa) -> Vec<&ExternalCa> {
        let root_pem = normalize_pem(&root.cert_pem);
        let signs = |ca: &&ExternalCa| {
            let ca_root_pem = if ca.ca_cert_pem.trim().is_empty() { &self.root_ca.cert_pem } else { &ca.ca_cert_pem };
            normalize_pem(ca_root_pem) == root_pem
        };
        self.spec.external_cas.iter().filter(signs).collect()
    }

    /// Returns true if an external CA signs certificates. The cluster does not control their validity in that case.
    pub fn uses_external_ca(&self) -> bool {
        !self.external_cas_of(self.signing_root()).is_empty()
    }

    /// Returns the time by which all certificates issued up to `now` have expired, according to the managers' clocks.
    pub fn certificates_expire_by(&self, now: Timestamp) -> Timestamp {
        now.plus(self.spec.node_cert_expiry).max(self.security.certificates.longest_until)
    }

    /// Requests that the leader rotate the gossip keys and the tunnel keys.
    pub fn request_key_rotation(&mut self) {
        self.security.gossip_rotation.asked = true;
        self.tunnel_keys.asked = true;
    }

    /// Records that a node's Raft ID has permanently left the Raft group.
    pub fn retire_raft_id(&mut self, raft_id: u64, node: &NodeId) {
        let retired = &mut self.security.certificates.retired_raft_ids;
        retired.retain(|(id, _)| *id != raft_id);
        retired.push((raft_id, node.clone()));
        let surplus = retired.len().saturating_sub(limits::RETIRED_RAFT_IDS_MAX);
        retired.drain(..surplus);
    }

    /// Sets the certificate validity period, and records how long already issued certificates stay valid.
    pub fn set_node_cert_expiry(&mut self, expiry: Duration, now: Timestamp) {
        let until = self.certificates_expire_by(now);
        if expiry < self.spec.node_cert_expiry {
            self.security.certificates.longest_until = until;
        }
        self.spec.node_cert_expiry = expiry;
    }
}

// === impl TunnelKeys ===

impl TunnelKeys {
    fn is_none(&self) -> bool {
        self.keys.is_empty()
    }
}

// === impl RootCa ===

impl RootCa {
    /// Returns true if `cert_pem` is this root's certificate, ignoring line breaks.
    pub fn has_certificate(&self, cert_pem: &str) -> bool {
        normalize_pem(&self.cert_pem) == normalize_pem(cert_pem)
    }

    /// Returns true if managers hold the private key.
    pub fn has_key(&self) -> bool {
        !self.key_pem.is_empty()
    }
}

// === impl CustomJoinToken ===

impl CustomJoinToken {
    /// Returns true if the token has expired or has no uses left.
    pub fn is_expired_or_used_up(&self, now: Timestamp) -> bool {
        self.uses_left == Some(0) || self.expires_at.is_some_and(|end| end <= now)
    }
}

// === impl Login, ClusterSecurity ===

impl Login {
    /// Returns true if the login has expired.
    pub fn is_expired(&self, now: Timestamp) -> bool {
        self.expires_at.is_some_and(|end| end <= now)
    }
}

impl ClusterSecurity {
    /// Deletes expired and used-up tokens. Call it when a request changes the cluster object anyway, but not in an
    /// automatic change, which a clock that is ahead can trigger.
    ///
    /// The newest [`limits::USED_TOKENS_KEPT`] used-up tokens are kept, because they may still be needed. If a joining
    /// node gets no certificate, its use of the token is refunded. If a joining node misses the manager's response, it
    /// retries with the same token.
    pub fn prune_tokens(&mut self, now: Timestamp) {
        self.tokens.retain(|_, token| token.expires_at.is_none_or(|end| end > now));
        let used = self.tokens.iter().filter(|(_, token)| token.is_expired_or_used_up(now));
        let mut used: Vec<_> = used.map(|(id, token)| (token.created_at, id.clone())).collect();
        used.sort();
        for (_, id) in used.iter().rev().skip(limits::USED_TOKENS_KEPT) {
            self.tokens.remove(id);
        }
    }
}

/// The user-editable cluster settings.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterSpec {
    /// Always `default`, as in Docker.
    pub name: String,
    /// User labels.
    pub labels: BTreeMap<String, String>,
    /// The number of finished tasks kept per slot. A negative value keeps all.
    pub task_history_retention_limit: i64,
    /// Log entries between snapshots.
    pub snapshot_interval: u64,
    /// The interval between agent heartbeats. The default is shorter than Docker's 5 s; see the `Default` impl.
    pub heartbeat_period: Duration,
    /// Validity of a node certificate.
    pub node_cert_expiry: Duration,
    /// Whether the managers' data on disk requires the unlock key.
    pub autolock: bool,
    /// The log driver for tasks that do not specify one.
    pub task_log_driver: Option<crate::LogDriver>,
    /// Swarmlite-specific policies, parsed from labels.
    pub policy: crate::ClusterPolicy,
    /// Raft settings other than the snapshot interval.
    pub raft: crate::RaftSettings,
    /// External CAs that sign node certificates instead of the managers, in the order in which they are tried.
    pub external_cas: Vec<ExternalCa>,
    /// What happens by default to a task when the node that holds its volume is lost. It is set when the swarm is
    /// created. A label on the service or the swarm can override it.
    #[serde(default = "crate::OnNodeLoss::legacy", skip_serializing_if = "crate::OnNodeLoss::is_legacy")]
    pub initial_on_node_loss: crate::OnNodeLoss,
    /// Whether image cleanup and log rotation are on by default. It is false for swarms that were created before these
    /// features existed, so that an upgrade never starts to delete images or logs.
    #[serde(default, skip_serializing_if = "crate::meta::is_default")]
    pub limits_disk_use: bool,
}

/// An external CA that implements the cfssl signing protocol over HTTPS.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExternalCa {
    /// The `https` URL that receives signing requests.
    pub url: String,
    /// Stored and returned, but otherwise unused, as in SwarmKit.
    pub options: BTreeMap<String, String>,
    /// The PEM root certificate that it signs for. Empty means the cluster's current root.
    pub ca_cert_pem: String,
}

impl Default for ClusterSpec {
    fn default() -> Self {
        ClusterSpec {
            name: "default".into(),
            labels: BTreeMap::new(),
            task_history_retention_limit: limits::TASK_HISTORY_DEFAULT,
            snapshot_interval: limits::SNAPSHOT_INTERVAL_DEFAULT,
            // With Docker's 5 s, a dead worker is detected after 13-16 s. One heartbeat per second from a few thousand
            // nodes is cheap, because the load is spread over all managers.
            heartbeat_period: Duration::from_secs(1),
            node_cert_expiry: Duration::from_secs(2160 * 3600),
            autolock: false,
            task_log_driver: None,
            policy: crate::ClusterPolicy::default(),
            raft: crate::RaftSettings::default(),
            external_cas: Vec::new(),
            initial_on_node_loss: crate::OnNodeLoss::Wait,
            limits_disk_use: true,
        }
    }
}

/// The cluster's certificate authority.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RootCa {
    /// The root certificate, PEM.
    pub cert_pem: String,
    /// The root's PEM private key, which only managers hold. Empty when an external CA holds it.
    pub key_pem: String,
}

/// Returns the certificates in a PEM text without whitespace and surrounding text, for comparison.
fn normalize_pem(text: &str) -> String {
    let bodies = text.split("-----BEGIN CERTIFICATE-----").skip(1);
    let bodies = bodies.filter_map(|part| part.split_once("-----END CERTIFICATE-----"));
    bodies.flat_map(|(body, _)| body.chars().filter(|c| !c.is_whitespace()).chain(['.'])).collect()
}

/// The two join tokens, in the full form `SWMTKN-1-<digest>-<secret>`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinTokens {
    /// Admits workers.
    pub worker: String,
    /// Admits managers.
    pub manager: String,
}

/// A symmetric key that nodes share. In a keyring, the first key encrypts and all keys decrypt.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedKey {
    /// Increases with every rotation. Sent unencrypted in each datagram.
    pub id: u32,
    /// The key material.
    pub key: [u8; 32],
}

// `Debug` is implemented by hand to keep secrets out of logs and errors.
impl fmt::Debug for RootCa {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RootCa").field("cert_pem", &self.cert_pem).finish_non_exhaustive()
    }
}
impl fmt::Debug for AttestationKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AttestationKey").field("required", &self.required).finish_non_exhaustive()
    }
}
impl fmt::Debug for JoinTokens {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JoinTokens").finish_non_exhaustive()
    }
}
impl fmt::Debug for UnlockKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("UnlockKey").field("generation", &self.generation).finish_non_exhaustive()
    }
}
impl fmt::Debug for SharedKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SharedKey").field("id", &self.id).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;

    const DAY: Duration = Duration::from_secs(24 * 3600);

    fn root(name: &str) -> RootCa {
        RootCa { cert_pem: format!("{name}\n"), key_pem: String::new() }
    }

    fn cluster() -> Cluster {
        Cluster { root_ca: root("old"), ..testing::cluster() }
    }

    #[test]
    fn rotation_trusts_both_roots_and_signs_with_new() {
        let mut cluster = cluster();
        assert_eq!((cluster.trusted_roots_pem().as_str(), cluster.signing_root()), ("old\n", &root("old")));
        let rotation = RootRotation { new: root("new"), cross_signed_pem: String::new(), started_at: Timestamp(1) };
        cluster.security.root_rotation = Some(rotation);
        assert_eq!((cluster.trusted_roots_pem().as_str(), cluster.signing_root()), ("old\nnew\n", &root("new")));
    }

    // Promise: ca-signs
    #[test]
    fn external_ca_signs_for_named_or_current_root() {
        let pem = |body: &str| format!("-----BEGIN CERTIFICATE-----\n{body}\n-----END CERTIFICATE-----\n");
        let ca = |url: &str, ca_root_pem: &str| ExternalCa {
            url: url.into(),
            options: BTreeMap::new(),
            ca_cert_pem: ca_root_pem.to_owned(),
        };
        let mut cluster = cluster();
        cluster.root_ca = root(&pem("OL\nD"));
        assert!(!cluster.uses_external_ca());
        cluster.spec.external_cas =
            vec![ca("a", ""), ca("b", &format!("of the new root\r\n{}", pem("NE\r\nW"))), ca("c", &pem("OLD"))];
        let urls = |cluster: &Cluster| {
            cluster.external_cas_of(cluster.signing_root()).iter().map(|ca| ca.url.clone()).collect::<Vec<_>>()
        };
        assert_eq!(urls(&cluster), ["a", "c"]);
        let new = root(&pem("NEW"));
        cluster.security.root_rotation =
            Some(RootRotation { new, cross_signed_pem: String::new(), started_at: Timestamp(1) });
        assert_eq!(urls(&cluster), ["b"], "the current root is still the old one");
        cluster.spec.external_cas.remove(1);
        assert!(!cluster.uses_external_ca());
        assert!(
            cluster.root_ca.has_certificate(&pem("OLD"))
                && !cluster.root_ca.has_certificate(&pem("OL"))
                && !cluster.root_ca.has_certificate("")
        );
    }

    #[test]
    fn shorter_validity_remembers_longer_certificates() {
        let mut cluster = cluster();
        let day = |n: u32| Timestamp(0).plus(DAY * n);
        assert_eq!(cluster.certificates_expire_by(day(10)), day(100));
        cluster.set_node_cert_expiry(DAY, day(10));
        assert_eq!(cluster.certificates_expire_by(day(11)), day(100), "issued on day 10 for 90 days");
        cluster.set_node_cert_expiry(2 * DAY, day(20));
        cluster.set_node_cert_expiry(DAY, day(30));
        assert_eq!(cluster.certificates_expire_by(day(40)), day(100));
        assert_eq!(cluster.certificates_expire_by(day(100)), day(101), "the longer validity no longer applies");
    }

    #[test]
    fn retired_raft_ids_are_bounded_and_unique() {
        let (mut cluster, node) = (cluster(), "n".repeat(25).parse::<NodeId>().unwrap());
        let max = limits::RETIRED_RAFT_IDS_MAX as u64;
        (0..max + 3).for_each(|id| cluster.retire_raft_id(id, &node));
        cluster.retire_raft_id(5, &node);
        let retired = &cluster.security.certificates.retired_raft_ids;
        assert_eq!((retired.len() as u64, retired[0].0, retired[retired.len() - 1].0), (max, 3, 5));
    }
}
