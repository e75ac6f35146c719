//! `POST /swarmlite/rebalance`: requests a rebalance of services. The control loops then move their tasks, one at a
//! time.

use crate::Api;
use crate::transport::reply::{Reply, json};
use crate::transport::request::Request;
use control::change;
use convert::lookup;
use convert::rejection::ChangeError;
use docker_api::{Failure, RebalanceRequest};
use model::Service;
use std::collections::BTreeMap;
use std::sync::Arc;
use store::Snapshot;

/// `POST /swarmlite/rebalance`: the response lists the affected services.
pub(crate) async fn rebalance(api: &Api, mut request: Request) -> Result<Reply, Failure> {
    let sent: RebalanceRequest = request.json().await?;
    let mut affected = Vec::new();
    api.change(|state, now| {
        let services = select_services(state, &sent.services)?;
        affected = services.iter().map(|s| s.spec.name.to_string()).collect();
        Ok(change::service::rebalance(services, now))
    })
    .await?;
    Ok(json(&RebalanceRequest { services: affected }))
}

/// Returns the named services, or all eligible ones if none is named.
fn select_services<'a>(state: &'a Snapshot, names: &[String]) -> Result<Vec<&'a Arc<Service>>, ChangeError> {
    if names.is_empty() {
        return Ok(state.services().filter(|s| change::service::check_rebalance(s).is_ok()).collect());
    }
    let mut services = BTreeMap::new();
    for target in names {
        let service = lookup::service(state, target)?;
        change::service::check_rebalance(service)?;
        services.insert(service.id.clone(), service);
    }
    Ok(services.into_values().collect())
}
