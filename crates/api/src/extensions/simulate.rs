//! `POST /swarmlite/simulate`: predicts the effect of failed or drained nodes and of scaled services. Nothing is
//! changed.

use crate::transport::reply::{Reply, json};
use crate::transport::request::Request;
use crate::{Api, extensions::dry_run};
use convert::lookup;
use diagnostics::dry_run::{DryRunOptions, WhatIfError, what_if};
use docker_api::{Failure, SimulateRequest};
use model::NodeId;
use std::collections::BTreeMap;
use store::Snapshot;

/// `POST /swarmlite/simulate`
pub(crate) async fn simulate(api: &Api, mut request: Request) -> Result<Reply, Failure> {
    let sent: SimulateRequest = request.json().await?;
    if sent.kill.is_empty() && sent.drain.is_empty() && sent.scale.is_empty() {
        return Err(Failure::bad_request(
            "there is nothing to simulate: list nodes in the field Kill or Drain, or services in Scale",
        ));
    }
    let snapshot = api.read(&request).await?;
    let (kill, drain) = (nodes(&snapshot, &sent.kill)?, nodes(&snapshot, &sent.drain)?);
    let mut scale = BTreeMap::new();
    for (target, replicas) in &sent.scale {
        scale.insert(lookup::service(&snapshot, target)?.id.clone(), *replicas);
    }
    let change = what_if(&snapshot, &kill, &drain, &scale, api.now()).map_err(failure)?;
    let options = DryRunOptions { show_all_placements: true, ..DryRunOptions::default() };
    Ok(json(&dry_run::predict(api, snapshot, vec![change], options).await?))
}

fn nodes(snapshot: &Snapshot, names: &[String]) -> Result<Vec<NodeId>, Failure> {
    names.iter().map(|target| lookup::node(snapshot, target).map(|n| n.id.clone())).collect()
}

fn failure(e: WhatIfError) -> Failure {
    match e {
        WhatIfError::NoNode(_) | WhatIfError::NoService(_) => Failure::new(404, e),
        WhatIfError::NotReplicated { .. } | WhatIfError::TooMany { .. } => Failure::bad_request(e),
    }
}
