//! Canary deployments, a Swarmlite extension.

use crate::go::{GoTime, omit};

bodies! {
    /// `GET /swarmlite/services/{id}/canary`.
    pub struct CanaryReport {
        /// `none`, `starting`, `waiting`, `analyzing` or `paused`. With `none`, only the message and version are set.
        "State" state: String;
        /// The progress of the deployment. If the state is `none`, this is the reason for the last automatic rollback,
        /// if any.
        "Message" message: String;
        /// The service's version. A client sends it with a promotion to ensure that it promotes exactly this
        /// deployment.
        "Version" version: u64;
        /// The canaries' percentage of routed requests.
        "TrafficPercent" traffic_percent: u64;
        /// When all canaries were first running.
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

    /// The tasks of one version, and their requests since the canaries started to run.
    pub struct ReleaseStats {
        /// The image.
        "Image" image: String;
        /// The desired number of tasks.
        "DesiredTasks" desired_tasks: u64;
        /// The number of running tasks.
        "RunningTasks" running_tasks: u64;
        /// The number of responses.
        "Requests" requests: u64;
        /// The number of responses with a 5xx status.
        "Errors" errors: u64;
        /// The median latency in milliseconds.
        "P50" p50: Option<f64>, "omit";
        /// The 95th percentile of the latency in milliseconds.
        "P95" p95: Option<f64>, "omit";
    }
}
