//! The bodies of the endpoints that report resource usage and HTTP traffic, a Swarmlite extension.

use crate::go::omit;

bodies! {
    /// The response of `GET /swarmlite/stats`.
    pub struct Stats {
        /// The totals of all nodes that are not down.
        "Swarm" swarm: SwarmStats;
        /// All nodes.
        "Nodes" nodes: Vec<NodeStats>;
        /// All services, or the selected one.
        "Services" services: Vec<ServiceStats>;
    }

    /// The load of the whole swarm.
    pub struct SwarmStats {
        /// The usage of the hosts that have reported recently.
        "Usage" usage: Option<UsageStats>, "omit";
        /// The reservations of the tasks.
        "Reserved" reserved: ResourceTotals;
        /// The resources of the nodes.
        "Capacity" capacity: ResourceTotals;
        /// The traffic of all routes. Absent before the first request.
        "Traffic" traffic: Option<TrafficStats>, "omit";
    }

    /// The load of a node.
    pub struct NodeStats {
        /// The node's ID.
        "ID" id: String;
        /// The node's hostname.
        "Hostname" hostname: String;
        /// The usage of the whole host. Absent without a recent sample.
        "Usage" usage: Option<UsageStats>, "omit";
        /// The reservations of its tasks.
        "Reserved" reserved: ResourceTotals;
        /// The node's resources.
        "Capacity" capacity: ResourceTotals;
        /// The used space on the engine's disk.
        "DiskUsedBytes" disk_used_bytes: u64;
        /// The size of the engine's disk, or zero if it is unknown.
        "DiskTotalBytes" disk_total_bytes: u64;
        /// The number of running tasks.
        "RunningTasks" running_tasks: u64;
        /// The tasks that ended unexpectedly in the last 24 hours.
        "Restarts" restarts: u64;
    }

    /// The load of a service.
    pub struct ServiceStats {
        /// The service's ID.
        "ID" id: String;
        /// The service's name.
        "Name" name: String;
        /// The total usage of its running tasks. Absent if none of them has a recent sample.
        "Usage" usage: Option<UsageStats>, "omit";
        /// The total reservations of its running tasks.
        "Reserved" reserved: ResourceTotals;
        /// The total limits of its running tasks. A resource's total is zero if any task has no limit for that
        /// resource.
        "Limit" limit: ResourceTotals;
        /// The number of running tasks.
        "RunningTasks" running_tasks: u64;
        /// The number of running tasks with a recent sample.
        "SampledTasks" sampled_tasks: u64;
        /// The tasks that ended unexpectedly in the last 24 hours.
        "Restarts" restarts: u64;
        /// The average number of requests in flight.
        "InFlight" in_flight: f64;
        /// The requests that wait for a ready task.
        "Waiting" waiting: u64;
        /// The traffic of all its routes. Absent before the first request.
        "Traffic" traffic: Option<TrafficStats>, "omit";
        /// The routes that had requests in the last 24 hours.
        "Routes" routes: Vec<RouteStats>;
        /// The running tasks. Empty unless the request selects this service.
        "Tasks" tasks: Vec<TaskStats>;
    }

    /// The load of a route.
    pub struct RouteStats {
        /// The route's name.
        "Name" name: String;
        /// Its traffic.
        "Traffic" traffic: TrafficStats;
    }

    /// The load of a running task.
    pub struct TaskStats {
        /// The task's ID.
        "ID" id: String;
        /// The name of its container.
        "Name" name: String;
        /// The hostname of its node.
        "Node" node: String;
        /// Its usage. Absent without a recent sample.
        "Usage" usage: Option<UsageStats>, "omit";
        /// The requests that it has answered.
        "Requests" requests: u64;
        /// Its responses that had a 5xx status or a gRPC server error, or that broke off.
        "Errors" errors: u64;
        /// The average number of requests in flight.
        "InFlight" in_flight: f64;
    }

    /// Measured resource usage.
    pub struct UsageStats {
        /// CPU in billionths of a core.
        "NanoCPUs" nano_cpus: u64;
        /// Memory, excluding the inactive file cache.
        "MemoryBytes" memory_bytes: u64;
        /// Bytes per second received from the network.
        "ReceiveRate" receive_rate: u64;
        /// Bytes per second sent to the network.
        "TransmitRate" transmit_rate: u64;
        /// Bytes per second read from block devices.
        "ReadRate" read_rate: u64;
        /// Bytes per second written to block devices.
        "WriteRate" write_rate: u64;
    }

    /// A sum of reservations, limits or capacities.
    pub struct ResourceTotals {
        /// CPU in billionths of a core.
        "NanoCPUs" nano_cpus: u64;
        /// Memory.
        "MemoryBytes" memory_bytes: u64;
    }

    /// HTTP traffic. The percentiles are absent if there was no request.
    pub struct TrafficStats {
        /// Requests per second.
        "RequestRate" request_rate: f32;
        /// Failed responses per second.
        "ErrorRate" error_rate: f32;
        /// The median latency in milliseconds.
        "P50" p50: Option<f32>, "omit";
        /// The 95th percentile of the latency in milliseconds.
        "P95" p95: Option<f32>, "omit";
        /// The 99th percentile of the latency in milliseconds.
        "P99" p99: Option<f32>, "omit";
    }

    /// The response of `GET /swarmlite/stats/history`.
    pub struct StatsHistory {
        /// The usual number of seconds between points.
        "Step" step: u64;
        /// The points, oldest first.
        "Points" points: Vec<StatsPoint>;
        /// The deployments of the selected service, oldest first. Covers all services if none is selected.
        "Deployments" deployments: Vec<StatsDeployment>;
    }

    /// One point of a history.
    pub struct StatsPoint {
        /// The end of the period that the point covers, in seconds since the Unix epoch.
        "Time" time: u64;
        /// The usage. Absent without a sample.
        "Usage" usage: Option<UsageStats>, "omit";
        /// The reservations.
        "Reserved" reserved: ResourceTotals;
        /// The number of running tasks.
        "Tasks" tasks: u64;
        /// The used disk space of a node or the swarm.
        "DiskUsedBytes" disk_used_bytes: u64;
        /// The traffic. Absent before the first request.
        "Traffic" traffic: Option<TrafficStats>, "omit";
    }

    /// The creation of a service, or a change that replaces its tasks.
    pub struct StatsDeployment {
        /// Seconds since the Unix epoch.
        "Time" time: u64;
        /// The service's name.
        "Service" service: String;
        /// The new image.
        "Image" image: String;
        /// Whether the change was a rollback.
        "Rollback" rollback: bool;
    }
}
