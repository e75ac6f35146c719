//! Changes to the swarm's settings, root CA and keys.

use super::{Rejection, token};
use model::{AttestationKey, Cluster, ClusterSpec, Timestamp, UnlockKey};
use seams::Rand;
use store::Transaction;

/// The maximum size of a root CA certificate or key.
const MAX_PEM_BYTES: usize = 64 * 1024;

/// A request to update the swarm.
pub struct ClusterUpdate {
    /// The version that the user read.
    pub version: u64,
    /// The new settings.
    pub settings: ClusterSettings,
    /// Whether to rotate the worker join token.
    pub worker_token: bool,
    /// Whether to rotate the manager join token.
    pub manager_token: bool,
    /// Whether to rotate the key that unlocks the managers' disks.
    pub unlock_key: bool,
}

/// The swarm settings that a user specifies.
pub struct ClusterSettings {
    /// The complete spec.
    pub spec: ClusterSpec,
    /// A new root CA certificate in PEM format, or empty to keep the current one.
    pub root_cert_pem: String,
    /// The root CA's private key in PEM format. Empty if an external CA holds it.
    pub root_key_pem: String,
    /// Requests a CA rotation if it differs from the stored value. Zero means unspecified.
    pub force_rotate: u64,
}

/// A validated cluster update. The caller must perform `ca_operation` before it commits the update.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PreparedUpdate {
    /// The updated cluster, without the results of the CA operation.
    pub cluster: Cluster,
    /// The CA operation to perform.
    pub ca_operation: CaOperation,
}

/// The CA operation that must succeed before a cluster update is committed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CaOperation {
    /// No operation is needed.
    None,
    /// Verify that an external CA is available for each root CA whose key is not in the swarm.
    VerifyExternal,
    /// Cross-sign the new root CA with the current one.
    CrossSign(NewRoot),
}

/// The source of the next root CA.
#[derive(Clone, PartialEq, Eq)]
pub enum NewRoot {
    /// The swarm generates it.
    Generated,
    /// The user supplies the certificate and the key.
    Given {
        /// The certificate in PEM format.
        cert_pem: String,
        /// The private key in PEM format.
        key_pem: String,
    },
    /// The user supplies the certificate, and an external CA holds the key.
    External {
        /// The certificate in PEM format.
        cert_pem: String,
    },
}

/// Validates an update of the swarm's settings.
///
/// # Errors
/// Fails if a user changed the settings after `request.version`, or if the supplied root CA is invalid.
pub fn update(
    cluster: &Cluster,
    request: ClusterUpdate,
    now: Timestamp,
    rng: &dyn Rand,
) -> Result<PreparedUpdate, Rejection> {
    if !cluster.meta.is_current_at(request.version) {
        return Err(Rejection::OutOfSequence);
    }
    let mut new = apply_settings(cluster, request.settings, request.unlock_key, now, rng)?;
    let tokens = &mut new.cluster.join_tokens;
    for (rotates, token) in [(request.worker_token, &mut tokens.worker), (request.manager_token, &mut tokens.manager)] {
        if rotates {
            token::rotate(token, rng);
        }
    }
    new.cluster.security.prune_tokens(now);
    Ok(new)
}

/// Applies the settings of `init --force-new-cluster` to the recovered cluster. Omitted settings are kept, including
/// autolock (moby daemon/cluster/swarm.go `initClusterSpec`).
///
/// # Errors
/// Fails if the supplied root CA is invalid.
pub fn force_new_cluster(
    cluster: &Cluster,
    mut settings: ClusterSettings,
    now: Timestamp,
    rng: &dyn Rand,
) -> Result<PreparedUpdate, Rejection> {
    let (spec, before) = (&mut settings.spec, &cluster.spec);
    if spec.labels.is_empty() {
        (spec.labels, spec.policy) = (before.labels.clone(), before.policy.clone());
    }
    if spec.external_cas.is_empty() {
        spec.external_cas.clone_from(&before.external_cas);
    }
    spec.autolock |= before.autolock;
    apply_settings(cluster, settings, false, now, rng)
}

