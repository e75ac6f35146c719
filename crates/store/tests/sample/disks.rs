//! Sample objects for version 6 of the golden files. Version 6 added a node's format at admission, its disk incidents,
//! what it has that is newer than the state, and the outcomes of deployments.

use model::*;
use std::sync::Arc;
use swarmlite_store::{Object, Transaction};

pub(crate) fn objects() -> Vec<Object> {
    let mut objects = super::faults::objects();
    for object in &mut objects {
        let Object::Node(node) = object else { continue };
        let status = &mut Arc::make_mut(node).status;
        status.admitted_format = 6;
        status.disk_incident = Some((DiskIncident::Healed { cause: "its Raft log is missing".into() }, Timestamp(97)));
        status.newer_state = Some(Box::new(NewerState {
            index: 9,
            is_proven: true,
            changes: Some(vec!["service web has newer tasks".into()]),
            moved_volumes: vec![("data".parse().expect("a name"), "db".parse().expect("a name"))],
        }));
    }
    objects.push(record().into());
    objects
}

fn record() -> Config {
    let (service, mut record) = (super::service(), super::config());
    let (name, data) = (service.spec.name.clone(), record.payload_id());
    let failure = RolloutFailure {
        service: name.clone(),
        cause: "it failed".into(),
        task: Some(super::id('t')),
        last_lines: LastLines::default(),
    };
    let outcome = VersionOutcome {
        state: Some(RolloutState::RolledBack),
        has_worked: true,
        data: vec![data.clone()],
        failures: vec![failure],
        restored: Some(1),
        kept: vec![("db".into(), KeptReason::ConvertedData)],
    };
    let latest = Rollout {
        version: 3,
        record_version: 3,
        started_at: Timestamp(96),
        index: 4,
        timeout: std::time::Duration::from_secs(600),
        has_safe_defaults: true,
        services: [(name.clone(), ServiceChange::Updated)].into(),
        is_unproven: true,
        restore: Some(RestorePoint {
            version: 1,
            index: 3,
            services: [(name, Some(service.spec))].into(),
            data: vec![(data, 2)],
        }),
    };
    (record.id, record.spec.name) = (super::id('r'), "swarmlite.stack.shop".parse().expect("a name"));
    Config { rollouts: Some(Arc::new(StackRollouts { versions: [(2, outcome)].into(), latest })), ..record }
}

pub(crate) fn transaction() -> Transaction {
    let mut transaction = Transaction::new(Timestamp(98));
    for object in objects() {
        transaction.create(object);
    }
    transaction
}
