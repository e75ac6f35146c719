//! Explanations, checks, predictions and alerts, derived from a snapshot and from the rules of the control loops.
//!
//! [`why`] explains a state, [`doctor`] checks a swarm, [`dry_run`] predicts the effects of a change, and [`alerts`]
//! decides which problems to report. [`service_health`] says whether a service works, and [`protection`] whether its
//! data would survive the loss of its servers. The control loops do not depend on any of them.
//!
//! This crate must never do I/O, read a clock, or change a service or task.

#![forbid(unsafe_code)]

pub mod alerts;
pub mod certificate_health;
pub mod doctor;
pub mod dry_run;
pub mod protection;
pub mod route_dns;
pub mod route_state;
pub mod service_health;
pub mod why;
