//! Lists, brings back and frees the data of deleted volumes, which only the nodes know.

use super::node_queries;
use super::operations::{self, failure};
use crate::Api;
use crate::state::node_calls::collect_within;
use crate::transport::reply::{Reply, empty, json};
use crate::transport::request::Request;
use docker_api::{Failure, RetiredVolumeList, UnsearchedNode};
use features::access::Purpose;
use features::volume_operations::{self, undelete};
use model::{NodeId, RetiredVolume, VolumeRequest, VolumeResponse};
use std::collections::BTreeMap;
use std::time::Duration;
use store::Snapshot;

/// The time that all nodes together have to list their data.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(10);
/// The time that a node has to bring data back, which copies nothing.
const UNDELETE_TIMEOUT: Duration = Duration::from_secs(60);
/// The time that a node has to free data.
const PURGE_TIMEOUT: Duration = Duration::from_secs(3600);

/// The data on each node that has answered, oldest first.
type Found = BTreeMap<NodeId, Vec<RetiredVolume>>;

async fn search(api: &Api, state: &Snapshot) -> Found {
    let calls = state.nodes().filter(|node| node_queries::is_available(node)).map(|node| async move {
        match node_queries::call(api, state, &node.id, VolumeRequest::ListRetired, SEARCH_TIMEOUT).await {
            Ok(VolumeResponse::Retired(all)) => Some((node.id.clone(), all)),
            _ => None,
        }
    });
    BTreeMap::from_iter(collect_within(SEARCH_TIMEOUT, calls.collect()).await)
}

/// Returns the data with this name. A volume's own name selects the data that was deleted last while it was current.
fn select<'a>(found: &'a Found, name: &str) -> Result<(&'a NodeId, &'a RetiredVolume), Failure> {
    let all = || found.iter().flat_map(|(node, all)| all.iter().map(move |retired| (node, retired)));
    let of_volume = all().filter(|(_, retired)| retired.volume.as_str() == name);
    let newest = of_volume.max_by_key(|(_, retired)| (!retired.facts.was_unused, retired.retired_at));
    all().find(|(_, retired)| retired.name().as_str() == name).or(newest).ok_or_else(|| {
        let advice = "`swarmlite volume ls --retired` lists them";
        Failure::new(404, format_args!("no node that is up has a deleted volume {name:.255}; {advice}"))
    })
}

/// `GET /swarmlite/retired-volumes`
pub(crate) async fn list(api: &Api, request: &Request) -> Result<Reply, Failure> {
    let state = api.read_for(request, Purpose::Diagnosis).await?;
    let (mut found, mut list) = (search(api, &state).await, RetiredVolumeList::default());
    for node in state.nodes() {
        let shown = convert::node_with_hostname(&state, &node.id, "");
        let Some(all) = found.remove(&node.id) else {
            list.unsearched.push(UnsearchedNode { node: shown, error: "the node did not answer".to_owned() });
            continue;
        };
        list.volumes.extend(all.iter().map(|retired| docker_api::RetiredVolume {
            name: retired.name().to_string(),
            volume: retired.volume.to_string(),
            node: shown.clone(),
            deleted_at: convert::time(retired.retired_at),
            expires_at: convert::time(retired.expires_at()),
            was_unused: retired.facts.was_unused,
        }));
    }
    // Nodes that share an engine all report its data.
    list.volumes.sort_by(|a, b| (a.deleted_at, &a.name).cmp(&(b.deleted_at, &b.name)));
    list.volumes.dedup_by(|a, b| a.name == b.name);
    Ok(json(&list))
}

/// `POST /swarmlite/retired-volumes/{id}/undelete`. Responds with the revert, or with nothing if the data was unused.
pub(crate) async fn undelete(api: &Api, name: &str) -> Result<Reply, Failure> {
    let (_, state) = api.read_for_write().await?;
    let found = search(api, &state).await;
    let (node, chosen) = select(&found, name)?;
    let steps = undelete::plan(&state, chosen, &found[node]);
    api.change(|state, now| Ok(undelete::record(state, node, &steps, now).map_err(failure)?)).await?;
    // The chosen data comes last, so that the same request repeats all steps that have failed.
    for step in steps.iter().rev() {
        let (id, volume, copy) = (step.retired.id.clone(), step.volume.clone(), step.copy.clone());
        let done =
            node_queries::call(api, &state, node, VolumeRequest::Undelete { id, volume, copy }, UNDELETE_TIMEOUT);
        done.await.map_err(|reason| Failure::new(502, format_args!("cannot bring back volume {name}: {reason}")))?;
    }
    let Some(first) = steps.first().filter(|_| !chosen.facts.was_unused) else { return Ok(empty()) };
    let revert = operations::start(api, |state, id, now| {
        volume_operations::start_revert_to_deleted(state, &first.volume, node, &first.copy, id, now).map_err(failure)
    });
    revert.await.map_err(|Failure { status, message }| {
        Failure::new(
            status,
            format_args!("the data is back as the stale copy {}, but is not in use: {message}", first.copy),
        )
    })
}

/// `DELETE /swarmlite/retired-volumes/{id}`
pub(crate) async fn purge(api: &Api, name: &str) -> Result<Reply, Failure> {
    let (_, state) = api.read_for_write().await?;
    let found = search(api, &state).await;
    let (node, chosen) = select(&found, name)?;
    if chosen.name().as_str() != name {
        let message = format!("cannot purge volume {name}: name its deleted data exactly, such as {}", chosen.name());
        return Err(Failure::bad_request(message));
    }
    api.set_audit_subject(features::audit::Subject { object: name.to_owned(), ..Default::default() });
    let done =
        node_queries::call(api, &state, node, VolumeRequest::Purge { id: chosen.id.clone() }, PURGE_TIMEOUT).await;
    done.map_err(|reason| Failure::new(502, format_args!("cannot purge volume {name}: {reason}")))?;
    Ok(empty())
}
