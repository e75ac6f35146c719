//! Horizontal autoscaling: adjusts the replica count of a service to its load.
//!
//! A scaling step changes the count in the stored spec, but not the spec's version. It is therefore not an update: it
//! leaves the update status and the rollback target in place, and does not conflict with a user's change.
//!
//! To delay a scale-down, the leader remembers the replica counts that the autoscaler recently recommended. This
//! history has no other use, so it is kept only in memory. A new leader has no such history, so it waits for the full
//! delay before it scales a service down.

mod activity;
mod autoscaler;
mod recommendation;
mod saturation;

pub use crate::autoscale_settings::{AutoscalePolicy, can_sleep, is_requested};
pub use autoscaler::Autoscaler;
pub use model::AUTOSCALE_LABEL as LABEL;
pub use recommendation::describe_load;

pub(crate) use crate::autoscale_settings::{set_bounded_count, validate};
pub use autoscaler::{Restriction, restriction, sleep_obstacle};
pub use recommendation::ProxyCoverage;
pub use saturation::saturated_services;
