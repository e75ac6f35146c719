//! Services that come after others.

use crate::{Service, ServiceName, ServiceSpec, UpdateStatus};
use serde::{Deserialize, Serialize};

/// What another service must have come to before a service is made or changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DependencyCondition {
    /// All its tasks run.
    Running,
    /// All its tasks have ended well.
    Complete,
}

/// A service is new or was changed, and that waits for the services before it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingChange {
    /// What it was, and still is until then; `None` of one that was nothing yet.
    pub before: Option<Box<ServiceRevision>>,
}

/// The parts of a service that a change of its spec changes, as they were.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceRevision {
    /// [`Service::spec`]
    pub spec: ServiceSpec,
    /// [`Service::spec_version`]
    pub spec_version: u64,
    /// [`Service::previous_spec`]
    pub previous_spec: Option<ServiceSpec>,
    /// [`Service::update_status`]
    pub update_status: Option<UpdateStatus>,
}

// === impl ServiceRevision ===

impl From<Service> for ServiceRevision {
    fn from(service: Service) -> ServiceRevision {
        let Service { spec, spec_version, previous_spec, update_status, .. } = service;
        ServiceRevision { spec, spec_version, previous_spec, update_status }
    }
}

// === impl Service ===

impl Service {
    /// What its tasks are, or become: a change that waits is none yet.
    pub fn effective_spec(&self) -> &ServiceSpec {
        self.revision_before_pending_change().map_or(&self.spec, |earlier| &earlier.spec)
    }

    /// The services that it waits for.
    pub fn pending_dependencies(&self) -> impl Iterator<Item = &ServiceName> {
        self.progress.waits.iter().flat_map(|_| self.spec.after.keys())
    }

    /// Its spec, and all that it may still go back to.
    pub fn specs(&self) -> impl Iterator<Item = &ServiceSpec> {
        let earlier = self.revision_before_pending_change().map(|earlier| (&earlier.spec, &earlier.previous_spec));
        let (effective, before) = earlier.unzip();
        [Some(&self.spec), self.previous_spec.as_ref(), effective, before.and_then(Option::as_ref)]
            .into_iter()
            .flatten()
    }

    /// What the service was before a change that still waits.
    pub fn revision_before_pending_change(&self) -> Option<&ServiceRevision> {
        self.progress.waits.as_ref()?.before.as_deref()
    }
}
