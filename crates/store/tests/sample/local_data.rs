//! Sample objects for version 4 of the golden files. Version 4 added the records of anonymous volumes, forgotten copies,
//! the details of volume operations, damage to the backup repository, and the load of slots in a scale-down.

use super::{id, service, task, volumes};
use model::*;
use swarmlite_store::{Object, Transaction};

pub(crate) fn objects() -> Vec<Object> {
    let names: AnonymousVolumes = [("/data".to_owned(), "a".repeat(64).parse().expect("a volume name"))].into();
    let mut task = Task { inherited_volumes: names.clone(), parked: Some(Parked::Asleep), ..task() };
    task.status.container.as_mut().expect("the sample has a container").anonymous_names = names;
    let mut service = service();
    let step = ScalingStep { at: Timestamp(97), from: 3, to: 2, reason: "idle".into(), busy_slots: [(2, 1)].into() };
    service.progress.scaling.push(step);
    volumes::objects_with_operation().into_iter().map(with_new_fields).chain([service.into(), task.into()]).collect()
}

fn with_new_fields(object: Object) -> Object {
    match object {
        Object::Cluster(cluster) => {
            let (repository, error) = ("/backups".into(), "a pack is missing".into());
            let backup_damage = Some(RepositoryDamage { number: 2, repository, error, is_repaired: true });
            Cluster { backup_damage, ..Cluster::clone(&cluster) }.into()
        }
        Object::Volume(volume) => {
            let mut volume = Volume::clone(&volume);
            volume.forgotten = vec![volume.copies.remove(0)];
            volume.backup.secret = Some(super::secret().payload_id());
            volume.backup.verified_after = 2;
            volume.into()
        }
        Object::VolumeOperation(operation) => {
            let name = volumes::volume().id;
            let details = OperationDetails {
                restore_from: RestoreFrom::StaleCopies([(name.clone(), name)].into()),
                awaited: [id('s')].into(),
                start_failure: Some("the port is in use".into()),
                undoes: Some(id('p')),
                requires_current: true,
            };
            VolumeOperation { details, ..VolumeOperation::clone(&operation) }.into()
        }
        other => other,
    }
}

pub(crate) fn transaction() -> Transaction {
    let mut transaction = Transaction::new(Timestamp(98));
    for object in objects() {
        transaction.create(object);
    }
    transaction
}
