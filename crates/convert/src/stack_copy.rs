//! Converts stack copies between the API's JSON and the model.

use crate::time;
use crate::volume::volume_backup;
use docker_api::{GoDuration, StackCopyRequest};
use features::stack_copies::{CopyRequest, expected_expiry};
use model::{CopiedData, CopiedVolume, CopyPhase, StackCopy, VolumeName};

/// Converts the request that begins a deployment. A negative time limit becomes zero, which is rejected later.
pub fn stack_copy_request(sent: StackCopyRequest) -> CopyRequest {
    CopyRequest {
        source: sent.data_from,
        ttl: sent.ttl.map(|ttl| ttl.to_std().unwrap_or_default()),
        shared: sent.shared.into_iter().collect(),
        runs_cron: sent.cron,
        allows_outside: sent.allows_outside,
        images: sent.images.into_iter().collect(),
        is_fresh: sent.fresh,
        has_lost_writes: sent.lost_writes,
    }
}

/// Converts the record of a copy.
pub fn stack_copy(stack: &str, copy: &StackCopy) -> docker_api::StackCopy {
    let phase = match copy.phase {
        CopyPhase::Deploying => "deploying",
        CopyPhase::Deployed => "deployed",
        CopyPhase::Removing => "removing",
    };
    docker_api::StackCopy {
        name: stack.to_owned(),
        data_from: copy.source.clone(),
        lost_writes: copy.has_lost_writes,
        drill: copy.is_drill,
        phase: phase.to_owned(),
        created_at: time(copy.created_at),
        ttl: copy.ttl.map(GoDuration::from),
        expires_at: expected_expiry(copy).map(time),
        volumes: copy.volumes.iter().map(|(name, volume)| copied_volume(copy, name, volume)).collect(),
        shared: copy.shared.iter().cloned().collect(),
        cron: copy.runs_cron,
        is_confined: copy.is_confined,
        waiting: copy.waiting.clone(),
    }
}

fn copied_volume(copy: &StackCopy, name: &VolumeName, volume: &CopiedVolume) -> docker_api::CopiedVolume {
    let (state, backup, error) = match &volume.data {
        CopiedData::AwaitingBackup(_) => ("backing-up", None, ""),
        CopiedData::Pending => ("restoring", None, ""),
        CopiedData::Ready(_) if copy.unchecked.contains(name) => ("restoring", None, ""),
        CopiedData::Ready(backup) => ("ready", backup.as_ref().map(volume_backup), ""),
        CopiedData::Failed(error) => ("failed", None, error.as_str()),
    };
    let from = volume.from.as_ref().map(ToString::to_string).unwrap_or_default();
    let (name, state, error) = (name.to_string(), state.to_owned(), error.to_owned());
    docker_api::CopiedVolume { name, from, state, backup, live: volume.is_live, error }
}
