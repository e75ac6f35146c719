//! Tests a node's access to a repository, and finds out whether the repository would be lost with the node.

use crate::error::{Cause, Error};
use crate::process::{Session, Settings};
use crate::{Restic, on_directory, run_with_lock, snapshot, version};
use model::{BackupRepository, RepositoryProbe, VolumeFailure};

/// The types in statfs(2) of the file systems whose data is on other machines: NFS, SMB, CIFS, SMB2, Ceph, FUSE (such as
/// GlusterFS, SSHFS and virtiofs), 9P, AFS, Lustre, GFS2 and OCFS2.
const REMOTE_FILE_SYSTEMS: [u32; 11] = [
    0x6969,
    0x517b,
    0xff53_4d42,
    0xfe53_4d42,
    0x00c3_6400,
    0x6573_5546,
    0x0102_1997,
    0x5346_414f,
    0x0bd0_0bd0,
    0x0116_1970,
    0x7461_636f,
];

/// An entry in the output of `restic key list --json`.
#[derive(serde::Deserialize)]
struct Key {
    id: String,
    current: bool,
}

impl Restic {
    /// Opens the repository, and writes a lock to it. With `create`, creates the repository if it does not exist.
    pub async fn probe(&self, repository: &BackupRepository, create: bool) -> Result<RepositoryProbe, VolumeFailure> {
        let result = async {
            let session = self.session(repository)?;
            version(&session).await?.require_supported()?;
            let id = match key_id(&session).await {
                Err(error) if error.cause == Cause::NoRepository && create => {
                    session.run(&["init"], Settings::default()).await?;
                    key_id(&session).await
                }
                found => found,
            }?;
            Ok(RepositoryProbe { id, is_on_own_disk: is_on_own_disk(&session).await })
        };
        result.await.map_err(|error: Error| error.into_failure(repository))
    }
}

/// Returns the ID of the key that the password opens, which differs between any two repositories. Older
/// releases of restic abbreviate it.
async fn key_id(session: &Session) -> Result<String, Error> {
    let output = run_with_lock(session, &["key", "list", "--json"], Settings::default()).await?;
    let keys: Vec<Key> = serde_json::from_str(&output).map_err(|error| snapshot::unexpected(&error))?;
    keys.into_iter()
        .find(|key| key.current)
        .map(|key| format!("{:.8}", key.id))
        .ok_or_else(|| snapshot::unexpected(&"no current key"))
}

/// Returns true if the repository is a directory that is not known to be on another machine.
pub(crate) async fn is_on_own_disk(session: &Session) -> bool {
    let Some(dir) = session.repository_dir() else { return false };
    let found = on_directory("examine", dir, |dir| rustix::fs::statfs(dir)).await;
    !found.is_ok_and(|disk| u32::try_from(disk.f_type).is_ok_and(|kind| REMOTE_FILE_SYSTEMS.contains(&kind)))
}
