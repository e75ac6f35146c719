//! What Swarm never had, in Docker's style: why a task is not where it should be, what a change would do, and moves that
//! even out a swarm. All of it stands under `/swarmlite/`, or behind `?plan=1` on a route that changes something.

use crate::go::omit;
use std::collections::BTreeMap;

bodies! {
    /// `GET /swarmlite/services/{id}/why` and `GET /swarmlite/tasks/{id}/why`: what keeps a service, or a task, from being
    /// as it should be.
    pub struct Diagnosis {
        /// The service that the answer is about.
        "Service" service: DiagnosedService;
        /// What holds for the service as a whole, a sentence each; the first is the one to show when there is room for one.
        "Lines" lines: Vec<String>;
        /// What its update waits for; empty when none is under way.
        "Update" update: String;
        /// The tasks that are not where they should be, and only those.
        "Tasks" tasks: Vec<TaskDiagnosis>;
        /// The faults of the service's routes. Their messages are also in `Lines`.
        "RouteFaults" route_faults: Vec<RouteFaultDiagnosis>, "omit";
    }

    /// A reason why requests for a service's routes fail.
    pub struct RouteFaultDiagnosis {
        /// The cause and the remedy.
        "Message" message: String;
        /// The cause may be a task that is still starting.
        "Provisional" is_provisional: bool;
    }

    /// The service that a [`Diagnosis`] is about.
    pub struct DiagnosedService {
        /// Its id.
        "ID" id: String;
        /// Its name.
        "Name" name: String;
    }

    /// A task that is not where it should be.
    pub struct TaskDiagnosis {
        /// Its id.
        "ID" id: String;
        /// Its name, such as `web.3`.
        "Name" name: String;
        /// Which of the replicas it is; 0 for a task of a global service.
        "Slot" slot: u64;
        /// The node it is on; empty when it has none.
        "NodeID" node_id: String;
        /// The state it should reach.
        "DesiredState" desired_state: String;
        /// The state it is in.
        "State" state: String;
        /// Why, as one sentence.
        "Line" line: String;
        /// For a task without a node: each node that cannot have it.
        "Rejected" rejected: Vec<RejectedNode>;
    }

    /// A node that cannot have a task.
    pub struct RejectedNode {
        /// Its id.
        "NodeID" node_id: String;
        /// Its host name.
        "Hostname" hostname: String;
        /// Which of the scheduler's filters said no, such as `resources` or `constraint`.
        "Filter" filter: String;
        /// What it said, with the numbers: `512 MiB short of 1 GiB`.
        "Reason" reason: String;
    }

    /// `GET /swarmlite/services/{id}/way?to=NAME`: the way of a connection from one service to another.
    pub struct NetworkPath {
        /// The name of the service whose containers connect.
        "From" from: String;
        /// The name of the one that they connect to.
        "To" to: String;
        /// What a connection needs, in its order, up to the first that is missing.
        "Steps" steps: Vec<NetworkPathStep>;
        /// Where a connection ends, as one sentence.
        "End" end: String;
        /// It ends at a task.
        "Open" open: bool;
    }

    /// One thing that a connection needs.
    pub struct NetworkPathStep {
        /// `network`, `name`, `tasks` or `nodes`.
        "Part" part: String;
        /// It is there.
        "Ok" ok: bool;
        /// What there is; or what is missing, and what to do about it.
        "Line" line: String;
    }

    /// `POST /swarmlite/networks/check`: try the ways between nodes.
    pub struct NetworkCheckRequest {
        /// Host names or ids. None for all nodes; of one, its ways to and from all others are tried.
        "Nodes" nodes: Vec<String>, "omit";
    }

    /// Which ways between nodes are open.
    pub struct NetworkCheck {
        /// The nodes, those with a fault first.
        "Nodes" nodes: Vec<CheckedNode>;
        /// What is wrong and what to do about it, a line for each.
        "Faults" faults: Vec<String>;
        /// Nodes that were not tried, as there are so many.
        "LeftOut" left_out: u64;
    }

    /// What a check found out of a node.
    pub struct CheckedNode {
        /// Its id.
        "ID" id: String;
        /// Its host name.
        "Hostname" hostname: String;
        /// The managers that it reaches on their control port.
        "Control" control: Option<PathCounts>;
        /// The other nodes whose gossip it hears.
        "Gossip" gossip: Option<PathCounts>;
        /// The other nodes whose packets of the swarm's networks it hears.
        "DataPath" data_path: Option<PathCounts>;
        /// Bytes of the longest packet that containers can send over the swarm's networks between it and the others.
        "MTU" mtu: Option<u32>;
        /// Milliseconds that its clock is ahead of the others'.
        "ClockAheadMs" clock_ahead_ms: Option<i64>;
        /// Nothing is wrong with it.
        "Ok" ok: bool;
    }

    /// How many ways are open.
    pub struct PathCounts {
        /// Open.
        "Open" open: u64;
        /// Tried.
        "Tried" tried: u64;
    }

    /// What would come of a change that was not made: the answer to any change with `?plan=1`, and to
    /// `POST /swarmlite/simulate`.
    pub struct DryRunReport {
        /// Something would be different afterwards.
        "Changes" changes: bool;
        /// Changes of objects themselves, one text each: `node n1: availability active -> drain`.
        "Objects" objects: Vec<String>;
        /// What would happen to tasks, in order of time.
        "Steps" steps: Vec<DryRunReportStep>;
        /// The services that it would happen to.
        "Services" services: Vec<DryRunService>;
        /// Tasks that would find no place.
        "Unplaced" unplaced: Vec<DryRunPendingTask>;
        /// What would run where in the end.
        "Landing" landing: Vec<DryRunNode>;
        /// `settled`, `waiting`, or a text that says within what time nothing settled.
        "Ends" ends: String;
        /// What limits the forecast, a sentence each.
        "Notes" notes: Vec<String>;
        /// Risks to data, one sentence each.
        "Warnings" warnings: Vec<String>, "omit";
    }

    /// One thing that would happen to a task.
    pub struct DryRunReportStep {
        /// When, in milliseconds after the change, as far as that can be known.
        "AtMs" at_ms: u64;
        /// `create`, `start`, `restart`, `move`, `stop`, `remove` or `update-status`.
        "Action" action: String;
        /// The service's name.
        "Service" service: String;
        /// Which of the replicas; 0 for a task of a global service.
        "Slot" slot: u64;
        /// The task's id; empty for one that does not exist yet.
        "Task" task: String;
        /// The node it leaves, by host name; empty when it leaves none.
        "FromNode" from_node: String;
        /// The node it comes to, by host name; empty when it comes to none.
        "ToNode" to_node: String;
        /// Why.
        "Why" why: String;
    }

    /// What a change would mean to a service.
    pub struct DryRunService {
        /// The service's name.
        "Service" service: String;
        /// Tasks it should have now.
        "WantedBefore" wanted_before: u64;
        /// Tasks it should have afterwards.
        "WantedAfter" wanted_after: u64;
        /// The fewest that would run at any time until all is settled.
        "LeastRunning" least_running: u64;
        /// For how many milliseconds fewer would run than are wanted.
        "DipMs" dip_ms: u64;
    }

    /// A task that would find no place.
    pub struct DryRunPendingTask {
        /// The service's name.
        "Service" service: String;
        /// Which of the replicas; 0 for a task of a global service.
        "Slot" slot: u64;
        /// Why no node can have it.
        "Reason" reason: String;
    }

    /// What would run on a node in the end.
    pub struct DryRunNode {
        /// Its id.
        "Node" node: String;
        /// Its host name.
        "Hostname" hostname: String;
        /// How many tasks of each service, by the service's name.
        "Tasks" tasks: BTreeMap<String, u64>;
    }

    /// `POST /swarmlite/simulate`: what if. Nothing is changed.
    pub struct SimulateRequest {
        /// Nodes that would be gone, by name or id.
        "Kill" kill: Vec<String>;
        /// Nodes that would be drained, by name or id.
        "Drain" drain: Vec<String>;
        /// Services that would have so many replicas, by name or id.
        "Scale" scale: BTreeMap<String, u64>;
    }

    /// `POST /swarmlite/rebalance`: move tasks to the nodes that have fewer, one at a time for each service.
    pub struct RebalanceRequest {
        /// The services, by name or id; none for all.
        "Services" services: Vec<String>, "omit";
    }
}
