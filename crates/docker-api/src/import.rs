//! The body of `POST /swarmlite/import`. Each request copies one object from an existing Docker swarm into Swarmlite,
//! and preserves the object's ID.

use crate::go::{Secret, omit};
use crate::{NetworkCreate, PortConfig, SecretOrConfigSpec, ServiceSpec};
use std::collections::BTreeMap;

bodies! {
    /// An object to import. Exactly one of the optional fields must be set.
    pub struct ImportRequest {
        /// The object's ID. If the object exists already, the request changes nothing.
        "ID" id: String;
        /// A network.
        "Network" network: Option<NetworkCreate>, "omit";
        /// A secret.
        "Secret" secret: Option<SecretOrConfigSpec>, "omit";
        /// A config.
        "Config" config: Option<SecretOrConfigSpec>, "omit";
        /// A service.
        "Service" service: Option<ImportedService>, "omit";
    }

    /// A service and its history.
    pub struct ImportedService {
        /// The current spec.
        "Spec" spec: ServiceSpec;
        /// The registry credentials of the current spec, encoded like `X-Registry-Auth`.
        "RegistryAuth" registry_auth: Secret, "omit";
        /// The rollback target.
        "PreviousSpec" previous_spec: Option<ServiceSpec>, "omit";
        /// The registry credentials of the rollback target.
        "PreviousRegistryAuth" previous_registry_auth: Secret, "omit";
        /// The published ports, with their assigned numbers.
        "Ports" ports: Vec<PortConfig>, "omit";
        /// The service's most recent tasks in the Docker swarm.
        "Tasks" tasks: Vec<ImportedTask>, "omit";
        /// Maps volume names to the ID of the node that holds the volume. It lists only local volumes whose location
        /// cannot be inferred from `tasks`.
        "Volumes" volumes: BTreeMap<String, String>, "omit";
    }

    /// A task from the Docker swarm. It is always imported in a terminal state, even if it was running in Docker.
    pub struct ImportedTask {
        /// The task's ID.
        "ID" id: String;
        /// The slot number, which is 0 in a global service.
        "Slot" slot: u64;
        /// The host that ran the task, identified by its new Swarmlite node ID. Empty if there is no such node.
        "NodeID" node_id: String, "omit";
        /// The final state: `complete`, `failed` or `shutdown`. `shutdown` means that the slot needs a new task.
        "State" state: String;
        /// The volumes on the task's node that keep their data on shared storage.
        "NonLocalVolumes" non_local_volumes: Vec<String>, "omit";
    }
}

impl ImportRequest {
    /// Returns the object's kind and name for messages, such as `service web`.
    pub fn label(&self) -> String {
        let names = [
            self.network.as_ref().map(|network| format!("network {}", network.name)),
            self.secret.as_ref().map(|secret| format!("secret {}", secret.name)),
            self.config.as_ref().map(|config| format!("config {}", config.name)),
            self.service.as_ref().map(|service| format!("service {}", service.spec.name)),
        ];
        names.into_iter().flatten().next().unwrap_or_default()
    }
}
