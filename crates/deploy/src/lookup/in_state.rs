//! Answers lookups from the state of a stack, which the manager has read from one snapshot.

use super::by_request::RequestLookup;
use super::{Capability, Lookup, Verdicts, ids_by_name, without_one_offs};
use async_trait::async_trait;
use docker_api::client::ClientError;
use docker_api::{AccessGrant, Network, SecretOrConfig, Service, StackState};
use stack::STACK_LABEL;
use std::collections::BTreeMap;
use std::rc::Rc;

pub(super) struct StateLookup<'a> {
    pub(super) state: Rc<StackState>,
    pub(super) requests: RequestLookup<'a>,
}

impl StateLookup<'_> {
    fn all(&self, kind: &str) -> &[SecretOrConfig] {
        if kind == "secret" { &self.state.secrets } else { &self.state.configs }
    }

    fn swarm_network(&self, name: &str) -> Option<&Network> {
        self.state.networks.iter().find(|network| network.name == name)
    }
}

#[async_trait(?Send)]
impl Lookup for StateLookup<'_> {
    fn supports(&self, capability: Capability) -> bool {
        match capability {
            Capability::Commits => true,
            Capability::Subpaths => !self.state.lacks_subpaths,
        }
    }

    fn may_be_copy(&self) -> bool {
        self.state.is_copy
    }

    fn verdicts(&self) -> Verdicts {
        Verdicts {
            unproven: self.state.unproven_versions.clone(),
            rolled_back: self.state.rolled_back_versions.clone(),
        }
    }

    async fn own_grant(&self) -> Option<AccessGrant> {
        Some(self.state.client.clone())
    }

    async fn services(&self, _: &str) -> Result<Vec<Service>, ClientError> {
        Ok(without_one_offs(self.state.services.clone()))
    }

    async fn configs(&self, stack: &str) -> Result<Vec<SecretOrConfig>, ClientError> {
        let is_own = |config: &&SecretOrConfig| config.spec.labels.get(STACK_LABEL).is_some_and(|own| own == stack);
        Ok(self.state.configs.iter().filter(is_own).cloned().collect())
    }

    async fn swarm_networks(&self) -> Result<Vec<Network>, ClientError> {
        Ok(self.state.networks.clone())
    }

    async fn network(&self, name: &str) -> Result<Option<Network>, ClientError> {
        match self.swarm_network(name) {
            Some(network) => Ok(Some(network.clone())),
            // A name that the swarm lacks can still belong to a network of the manager's engine.
            None => self.requests.network(name).await,
        }
    }

    async fn network_id(&self, name: &str) -> Option<String> {
        self.swarm_network(name).map(|network| network.id.clone())
    }

    async fn secret_or_config(&self, kind: &str, name: &str) -> Result<Option<SecretOrConfig>, ClientError> {
        Ok(self.all(kind).iter().find(|object| object.spec.name == name).cloned())
    }

    async fn ids(&self, kind: &str, _: &[&str]) -> Result<BTreeMap<String, String>, ClientError> {
        Ok(ids_by_name(self.all(kind)))
    }
}
