//! What `POST /swarm/update` says of the certificate authority, `Spec.CAConfig`, and what the authorities say to it.

use crate::Api;
use crate::swarm::SwarmError;
use control::change::cluster::{CaOperation, ClusterSettings, PreparedUpdate};
use docker_api::{CaConfig, Failure};
use model::{Cluster, ClusterSpec};

/// What a user says of the swarm: its spec, and what is sent of the authority beyond that.
pub(crate) fn settings(spec: ClusterSpec, sent: CaConfig) -> ClusterSettings {
    ClusterSettings {
        spec,
        root_cert_pem: sent.signing_ca_cert,
        root_key_pem: sent.signing_ca_key.0,
        force_rotate: sent.force_rotate,
    }
}

/// Asks the authorities what they have to be asked. The cluster is as it is wanted then.
pub(crate) async fn apply_ca_action(api: &Api, update: PreparedUpdate) -> Result<Cluster, Failure> {
    let to_failure = |e| match e {
        SwarmError::Invalid(reason) => Failure::invalid(reason),
        e => e.into(),
    };
    let PreparedUpdate { cluster, ca_operation: ask } = update;
    let swarm = &api.deps().swarm;
    match ask {
        CaOperation::None => Ok(cluster),
        CaOperation::VerifyExternal => swarm.check_external_cas(&cluster).await.map(|()| cluster).map_err(to_failure),
        CaOperation::CrossSign(new_root) => swarm.begin_rotation(&cluster, new_root).await.map_err(to_failure),
    }
}

/// A new cluster makes its own root; another one is a rotation later.
pub(crate) fn reject_custom_root(sent: &CaConfig) -> Result<(), Failure> {
    if sent.signing_ca_cert.is_empty() && sent.signing_ca_key.0.is_empty() {
        return Ok(());
    }
    Err(Failure::bad_request(
        "CAConfig.SigningCACert and SigningCAKey are not taken by init: a new swarm makes its own root; rotate it \
         afterwards (`swarm ca --rotate --ca-cert --ca-key`)",
    ))
}
