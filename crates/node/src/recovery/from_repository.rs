//! The part of `swarmlite recover` that runs on the first new host: it finds the swarm's state in the backup repository,
//! and restores it without the old nodes.

use super::histories::{self, Choice, History};
use super::lost_nodes::Loss;
use backup_file::{BACKUP_BYTES_MAX, Backup, BackupError, BackupKey};
use control::backup_settings::RecoveryFile;
use control::volume_location::node_name;
use futures::future::join_all;
use model::{BackupInfo, BackupRepository, Cluster, ClusterId, HistoryChoice, Recovery, Timestamp};
use restic::{Restic, Subject};
use seams::Env;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;
use store::Snapshot;

/// The maximum number of states of one history that are tried, from the newest to the oldest.
const TRIED_STATES_MAX: usize = 5;
/// The time that an old manager has to answer.
const MANAGER_TIMEOUT: Duration = Duration::from_secs(2);

/// What the user has asked for.
pub struct RecoveryRequest {
    /// The recovery file.
    pub file: RecoveryFile,
    /// The beginning of the ID of the history to recover.
    pub history: Option<String>,
    /// Whether the swarm is a rehearsal, which runs beside the original.
    pub is_rehearsal: bool,
    /// The names of the new hosts, beginning with this one.
    pub hostnames: Vec<String>,
}

/// The result of [`find_state`].
pub(crate) enum Found {
    /// The state to restore.
    State(Box<(Backup, Loss)>),
    /// The user has to choose a history.
    Choices(Vec<HistoryChoice>),
}

/// The newest readable state of a history.
struct Readable {
    backup: Backup,
    /// Describes the newer states that are damaged.
    notes: Vec<String>,
}

/// Reads the states in a repository.
struct Reader<'a> {
    restic: Restic,
    repository: BackupRepository,
    key: BackupKey,
    swarm: &'a ClusterId,
    /// The directory into which the encrypted states are downloaded.
    work_dir: &'a Path,
    env: &'a Env,
}

/// Chooses the state to restore. It writes only to `work_dir`, and never to the repository.
///
/// # Errors
/// Fails with a message for the user if there is no such state, or if one of its managers still answers.
pub(crate) async fn find_state(request: RecoveryRequest, work_dir: &Path, env: &Env) -> Result<Found, String> {
    let RecoveryRequest { file, history, is_rehearsal, hostnames } = request;
    let credentials = file.credentials()?;
    let key =
        credentials.state_key.ok_or("the recovery file has no SWARM_BACKUP_KEY, which the swarm's state needs")?;
    let key =
        BackupKey::parse(&key).map_err(|error| format!("invalid SWARM_BACKUP_KEY in the recovery file: {error}"))?;
    let restic = Restic::new(work_dir.join("cache"));
    let reader = Reader { restic, repository: credentials.repository, key, swarm: &file.swarm, work_dir, env };
    let all = reader.restic.list_all(&reader.repository).await.map_err(|failure| failure.message)?;
    let (histories, mut states) = reader.read_histories(&all).await?;

    let choice = |index: usize| describe(&histories[index], &states[index]);
    let index = match histories::choose(&histories, history.as_deref()) {
        Choice::One(index) => index,
        Choice::Several(several) => return Ok(Found::Choices(several.into_iter().map(choice).collect())),
        Choice::None if histories.is_empty() => {
            return Err(format!(
                "the repository {} has no backup of the state of swarm {}; check that this is the right recovery file",
                file.location, file.swarm
            ));
        }
        Choice::None => {
            let all: String =
                (0..histories.len()).map(choice).map(|c| format!("\n  {}  {}", c.id, c.description)).collect();
            return Err(format!("the swarm has no such backup history; pass one of these to --history:{all}"));
        }
    };
    let history = histories[index].id.clone();
    let Readable { backup, notes } =
        states.swap_remove(index).map_err(|reason| format!("cannot read backup history {history}: {reason}"))?;
    let cluster = backup.state.cluster().ok_or("the backup has no swarm")?;
    if !is_rehearsal {
        require_silent_managers(&backup.state, cluster, env).await?;
    }
    let backed_up = all.iter().filter_map(|(subject, info)| match subject {
        Subject::Volume(name) if cluster.has_in_history(info) => Some(name.clone()),
        _ => None,
    });
    let recovery = Recovery {
        history,
        state_time: Timestamp::from_unix(Duration::from_secs(backup.header.created_at)),
        started_at: Timestamp::from_unix(env.clock.unix_now()),
        is_rehearsal,
        notes,
        ..Recovery::default()
    };
    let loss = Loss { hostnames, backed_up: backed_up.collect(), file: file.clone(), recovery };
    Ok(Found::State(Box::new((backup, loss))))
}

fn format_time(time: Timestamp) -> String {
    ca::format_utc(time.since(Timestamp(0)))
}

fn describe(history: &History, state: &Result<Readable, String>) -> HistoryChoice {
    let details = match state {
        Ok(Readable { backup: Backup { state, .. }, .. }) => {
            let names = Vec::from_iter(state.nodes().map(|node| node_name(state, &node.id)).collect::<BTreeSet<_>>());
            format!("nodes {}", names[..names.len().min(5)].join(", "))
        }
        Err(reason) => format!("cannot be read: {reason}"),
    };
    let description = format!("last backup at {}, {details}", format_time(history.last_backup));
    HistoryChoice { id: history.id.clone(), description }
}