/// Requests new keys for gossip and for encrypted networks. The leader creates them once no other rotation is in
/// progress.
pub fn rotate_gossip_key(cluster: &Cluster, now: Timestamp) -> Transaction {
    let mut tx = Transaction::new(now);
    if !cluster.security.gossip_rotation.asked {
        let mut cluster = cluster.clone();
        cluster.security.prune_tokens(now);
        cluster.request_key_rotation();
        tx.update(cluster);
    }
    tx
}

/// Applies the settings to the cluster and derives the keys and the CA operation that they require.
fn apply_settings(
    before: &Cluster,
    settings: ClusterSettings,
    rotates_unlock_key: bool,
    now: Timestamp,
    rng: &dyn Rand,
) -> Result<PreparedUpdate, Rejection> {
    let mut cluster = before.clone();
    let expiry = settings.spec.node_cert_expiry;
    cluster.spec = ClusterSpec { node_cert_expiry: before.spec.node_cert_expiry, ..settings.spec };
    cluster.set_node_cert_expiry(expiry, now);
    // Once an external CA is configured, managers use this key to attest that they approved a node certificate.
    if !cluster.spec.external_cas.is_empty() && cluster.security.attestation.is_none() {
        cluster.security.attestation = Some(AttestationKey { key: random_key(rng), required: false });
    }
    let new_root = new_root(before, &settings.root_cert_pem, &settings.root_key_pem, settings.force_rotate)?;
    let ca_operation = match new_root {
        Some(root) => CaOperation::CrossSign(root),
        // SwarmKit verifies external CAs on every update. Skip that if they are unchanged, so that a temporarily
        // unreachable CA does not block the update.
        None if cluster.spec.external_cas == before.spec.external_cas => CaOperation::None,
        None => CaOperation::VerifyExternal,
    };
    if matches!(ca_operation, CaOperation::CrossSign(_)) && settings.force_rotate != 0 {
        cluster.security.force_rotate = settings.force_rotate;
    }
    update_unlock_key(&mut cluster, rotates_unlock_key, rng);
    Ok(PreparedUpdate { cluster, ca_operation })
}

/// Returns the requested root CA, following SwarmKit's rules (controlapi/ca_rotation.go).
fn new_root(cluster: &Cluster, cert_pem: &str, key_pem: &str, force_rotate: u64) -> Result<Option<NewRoot>, Rejection> {
    let (cert_pem, key_pem) = (cert_pem.trim(), key_pem.trim());
    if cert_pem.is_empty() && !key_pem.is_empty() {
        return Err(Rejection::RootKeyWithoutCert);
    }
    if cert_pem.len().max(key_pem.len()) > MAX_PEM_BYTES {
        return Err(Rejection::RootTooLong { max: MAX_PEM_BYTES });
    }
    match (cert_pem.is_empty(), key_pem.is_empty()) {
        (false, true) => Ok(Some(NewRoot::External { cert_pem: cert_pem.to_owned() })),
        (false, false) => Ok(Some(NewRoot::Given { cert_pem: cert_pem.to_owned(), key_pem: key_pem.to_owned() })),
        // A zero or unchanged `force_rotate` keeps the current root CA.
        (true, _) if force_rotate == 0 || force_rotate == cluster.security.force_rotate => Ok(None),
        (true, _) => Ok(Some(NewRoot::Generated)),
    }
}

/// Updates the unlock key to match the spec. If autolock is off, the key is removed. If autolock is on, a new key is
/// created when none exists or `rotates` is set. As in SwarmKit (controlapi/cluster.go), a rotation without autolock
/// has no effect.
fn update_unlock_key(cluster: &mut Cluster, rotates: bool, rng: &dyn Rand) {
    let unlock_key = &mut cluster.security.unlock_key;
    match cluster.spec.autolock {
        false => *unlock_key = None,
        true if unlock_key.is_none() || rotates => {
            let generation = unlock_key.as_ref().map_or(1, |k| k.generation.saturating_add(1));
            *unlock_key = Some(UnlockKey { generation, key: random_key(rng) });
        }
        true => {}
    }
}

