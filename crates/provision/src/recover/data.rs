//! Restores the volumes of a recovered swarm, starts its services, and takes its first backup.
//!
//! A volume is restored only while its current copy is still recorded on the lost node. A volume that was restored, and
//! may have taken writes since, is therefore never restored again.

use super::requests::{self, POLL_INTERVAL, get, is_conflict, post, unless_removed, update};
use super::requests::{PROGRESS_INTERVAL, progress};
use crate::context::Context;
use deploy::CommandError;
use docker_api::client::{ClientError, decode, escape};
use docker_api::{
    ClusterInfo, GoTime, Node, PushedImage, RebalanceRequest, SecretOrConfig, Service, SwarmVolume, VolumeOperation,
    VolumeRestoreRequest,
};
use docker_api::{StackRestore, StackRestoreRequest};
use model::{LostVolume, OnNodeLoss, Recovery};
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const VOLUMES: &str = "/swarmlite/volumes";
const OPERATIONS: &str = "/swarmlite/volume-operations";
/// How long the services wait for their pushed images. The download continues afterward.
const IMAGE_TIMEOUT: Duration = Duration::from_mins(5);

/// The outcome of the restores.
#[derive(Debug, Default)]
pub struct Data {
    /// Describes the restored volumes and host paths, each with the time of its backup.
    pub restored: Vec<(String, GoTime)>,
    /// Describes each volume that could not be restored.
    pub failures: Vec<String>,
}

fn volume_path(name: &str) -> String {
    format!("{VOLUMES}/{}", escape(name))
}

/// Returns the volume's record if the volume is still waiting for its restore.
fn pending<'a>(volumes: &'a [SwarmVolume], lost: &LostVolume) -> Option<&'a SwarmVolume> {
    let volume = volumes.iter().find(|volume| volume.name == lost.name.as_str())?;
    volume.copies.iter().any(|copy| copy.node.id == lost.node.as_str()).then_some(volume)
}

fn running_operation(volume: &SwarmVolume) -> Option<&VolumeOperation> {
    volume.operation.as_ref().filter(|operation| operation.outcome.is_empty())
}

/// Restores the volumes that are still lost, waits for the pushed images, and starts the services. The services of a
/// volume that fails keep waiting for it. Once all volumes are restored, later calls change nothing.
pub async fn restore(ctx: &dyn Context, recovery: &Recovery) -> Result<Data, CommandError> {
    let record = format!("/configs/{}", Recovery::CONFIG);
    let mut failures = Vec::new();
    if !get::<SecretOrConfig>(ctx, &record).await?.spec.labels.contains_key(Recovery::FINISHED_LABEL) {
        let nodes: Vec<Node> = get(ctx, "/nodes").await?;
        apply_labels(ctx, recovery, &nodes).await?;
        let restores = async {
            let projects = restore_projects(ctx, recovery, &nodes).await?;
            let rejections = start_restores(ctx, recovery, &nodes, &projects.volumes).await?;
            Ok((wait_for_restores(ctx, recovery, &rejections, &projects.volumes).await?, projects.failures))
        };
        let ((of_volumes, of_projects), ()) = futures::try_join!(restores, wait_for_images(ctx))?;
        failures = of_volumes.into_iter().chain(of_projects.values().cloned()).collect();
        drop_lost_copies(ctx, recovery).await?;
        if failures.is_empty() {
            restore_policies(ctx, recovery).await?;
        }
        start_services(ctx, recovery, nodes.len(), &of_projects).await?;
        if failures.is_empty() {
            let finish = |mut config: SecretOrConfig| {
                config.spec.labels.insert(Recovery::FINISHED_LABEL.into(), "true".into());
                (config.version.index, config.spec)
            };
            update(ctx, &record, finish).await?;
        }
    }
    // The state was restored without its operations, so the first restore of each volume is that of the recovery.
    let operations: Vec<VolumeOperation> = get(ctx, OPERATIONS).await?;
    let restores = || operations.iter().rev().filter(|own| own.kind == "restore" && own.outcome == "succeeded");
    let mut restored = BTreeMap::new();
    for volume in restores().flat_map(|own| &own.volumes) {
        let name = if volume.host_path.is_empty() {
            format!("volume {}", volume.name)
        } else {
            format!("host path {}", volume.host_path)
        };
        volume.backup.iter().for_each(|backup| _ = restored.entry(name.clone()).or_insert(backup.time));
    }
    Ok(Data { restored: restored.into_iter().collect(), failures })
}

