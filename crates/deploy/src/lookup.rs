//! Finds objects, in the state that a session has read or else with a request.

mod by_request;
mod in_state;

use async_trait::async_trait;
use docker_api::client::{ClientError, Transport, decode, filters_query};
use docker_api::{
    AccessGrant, HostPaths, HostPathsRequest, Network, SecretOrConfig, Service, ServiceSpec, StackState, Task,
};
use stack::STACK_LABEL;
use std::collections::BTreeMap;
use std::rc::Rc;

/// Something that Docker, or the engines of some nodes, cannot do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Capability {
    /// The manager lists a stack's objects in one request, looks up its images in another, and commits and judges a set
    /// of changes in a third.
    Commits,
    /// All engines mount a part of a volume.
    Subpaths,
}

/// The leader's verdicts on the recorded versions of a stack.
#[derive(Debug, Default)]
pub struct Verdicts {
    /// The versions that the leader has judged, and that have never worked.
    pub(crate) unproven: Vec<u64>,
    /// The versions that the leader has rolled back, each with whether nothing of it stayed.
    pub(crate) rolled_back: BTreeMap<u64, bool>,
}

/// The questions that a deployment asks about the swarm. `kind` is `secret` or `config`.
///
/// # Errors
/// A method fails if it needs a request, and the daemon does not answer.
#[async_trait(?Send)]
pub trait Lookup {
    /// Returns true if the swarm is known to have a capability.
    fn supports(&self, capability: Capability) -> bool;

    /// Returns false if the stack is known not to be a copy.
    fn may_be_copy(&self) -> bool;

    /// Returns the verdicts on the stack's versions.
    fn verdicts(&self) -> Verdicts;

    /// Returns the user's name and role, if the daemon tells them.
    async fn own_grant(&self) -> Option<AccessGrant>;

    /// Returns the services of the stack, without its one-off commands.
    async fn services(&self, stack: &str) -> Result<Vec<Service>, ClientError>;

    /// Returns the configs of any stack, possibly without their data.
    async fn configs(&self, stack: &str) -> Result<Vec<SecretOrConfig>, ClientError>;

    /// Returns the networks of the swarm, without those of the manager's engine.
    async fn swarm_networks(&self) -> Result<Vec<Network>, ClientError>;

    /// Finds a network of the swarm or of the manager's engine by exact name.
    async fn network(&self, name: &str) -> Result<Option<Network>, ClientError>;

    /// Returns the ID of a network of the swarm, or `None` if the lookup fails.
    async fn network_id(&self, name: &str) -> Option<String>;

    /// Finds a secret or config by exact name.
    async fn secret_or_config(&self, kind: &str, name: &str) -> Result<Option<SecretOrConfig>, ClientError>;

    /// Returns the IDs of secrets or configs by name, at least of those in `names` that exist.
    async fn ids(&self, kind: &str, names: &[&str]) -> Result<BTreeMap<String, String>, ClientError>;
}

/// Returns the lookup that answers from `state`, or without one from the daemon.
pub(crate) fn new(client: &dyn Transport, state: Option<Rc<StackState>>) -> Box<dyn Lookup + '_> {
    let requests = by_request::RequestLookup(client);
    match state {
        Some(state) => Box::new(in_state::StateLookup { state, requests }),
        None => Box::new(requests),
    }
}

/// Returns whether the task may still have a running container.
pub fn is_alive(task: &Task) -> bool {
    !["complete", "shutdown", "failed", "rejected", "remove", "orphaned"].contains(&task.status.state.as_str())
}

/// Returns the full names of the services that start before this one.
pub fn dependencies(spec: &ServiceSpec) -> impl Iterator<Item = &str> {
    let before = spec.labels.get(labels::DEPENDS_ON).into_iter().flat_map(|label| label.split(','));
    before.filter_map(|one| one.trim().split(':').next())
}

pub(crate) fn in_stack(stack: &str) -> Vec<(&'static str, String)> {
    filters_query(&[("label".to_owned(), format!("{STACK_LABEL}={stack}"))])
}

/// Looks for absolute paths on the nodes, and for the containers of a Compose project unless `project` is empty.
pub(crate) async fn find_host_paths(
    client: &dyn Transport,
    paths: Vec<String>,
    project: String,
) -> Result<HostPaths, ClientError> {
    const PATH: &str = "/swarmlite/host-paths";
    decode(&format!("POST {PATH}"), &client.post(PATH, &[], &HostPathsRequest { paths, project }).await?)
}

fn without_one_offs(mut services: Vec<Service>) -> Vec<Service> {
    services.retain(|service| service.one_off_of.is_empty());
    services
}

fn ids_by_name(objects: &[SecretOrConfig]) -> BTreeMap<String, String> {
    objects.iter().map(|object| (object.spec.name.clone(), object.id.clone())).collect()
}
