//! Sample objects for version 6 of the golden files. Version 6 added a node's format at admission, its disk incidents,
//! and what it has that is newer than the state.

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
            used_at: Default::default(),
            index: 9,
            is_proven: true,
            changes: Some(vec!["service web has newer tasks".into()]),
            moved_volumes: vec![("data".parse().expect("a name"), "db".parse().expect("a name"))],
        }));
    }
    objects
}

pub(crate) fn transaction() -> Transaction {
    let mut transaction = Transaction::new(Timestamp(98));
    for object in objects() {
        transaction.create(object);
    }
    transaction
}