/// Gives the nodes the labels of those that they replace, and adapts the choice of the proxy nodes.
async fn apply_labels(ctx: &dyn Context, recovery: &Recovery, nodes: &[Node]) -> Result<(), CommandError> {
    for node in nodes {
        let name = &node.description.hostname;
        let Some(labels) = recovery.node_labels.get(name) else { continue };
        let list = Vec::from_iter(labels.iter().map(|(key, value)| format!("{key}={value}"))).join(", ");
        ctx.step(&format!("Node {name} takes over the labels {list}."))?;
        let add = |mut node: Node| {
            labels.iter().for_each(|(key, value)| _ = node.spec.labels.entry(key.clone()).or_insert(value.clone()));
            (node.version.index, node.spec)
        };
        update(ctx, &format!("/nodes/{}", node.id), add).await?;
    }
    set_swarm_label(ctx, labels::ROUTE_NODES, recovery.route_nodes.as_deref()).await
}

/// Sets a label if there is a value. An empty value removes it.
async fn set_swarm_label(ctx: &dyn Context, key: &str, value: Option<&str>) -> Result<(), CommandError> {
    let Some(value) = value else { return Ok(()) };
    let set = |mut swarm: ClusterInfo| {
        match value {
            "" => swarm.spec.labels.remove(key),
            _ => swarm.spec.labels.insert(key.to_owned(), value.to_owned()),
        };
        (swarm.version.index, swarm.spec)
    };
    Ok(update(ctx, "/swarm", set).await?)
}

/// The outcome of the restores of whole projects.
#[derive(Default)]
struct Projects {
    /// The error of each project that has failed.
    failures: BTreeMap<String, String>,
    /// The volumes of those projects. None is restored on its own, because its code would then start on a part of the data.
    volumes: BTreeSet<String>,
}

/// Restores the lost data of each project from one point. The leader runs these in parallel as far as it can.
async fn restore_projects(ctx: &dyn Context, recovery: &Recovery, nodes: &[Node]) -> Result<Projects, CommandError> {
    let (mut started, earlier): (_, Vec<VolumeOperation>) = (Vec::new(), get(ctx, OPERATIONS).await?);
    for (stack, host) in &recovery.projects {
        let running =
            earlier.iter().filter(|own| own.stack == *stack && own.kind == "restore" && own.outcome.is_empty());
        let mut operations = Ok(Vec::from_iter(running.cloned()));
        if operations.as_ref().is_ok_and(Vec::is_empty) {
            let node = nodes.iter().find(|node| node.description.hostname == *host).map(|node| node.id.clone());
            let sent = StackRestoreRequest {
                node: node.unwrap_or_default(),
                is_lost_only: true,
                ..StackRestoreRequest::default()
            };
            let path = format!("/swarmlite/stacks/{}/restore", escape(stack));
            let response: Result<StackRestore, _> = deploy::backup::request(ctx, "POST", &path, &[], Some(&sent)).await;
            response
                .iter()
                .flat_map(|own| &own.warnings)
                .for_each(|warning| ctx.warn(&format!("Warning: stack {stack}: {warning}")));
            operations = response.map(|response| response.operations);
        }
        for operation in operations.iter().flatten() {
            let node = operation.target.as_ref().map_or("", |node| &node.hostname);
            ctx.step(&format!("Restoring stack {stack} on {node}"))?;
            operation.warnings.iter().for_each(|warning| ctx.warn(&format!("Warning: {warning}")));
        }
        started.push((stack, operations));
    }
    let mut projects = Projects::default();
    for (stack, operations) in started {
        let outcome = async {
            for operation in operations? {
                requests::wait(ctx, operation).await?;
            }
            Ok::<_, CommandError>(())
        };
        if let Err(error) = outcome.await {
            projects
                .failures
                .insert(stack.clone(), format!("stack {stack} was not restored, and stays stopped: {error}"));
            let own = recovery.volumes.iter().filter(|lost| lost.group.split('/').next() == Some(stack));
            projects.volumes.extend(own.map(|lost| lost.name.to_string()));
        }
    }
    Ok(projects)
}

/// Starts the restores of the other volumes, except `skipped`. Returns the errors by volume.
async fn start_restores<'a>(
    ctx: &dyn Context,
    recovery: &'a Recovery,
    nodes: &[Node],
    skipped: &BTreeSet<String>,
) -> Result<BTreeMap<&'a str, String>, CommandError> {
    let mut rejections = BTreeMap::new();
    for lost in recovery.volumes.iter().filter(|lost| !skipped.contains(lost.name.as_str())) {
        // The restore of a linked volume includes this one.
        let volumes: Vec<SwarmVolume> = get(ctx, VOLUMES).await?;
        if pending(&volumes, lost).is_none_or(|volume| running_operation(volume).is_some()) {
            continue;
        }
        let successor = nodes.iter().find(|node| node.description.hostname == lost.host).map(|node| node.id.as_str());
        let preferred = node_of_group(recovery, &volumes, lost).or(successor).unwrap_or_default();
        let started = match start_restore(ctx, lost, preferred).await {
            Err(error) if is_conflict(&error) && !preferred.is_empty() => start_restore(ctx, lost, "").await,
            started => started,
        };
        match started {
            Ok(operation) => {
                let node = operation.target.map(|node| node.hostname).unwrap_or_default();
                operation
                    .volumes
                    .iter()
                    .try_for_each(|own| ctx.step(&format!("Restoring volume {} on {node}", own.name)))?;
            }
            Err(error) => drop(rejections.insert(lost.name.as_str(), error.to_string())),
        }
    }
    Ok(rejections)
}

