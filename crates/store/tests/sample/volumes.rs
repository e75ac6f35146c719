//! Sample objects for version 3 of the golden files, which record the store's encoding. Version 3 added volume records,
//! `ClusterSpec::initial_on_node_loss` and a node's engine ID.

use super::{cluster, id, node};
use model::*;
use swarmlite_store::{Check, Object, Transaction};

pub(crate) fn volume() -> Volume {
    let copy = |node, services: &[&str]| VolumeCopy {
        node: id(node),
        hostname: format!("host-{node}"),
        engine_id: format!("engine-{node}"),
        since: Timestamp(95),
        origin: model::CopyOrigin::Swarm,
        services: services.iter().map(|name| name.parse().expect("a service name")).collect(),
        staleness: None,
    };
    let copies = vec![copy('m', &[]), copy('n', &["backup", "db"])];
    Volume { copies, ..Volume::new("shop_data".parse().expect("a volume name")) }
}

pub(crate) fn objects() -> Vec<Object> {
    let (mut cluster, mut node) = (cluster(), node());
    cluster.spec.initial_on_node_loss = OnNodeLoss::Wait;
    node.description.as_mut().expect("the sample has a description").engine.id = "engine-n".into();
    vec![cluster.into(), node.into(), volume().into()]
}

pub(crate) fn transaction() -> Transaction {
    let mut transaction = Transaction::new(Timestamp(96));
    transaction.check(Check::Unreferenced { id: volume().id.into() });
    for object in objects() {
        transaction.create(object);
    }
    transaction
}

/// Returns a cluster, a volume and a volume operation that set the fields used by volume moves and backups.
/// Version 4 of the golden files contains them.
pub(crate) fn objects_with_operation() -> Vec<Object> {
    let info = BackupInfo {
        id: "4f2a".into(),
        time: Timestamp(90),
        swarm: "swarm".into(),
        bytes: Some(7),
        files: 0,
        is_on_own_disk: false,
    };
    let failure = Some((Timestamp(91), "the repository is full".to_owned()));
    let backup = BackupStatus {
        last_success: Some(info.clone()),
        repository: "/backups".into(),
        last_failure: failure.clone(),
        schedule: "0 3 * * * UTC".into(),
        scheduled_since: Timestamp(80),
        scheduled_until: Timestamp(92),
        ..BackupStatus::default()
    };
    let name: VolumeName = "shop_data.oooooooo".parse().expect("a volume name");
    let replaced = ReplacedCopy {
        node: id('n'),
        hostname: "host-n".into(),
        name: name.clone(),
        replaced_at: Timestamp(93),
        origin: CopyOrigin::Swarm,
        staleness: None,
    };
    let staging = Some(StagingVolume { name, directory_id: "8:42".into() });
    let progress = OperationVolume {
        bytes: Some(7),
        transferred_bytes: 5,
        staging,
        backup: Some(info),
        ..OperationVolume::default()
    };
    let operation = VolumeOperation {
        id: id('o'),
        meta: Meta::default(),
        kind: OperationKind::Restore { at: Some(Timestamp(90)) },
        trigger: OperationTrigger::NodeLoss,
        volumes: [(volume().id, progress)].into(),
        source: Some(id('m')),
        target: Some(id('n')),
        phase: OperationPhase::CleaningUp,
        phase_since: Timestamp(95),
        live_passes: 2,
        failures: 1,
        last_failure: failure,
        stopped_at: Some(Timestamp(94)),
        released_at: Some(Timestamp(95)),
        outcome: Some(OperationOutcome::Failed("the node is down".into())),
        details: model::OperationDetails::default(),
    };
    let cluster = Cluster { state_backup: backup.clone(), ..cluster() };
    vec![cluster.into(), Volume { replaced: vec![replaced], backup, ..volume() }.into(), operation.into()]
}
