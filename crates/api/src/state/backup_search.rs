//! Searches the backup repository for the data of volumes that are about to start empty. A team that has lost its swarm
//! and deploys again must not take an empty database for its own.

use crate::Api;
use control::backup_settings::credentials;
use docker_api::Hazard;
use features::data_gate::release_advice;
use features::existing_data::Refusal;
use features::volume_operations::{foreign_backup, settings::may_create_repository};
use model::{BackupInfo, NodeState, ServiceName, VolumeName, VolumeRequest, VolumeResponse};
use std::collections::BTreeMap;
use std::time::Duration;
use store::Snapshot;

/// The time that the search for all volumes may take. An unreachable repository delays a change by this much.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(10);

/// The result of a search.
#[derive(Default)]
pub(crate) struct BackupFindings {
    /// The volumes that were to be searched for, each with its first service.
    volumes: BTreeMap<VolumeName, ServiceName>,
    /// For each volume that the node has answered for, the backup that another swarm took.
    answers: BTreeMap<VolumeName, Option<BackupInfo>>,
}

impl Api {
    /// Searches for the backups of `volumes`, unless `findings` already has them.
    pub(super) async fn search_backups(
        &self,
        state: &Snapshot,
        volumes: &BTreeMap<VolumeName, ServiceName>,
        findings: &mut BackupFindings,
    ) {
        if findings.volumes == *volumes {
            return;
        }
        *findings = BackupFindings::default();
        let swarm = &self.deps().swarm;
        let mut nodes = swarm.local().node_id.and_then(|id| state.node(&id)).into_iter().chain(state.nodes());
        let node = nodes.find(|node| node.status.state == NodeState::Ready);
        let (Some(node), Ok(credentials), false) = (node, credentials(state), volumes.is_empty()) else { return };
        let repository = credentials.repository;
        let is_new = may_create_repository(state, &repository.location);
        let request = VolumeRequest::ListPoints { repository, volumes: volumes.keys().cloned().collect() };
        let points = match tokio::time::timeout(SEARCH_TIMEOUT, swarm.call_volume(&node.id, request)).await {
            Ok(Ok(VolumeResponse::Points(points))) => Some(points),
            // The first backup will create the repository.
            Ok(Err(error)) if error.repository_damaged && is_new => Some(Vec::new()),
            _ => None,
        };
        let answer = |name: &VolumeName| {
            let backups = model::BackupPoint::backups_in(points.as_ref()?, name);
            Some((name.clone(), foreign_backup(state, &backups).cloned()))
        };
        let answers = volumes.keys().filter_map(answer).collect::<BTreeMap<_, _>>();
        *findings = BackupFindings { volumes: volumes.clone(), answers };
    }
}

impl BackupFindings {
    /// Returns a hazard for each volume that would start without another swarm's backup.
    pub(crate) fn hazards(&self) -> impl Iterator<Item = Hazard> {
        self.volumes.iter().filter_map(|(volume, service)| {
            let backup = self.answers.get(volume)?.as_ref()?;
            Some(Hazard {
                kind: Hazard::UNRESTORED_VOLUME.to_owned(),
                object: service.to_string(),
                item: volume.to_string(),
                message: format!("start volume {volume} empty, although {}", describe(backup)),
            })
        })
    }

    /// Returns a refusal for each volume that would start without another swarm's backup, unless it `is_released`.
    pub(super) fn refusals(
        &self,
        is_released: impl Fn(&ServiceName, &VolumeName) -> bool,
    ) -> Vec<(ServiceName, Refusal)> {
        let refusal = |(volume, service): (&VolumeName, &ServiceName)| {
            let backup = self.answers.get(volume)?.as_ref().filter(|_| !is_released(service, volume))?;
            let message = format!(
                "volume {volume} would start empty, although {}: to use it, run `swarmlite volume restore --backup \
                 {:.12} {volume}` first; or, {}",
                describe(backup),
                backup.id,
                release_advice(volume.as_str())
            );
            Some((service.clone(), Refusal::Unsafe(message)))
        };
        self.volumes.iter().filter_map(refusal).collect()
    }

    /// Returns the warnings for a change that goes ahead.
    pub(super) fn warnings(&self) -> impl Iterator<Item = String> {
        self.volumes.iter().filter_map(|(volume, service)| match self.answers.get(volume) {
            Some(None) => None,
            Some(Some(backup)) => Some(format!(
                "service {service}: volume {volume} starts empty, although {}; to use it, run `swarmlite volume \
                 restore --backup {:.12} {volume}`",
                describe(backup),
                backup.id
            )),
            None => Some(format!(
                "service {service}: volume {volume} starts empty, and the backup repository could not be searched for \
                 its data; to search again, run `swarmlite volume backups {volume}`"
            )),
        })
    }
}

fn describe(backup: &BackupInfo) -> String {
    let time = convert::volume_backup(backup).time.timestamp().strftime("%Y-%m-%d %H:%M UTC");
    let size = backup.bytes.map_or("size unknown".to_owned(), text::size::unsigned);
    format!("the repository has another swarm's backup of it ({time}, {size})")
}