/// Fails if a manager of the state answers with a certificate of this swarm. Another machine at its address does not.
async fn require_silent_managers(state: &Snapshot, cluster: &Cluster, env: &Env) -> Result<(), String> {
    let config = ca::anonymous_client_config(&cluster.trusted_roots_pem(), env.clock.clone());
    let connector = &tokio_rustls::TlsConnector::from(config.map_err(|error| error.to_string())?);
    let probes = state.nodes().map(|node| async move {
        let address: SocketAddr = node.manager.as_ref()?.addr.parse().ok()?;
        let handshake = async { connector.connect(ca::manager_server_name(), env.net.connect(address).await?).await };
        tokio::time::timeout(MANAGER_TIMEOUT, handshake).await.ok()?.ok()?;
        Some(format!("{} at {address}", node_name(state, &node.id)))
    });
    match join_all(probes).await.into_iter().flatten().next() {
        None => Ok(()),
        Some(manager) => Err(Recovery::old_manager_error(&manager)),
    }
}

impl Reader<'_> {
    /// Returns the histories that belong to the swarm or may belong to it, and the state of each.
    async fn read_histories(
        &self,
        all: &[(Subject, BackupInfo)],
    ) -> Result<(Vec<History>, Vec<Result<Readable, String>>), String> {
        let states = || all.iter().filter(|(subject, _)| *subject == Subject::SwarmState).map(|(_, info)| info);
        let (mut histories, mut results) = (Vec::new(), Vec::new());
        for id in states().map(|info| &info.swarm).collect::<BTreeSet<_>>() {
            let newest_first: Vec<&BackupInfo> = states().rev().filter(|info| info.swarm == *id).collect();
            let Some(result) = self.read_newest(&newest_first).await? else { continue };
            let cluster = result.as_ref().ok().and_then(|readable| readable.backup.state.cluster());
            let ancestors = cluster.iter().flat_map(|cluster| &cluster.backup_history.ancestors);
            let times = all.iter().filter(|(_, info)| info.swarm == *id).map(|(_, info)| info.time);
            histories.push(History {
                id: id.clone(),
                last_backup: times.max().unwrap_or_default(),
                ancestors: ancestors.map(|(id, at)| (id.to_string(), *at)).collect(),
            });
            results.push(result);
        }
        Ok((histories, results))
    }

    /// Returns the first of a history's states that is intact, or why there is none. Returns `None` for the history of
    /// another swarm. Fails if the repository cannot be reached.
    async fn read_newest(&self, states: &[&BackupInfo]) -> Result<Option<Result<Readable, String>>, String> {
        let (mut notes, mut first_damage) = (Vec::new(), None);
        for info in states.iter().take(TRIED_STATES_MAX) {
            let damage = match self.download(info).await?.map(|file| Backup::decrypt(&file, &self.key)) {
                Ok(Ok(backup)) if backup.header.cluster_id == *self.swarm => {
                    return Ok(Some(Ok(Readable { backup, notes })));
                }
                Ok(Ok(_)) => return Ok(None),
                Ok(Err(BackupError::WrongKey { cluster, .. })) if cluster != *self.swarm => return Ok(None),
                Ok(Err(error @ (BackupError::Damaged(_) | BackupError::NotABackup))) => error.to_string(),
                // The state is intact, so an older one would lose changes that the right key or release can read.
                Ok(Err(error)) => return Ok(Some(Err(error.to_string()))),
                Err(damage) => damage,
            };
            notes.push(format!(
                "The backup of the state from {} is damaged, so an earlier one was restored. Deploy the changes since \
                 then again, and run `swarmlite backup check`. The error was: {damage}",
                format_time(info.time)
            ));
            first_damage.get_or_insert(damage);
        }
        Ok(first_damage.map(Err))
    }

    /// Returns the file of a state, or the description of its damage.
    async fn download(&self, info: &BackupInfo) -> Result<Result<bytes::Bytes, String>, String> {
        let (disk, dir) = (&self.env.disk, self.work_dir.join("state"));
        let failed = |error: std::io::Error| format!("cannot use {}: {error}; check the disk", dir.display());
        disk.remove_dir(&dir).await.map_err(failed)?;
        disk.create_dir(&dir).await.map_err(failed)?;
        let path = match self.restic.download_state(&self.repository, info, &dir).await {
            Ok(path) => path,
            Err(failure) if failure.repository_damaged => return Ok(Err(failure.message)),
            Err(failure) => return Err(failure.message),
        };
        // A forged backup can have a link, a pipe or a device under this name.
        if !tokio::fs::symlink_metadata(&path).await.is_ok_and(|file| file.is_file()) {
            return Ok(Err("the backup has no file with the state".to_owned()));
        }
        Ok(Ok(disk.read_prefix(&path, BACKUP_BYTES_MAX as u64 + 1).await.map_err(failed)?.unwrap_or_default()))
    }
}
