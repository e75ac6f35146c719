//! The typed cause of a task's status, and its recovery from the statuses of earlier releases.

use crate::TaskStatus;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Why a task has its status. Decisions depend on the cause, never on the status's text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum TaskCause {
    /// The task was stopped for [`crate::StopReason::NodeUnsuitable`].
    NodeUnsuitable,
    /// The task was stopped for [`crate::StopReason::VolumeOperation`].
    VolumeOperation,
    /// The task was stopped for [`crate::StopReason::Preempted`].
    Preempted,
    /// The task was stopped for [`crate::StopReason::ServiceStopped`].
    ServiceStopped,
    /// The task was stopped for [`crate::StopReason::Restart`].
    Restart,
    /// The task ran in a Docker swarm until the migration interrupted it.
    Migration,
    /// The task could run on any node, but nodes are full, or none is available.
    NoCapacity,
    /// No node fits the task, for reasons other than capacity.
    NoSuitableNode,
    /// One of the task's networks has no free address.
    NoAddress,
    /// The task could run only on a node with a stale copy of its volume.
    StaleCopy,
    /// The agent waits for a volume that is missing or still in use.
    WaitingForVolume,
    /// The agent is retrying because the engine cannot reach the swarm's network driver.
    NetworkDriver,
    /// The engine could not start the container, for example because a host port is in use.
    StartFailed,
    /// The task did not pass its [`crate::PortCheck`].
    NotListening,
    /// The task did not answer a route of its [`crate::PortCheck`].
    NotAnswering,
    /// The task's health check ran, and failed.
    Unhealthy,
    /// The program of the task's health check could not be run.
    BrokenHealthCheck,
    /// The container ended with its node or engine, as in a power cut. That is no failure of its program.
    Interrupted,
    /// An error that no decision depends on, or that only a later release knows.
    #[serde(other)]
    Other,
}

/// Classifies a status that has no cause. Releases up to 0.2.0 write none, and drop it when they rewrite a status. The
/// texts are those of these releases, and must never change.
fn from_earlier_release(status: &TaskStatus) -> Option<TaskCause> {
    const FULL: [&str; 4] = ["insufficient resources", "host-mode port already", "max replicas", "disk nearly full"];
    let is_shortage = |reasons: &str| {
        FULL.iter().any(|text| reasons.contains(text))
            || (reasons.contains("not available for new tasks") && !reasons.contains(';'))
    };
    Some(match status.err.as_str() {
        _ if status.message == "stopped to migrate from Docker Swarm" => TaskCause::Migration,
        "" => return None,
        "assigned node no longer meets constraints" => TaskCause::NodeUnsuitable,
        "stopped to move, back up or restore its volume" => TaskCause::VolumeOperation,
        err if err.starts_with("no suitable node (") && is_shortage(err) => TaskCause::NoCapacity,
        err if err.starts_with("no suitable node") => TaskCause::NoSuitableNode,
        err if err.starts_with("no address left") => TaskCause::NoAddress,
        err if err.starts_with("waiting for volume") => TaskCause::WaitingForVolume,
        err if err.starts_with("starting container failed") => TaskCause::StartFailed,
        err if err.contains("has a stale copy of volume") => TaskCause::StaleCopy,
        err if err.contains("/swarmlite.sock") || err.contains("plugin \"swarmlite\" not found") => {
            TaskCause::NetworkDriver
        }
        _ => return None,
    })
}

// `#[serde(remote = "Self")]` turns the derived code into the inherent functions that these implementations call.
impl Serialize for TaskStatus {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        TaskStatus::serialize(self, serializer)
    }
}

impl<'de> Deserialize<'de> for TaskStatus {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<TaskStatus, D::Error> {
        let status = TaskStatus::deserialize(deserializer)?;
        Ok(TaskStatus { cause: status.cause.or_else(|| from_earlier_release(&status)), ..status })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{StopReason, persisted};

    fn round_trip<T: Serialize, U: serde::de::DeserializeOwned>(value: &T) -> U {
        persisted::decode(&crate::persisted::encode(value).unwrap()).unwrap()
    }

    fn decoded_cause(status: &TaskStatus) -> Option<TaskCause> {
        round_trip::<_, TaskStatus>(status).cause
    }

    #[test]
    fn status_of_an_earlier_release_gets_its_cause() {
        use TaskCause::{NetworkDriver, NoAddress, NoCapacity, NoSuitableNode, StaleCopy, StartFailed};
        for (err, cause) in [
            ("", None),
            ("task: non-zero exit (1)", None),
            ("insufficient resources on 1 node", None),
            ("no suitable node", Some(NoSuitableNode)),
            ("no suitable node (missing plugin on 2 nodes; disk nearly full on 1 node)", Some(NoCapacity)),
            ("no suitable node (2 nodes not available for new tasks)", Some(NoCapacity)),
            ("no suitable node (1 node not available for new tasks; missing plugin on 1 node)", Some(NoSuitableNode)),
            ("no address left on network back (10.0.1.0/29)", Some(NoAddress)),
            ("node a has a stale copy of volume rows, and no other node can run the task", Some(StaleCopy)),
            ("waiting for volume rows: it is missing on this node", Some(TaskCause::WaitingForVolume)),
            ("plugin \"swarmlite\" not found (retrying)", Some(NetworkDriver)),
            ("starting container failed: dial unix /run/docker/plugins/swarmlite.sock", Some(StartFailed)),
        ] {
            assert_eq!(decoded_cause(&TaskStatus { err: err.into(), ..TaskStatus::default() }), cause, "{err}");
        }
        let migrated = TaskStatus { message: "stopped to migrate from Docker Swarm".into(), ..TaskStatus::default() };
        assert_eq!(decoded_cause(&migrated), Some(TaskCause::Migration));
    }

    #[test]
    fn text_is_ignored_if_the_status_has_a_cause() {
        let status = TaskStatus::default().with_err(TaskCause::Other, "starting container failed".into());
        assert_eq!(decoded_cause(&status), Some(TaskCause::Other));
        assert_eq!(round_trip::<_, TaskCause>(&"Later"), TaskCause::Other);
    }

    #[test]
    fn earlier_releases_recognize_the_wording_of_stop_reasons() {
        for reason in [StopReason::NodeUnsuitable, StopReason::VolumeOperation] {
            let mut status = TaskStatus::default();
            status.set_stop_reason(reason);
            assert_eq!(from_earlier_release(&status), status.cause);
        }
    }
}
