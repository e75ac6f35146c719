//! API bodies for canary deployments, a Swarmlite extension. A few tasks, the canaries, run a service's new version
//! first. A promotion then rolls that version out to the remaining tasks.

use crate::go::{GoTime, omit};

bodies! {
    /// `GET /swarmlite/services/{id}/canary`.
    pub struct CanaryReport {
        /// `none`, `starting`, `waiting`, `analyzing` or `paused`. With `none`, only the message and version are set.
        "State" state: String;
        /// The progress of the deployment. If the state is `none`, this is the reason for the last automatic rollback,
        /// if any.
        "Message" message: String;
        /// The version index of the service object. A client sends this value in a promotion request, so that a newer
        /// deployment is not promoted by accident.
        "Version" version: u64;
        /// The percentage of routed requests that go to the canaries.
        "TrafficPercent" traffic_percent: u64;
        /// The first time at which all canaries were running.
        "RunningSince" running_since: Option<GoTime>, "omit";
        /// The earliest time of an automatic promotion.
        "PromoteAfter" promote_after: Option<GoTime>, "omit";
        /// The number of requests that each version must serve before an automatic promotion.
        "MinRequests" min_requests: u64;
        /// The new version.
        "Canary" canary: ReleaseStats;
        /// The old version.
        "Stable" stable: ReleaseStats;
        /// The task IDs of the canaries.
        "Tasks" tasks: Vec<String>;
    }

    /// Task counts and request statistics for one version. Requests are counted from the time that the canaries
    /// started.
    pub struct ReleaseStats {
        /// The image.
        "Image" image: String;
        /// The desired number of tasks.
        "DesiredTasks" desired_tasks: u64;
        /// The number of running tasks.
        "RunningTasks" running_tasks: u64;
        /// The number of responses.
        "Requests" requests: u64;
        /// The number of responses that had a 5xx status or a gRPC server error, or that broke off.
        "Errors" errors: u64;
        /// The median latency in milliseconds.
        "P50" p50: Option<f64>, "omit";
        /// The 95th percentile of the latency in milliseconds.
        "P95" p95: Option<f64>, "omit";
    }
}
