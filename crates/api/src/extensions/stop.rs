//! The endpoints that stop a service or a stack, and start it again.

use crate::Api;
use crate::transport::reply::{Reply, empty};
use crate::transport::request::Request;
use control::change::{Rejection, stop};
use convert::lookup;
use docker_api::{Failure, GoDuration, StopRequest};
use model::limits::MAINTENANCE_PAGE_BYTES_MAX;
use model::{Service, StartOrder};
use std::collections::{BTreeMap, BTreeSet};
use store::Snapshot;

/// The name in a request's path.
#[derive(Clone, Copy)]
pub(crate) enum StopTarget<'a> {
    Service(&'a str),
    Stack(&'a str),
    /// The services of this stack that the body names. They stop and start in the order of their dependencies too.
    PartOfStack(&'a str),
}

/// `POST /swarmlite/services/{id}/stop`, `/swarmlite/stacks/{id}/stop` and `/swarmlite/stacks/{id}/services/stop`
pub(crate) async fn stop(api: &Api, mut request: Request, target: StopTarget<'_>) -> Result<Reply, Failure> {
    let StopRequest { page, timeout, services: names } = request.json().await?;
    if page.as_ref().is_some_and(|page| page.len() > MAINTENANCE_PAGE_BYTES_MAX) {
        return Err(Failure::bad_request(format_args!(
            "the maintenance page is larger than {} KiB; load its images and fonts from another host",
            MAINTENANCE_PAGE_BYTES_MAX >> 10
        )));
    }
    require_visible(api, &request, target, &names).await?;
    api.change(|state, now| {
        let services = services(state, target, &names)?;
        let mut stacks = services.iter().filter_map(|service| service.spec.labels.get(model::STACK_LABEL));
        if let Some(restore) = stacks.find_map(|stack| control::volume_location::holding_restore(state, stack)) {
            return Err(Failure::new(409, stop::restore_refusal(restore)).into());
        }
        if timeout.is_some() {
            state.require_upgrade("stopping with a timeout").map_err(Rejection::UpgradeRequired)?;
        }
        Ok(stop::stop(&services, page.as_deref(), timeout.and_then(GoDuration::to_std), now)?)
    })
    .await?;
    Ok(empty())
}

/// `POST /swarmlite/services/{id}/start`, `/swarmlite/stacks/{id}/start` and `/swarmlite/stacks/{id}/services/start`
pub(crate) async fn start(api: &Api, mut request: Request, target: StopTarget<'_>) -> Result<Reply, Failure> {
    let names = match target {
        StopTarget::PartOfStack(_) => request.json::<StopRequest>().await?.services,
        StopTarget::Service(_) | StopTarget::Stack(_) => Vec::new(),
    };
    let order = match target {
        StopTarget::Service(_) => StartOrder::Immediate,
        StopTarget::Stack(_) | StopTarget::PartOfStack(_) => StartOrder::AfterDependencies,
    };
    require_visible(api, &request, target, &names).await?;
    api.change(|state, now| {
        let services = services(state, target, &names)?;
        let mut stopped = services.iter().filter(|service| service.is_stopped());
        if let Some(service) = stopped.find(|service| features::one_off::has_data_of(state, service)) {
            let reason = "a one-off command uses its data; wait for the command, or end it with `swarmlite service rm`";
            return Err(Failure::new(409, format_args!("cannot start service {}: {reason}", service.spec.name)).into());
        }
        if let Some((service, reason)) = services.iter().find_map(|own| Some((own, stop::start_obstacle(state, own)?)))
        {
            return Err(Failure::new(409, format_args!("cannot start service {}: {reason}", service.spec.name)).into());
        }
        Ok(stop::start(&services, order, now))
    })
    .await?;
    Ok(empty())
}

/// Fails unless the client sees the target. A request that changes nothing would otherwise reveal that it exists.
async fn require_visible(
    api: &Api,
    request: &Request,
    target: StopTarget<'_>,
    names: &[String],
) -> Result<(), Failure> {
    services(&api.read(request).await?, target, names).map(drop)
}

fn services<'a>(state: &'a Snapshot, target: StopTarget<'a>, names: &[String]) -> Result<Vec<&'a Service>, Failure> {
    match target {
        StopTarget::PartOfStack(stack) => {
            let all =
                stop::services_of(state, stack).map(|own| (own.spec.name.as_str(), own)).collect::<BTreeMap<_, _>>();
            let missing = |name| Failure::new(404, format_args!("stack {stack:.128} has no service {name:.128}"));
            let find = |name: &String| all.get(name.as_str()).copied().ok_or_else(|| missing(name.clone()));
            names.iter().collect::<BTreeSet<_>>().into_iter().map(find).collect()
        }
        StopTarget::Service(name) => Ok(vec![lookup::service(state, name)?]),
        StopTarget::Stack(name) => {
            Some(Vec::from_iter(stop::services_of(state, name))).filter(|found| !found.is_empty()).ok_or_else(|| {
                Failure::new(404, format_args!("stack {name:.128} not found; `swarmlite stack ls` lists the stacks"))
            })
        }
    }
}
