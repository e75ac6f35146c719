//! Turns a service into a job, or a job into a service. An update cannot do that, so the same commit removes the old
//! one and creates another with its name.

use super::DryRun;
use crate::rejection::ChangeError;
use control::change::service;
use model::{Service, ServiceSpec};
use std::sync::Arc;
use store::{Change, Object};

impl DryRun<'_> {
    /// Replaces `old` by a new service. Its spec version continues the old one's, so that the name shows a change.
    pub(super) fn recreate_service(&mut self, old: &Service, spec: ServiceSpec) -> Result<(), ChangeError> {
        self.apply(&service::remove(&old.id, self.now))?;
        let id = self.next_id().parse().expect("next_id returns a valid ID");
        let mut creation = service::create(&self.store.snapshot(), id, spec, self.now)?;
        for change in &mut creation.changes {
            if let Change::Put(Object::Service(new)) = change {
                Arc::make_mut(new).spec_version = old.spec_version + 1;
            }
        }
        self.apply(&creation)
    }
}
