//! `GET /swarmlite/volumes`: the swarm's volume records, and a volume's backups in the restic repository.

use super::node_queries;
use crate::Api;
use crate::transport::reply::{Reply, json};
use crate::transport::request::Request;
use convert::lookup;
use docker_api::{Failure, SwarmVolume};
use features::access::Purpose;
use futures::future::join;
use model::Volume;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use store::Snapshot;

/// The number of finished operations that an inspected volume shows.
const RECENT_OPERATIONS_MAX: usize = 10;
/// The time that a node has to report a volume's labels. It also measures the volume.
const LABELS_TIMEOUT: Duration = Duration::from_secs(45);

/// `GET /swarmlite/volumes`
pub(crate) async fn list(api: &Api, request: &Request) -> Result<Reply, Failure> {
    let state = api.read_for(request, Purpose::Diagnosis).await?;
    let volumes: Vec<_> = state.volumes().filter(|volume| !volume.is_forgotten()).collect();
    Ok(json(&describe(api, request, &state, &volumes, 1).await?))
}

/// `GET /swarmlite/volumes/{id}`
pub(crate) async fn inspect(api: &Api, request: &Request, name: &str) -> Result<Reply, Failure> {
    let state = api.read_for(request, Purpose::Diagnosis).await?;
    let volume = lookup::volume(&state, name)?;
    Ok(json(&describe(api, request, &state, &[volume], RECENT_OPERATIONS_MAX).await?.pop()))
}

/// `GET /swarmlite/volumes/{id}/labels`: the labels that the volume has in the engine of every node with a current copy.
/// Without a current copy, the stale ones count.
pub(crate) async fn labels(api: &Api, request: &Request, name: &str) -> Result<Reply, Failure> {
    let state = api.read_for(request, Purpose::Diagnosis).await?;
    let volume = lookup::volume(&state, name)?;
    let has_current = volume.copies.iter().any(|copy| !copy.services.is_empty());
    let mut common: Option<BTreeMap<String, String>> = None;
    for copy in &volume.copies {
        if has_current && copy.services.is_empty() {
            continue;
        }
        let found =
            node_queries::inspect(api, &state, &copy.node, vec![volume.id.clone()], false, LABELS_TIMEOUT).await;
        let (mut usage, _) = found.map_err(|reason| {
            let node = convert::node_with_hostname(&state, &copy.node, &copy.hostname).hostname;
            Failure::new(502, format_args!("cannot read the labels of volume {name}: node {node}: {reason}"))
        })?;
        let labels = usage.remove(&volume.id).unwrap_or_default().labels;
        common.get_or_insert_with(|| labels.clone()).retain(|key, value| labels.get(key) == Some(&*value));
    }
    Ok(json(&common.unwrap_or_default()))
}

/// Converts the records and adds the progress of running operations. Adds the volumes' sizes if the request sets
/// `size`.
async fn describe(
    api: &Api,
    request: &Request,
    state: &Snapshot,
    volumes: &[&Arc<Volume>],
    recent_max: usize,
) -> Result<Vec<SwarmVolume>, Failure> {
    let (sizes, deleted) = match request.query.parsed_bool("size")? {
        Some(true) => {
            join(node_queries::sizes(api, state, volumes), node_queries::deleted_originals(api, state, volumes)).await
        }
        _ => Default::default(),
    };
    let now = api.now();
    let mut shown: Vec<_> = volumes.iter().map(|v| convert::swarm_volume(state, v, &sizes, recent_max, now)).collect();
    for (node, name) in &deleted {
        for volume in &mut shown {
            volume.originals.retain(|copy| copy.node.id != node.as_str() || copy.name != name.as_str());
        }
    }
    let operations = shown.iter_mut().filter_map(|volume| volume.operation.as_mut()).collect();
    node_queries::add_progress(api, state, operations).await;
    Ok(shown)
}

/// `GET /swarmlite/volumes/{id}/backups`: lists a volume's backups, even if the swarm has no record of the volume.
/// During disaster recovery, this lets a new swarm list the backups that the lost swarm made.
pub(crate) async fn backups(api: &Api, request: &Request, name: &str) -> Result<Reply, Failure> {
    let state = api.read_for(request, Purpose::Diagnosis).await?;
    let volume = lookup::volume_name(&state, name)?;
    let points = super::stack_backup::points(api, &state, None, [volume.clone()].into()).await?;
    let mut backups = model::BackupPoint::backups_in(&points, &volume);
    features::volume_operations::make_times_distinct(&mut backups);
    let show = |backup| docker_api::VolumeBackup {
        foreign: state.cluster().is_some_and(|cluster| !cluster.has_in_history(backup)),
        ..convert::volume_backup(backup)
    };
    Ok(json(&backups.iter().map(show).collect::<Vec<_>>()))
}
