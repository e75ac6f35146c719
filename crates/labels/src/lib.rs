//! The declarations of Swarmlite's labels.
//!
//! **Owns** the name of each label, and the facts about it that several crates need ([`Label`]). Validation, access
//! control, stack copies, debug bundles and the CLI query these facts. The tables of `docs/reference/labels.md` are
//! generated from them.
//!
//! **Must never** parse a value, or depend on another crate.

#![forbid(unsafe_code)]

mod label;
mod other;
#[cfg(test)]
mod reference;
mod service;
mod swarm;
#[cfg(test)]
mod tests;

pub use label::{Flag, InBundle, InCopy, Label, Object, SetBy, ValueType};
pub use other::*;
pub use service::*;
pub use swarm::*;

/// The prefix of the labels that users set.
pub const PREFIX: &str = "swarmlite.";
/// The prefix of the service labels that configure backups and restore drills.
pub const BACKUP_PREFIX: &str = "swarmlite.backup.";
/// The prefix of the service labels that configure the failover of volumes.
pub const VOLUME_PREFIX: &str = "swarmlite.volume.";
/// The prefix of the swarm labels that `--policy` sets.
pub const POLICY_PREFIX: &str = "swarmlite.policy.";

/// Returns all labels, in the order of their declarations.
pub fn all() -> impl Iterator<Item = &'static Label> {
    service::SERVICE_LABELS.iter().chain(swarm::SWARM_LABELS).chain(other::OTHER_LABELS)
}

/// Returns the labels of a kind of object.
pub fn of(object: Object) -> impl Iterator<Item = &'static Label> {
    all().filter(move |label| label.objects.contains(&object))
}

/// Returns the declaration of the label with exactly this name.
pub fn find(name: &str) -> Option<&'static Label> {
    all().find(|label| label.name == name)
}

/// Returns whether the label starts with [`PREFIX`], but is not declared for this kind of object.
pub fn is_unknown(object: Object, name: &str) -> bool {
    name.starts_with(PREFIX) && !of(object).any(|label| label.name == name)
}

/// Returns whether the label starts with [`PREFIX`], and only an administrator may give it to this kind of object. That
/// includes every unknown label.
pub fn needs_admin(object: Object, name: &str) -> bool {
    name.starts_with(PREFIX) && !of(object).any(|label| label.name == name && label.set_by == SetBy::Writer)
}

/// Lists words as `a, b or c`.
pub fn alternatives(words: &[&str]) -> String {
    match words.split_last() {
        Some((last, rest)) if !rest.is_empty() => format!("{} or {last}", rest.join(", ")),
        _ => words.concat(),
    }
}

// === impl Label ===

impl Label {
    /// Returns the name by which `--policy` sets the label, if it does.
    pub fn policy_name(&self) -> Option<&'static str> {
        self.name.strip_prefix(POLICY_PREFIX).filter(|_| self.flag == Flag::Policy)
    }
}
