//! Sample objects for the golden files `7-backups`. Version 7 also added backup histories, rehearsals, the method
//! `freeze`, the backups of deployments, and the facts about stale copies.

use model::*;
use std::sync::Arc;
use swarmlite_store::Object;

pub(crate) fn objects() -> Vec<Object> {
    let backup = BackupInfo { id: "4f2a".into(), time: Timestamp(90), is_on_own_disk: true, ..BackupInfo::default() };
    let mut record = super::rollouts::record([].into());
    let rollouts = Arc::make_mut(record.rollouts.as_mut().expect("the sample has deployments"));
    let backups = [(super::volumes::volume().id, backup)].into();
    rollouts.versions.insert(3, VersionOutcome { backups, backed_up_version: 2, ..VersionOutcome::default() });
    super::volumes::objects_with_operation().into_iter().map(with_new_fields).chain([record.into()]).collect()
}

fn with_new_fields(object: Object) -> Object {
    let lost = |loss| Some(Staleness { used_until: Timestamp(94), has_unique_writes: true, loss: Some(loss) });
    match object {
        Object::Cluster(cluster) => {
            let mut cluster = Cluster { is_rehearsal: true, ..Cluster::clone(&cluster) };
            cluster.fork_history(super::id('h'), Timestamp(97));
            cluster.into()
        }
        Object::Volume(volume) => {
            let mut volume = Volume { first_data: FirstData::New, ..Volume::clone(&volume) };
            volume.copies[0].staleness = lost(WriteLoss::Failover);
            volume.replaced[0].staleness = lost(WriteLoss::Restore(Timestamp(90)));
            volume.into()
        }
        Object::VolumeOperation(operation) => {
            let kind = OperationKind::Backup(BackupMethod::Freeze);
            VolumeOperation { kind, ..VolumeOperation::clone(&operation) }.into()
        }
        other => other,
    }
}
