//! Sample objects for version 2 of the golden files, which record the store's encoding. Version 2 added
//! `Meta::user_change_index` and requests for named generic resources, such as a specific GPU.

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
