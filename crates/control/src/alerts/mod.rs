//! Alerts: the problems that need an operator, and the decision when to report them to the webhook.
//!
//! [`conditions`] derives the current problems from a snapshot. The leader's [`AlertTracker`] stores those that persist
//! in [`model::AlertState`], which also serves as the outbox: a change is committed first, then sent, and then marked as
//! delivered.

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
