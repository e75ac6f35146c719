//! The swarm in short, for whoever follows it: Swarmlite's own.

use crate::go::omit;

bodies! {
    /// A line of `GET /swarmlite/watch`: what has changed since the line before it. Whoever hears nothing for ten seconds has lost the
    /// manager.
    pub struct WatchUpdate {
        /// This is all that there is: what was told before counts no more.
        "All" all: bool, "omit";
        /// The manager's clock, in milliseconds since 1970.
        "Now" now: u64;
        /// The leader's id; empty while there is none.
        "Leader" leader: String;
        /// How many managers may fail before nothing can be decided; `null` when nothing can.
        "ManagersMayFail" managers_may_fail: Option<u64>;
        /// Managers that the leader does not reach.
        "Unreachable" unreachable: Vec<String>, "omit";
        /// Nodes that are new, or other than before.
        "Nodes" nodes: Vec<NodeSummary>, "omit";
        /// Services, too.
        "Services" services: Vec<ServiceSummary>, "omit";
        /// Tasks, too: those that run, or are to.
        "Tasks" tasks: Vec<TaskSummary>, "omit";
        /// Ids of nodes, services and tasks that are there no more.
        "Gone" gone: Vec<String>, "omit";
        /// Other kinds of object of which some have changed, such as `secret`.
        "Kinds" kinds: Vec<String>, "omit";
    }

    /// A node.
    pub struct NodeSummary {
        /// Its id.
        "ID" id: String;
        /// Its host name.
        "Name" name: String;
        /// `worker` or `manager`.
        "Role" role: String;
        /// `ready`, `down` and so on.
        "State" state: String;
        /// `active`, `pause` or `drain`.
        "Availability" availability: String;
        /// Why it is in this state.
        "Message" message: String, "omit";
        /// Billionths of a CPU that it has.
        "NanoCPUs" nano_cpus: i64;
        /// Bytes of memory that it has.
        "MemoryBytes" memory_bytes: i64;
        /// Billionths of a CPU that no task has reserved.
        "FreeNanoCPUs" free_nano_cpus: i64;
        /// Bytes of memory that no task has reserved.
        "FreeMemoryBytes" free_memory_bytes: i64;
        /// When its certificate ends, in milliseconds since 1970; 0 from a node that does not say.
        "CertificateEnds" certificate_ends: u64, "omit";
        /// From when on it should have a newer one.
        "CertificateIsOld" certificate_is_old: u64, "omit";
    }

    /// A service.
    pub struct ServiceSummary {
        /// Its id.
        "ID" id: String;
        /// Its name.
        "Name" name: String;
        /// `replicated`, `global` and so on.
        "Mode" mode: String;
        /// How many tasks it is to have; `null` where its nodes say so.
        "Replicas" replicas: Option<u64>;
        /// Of a job, how many tasks of its present run are to complete; `null` for others.
        "Completions" completions: Option<u64>, "omit";
        /// Of a job, how many have.
        "Completed" completed: u64, "omit";
        /// Of a job, how many have failed and are not tried again.
        "Failed" failed: u64, "omit";
        /// Its image, as the user has named it.
        "Image" image: String;
        /// How far its last update is; empty when there was none.
        "Update" update: String, "omit";
        /// The stack that it is a part of.
        "Stack" stack: String, "omit";
        /// Ports that it publishes, such as `80:8080/tcp`.
        "Ports" ports: Vec<String>, "omit";
        /// HTTP routes that it has by `swarmlite.route`.
        "Routes" routes: Vec<String>, "omit";
        /// The first fault of its routes, if they have one.
        "RouteFault" route_fault: String, "omit";
    }

    /// A task.
    pub struct TaskSummary {
        /// Its id.
        "ID" id: String;
        /// Its service's id.
        "Service" service: String;
        /// Which of the replicas it is; 0 for a task of a global service.
        "Slot" slot: u64, "omit";
        /// Its node's id; empty while it has none.
        "Node" node: String, "omit";
        /// The state it is in.
        "State" state: String;
        /// The state it should reach.
        "Desired" desired: String;
        /// Since when it is in its state, in milliseconds since 1970.
        "Since" since: u64;
        /// What is wrong with it.
        "Error" error: String, "omit";
        /// How many tasks before it, one after the other, have failed.
        "Failures" failures: u64, "omit";
        /// Its image, where that is not its service's (any more).
        "Image" image: String, "omit";
    }
}
