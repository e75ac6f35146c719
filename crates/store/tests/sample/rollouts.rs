//! Sample objects for the golden files `6-rollouts` and `6-watched`. Version 6 also added the outcomes of deployments.

use model::*;
use std::collections::BTreeMap;
use std::sync::Arc;
use swarmlite_store::{Object, Transaction};

pub(crate) fn objects() -> Vec<Object> {
    vec![record([].into()).into()]
}

pub(crate) fn watched_objects() -> Vec<Object> {
    vec![record([("cache".parse().expect("a name"), 7)].into()).into()]
}

pub(super) fn record(watched: BTreeMap<ServiceName, u64>) -> Config {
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
        ..VersionOutcome::default()
    };
    let latest = Rollout {
        version: 3,
        record_version: 3,
        started_at: Timestamp(96),
        index: 4,
        timeout: std::time::Duration::from_secs(600),
        policy: model::DeploymentPolicy::DEPLOY,
        services: [(name.clone(), ServiceChange::Updated)].into(),
        watched,
        is_unproven: true,
        restore: Some(RestorePoint {
            version: 1,
            index: 3,
            services: [(name, Some(service.spec))].into(),
            data: vec![(data, 2)],
            ..RestorePoint::default()
        }),
        ..Rollout::default()
    };
    (record.id, record.spec.name) = (super::id('r'), "swarmlite.stack.shop".parse().expect("a name"));
    Config {
        rollouts: Some(Arc::new(StackRollouts { versions: [(2, outcome)].into(), latest, ..StackRollouts::default() })),
        ..record
    }
}

pub(crate) fn transaction(objects: Vec<Object>) -> Transaction {
    let mut transaction = Transaction::new(Timestamp(98));
    for object in objects {
        transaction.create(object);
    }
    transaction
}