fn random_key(rng: &dyn Rand) -> [u8; 32] {
    let mut key = [0; 32];
    rng.fill(&mut key);
    key
}

// === impl NewRoot ===

impl std::fmt::Debug for NewRoot {
    // Omits the private key.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            NewRoot::Generated => "Generated",
            NewRoot::Given { .. } => "Given",
            NewRoot::External { .. } => "External",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::NOW;
    use super::*;
    use model::ExternalCa;
    use model::testing::cluster;
    use seams::real::OsRand;

    fn settings(spec: ClusterSpec) -> ClusterSettings {
        ClusterSettings { spec, root_cert_pem: String::new(), root_key_pem: String::new(), force_rotate: 0 }
    }

    fn request(settings: ClusterSettings, unlock_key: bool) -> ClusterUpdate {
        ClusterUpdate { version: 0, settings, worker_token: false, manager_token: false, unlock_key }
    }

    #[test]
    fn root_or_external_ca_change_needs_ca_operation() {
        let before = cluster();
        let ca = ExternalCa { url: "https://ca".into(), options: Default::default(), ca_cert_pem: String::new() };
        let external = || ClusterSpec { external_cas: vec![ca.clone()], ..before.spec.clone() };
        let root = |cert: &str, key: &str, force_rotate| {
            let (root_cert_pem, root_key_pem) = (cert.to_owned(), key.to_owned());
            let settings = ClusterSettings { spec: external(), root_cert_pem, root_key_pem, force_rotate };
            update(&before, request(settings, false), NOW, &OsRand)
                .map(|w| (w.ca_operation, w.cluster.security.force_rotate))
        };
        let ca_operation = |spec| update(&before, request(settings(spec), false), NOW, &OsRand).unwrap().ca_operation;
        assert_eq!(ca_operation(before.spec.clone()), CaOperation::None);
        assert_eq!(ca_operation(external()), CaOperation::VerifyExternal);
        assert_eq!(root("", "", 3), Ok((CaOperation::CrossSign(NewRoot::Generated), 3)));
        let given = NewRoot::Given { cert_pem: "CERT".into(), key_pem: "KEY".into() };
        assert_eq!(root("CERT\n", "KEY\n", 0), Ok((CaOperation::CrossSign(given), 0)));
        assert_eq!(
            root("CERT", " ", 0),
            Ok((CaOperation::CrossSign(NewRoot::External { cert_pem: "CERT".into() }), 0))
        );
        assert_eq!(root(" ", "KEY", 1), Err(Rejection::RootKeyWithoutCert));
        assert_eq!(root(&"C".repeat(MAX_PEM_BYTES + 1), "", 1), Err(Rejection::RootTooLong { max: MAX_PEM_BYTES }));
    }

    #[test]
    fn unlock_key_generation_grows_while_locked() {
        let mut now = cluster();
        let mut generations = Vec::new();
        for (autolock, rotates) in
            [(false, true), (true, false), (true, false), (true, true), (false, false), (true, false)]
        {
            let spec = ClusterSpec { autolock, ..now.spec.clone() };
            now = update(&now, request(settings(spec), rotates), NOW, &OsRand).unwrap().cluster;
            generations.push(now.security.unlock_key.as_ref().map(|k| k.generation));
        }
        assert_eq!(generations, [None, Some(1), Some(1), Some(2), None, Some(1)]);
    }

    #[test]
    fn force_new_cluster_keeps_omitted_settings() {
        let mut before = cluster();
        before.spec.labels = [("a".to_owned(), "b".to_owned())].into();
        before.spec.autolock = true;
        let recovered = force_new_cluster(&before, settings(ClusterSpec::default()), NOW, &OsRand).unwrap().cluster;
        assert_eq!(recovered.spec, before.spec);
        assert!(recovered.security.unlock_key.is_some());
    }
}
