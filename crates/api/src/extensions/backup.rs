//! `/swarmlite/backup` and `/swarmlite/gossip`: backups, gossip status and gossip key rotation.

use crate::transport::reply::{Reply, full, json};
use crate::transport::request::Request;
use crate::{Api, extensions::tokens};
use control::change::cluster::rotate_gossip_key;
use docker_api::Failure;
use http::{HeaderValue, Response, header};
use seal::{Key, KeyFormat};
use serde::Deserialize;
use std::fmt;

/// A backup key (`SWMBAK-1-…`) as the client sent it. Redacted in `Debug` output.
#[derive(Clone, Default, Deserialize)]
#[serde(transparent)]
pub(crate) struct KeyText(String);

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct BackupRequest {
    #[serde(rename = "Key", alias = "key")]
    key: Option<KeyText>,
}

/// `POST /swarmlite/backup`: returns the encrypted backup file.
pub(crate) async fn create(api: &Api, mut request: Request) -> Result<Reply, Failure> {
    // "Not a manager" and "locked" errors take precedence over validation errors.
    api.store()?;
    let sent: BackupRequest = request.json().await?;
    let Some(text) = sent.key.filter(|key| !key.0.is_empty()) else {
        return Err(Failure::bad_request(
            "missing backup key: a backup contains every secret of the cluster, so it must be encrypted. Set Key to SWMBAK-1- followed by 32 random bytes in unpadded base64, or use `swarmlite backup create`, which generates a key",
        ));
    };
    let key = Key::parse(KeyFormat::Backup, &text.0).map_err(Failure::bad_request)?;
    let file = api.deps().swarm.backup(key).await?;
    let mut reply = Response::new(full(file));
    reply.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
    Ok(reply)
}

/// `GET /swarmlite/gossip`
pub(crate) fn gossip(api: &Api) -> Result<Reply, Failure> {
    let view = api.deps().swarm.gossip();
    view.map(|view| json(&view)).ok_or_else(|| {
        // Gossip is not running. Report the reason: the node is either locked or not part of a swarm.
        api.store().err().unwrap_or_else(|| Failure::new(503, docker_api::errors::NOT_IN_SWARM))
    })
}

/// `POST /swarmlite/gossip/rotate`: requests a new gossip encryption key. The leader generates the key as soon as no
/// other rotation is in progress. The response has the ID of the old key. `GET /swarmlite/gossip` shows the progress.
pub(crate) async fn rotate(api: &Api) -> Result<Reply, Failure> {
    let mut newest = 0;
    tokens::change_cluster(api, |cluster, now| {
        newest = cluster.gossip_keys.iter().map(|k| k.id).max().unwrap_or_default();
        Ok(rotate_gossip_key(cluster, now))
    })
    .await?;
    Ok(json(&serde_json::json!({ "Replaces": newest })))
}

impl fmt::Debug for KeyText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("KeyText(..)")
    }
}
