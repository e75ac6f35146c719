//! Finds paths and Compose projects on the nodes, so that a deployment can tell what its relative mounts stand for.

use super::node_queries;
use crate::Api;
use crate::state::node_calls::collect_within;
use crate::transport::reply::{Reply, json};
use crate::transport::request::Request;
use docker_api::{Failure, HostPath, HostPaths, HostPathsRequest, ProjectContainer, ProjectImage};
use model::{
    DataFindings, DataQuery, FileVersions, ForeignContainer, ForeignImage, FoundData, MountKind, NodeId, VolumeName,
    VolumeRequest, VolumeResponse,
};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use store::Snapshot;

/// The maximum number of paths in a request.
const PATHS_MAX: usize = 1000;
/// The time that all nodes together have to answer.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(20);
/// The time that a node has to answer about a project that it is not known to have.
const UNRELATED_TIMEOUT: Duration = Duration::from_secs(3);

/// A node's findings, with the files of its small paths.
type Answer = (DataFindings, BTreeMap<String, FileVersions>);

/// `POST /swarmlite/host-paths`
pub(crate) async fn find(api: &Api, mut request: Request) -> Result<Reply, Failure> {
    let query: &HostPathsRequest = &request.json().await?;
    if query.paths.len() > PATHS_MAX {
        return Err(Failure::bad_request(format_args!("cannot look for more than {PATHS_MAX} paths on the nodes")));
    }
    let state = &api.read(&request).await?;
    let nodes: Vec<NodeId> = state.nodes().map(|node| node.id.clone()).collect();
    let calls =
        nodes.into_iter().map(|node| async move { ask(api, state, &node, query).await.map(|found| (node, found)) });
    let mut answers = collect_within(SEARCH_TIMEOUT, calls.collect()).await.into_iter().collect::<BTreeMap<_, _>>();
    let mut result = HostPaths { searched: answers.len() as u64, ..HostPaths::default() };
    for node in state.nodes() {
        let name = node_queries::hostname(state, &node.id);
        let Some((mut findings, mut files)) = answers.remove(&node.id) else {
            result.unsearched_with_project.extend(has_project(state, &node.id, query).then(|| name.clone()));
            result.unsearched.push(name);
            continue;
        };
        features::existing_data::mark_outdated(state, &node.id, &mut findings);
        result.containers.extend(findings.containers.into_iter().filter_map(|found| container(found, &name)));
        for (path, found) in findings.paths {
            if !query.project.is_empty() {
                let first = HostPath { files: Some(BTreeMap::new()), ..HostPath::default() };
                merge(result.details.entry(path.clone()).or_insert(first), &found, files.remove(&path));
            }
            result.found.entry(path).or_default().push(name.clone());
        }
    }
    Ok(json(&result))
}

/// Returns true if the engine of a node cannot mount a part of a volume.
pub(crate) fn lacks_subpaths(state: &Snapshot) -> bool {
    /// The first release of Docker Engine that can.
    const FIRST_RELEASE: u32 = 26;
    let versions = state.nodes().filter_map(|node| node.description.as_ref()).map(|node| &node.engine.version);
    versions.filter_map(|version| version.split('.').next()?.parse().ok()).any(|major: u32| major < FIRST_RELEASE)
}

fn has_project(state: &Snapshot, node: &NodeId, query: &HostPathsRequest) -> bool {
    let description = state.node(node).and_then(|node| node.description.as_ref());
    description.is_some_and(|description| description.compose_projects.contains(&query.project))
}

async fn ask(api: &Api, state: &Snapshot, node: &NodeId, query: &HostPathsRequest) -> Option<Answer> {
    let (request, limit) = if query.project.is_empty() {
        (VolumeRequest::FindPaths { paths: query.paths.clone() }, SEARCH_TIMEOUT)
    } else {
        let (paths, project) = (query.paths.iter().cloned().collect::<BTreeSet<_>>(), Some(query.project.clone()));
        let limit = if has_project(state, node, query) { SEARCH_TIMEOUT } else { UNRELATED_TIMEOUT };
        (VolumeRequest::FindData(DataQuery { paths, project, ..DataQuery::default() }), limit)
    };
    match node_queries::call(api, state, node, request, limit).await.ok()? {
        VolumeResponse::Paths(found) => {
            let paths = found.into_iter().map(|path| (path, FoundData::default())).collect::<BTreeMap<_, _>>();
            Some((DataFindings { paths, ..DataFindings::default() }, BTreeMap::new()))
        }
        VolumeResponse::Data(findings) if !findings.unanswered.is_empty() => None,
        VolumeResponse::Data(mut findings) => {
            findings.paths.retain(|path, _| query.paths.contains(path));
            if findings.paths.is_empty() {
                return Some((findings, BTreeMap::new()));
            }
            let request = VolumeRequest::HashFiles { paths: findings.paths.keys().cloned().collect() };
            match node_queries::call(api, state, node, request, SEARCH_TIMEOUT / 2).await {
                Ok(VolumeResponse::Files(files)) => Some((findings, files)),
                _ => Some((findings, BTreeMap::new())),
            }
        }
        _ => None,
    }
}

fn container(found: ForeignContainer, node: &str) -> Option<ProjectContainer> {
    let (member, ForeignImage { name, id, digests, is_replaced }) = (found.compose?, found.image);
    let mut volumes = found.mounts.iter().filter_map(|mount| mount.source.parse::<VolumeName>().ok());
    let has_anonymous_volumes = volumes.any(|name| name.is_anonymous());
    let binds = found.mounts.into_iter().filter(|mount| mount.kind == MountKind::Bind);
    let binds = binds.map(|mount| (mount.target, mount.source)).collect::<BTreeMap<_, _>>();
    Some(ProjectContainer {
        service: member.service,
        files: member.files,
        directory: member.directory,
        binds,
        name: found.name,
        node: node.to_owned(),
        is_running: found.is_running,
        is_removed: found.is_removed,
        has_anonymous_volumes,
        image: (!id.is_empty()).then_some(ProjectImage { name, id, digests, is_replaced }),
    })
}

/// Adds what one more node has at a path.
fn merge(path: &mut HostPath, found: &FoundData, files: Option<FileVersions>) {
    path.is_file |= found.is_file;
    path.is_shared |= found.is_shared;
    path.has_data |= found.has_data;
    path.files = path.files.take().zip(files).map(|(mut all, files)| {
        for (name, ids) in files {
            let known = all.entry(name).or_default();
            known.retain(|id| !ids.contains(id));
            known.extend(ids);
        }
        all
    });
}
