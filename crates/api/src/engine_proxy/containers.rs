//! `GET /containers/json`: the engine's container list, with the filters that require knowledge of the swarm.

use crate::Api;
use crate::engine_proxy::attachable::{self, SHORT_ID_LEN, TASK_LABEL};
use crate::engine_proxy::proxy::rewrite_list;
use crate::transport::reply::Reply;
use crate::transport::request::{Request, with_query};
use docker_api::{Failure, Filters};
use features::access::Purpose;
use http::Uri;
use serde_json::Value;

/// The engine cannot evaluate this filter, because its own swarm mode is off.
const IS_TASK_FILTER: &str = "is-task";
/// The values of this filter may name swarm networks, which the engine knows by other IDs.
const NETWORK_FILTER: &str = "network";

/// `GET /containers/json`
pub(crate) async fn list(api: &Api, request: Request) -> Result<Reply, Failure> {
    let mut reply = list_from_engine(api, request).await?;
    if api.grant().is_some() {
        let view = api.local_view(Purpose::Listing).await?;
        let task = |container: &Value| attachable::task_with(&view, &container["Id"], &container["Labels"]);
        reply = rewrite_list(reply, |containers| containers.retain(|container| task(container).is_some())).await?;
        reply = super::secret_variables::mask(api, reply).await?;
    }
    api.with_swarm_ids(reply).await
}

async fn list_from_engine(api: &Api, mut request: Request) -> Result<Reply, Failure> {
    // Forward malformed filters unchanged, so that the engine reports the error.
    let Ok(mut filters) = request.query.filters() else { return api.proxy_for_anyone(&mut request).await };
    if filters.has(NETWORK_FILTER) {
        translate_network_filter(api, &mut filters).await;
        request.uri = with_query(&request.uri, &[], &[("filters", filters.to_json().as_str())])?;
    }
    if !filters.has(IS_TASK_FILTER) {
        return api.proxy_for_anyone(&mut request).await;
    }
    let tasks = is_task(&filters)?;
    let limit = request.query.get("limit").parse::<usize>().ok().filter(|limit| !tasks && *limit > 0);
    request.uri = uri(&request.uri, filters, tasks, limit.is_some())?;
    let reply = api.proxy_for_anyone(&mut request).await?;
    if tasks {
        return Ok(reply);
    }
    rewrite_list(reply, |containers| {
        containers.retain(|c| c["Labels"].get(TASK_LABEL).is_none());
        containers.truncate(limit.unwrap_or(usize::MAX));
    })
    .await
}

/// Replaces each swarm network in the `network` filter with its backing networks, the engine's local networks that
/// implement it.
async fn translate_network_filter(api: &Api, filters: &mut Filters) {
    let named: Vec<String> = filters.values(NETWORK_FILTER).map(str::to_owned).collect();
    let (known, backing_ids) = (api.known_networks(), api.backing_network_ids().await);
    filters.remove(NETWORK_FILTER);
    for name in named {
        // Accept an ID prefix only if it is at least as long as an abbreviated ID. Otherwise a short network name could
        // accidentally match the start of another network's ID.
        let network =
            attachable::find(&known, &name).filter(|n| n.spec.name.as_str() == name || name.len() >= SHORT_ID_LEN);
        let is_match = |id: &str| network.as_ref().is_some_and(|network| network.id.as_str() == id);
        let matching: Vec<&String> =
            backing_ids.iter().filter(|(_, id)| is_match(id)).map(|(backing_id, _)| backing_id).collect();
        if matching.is_empty() {
            filters.add(NETWORK_FILTER, name);
        }
        for backing_id in matching {
            filters.add(NETWORK_FILTER, backing_id.clone());
        }
    }
}

/// Parses the `is-task` filter.
fn is_task(filters: &Filters) -> Result<bool, Failure> {
    let is_one_of = |words: [&str; 2]| filters.values(IS_TASK_FILTER).any(|v| words.contains(&v));
    match (is_one_of(["1", "true"]), is_one_of(["0", "false"])) {
        (true, false) => Ok(true),
        (false, true) => Ok(false),
        _ => {
            let given: Vec<&str> = filters.values(IS_TASK_FILTER).collect();
            let shown: String = given.join(" ").chars().take(64).collect();
            Err(Failure::bad_request(format_args!("invalid filter '{IS_TASK_FILTER}=[{shown}]'")))
        }
    }
}

/// Builds the URI for the engine, without the `is-task` filter. If `tasks` is set, adds a label filter that selects the
/// task containers. If `limited` is set, removes the `limit` parameter: the caller applies the limit itself, after it
/// has filtered the response.
fn uri(sent: &Uri, mut filters: Filters, tasks: bool, limited: bool) -> Result<Uri, Failure> {
    filters.remove(IS_TASK_FILTER);
    if tasks {
        filters.add("label", TASK_LABEL);
    }
    let filters = filters.to_json();
    if limited {
        // In Docker, `limit` implies that stopped containers are listed. Set `all`, so that they are still listed when
        // `limit` is removed.
        with_query(sent, &["limit"], &[("all", "1"), ("filters", filters.as_str())])
    } else {
        with_query(sent, &[], &[("filters", filters.as_str())])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::request::Query;

    #[test]
    fn is_task_filter_is_rewritten_for_the_engine() {
        let rewritten = |sent: &str, tasks, limited| {
            let uri: Uri = sent.parse().expect("a URI");
            let filters = Query::parse(uri.query()).filters().expect("filters");
            let uri = super::uri(&uri, filters, tasks, limited).expect("a URI");
            percent_encoding::percent_decode_str(&uri.to_string()).decode_utf8_lossy().into_owned()
        };
        let sent =
            "/v1.41/containers/json?limit=2&all=0&filters=%7B%22is-task%22:%5B%22x%22%5D,%22name%22:%5B%22a%22%5D%7D";
        assert_eq!(
            rewritten(sent, true, false),
            r#"/v1.41/containers/json?limit=2&all=0&filters={"label":{"com.docker.swarm.task.id":true},"name":{"a":true}}"#
        );
        assert_eq!(rewritten(sent, false, true), r#"/v1.41/containers/json?all=1&filters={"name":{"a":true}}"#);
    }

    #[test]
    fn is_task_filter_requires_one_boolean() {
        let read = |values: &str| is_task(&Filters::parse(&format!(r#"{{"is-task":{values}}}"#)).expect("filters"));
        assert_eq!((read(r#"["true"]"#), read(r#"["0"]"#)), (Ok(true), Ok(false)));
        for bad in [r#"["maybe"]"#, r#"["true","false"]"#] {
            assert!(read(bad).is_err_and(|e| e.status == 400 && e.message.starts_with("invalid filter 'is-task=[")));
        }
    }
}
