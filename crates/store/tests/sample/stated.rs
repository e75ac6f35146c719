//! The additions of golden version 2: the version of an object's last user change, and generic resources requested by
//! name.

use super::service;
use model::*;
use std::sync::Arc;
use swarmlite_store::{Object, Transaction};

pub(crate) fn objects() -> Vec<Object> {
    let mut service = service();
    service.meta.user_change_index = 3;
    let task = Arc::make_mut(&mut service.spec.task);
    task.resources.get_or_insert_default().named =
        vec![GenericResource::Named { kind: "gpu".into(), value: "GPU-1".into() }];
    vec![service.into()]
}

pub(crate) fn transaction() -> Transaction {
    let mut transaction = Transaction::new(Timestamp(94));
    for object in objects() {
        transaction.create(object);
    }
    transaction
}
