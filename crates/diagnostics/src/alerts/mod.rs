//! Detects problems that need an operator's attention, and decides when to report them to the alert webhook.
//!
//! [`problems`] derives the current problems. The webhook, `alert ls` and the dashboard all rely on it. If a problem lasts long enough, the leader's
//! [`AlertTracker`] stores an alert in [`model::AlertState`]. That state also serves as the outbox: each change to an
//! alert is first committed to Raft, then sent, and then marked as delivered.

mod backups;
mod capacity;
mod cluster;
mod condition;
mod dns;
pub(crate) mod jobs;
mod left_data;
mod lost_writes;
mod problems;
pub(crate) mod routes;
mod rules;
pub mod second_writer;
pub(crate) mod services;
mod standby;
mod status;
mod threats;
mod tracker;
mod updates;
mod volumes;

pub use capacity::{MissingCapacity, missing_capacity};
pub(crate) use condition::STARTUP_GRACE;
pub use condition::{AlertKind, Condition, severity};
pub use control::alert_settings::{AlertSettings, LABELS, Webhook, WebhookFormat, parse_url};
pub use problems::{AlertInputs, problems};
pub use rules::conditions;
pub use status::{AlertPhase, AlertStatus, list};
pub use threats::{Dependencies, status_line};
pub use tracker::{ALERTS_MAX, ALERTS_PER_KIND_MAX, AlertTracker, DeliveryError, after_delivery, is_delivery_due};
