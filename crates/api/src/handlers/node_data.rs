//! Tells the user about the data of a node that leaves or is removed. Neither request is refused because of that data,
//! or deletes it.

use crate::transport::reply::{Reply, empty, json};
use docker_api::{Failure, NodeRemoval};

const PRECAUTION: &str = "to keep this data in the swarm, first move the volumes with `swarmlite volume move`, and \
                          copy the other data yourself";
const REMEDY: &str = "this data is no longer in the swarm, so do not erase the host: join it again under the same host \
                      name and move the volumes with `swarmlite volume move`, or restore their backups with \
                      `swarmlite volume restore`; copy the other data yourself";

/// Returns the warnings for a node that is still in the swarm. `data` has a line for each volume or path.
pub(super) fn before_removal(mut data: Vec<String>) -> Vec<String> {
    data.extend((!data.is_empty()).then(|| PRECAUTION.to_owned()));
    data
}

/// Adds the warnings to a refusal, which is the only text of these requests that the `docker` CLI shows.
pub(super) fn refusal(mut failure: Failure, data: Vec<String>) -> Failure {
    failure.message.extend(before_removal(data).iter().map(|line| format!("\nWarning: {line}")));
    failure
}

/// Returns the response for a node that is gone. The `docker` CLI ignores its body, so the warnings are also logged.
pub(super) fn removed(mut warnings: Vec<String>) -> Reply {
    if warnings.is_empty() {
        return empty();
    }
    warnings.push(REMEDY.to_owned());
    tracing::warn!("a node with data has left the swarm or was removed: {}", warnings.join("; "));
    json(&NodeRemoval { warnings })
}
