//! Startup dependencies between services (`depends_on`).

use crate::{Service, ServiceName, ServiceSpec, UpdateStatus};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The state that a dependency must reach before a dependent service is created or updated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DependencyCondition {
    /// All of its tasks are running.
    Running,
    /// All of its tasks have completed successfully.
    Complete,
}

/// The rules of a Compose file for starting a service that only `swarmlite deploy` applies. They are not in the spec,
/// so that a file has the same specs with both commands.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StartRules {
    /// The dependencies that need not be healthy (`service_started`).
    pub started: BTreeSet<ServiceName>,
    /// The dependencies that may fail (`required: false`).
    pub optional: BTreeSet<ServiceName>,
    /// The dependencies whose deployment also restarts the service (`restart: true`).
    pub restarts_with: BTreeSet<ServiceName>,
    /// Whether the service is a job only because another one waits for its completion.
    pub is_implied_job: bool,
    /// Whether a node skips the pull if it has the image (`pull_policy: missing` or `never`).
    #[serde(skip_serializing_if = "crate::meta::is_default")]
    pub prefers_local_image: bool,
    /// Whether a node never pulls the image from a registry (`pull_policy: never`).
    #[serde(skip_serializing_if = "crate::meta::is_default")]
    pub forbids_pull: bool,
}

/// A service creation or update that is waiting for the service's dependencies.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingChange {
    /// The revision that stays in effect until the wait ends. `None` for a new service.
    pub before: Option<Box<ServiceRevision>>,
}

/// The fields of a service that a spec update changes, with their values before the update.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceRevision {
    /// [`Service::spec`]
    pub spec: ServiceSpec,
    /// [`Service::spec_version`]
    pub spec_version: u64,
    /// [`Service::previous_spec`]
    pub previous_spec: Option<ServiceSpec>,
    /// [`Service::update_status`]
    #[serde(default)]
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
    /// Returns the spec that is in effect, ignoring an update that is waiting for dependencies.
    pub fn effective_spec(&self) -> &ServiceSpec {
        self.revision_before_pending_change().map_or(&self.spec, |earlier| &earlier.spec)
    }

    /// Returns true if the service is a job that runs a `pre_start` step of another service.
    pub fn is_pre_start_step(&self) -> bool {
        self.spec.mode.is_job()
            && self.spec.task.container().is_some_and(|c| c.labels.contains_key(labels::CONTAINER_PRE_START))
    }

    /// Returns the dependencies that the service is waiting for.
    pub fn pending_dependencies(&self) -> impl Iterator<Item = &ServiceName> {
        let waits = self.progress.waits.is_some() || self.starts_after_dependencies();
        self.spec.after.keys().filter(move |_| waits)
    }

    /// Returns the spec and every spec that the service can still roll back to.
    pub fn specs(&self) -> impl Iterator<Item = &ServiceSpec> {
        let earlier = self.revision_before_pending_change().map(|earlier| (&earlier.spec, &earlier.previous_spec));
        let (effective, before) = earlier.unzip();
        let stable = self.progress.canary.as_ref().map(|canary| &canary.stable);
        [Some(&self.spec), self.previous_spec.as_ref(), stable, effective, before.and_then(Option::as_ref)]
            .into_iter()
            .flatten()
    }

    /// If an update is waiting for dependencies, returns the revision from before that update.
    pub fn revision_before_pending_change(&self) -> Option<&ServiceRevision> {
        self.progress.waits.as_ref()?.before.as_deref()
    }
}
