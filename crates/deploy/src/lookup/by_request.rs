//! Answers each lookup with a request. This works with every daemon, and sees the changes that were just made.

use super::{Capability, Lookup, Verdicts, ids_by_name, in_stack, without_one_offs};
use async_trait::async_trait;
use docker_api::client::{ClientError, Transport, escape, filters_query};
use docker_api::{AccessGrant, Network, SecretOrConfig, Service};
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;

pub(super) struct RequestLookup<'a>(pub(super) &'a dyn Transport);

impl RequestLookup<'_> {
    async fn find<T: DeserializeOwned>(
        &self,
        kind: &str,
        name: &str,
        name_of: impl Fn(&T) -> &String,
    ) -> Result<Option<T>, ClientError> {
        match self.0.get(&format!("/{kind}s/{}", escape(name)), &[]).await {
            // Compare the name, because the daemon may have matched `name` as the ID prefix of another object.
            Ok(found) => Ok(Some(found).filter(|found| name_of(found) == name)),
            Err(ClientError::Daemon { status: 404, .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

#[async_trait(?Send)]
impl Lookup for RequestLookup<'_> {
    fn supports(&self, _: Capability) -> bool {
        false
    }

    fn may_be_copy(&self) -> bool {
        true
    }

    fn verdicts(&self) -> Verdicts {
        Verdicts::default()
    }

    async fn own_grant(&self) -> Option<AccessGrant> {
        self.0.get("/swarmlite/whoami", &[]).await.ok()
    }

    async fn services(&self, stack: &str) -> Result<Vec<Service>, ClientError> {
        self.0.get("/services", &in_stack(stack)).await.map(without_one_offs)
    }

    async fn configs(&self, stack: &str) -> Result<Vec<SecretOrConfig>, ClientError> {
        self.0.get("/configs", &in_stack(stack)).await
    }

    async fn swarm_networks(&self) -> Result<Vec<Network>, ClientError> {
        self.0.get("/networks", &filters_query(&[("scope".to_owned(), "swarm".to_owned())])).await
    }

    async fn network(&self, name: &str) -> Result<Option<Network>, ClientError> {
        self.find("network", name, |network: &Network| &network.name).await
    }

    async fn network_id(&self, name: &str) -> Option<String> {
        #[derive(serde::Deserialize)]
        struct Found {
            #[serde(rename = "Id", default)]
            id: String,
        }
        let path = format!("/networks/{}", escape(name));
        let found: Found = self.0.get(&path, &[("scope", "swarm".to_owned())]).await.ok()?;
        Some(found.id).filter(|id| !id.is_empty())
    }

    async fn secret_or_config(&self, kind: &str, name: &str) -> Result<Option<SecretOrConfig>, ClientError> {
        self.find(kind, name, |object: &SecretOrConfig| &object.spec.name).await
    }

    async fn ids(&self, kind: &str, names: &[&str]) -> Result<BTreeMap<String, String>, ClientError> {
        let filters = Vec::from_iter(names.iter().map(|name| ("name".to_owned(), (*name).to_owned())));
        Ok(ids_by_name(&self.0.get::<Vec<_>>(&format!("/{kind}s"), &filters_query(&filters)).await?))
    }
}
