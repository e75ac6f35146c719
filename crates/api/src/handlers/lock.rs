//! The autolock endpoints: `/swarm/unlock` unlocks a manager, and `/swarm/unlockkey` returns the unlock key.

use crate::Api;
use crate::swarm::LocalState;
use crate::transport::reply::{Reply, empty, json};
use crate::transport::request::Request;
use convert::rejection::no_cluster;
use docker_api::{Failure, UnlockKey};
use seal::{Key, KeyFormat};

/// `GET /swarm/unlockkey`: the key is empty if autolock is off.
pub(crate) async fn unlock_key(api: &Api, request: &Request) -> Result<Reply, Failure> {
    let snapshot = api.read(request).await?;
    let key = &snapshot.cluster().ok_or_else(no_cluster)?.security.unlock_key;
    let text = |k: &model::UnlockKey| Key::from_bytes(k.key).to_text(KeyFormat::Unlock);
    Ok(json(&UnlockKey { unlock_key: key.as_ref().map(text).unwrap_or_default().into() }))
}

/// `POST /swarm/unlock`
pub(crate) async fn unlock(api: &Api, mut request: Request) -> Result<Reply, Failure> {
    let swarm = &api.deps().swarm;
    if swarm.local().state != LocalState::Locked {
        // "Not a manager" errors take precedence over "not locked", as in Docker (moby `daemon/cluster/swarm.go`).
        api.store()?;
        return Err(Failure::not_locked());
    }
    let sent: UnlockKey = request.json().await?;
    let key = Key::parse(KeyFormat::Unlock, &sent.unlock_key.0).map_err(Failure::bad_request)?;
    swarm.unlock(key).await?;
    Ok(empty())
}
