//! Handles `Spec.CAConfig` in `POST /swarm/update`. An update may require checking the external certificate authorities
//! (CAs) or starting a root CA rotation.

use crate::Api;
use crate::swarm::SwarmError;
use control::change::cluster::{CaOperation, ClusterSettings, PreparedUpdate};
use docker_api::{CaConfig, Failure};
use model::{Cluster, ClusterSpec};

/// Combines a cluster spec with the CA settings that are not stored in it.
pub(crate) fn settings(spec: ClusterSpec, sent: CaConfig) -> ClusterSettings {
    ClusterSettings {
        spec,
        root_cert_pem: sent.signing_ca_cert,
        root_key_pem: sent.signing_ca_key.0,
        force_rotate: sent.force_rotate,
    }
}

/// Performs the CA check or rotation step that an update requires, and returns the resulting cluster object.
pub(crate) async fn apply_ca_action(api: &Api, update: PreparedUpdate) -> Result<Cluster, Failure> {
    let to_failure = |e| match e {
        SwarmError::Invalid(reason) => Failure::invalid(reason),
        e => e.into(),
    };
    let PreparedUpdate { cluster, ca_operation } = update;
    let swarm = &api.deps().swarm;
    match ca_operation {
        CaOperation::None => Ok(cluster),
        CaOperation::VerifyExternal => swarm.check_external_cas(&cluster).await.map(|()| cluster).map_err(to_failure),
        CaOperation::CrossSign(new_root) => swarm.begin_rotation(&cluster, new_root).await.map_err(to_failure),
    }
}

/// Rejects a custom root CA at `init`. A new cluster generates its own, which can be rotated afterward.
pub(crate) fn reject_custom_root(sent: &CaConfig) -> Result<(), Failure> {
    if sent.signing_ca_cert.is_empty() && sent.signing_ca_key.0.is_empty() {
        return Ok(());
    }
    Err(Failure::bad_request(
        "init does not accept CAConfig.SigningCACert and SigningCAKey: a new swarm generates its own root CA; \
         rotate it afterward with `swarmlite swarm ca --rotate --ca-cert FILE --ca-key FILE`",
    ))
}
