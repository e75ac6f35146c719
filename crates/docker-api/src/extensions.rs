//! Bodies of Swarmlite's API extensions: diagnostics, dry runs and rebalancing. They follow Docker's JSON style. The
//! extension endpoints are under `/swarmlite/`. In addition, `?plan=1` turns a request that changes state into a dry
//! run.

use crate::VolumeMovePlan;
use crate::go::omit;
use std::collections::BTreeMap;

bodies! {
    /// The response to `GET /swarmlite/services/{id}/why` and `GET /swarmlite/tasks/{id}/why`: the reasons why a
    /// service or task has not converged.
    pub struct Diagnosis {
        /// The diagnosed service.
        "Service" service: DiagnosedService;
        /// Findings about the service as a whole, one sentence each. The first serves as the summary.
        "Lines" lines: Vec<String>;
        /// The condition that the service's update is waiting for. Empty if no update is in progress.
        "Update" update: String;
        /// The results of the canaries so far. They are also in `Lines`.
        "CanaryAnalysis" canary_analysis: Option<String>, "omit";
        /// The tasks that have not reached their desired state.
        "Tasks" tasks: Vec<TaskDiagnosis>;
        /// The faults of the service's routes. Their messages are also in `Lines`.
        "RouteFaults" route_faults: Vec<RouteFaultDiagnosis>, "omit";
        /// The excluded nodes, if they are the reason why a global service or global job has no tasks.
        "Exclusions" exclusions: Option<Exclusions>, "omit";
        /// The output of the task that failed last. Only with `?logs=1`, and only for a client that may read logs.
        "LastFailure" last_failure: Option<FailureOutput>, "omit";
    }

    /// The end of a failed task's output.
    pub struct FailureOutput {
        /// The task ID.
        "TaskID" task_id: String;
        /// Which task failed, where and when.
        "Message" message: String;
        /// Its last lines, oldest first, without control characters.
        "Lines" lines: Vec<String>;
    }

    /// The nodes that get no task of a global service or global job.
    pub struct Exclusions {
        /// The nodes and their reasons. This is also in `Lines`.
        "Message" message: String;
        /// Whether one of the nodes is merely down, and will get a task when it returns.
        "Provisional" is_provisional: bool;
    }

    /// A reason why requests for a service's routes fail.
    pub struct RouteFaultDiagnosis {
        /// The cause and the remedy.
        "Message" message: String;
        /// Whether the cause may be a task that is still starting.
        "Provisional" is_provisional: bool;
    }

    /// The service that a [`Diagnosis`] refers to.
    pub struct DiagnosedService {
        /// The service ID.
        "ID" id: String;
        /// The service name.
        "Name" name: String;
    }

    /// A task that has not reached its desired state.
    pub struct TaskDiagnosis {
        /// The task ID.
        "ID" id: String;
        /// The task name, such as `web.3`.
        "Name" name: String;
        /// The slot number, or 0 for a task of a global service.
        "Slot" slot: u64;
        /// The assigned node. Empty if the task is unassigned.
        "NodeID" node_id: String;
        /// The desired state.
        "DesiredState" desired_state: String;
        /// The current state.
        "State" state: String;
        /// The reason, as one sentence.
        "Line" line: String;
        /// For an unassigned task, the nodes that the scheduler rejected.
        "Rejected" rejected: Vec<RejectedNode>;
    }

    /// A node that the scheduler rejected for a task.
    pub struct RejectedNode {
        /// The node ID.
        "NodeID" node_id: String;
        /// The hostname of the node.
        "Hostname" hostname: String;
        /// The scheduler filter that rejected the node, such as `resources` or `constraint`.
        "Filter" filter: String;
        /// The filter's explanation, with the amounts involved.
        "Reason" reason: String;
    }

    /// The response to `GET /swarmlite/services/{id}/way?to=NAME`: the network path from one service to another.
    pub struct NetworkPath {
        /// The name of the source service.
        "From" from: String;
        /// The name of the destination service.
        "To" to: String;
        /// The requirements for a connection, in the order checked. The list ends at the first unmet requirement.
        "Steps" steps: Vec<NetworkPathStep>;
        /// One sentence that describes the outcome of a connection attempt.
        "End" end: String;
        /// Whether a connection reaches a task.
        "Open" open: bool;
    }

    /// One requirement of a connection between services.
    pub struct NetworkPathStep {
        /// `network`, `name`, `tasks` or `nodes`.
        "Part" part: String;
        /// Whether the requirement is met.
        "Ok" ok: bool;
        /// A description of the finding, with the remedy if the requirement is not met.
        "Line" line: String;
    }

    /// The body of `POST /swarmlite/networks/check`, which tests connectivity between nodes.
    pub struct NetworkCheckRequest {
        /// Hostnames or IDs. Empty selects all nodes. If only one node is given, it is tested against all other nodes,
        /// in both directions.
        "Nodes" nodes: Vec<String>, "omit";
        /// Whether to also test that the swarm can switch to the policy `encryption=all`.
        "Encryption" encryption: bool, "omit";
    }

    /// The result of a connectivity check between nodes.
    pub struct NetworkCheck {
        /// The checked nodes, faulty ones first.
        "Nodes" nodes: Vec<CheckedNode>;
        /// The faults and their remedies, one line each.
        "Faults" faults: Vec<String>;
        /// The faults that prevent the switch to `encryption=all`, if that test was requested.
        "EncryptionFaults" encryption_faults: Vec<String>, "omit";
        /// The number of nodes that were skipped because the swarm is too large.
        "LeftOut" left_out: u64;
    }

    /// The result of a connectivity check for one node.
    pub struct CheckedNode {
        /// The node ID.
        "ID" id: String;
        /// The hostname of the node.
        "Hostname" hostname: String;
        /// How many managers the node reaches on their control port.
        "Control" control: Option<PathCounts>;
        /// How many peers the node receives gossip from.
        "Gossip" gossip: Option<PathCounts>;
        /// How many peers the node receives overlay network packets from.
        "DataPath" data_path: Option<PathCounts>;
        /// The largest packet, in bytes, that containers can exchange with the other nodes over swarm networks.
        "MTU" mtu: Option<u32>;
        /// The smallest MTU of the node's paths to other nodes, in bytes. Present only if all traffic is encrypted.
        "PathMTU" path_mtu: Option<u32>, "omit";
        /// Whether a router replaces the node's address.
        "BehindNAT" behind_nat: bool, "omit";
        /// How far the node's clock is ahead of the others, in milliseconds.
        "ClockAheadMs" clock_ahead_ms: Option<i64>;
        /// Whether the node passed every check.
        "Ok" ok: bool;
    }

    /// The number of network paths that were tested, and how many of them work.
    pub struct PathCounts {
        /// The number of working paths.
        "Open" open: u64;
        /// The number of tested paths.
        "Tried" tried: u64;
    }

    /// The predicted effect of a change that was not applied. This is the response to any change with `?plan=1`, and to
    /// `POST /swarmlite/simulate`.
    pub struct DryRunReport {
        /// Whether the change would have any effect.
        "Changes" changes: bool;
        /// Changes to the objects themselves, such as `node n1: availability active -> drain`.
        "Objects" objects: Vec<String>;
        /// The predicted task events, in chronological order.
        "Steps" steps: Vec<DryRunReportStep>;
        /// The affected services.
        "Services" services: Vec<DryRunService>;
        /// Tasks that could not be scheduled.
        "Unplaced" unplaced: Vec<DryRunPendingTask>;
        /// The final placement of tasks, by node.
        "Landing" landing: Vec<DryRunNode>;
        /// `settled`, `waiting`, or a message that the swarm did not converge within the simulated time.
        "Ends" ends: String;
        /// The limit at which the simulation stopped before the swarm converged, such as `100 task changes`.
        "Limit" limit: Option<String>, "omit";
        /// The assumptions and limits of the prediction, one sentence each.
        "Notes" notes: Vec<String>;
        /// Risks to data, one sentence each.
        "Warnings" warnings: Vec<String>, "omit";
        /// The volumes that would move, with their size and the estimated downtime.
        "VolumeMoves" volume_moves: Vec<VolumeMovePlan>, "omit";
    }

    /// One predicted task event.
    pub struct DryRunReportStep {
        /// The estimated time after the change, in milliseconds.
        "AtMs" at_ms: u64;
        /// `create`, `start`, `restart`, `move`, `stop`, `remove` or `update-status`.
        "Action" action: String;
        /// The service's name.
        "Service" service: String;
        /// The slot number, or 0 for a task of a global service.
        "Slot" slot: u64;
        /// The task ID. Empty for a task that does not exist yet.
        "Task" task: String;
        /// The hostname of the node that the task leaves, or empty.
        "FromNode" from_node: String;
        /// The hostname of the node that receives the task, or empty.
        "ToNode" to_node: String;
        /// The reason for the event.
        "Why" why: String;
    }

    /// The predicted effect of a change on one service.
    pub struct DryRunService {
        /// The service's name.
        "Service" service: String;
        /// The desired number of tasks before the change.
        "WantedBefore" wanted_before: u64;
        /// The desired number of tasks after the change.
        "WantedAfter" wanted_after: u64;
        /// The lowest number of running tasks before the service converges.
        "LeastRunning" least_running: u64;
        /// How long the service would stay below its desired task count, in milliseconds.
        "DipMs" dip_ms: u64;
        /// Whether it is still below that count at the end of the plan, so that `DipMs` is only a lower bound.
        "DipLasts" dip_lasts: bool, "omit";
    }

    /// A task that could not be scheduled.
    pub struct DryRunPendingTask {
        /// The service's name.
        "Service" service: String;
        /// The slot number, or 0 for a task of a global service.
        "Slot" slot: u64;
        /// The reason why no node is suitable.
        "Reason" reason: String;
    }

    /// The predicted final tasks of one node.
    pub struct DryRunNode {
        /// The node ID.
        "Node" node: String;
        /// The hostname of the node.
        "Hostname" hostname: String;
        /// The number of tasks, by service name.
        "Tasks" tasks: BTreeMap<String, u64>;
    }

    /// The body of `POST /swarmlite/simulate`: a what-if scenario. It changes nothing.
    pub struct SimulateRequest {
        /// Nodes that fail in the scenario, by name or ID.
        "Kill" kill: Vec<String>;
        /// Nodes that are drained in the scenario, by name or ID.
        "Drain" drain: Vec<String>;
        /// Replica counts in the scenario, by service name or ID.
        "Scale" scale: BTreeMap<String, u64>;
    }

    /// The body of `POST /swarmlite/rebalance`, which moves tasks to less loaded nodes. Each service moves one task at
    /// a time.
    pub struct RebalanceRequest {
        /// The services, by name or ID. Empty selects all.
        "Services" services: Vec<String>, "omit";
    }
}

/// The way in which a plan ends. Scripts read the text in `Ends`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PlanEnd<'a> {
    /// Nothing was simulated.
    Unknown,
    /// The swarm would converge.
    Settled,
    /// A task or an update would wait.
    Waiting,
    /// The simulation stopped at this limit.
    Limited(&'a str),
    /// The change would fail, for this reason.
    Failed(&'a str),
}

impl DryRunReport {
    /// Returns the way in which the plan ends.
    pub fn end(&self) -> PlanEnd<'_> {
        match (self.ends.as_str(), &self.limit) {
            ("", _) => PlanEnd::Unknown,
            ("settled", _) => PlanEnd::Settled,
            ("waiting", _) => PlanEnd::Waiting,
            (_, Some(limit)) => PlanEnd::Limited(limit),
            (reason, None) => PlanEnd::Failed(reason),
        }
    }
}
