//! The endpoints of one-off commands. `features::one_off` describes the sequence.

use crate::Api;
use crate::engine_proxy::exec::{
    authorize, check_strings, requested_size, tunnel, unexpected_response, with_upgrade_advice,
};
use crate::engine_proxy::proxy::is_upgrade;
use crate::swarm::exec::{ExecCall, ExecResponse};
use crate::transport::reply::{Reply, empty, json_with};
use crate::transport::request::Request;
use control::change::service::AuthFrom;
use convert::rejection::ChangeError;
use convert::{lookup, registry_auth};
use docker_api::{Failure, RunRequest, ServiceCreateResponse};
use features::data_gate::Consent;
use features::existing_data::Deployment;
use features::one_off::{self, Command, CommandError};
use http::StatusCode;
use hyper::upgrade::OnUpgrade;
use model::{DeploymentPolicy, NodeId, STACK_LABEL, Service, ServiceId};
use seams::RandExt as _;
use store::Snapshot;

/// `POST /swarmlite/services/{id}/run`, and `POST /swarmlite/runs`, whose body defines the service.
pub(crate) async fn create(api: &Api, mut request: Request, target: Option<&str>) -> Result<Reply, Failure> {
    let sent: RunRequest = request.json().await?;
    let command = Command {
        entrypoint: sent.entrypoint,
        args: sent.cmd,
        env: sent.env.into_iter().map(|entry| entry.0).collect(),
        user: sent.user,
        dir: sent.working_dir,
        tty: sent.tty,
        has_input: sent.open_stdin,
        shares_volumes: sent.shared_volumes,
        is_detached: sent.detach,
    };
    check_strings(
        command.entrypoint.iter().chain(&command.args).chain(&command.env).chain([&command.user, &command.dir]),
    )?;
    let id: ServiceId = api.deps().env.rand.id25().parse().expect("id25 returns a valid ID");
    let mut notes = Vec::new();
    let mut create = |state: &Snapshot, source: &Service, now| {
        let transaction;
        (transaction, notes) = one_off::create(state, source, &id, &command, now).map_err(refusal)?;
        Ok(transaction)
    };
    match (target, sent.service) {
        (Some(target), None) => api.change(|state, now| create(state, lookup::service(state, target)?, now)).await?,
        (None, Some(spec)) => {
            let (stack, login) =
                (spec.labels.get(STACK_LABEL).cloned().unwrap_or_default(), registry_auth::parse(&sent.login.0)?);
            let deployment = Deployment {
                stack: &stack,
                policy: DeploymentPolicy::DEPLOY,
                checks_held_routes: false,
                directories: &sent.directories,
                external_volumes: &[],
                offers_restore: false,
                consent: Consent::default(),
            };
            let build = |state: &Snapshot, now| {
                let login = login.clone().or_else(|| deployed_login(api, state, &spec));
                let converted = convert::service_spec(state, *spec.clone(), login)?;
                create(state, &one_off::with_spec(state, &id, converted, now).map_err(refusal)?, now)
            };
            api.change_service_of(deployment, build).await?;
        }
        _ => {
            return Err(Failure::bad_request(
                "name the service either in the path, or in the field Service of /swarmlite/runs",
            ));
        }
    }
    let warnings = Some(notes);
    if let Some(dry_run) = &api.shared.dry_run {
        dry_run.warn(warnings.clone().unwrap_or_default());
    }
    Ok(json_with(StatusCode::CREATED, &ServiceCreateResponse { id: id.to_string(), warnings }))
}

fn refusal(error: CommandError) -> ChangeError {
    match error {
        CommandError::Unsuitable(message) => Failure::bad_request(message).into(),
        CommandError::Rejected(rejection) => rejection.into(),
    }
}

/// Returns the registry login of the deployed service, if an update to this spec would keep it.
fn deployed_login(api: &Api, state: &Snapshot, spec: &docker_api::ServiceSpec) -> Option<model::RegistryAuth> {
    let deployed = lookup::service_exact(state, &spec.name)?;
    let is_own = api.grant().is_none() || deployed.spec.labels.get(STACK_LABEL) == spec.labels.get(STACK_LABEL);
    deployed
        .spec
        .task
        .registry_auth()
        .cloned()
        .filter(|_| is_own && registry_auth::keeps_repository(deployed, AuthFrom::Spec, spec))
}

/// `POST /swarmlite/runs/{id}/attach`: connects the client to the container, and then lets it start.
pub(crate) async fn attach(api: &Api, mut request: Request, id: &str) -> Result<Reply, Failure> {
    let upgrade = is_upgrade(&request.headers).then(|| request.extensions.remove::<OnUpgrade>()).flatten();
    let client = upgrade.ok_or_else(|| Failure::bad_request("the request needs the header `Upgrade: tcp`"))?;
    // An unread body would become the start of the command's input.
    request.bytes().await?;
    let (node, container, tty) = find_container(api, &request, id).await?;
    let attached = api.exec(node.clone(), ExecCall::Attach { container }).await;
    let attached = attached.map_err(|error| with_upgrade_advice(api, &node, "run one-off commands", error))?;
    let ExecResponse::Started(Some(streams)) = attached else { return Err(unexpected_response()) };
    api.change(|state, now| Ok(one_off::renew(unattached(job(state, id)?)?, true, now))).await?;
    Ok(tunnel::Relay::new(api, &mut request, None, tty).hijacked(client, streams, tunnel::switching_protocols()))
}

/// `POST /swarmlite/runs/{id}/renew`
pub(crate) async fn renew(api: &Api, request: Request, id: &str) -> Result<Reply, Failure> {
    job(&api.read(&request).await?, id)?;
    api.change(|state, now| Ok(one_off::renew(job(state, id)?, false, now))).await?;
    Ok(empty())
}

/// `POST /swarmlite/runs/{id}/resize`
pub(crate) async fn resize(api: &Api, request: Request, id: &str) -> Result<Reply, Failure> {
    let (node, container, _) = find_container(api, &request, id).await?;
    api.exec(node, ExecCall::ResizeContainer { container, size: requested_size(&request)? }).await?;
    Ok(empty())
}

fn job<'a>(state: &'a Snapshot, id: &str) -> Result<&'a Service, Failure> {
    let found = id.parse().ok().and_then(|id| state.service(&id)).filter(|job| job.progress.one_off.is_some());
    found.map(AsRef::as_ref).ok_or_else(|| Failure::new(404, format_args!("one-off command {id:.64} not found")))
}

fn unattached(job: &Service) -> Result<&Service, Failure> {
    let taken = || Failure::new(409, format_args!("one-off command {} already has a client", job.spec.name));
    job.holds_back_tasks().then_some(job).ok_or_else(taken)
}

/// Returns the node and the ID of the job's container, and whether it has a terminal.
async fn find_container(api: &Api, request: &Request, id: &str) -> Result<(NodeId, String, bool), Failure> {
    let state = api.read(request).await?;
    let job = job(&state, id)?;
    // A second client would end the input of the first when it disconnects.
    if is_upgrade(&request.headers) {
        unattached(job)?;
    }
    let mut tasks = state.tasks_of_service(&job.id).filter(|task| task.is_active());
    let found = tasks.find_map(|task| Some((task.node_id.clone()?, task.status.container.as_ref()?.id.clone())));
    let (node, container) = found.ok_or_else(|| {
        Failure::new(
            409,
            format_args!("one-off command {} has no container; wait until its task is ready", job.spec.name),
        )
    })?;
    authorize(api, &node, &container, false).await?;
    Ok((node, container, job.spec.task.container().is_some_and(|container| container.tty)))
}