/// Returns the node that has, or is receiving, another volume of the group.
fn node_of_group<'a>(recovery: &Recovery, volumes: &'a [SwarmVolume], lost: &LostVolume) -> Option<&'a str> {
    recovery.volumes.iter().filter(|other| other.group == lost.group).find_map(|other| {
        let node = match pending(volumes, other) {
            Some(volume) => running_operation(volume)?.target.as_ref()?,
            None => &volumes.iter().find(|volume| volume.name == other.name.as_str())?.copies.first()?.node,
        };
        Some(node.id.as_str())
    })
}

/// The request is not repeated, because the first one may have succeeded.
async fn start_restore(ctx: &dyn Context, lost: &LostVolume, node: &str) -> Result<VolumeOperation, ClientError> {
    let path = format!("{}/restore", volume_path(lost.name.as_str()));
    let request = VolumeRestoreRequest { node: node.to_owned(), ..VolumeRestoreRequest::default() };
    decode(&path, &ctx.client().post(&path, &[], &request).await?)
}

/// Waits until no restore runs, and describes the volumes that are still lost. The leader limits the duration.
async fn wait_for_restores(
    ctx: &dyn Context,
    recovery: &Recovery,
    rejections: &BTreeMap<&str, String>,
    skipped: &BTreeSet<String>,
) -> Result<Vec<String>, CommandError> {
    let mut next_report = Instant::now() + PROGRESS_INTERVAL;
    loop {
        let volumes: Vec<SwarmVolume> = get(ctx, VOLUMES).await?;
        let lost: Vec<&SwarmVolume> = recovery.volumes.iter().filter_map(|lost| pending(&volumes, lost)).collect();
        let running: Vec<_> = lost.iter().filter_map(|own| Some((&own.name, running_operation(own)?))).collect();
        if running.is_empty() {
            let failure = |volume: &SwarmVolume| {
                let last = volume.operation.iter().chain(&volume.recent_operations).next().map(|own| &own.error);
                let reason = rejections.get(volume.name.as_str()).or(last).filter(|reason| !reason.is_empty());
                format!("volume {} was not restored: {}", volume.name, reason.map_or("it was canceled", String::as_str))
            };
            return Ok(lost.into_iter().filter(|own| !skipped.contains(&own.name)).map(failure).collect());
        }
        if Instant::now() >= next_report {
            next_report = Instant::now() + PROGRESS_INTERVAL;
            for (name, operation) in running {
                let operation: VolumeOperation = get(ctx, &format!("{OPERATIONS}/{}", operation.id)).await?;
                ctx.step(&format!("Volume {name}: {}", progress(&operation)))?;
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Waits until the leader has downloaded the pushed images that services use.
async fn wait_for_images(ctx: &dyn Context) -> Result<(), CommandError> {
    let (deadline, mut is_reported) = (Instant::now() + IMAGE_TIMEOUT, false);
    loop {
        let images: Vec<PushedImage> = get(ctx, "/swarmlite/images").await?;
        let missing = images.iter().filter(|image| image.copies == 0 && !image.services.is_empty());
        let names = Vec::from_iter(missing.map(|image| image.tags.first().unwrap_or(&image.id).as_str())).join(", ");
        if names.is_empty() {
            return Ok(());
        }
        if Instant::now() >= deadline {
            ctx.warn(&format!(
                "Warning: these images are not restored yet: {names}. If `swarmlite image ls` keeps showing no copy of \
                 one, deploy or push it again."
            ));
            return Ok(());
        }
        if !std::mem::replace(&mut is_reported, true) {
            ctx.step(&format!("Restoring the images {names}"))?;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Drops the records of the copies on the lost nodes. Data that a new host already had under a volume's name stays.
async fn drop_lost_copies(ctx: &dyn Context, recovery: &Recovery) -> Result<(), CommandError> {
    let volumes: Vec<SwarmVolume> = get(ctx, VOLUMES).await?;
    for lost in recovery.volumes.iter().filter(|lost| pending(&volumes, lost).is_none()) {
        let query = [("stale", "1".to_owned()), ("node", lost.node.to_string())];
        if let Err(error) = unless_removed(ctx.client().delete(&volume_path(lost.name.as_str()), &query).await) {
            ctx.warn(&format!("Warning: volume {} still lists its lost copy: {error}", lost.name));
        }
    }
    Ok(())
}

/// Gives the swarm and the services their own policies for node loss back.
async fn restore_policies(ctx: &dyn Context, recovery: &Recovery) -> Result<(), CommandError> {
    for (name, policy) in &recovery.service_policies {
        let set = |mut service: Service| {
            service.spec.labels.insert(OnNodeLoss::LABEL.into(), policy.clone());
            (service.version.index, service.spec)
        };
        unless_removed(update(ctx, &format!("/services/{name}"), set).await)?;
    }
    set_swarm_label(ctx, OnNodeLoss::POLICY_LABEL, recovery.swarm_policy.as_deref()).await
}

/// Starts the services, except those of the `failed` projects.
async fn start_services(
    ctx: &dyn Context,
    recovery: &Recovery,
    nodes: usize,
    failed: &BTreeMap<String, String>,
) -> Result<(), CommandError> {
    ctx.step("Starting the services")?;
    let stacks = recovery.stopped_stacks.iter().filter(|stack| !failed.contains_key(*stack));
    let stacks = stacks.map(|stack| format!("stacks/{}", escape(stack)));
    let all: Vec<Service> = get(ctx, "/services").await?;
    let may_start = |service: &&Service| {
        recovery.stopped_services.iter().any(|name| name.as_str() == service.spec.name)
            && service.spec.labels.get(model::STACK_LABEL).is_none_or(|stack| !failed.contains_key(stack))
    };
    for path in all.iter().filter(may_start).map(|service| format!("services/{}", service.id)).chain(stacks) {
        unless_removed(post(ctx, &format!("/swarmlite/{path}/start"), &serde_json::json!({})).await)?;
    }
    // The stopped tasks were placed while the first manager was the only node.
    let has_replicas = |own: &Service| own.spec.mode.replicated.as_ref().is_some_and(|mode| mode.replicas > Some(1));
    let all: Vec<Service> = get(ctx, "/services").await?;
    let services: Vec<String> =
        all.into_iter().filter(|own| has_replicas(own) && !own.is_stopped).map(|own| own.id).collect();
    if nodes > 1
        && !services.is_empty()
        && let Err(error) = post(ctx, "/swarmlite/rebalance", &RebalanceRequest { services }).await
    {
        ctx.warn(&format!("Warning: all replicas may be on one node: {error}. Run `swarmlite node rebalance`."));
    }
    Ok(())
}

/// Backs up the restored volumes that have a schedule and no backup since the recovery, and then the state. Returns the
/// descriptions of the failures.
pub async fn back_up(ctx: &dyn Context, recovery: &Recovery) -> Result<Vec<String>, CommandError> {
    let mut failures = Vec::new();
    let started_at = i128::from(recovery.started_at.0);
    let volumes: Vec<SwarmVolume> = get(ctx, VOLUMES).await?;
    let operations: Vec<VolumeOperation> = get(ctx, OPERATIONS).await?;
    let is_scheduled = |own: &docker_api::OperationVolume| {
        !own.host_path.is_empty()
            || volumes.iter().any(|volume| volume.name == own.name && !volume.backup.schedule.is_empty())
    };
    for stack in recovery.projects.keys() {
        let last = operations.iter().find(|own| own.stack == *stack && own.outcome == "succeeded");
        if last.is_some_and(|own| own.kind == "restore" && own.volumes.iter().all(is_scheduled)) {
            ctx.step(&format!("Backing up stack {stack}"))?;
            if let Err(error) = requests::back_up_stack(ctx, stack).await {
                failures.push(format!("the backup of stack {stack} failed: {error}"));
            }
        }
    }
    for lost in &recovery.volumes {
        let volumes: Vec<SwarmVolume> = get(ctx, VOLUMES).await?;
        let Some(volume) = volumes.iter().find(|volume| volume.name == lost.name.as_str()) else { continue };
        let has_backup = volume.backup.last.as_ref().is_some_and(|last| last.time.unix_ns() > started_at);
        if has_backup || volume.backup.schedule.is_empty() || pending(&volumes, lost).is_some() {
            continue;
        }
        ctx.step(&format!("Backing up volume {}", volume.name))?;
        if let Err(error) = requests::back_up(ctx, &format!("{}/backup", volume_path(&volume.name))).await {
            failures.push(format!("the backup of volume {} failed: {error}", volume.name));
        }
    }
    ctx.step("Backing up the swarm's state")?;
    if let Err(error) = requests::back_up(ctx, "/swarmlite/backup/upload").await {
        failures.push(format!("the backup of the swarm's state failed: {error}"));
    }
    Ok(failures)
}
