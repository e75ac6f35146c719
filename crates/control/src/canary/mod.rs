//! Canary deployments: an update first runs a few new tasks alongside the old ones, and is then either promoted or
//! rolled back.
//!
//! These modules start and evaluate a deployment. `orchestrator::canary` maintains its tasks, and
//! [`crate::promotion`] ends it.

mod analysis;
pub(crate) mod lifecycle;
mod policy;
mod status;
mod traffic;

pub(crate) use analysis::check_served;
pub use analysis::{AnalysisResult, analyze};
pub use lifecycle::rollback_reason;
pub use model::CanaryPhase;
pub use policy::{
    AUTO_PROMOTE_LABEL, AutoPromotion, COUNT_LABEL, CanaryError, CanaryPolicy, TRAFFIC_LABEL, TimeoutAction,
};
pub use status::{CanaryStatus, traffic_percent};
pub use traffic::{CanaryTraffic, TrafficComparison};
