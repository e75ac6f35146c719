//! JSON response types of `GET /swarmlite/watch`, a Swarmlite extension that streams a summary of the swarm.
//!
//! In `bodies!`, each field starts with its JSON key. A field marked `"omit"` is not serialized when it is empty.

use crate::go::omit;

bodies! {
    /// A line of `GET /swarmlite/watch` with the changes since the previous line. A client that receives nothing for
    /// ten seconds should treat the manager as lost.
    pub struct WatchUpdate {
        /// Whether this is a full snapshot that replaces all earlier updates.
        "All" all: bool, "omit";
        /// The manager's clock, in milliseconds since 1970.
        "Now" now: u64;
        /// The leader's id; empty while there is none.
        "Leader" leader: String;
        /// How many managers may fail without losing quorum, or `null` if quorum is lost.
        "ManagersMayFail" managers_may_fail: Option<u64>;
        /// Managers that the leader cannot reach.
        "Unreachable" unreachable: Vec<String>, "omit";
        /// New or changed nodes.
        "Nodes" nodes: Vec<NodeSummary>, "omit";
        /// New or changed services.
        "Services" services: Vec<ServiceSummary>, "omit";
        /// New or changed tasks that are running or should run.
        "Tasks" tasks: Vec<TaskSummary>, "omit";
        /// The IDs of removed nodes, services and tasks, and of tasks that no longer belong in `Tasks`.
        "Gone" gone: Vec<String>, "omit";
        /// The kinds of any other objects that have changed, such as `secret`.
        "Kinds" kinds: Vec<String>, "omit";
    }

    /// The summary of a node.
    pub struct NodeSummary {
        /// The node ID.
        "ID" id: String;
        /// The hostname of the node.
        "Name" name: String;
        /// `worker` or `manager`.
        "Role" role: String;
        /// `ready`, `down` and so on.
        "State" state: String;
        /// `active`, `pause` or `drain`.
        "Availability" availability: String;
        /// The reason for the state.
        "Message" message: String, "omit";
        /// Total CPU, in billionths of a core.
        "NanoCPUs" nano_cpus: i64;
        /// Total memory, in bytes.
        "MemoryBytes" memory_bytes: i64;
        /// Unreserved CPU, in billionths of a core.
        "FreeNanoCPUs" free_nano_cpus: i64;
        /// Unreserved memory, in bytes.
        "FreeMemoryBytes" free_memory_bytes: i64;
        /// The expiry time of the node's certificate, in milliseconds since 1970. 0 if the node does not report it.
        "CertificateEnds" certificate_ends: u64, "omit";
        /// The time by which the certificate should have been renewed.
        "CertificateIsOld" certificate_is_old: u64, "omit";
        /// When the node went down, in milliseconds since 1970. 0 unless it is down.
        "DownSince" down_since: u64, "omit";
    }

    /// The summary of a service.
    pub struct ServiceSummary {
        /// The service ID.
        "ID" id: String;
        /// The service name.
        "Name" name: String;
        /// `replicated`, `global` and so on.
        "Mode" mode: String;
        /// The desired number of tasks, or `null` if it depends on the nodes.
        "Replicas" replicas: Option<u64>;
        /// Whether a user has stopped the service.
        "Stopped" is_stopped: bool, "omit";
        /// `healthy`, `degraded`, `starting`, `down`, `inactive`, `completed` or `failed`.
        "Health" health: String, "omit";
        /// Why the service does not run, such as `asleep`. Empty if it runs or has failed.
        "Inactivity" inactivity: String, "omit";
        /// The same reason as a phrase.
        "Reason" reason: String, "omit";
        /// The number of replicas that serve.
        "Serving" serving: u64, "omit";
        /// The number of replicas that should run now.
        "Desired" desired: u64, "omit";
        /// The most serious problem, or empty.
        "Problem" problem: String, "omit";
        /// For a job, the number of tasks that must complete in the current iteration. Otherwise `null`.
        "Completions" completions: Option<u64>, "omit";
        /// For a job, the number of completed tasks.
        "Completed" completed: u64, "omit";
        /// For a job, the number of failed tasks that will not be retried.
        "Failed" failed: u64, "omit";
        /// The image, as the user specified it.
        "Image" image: String;
        /// The state of the last update, or empty.
        "Update" update: String, "omit";
        /// The stack that the service belongs to.
        "Stack" stack: String, "omit";
        /// The published ports, such as `80:8080/tcp`.
        "Ports" ports: Vec<String>, "omit";
        /// The HTTP routes defined by `swarmlite.route`.
        "Routes" routes: Vec<String>, "omit";
        /// Why requests to the service's routes fail, or empty. If there are several reasons, only the first is given.
        "RouteFault" route_fault: String, "omit";
    }

    /// The summary of a task.
    pub struct TaskSummary {
        /// The task ID.
        "ID" id: String;
        /// The service ID.
        "Service" service: String;
        /// The slot number, or 0 for a task of a global service.
        "Slot" slot: u64, "omit";
        /// The node ID. Empty if the task is unassigned.
        "Node" node: String, "omit";
        /// The current state.
        "State" state: String;
        /// The desired state.
        "Desired" desired: String;
        /// The time at which the task reached its state, in milliseconds since 1970.
        "Since" since: u64;
        /// The error message, if any.
        "Error" error: String, "omit";
        /// The number of consecutive failures among the earlier tasks that this task replaces.
        "Failures" failures: u64, "omit";
        /// The image, if it differs from the service's.
        "Image" image: String, "omit";
    }
}
