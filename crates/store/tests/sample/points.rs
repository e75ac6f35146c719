//! Sample objects for the golden files `8-points`. Version 8 also added the backups and restores of whole stacks.

use model::*;
use std::sync::Arc;
use std::time::Duration;
use swarmlite_store::Object;

pub(crate) fn objects() -> Vec<Object> {
    super::faults::objects().into_iter().map(with_new_fields).collect()
}

fn with_new_fields(mut object: Object) -> Object {
    match &mut object {
        Object::Cluster(cluster) => {
            let status = BackupStatus { long_freeze: Some(Duration::from_secs(7)), ..BackupStatus::default() };
            Arc::make_mut(cluster).backups = BackupRecords {
                paths: [("shop:/srv/db".parse().unwrap(), status)].into(),
                pruned_at: Timestamp(98),
                successor: Some(BackupInfo { id: "f00d".into(), time: Timestamp(99), ..BackupInfo::default() }),
            };
        }
        Object::Service(service) => {
            let progress = &mut Arc::make_mut(service).progress;
            progress.stop.iter_mut().for_each(|stop| stop.cause = StopCause::PartialRestore);
            progress
                .data
                .paths
                .insert("/srv/db".into(), PathLocation { relocated_at: Timestamp(97), ..PathLocation::default() });
        }
        Object::VolumeOperation(operation) => {
            let VolumeOperation { id, details, volumes, .. } = Arc::make_mut(operation);
            (details.stack, details.batch) = (Some("shop".into()), vec![id.clone()]);
            details.rollback = Some(PendingRollback { request: "{}".into(), revision: "1.2.3".into(), replaces: 2 });
            details.left_out = [("host path /srv/media".into(), "it is on shared storage".into())].into();
            details.state_failure = Some("the repository is locked".into());
            for volume in volumes.values_mut() {
                (volume.method, volume.problem) = (Some(BackupMethod::Stop), Some("it is missing".into()));
                (volume.directory, volume.previous) = (Some("/srv/db".into()), Some(PreviousData::Kept));
            }
        }
        _ => {}
    }
    object
}
