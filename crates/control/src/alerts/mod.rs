//! Detects problems that need an operator's attention, and decides when to report them to the alert webhook.
//!
//! [`conditions`] derives the current problems from a snapshot. If a problem lasts long enough, the leader's
//! [`AlertTracker`] stores an alert in [`model::AlertState`]. That state also serves as the outbox: each change to an
//! alert is first committed to Raft, then sent, and then marked as delivered.

mod capacity;
mod condition;
mod rules;
mod services;
mod settings;
mod status;
mod tracker;

pub use capacity::{MissingCapacity, missing_capacity};
pub use condition::{AlertKind, Condition, severity};
pub use rules::conditions;
pub use settings::{AlertSettings, LABELS, Webhook, WebhookFormat, parse_url};
pub use status::{AlertPhase, AlertStatus, list};
pub use tracker::{ALERTS_PER_KIND_MAX, AlertTracker, DeliveryError, after_delivery, is_delivery_due};
