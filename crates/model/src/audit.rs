//! The entries of the audit log.

use crate::Timestamp;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The maximum length of an entry's `detail`.
const DETAIL_BYTES_MAX: usize = 400;
/// The maximum length of each other text of an entry.
const TEXT_BYTES_MAX: usize = 100;
/// The end of a text that was shortened.
const ELLIPSIS: &str = "...";

/// One request in the audit log. No field holds the data of a secret or config, or the value of a variable.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AuditEntry {
    /// The time, by the clock of the manager that received the request.
    pub at: Timestamp,
    /// The part of the log that keeps the entry.
    pub section: AuditSection,
    /// The name of the user. Empty if it is unknown.
    pub user: String,
    /// The kind of credential and the client's address, such as `ssh-key 192.0.2.7`.
    pub from: String,
    /// The hostname of the manager that received the request.
    pub node: String,
    /// The request, such as `service update`.
    pub action: String,
    /// The name of the object.
    pub object: String,
    /// The stack of the object.
    pub stack: String,
    /// The changed fields, or the reason for a denial.
    pub detail: String,
    /// The HTTP status of a rejected request, [`AuditEntry::UNKNOWN`], or 0.
    pub status: u16,
    /// The number of this user's earlier rejections that the rate limit left out.
    pub omitted: u64,
}

/// The stored form of an [`AuditEntry`]: its section, time, status and omitted count, and then its texts, one per line.
/// Every snapshot contains the whole log, so the form is small and cheap to copy. A new field becomes another line.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PackedAuditEntry<Text = Arc<str>>(AuditSection, Timestamp, u16, u64, Text);

/// A part of the audit log. Each part has its own limit, so that entries of one kind never displace another kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub enum AuditSection {
    /// Changes to the swarm's state.
    #[default]
    Changes,
    /// Other sensitive requests, such as commands in containers and changes in a manager's engine.
    Commands,
    /// Denied requests, and changes that failed.
    Rejections,
}

// === impl AuditEntry ===

impl AuditEntry {
    /// The status of a request whose outcome is unknown, because its client disconnected or its commit timed out.
    pub const UNKNOWN: u16 = 499;

    /// Returns the entry for accepted work that the swarm has failed to complete. `action` names the user's request.
    pub fn failure(at: Timestamp, action: &str, object: &str, stack: &str, detail: String) -> PackedAuditEntry {
        let (action, object, stack) = (action.to_owned(), object.to_owned(), stack.to_owned());
        let (user, section) = ("swarm".to_owned(), AuditSection::Rejections);
        AuditEntry { at, section, user, action, object, stack, detail, status: 500, ..AuditEntry::default() }.pack()
    }

    /// Returns the stored form. It shortens the texts to their limits, and replaces control characters, which could forge
    /// output in a terminal.
    pub fn pack(&self) -> PackedAuditEntry {
        let short = [&self.user, &self.from, &self.node, &self.action, &self.object, &self.stack];
        let texts = short.map(|text| (text, TEXT_BYTES_MAX)).into_iter().chain([(&self.detail, DETAIL_BYTES_MAX)]);
        let mut lines = String::with_capacity(2 * TEXT_BYTES_MAX);
        for (text, max) in texts {
            let end = if text.len() > max { ELLIPSIS } else { "" };
            let kept = &text[..text.floor_char_boundary(max - end.len())];
            lines.extend(kept.chars().map(|c| if c.is_control() { '?' } else { c }));
            lines.push_str(end);
            lines.push('\n');
        }
        PackedAuditEntry(self.section, self.at, self.status, self.omitted, lines.into())
    }

    /// Returns `ok`, `denied`, `failed` or `unknown`.
    pub fn result(&self) -> &'static str {
        match self.status {
            0 => "ok",
            403 => "denied",
            AuditEntry::UNKNOWN => "unknown",
            _ => "failed",
        }
    }
}

// === impl PackedAuditEntry ===

impl<Text: AsRef<str>> PackedAuditEntry<Text> {
    /// Returns the part of the log that keeps the entry.
    pub fn section(&self) -> AuditSection {
        self.0
    }

    /// Returns the same entry with its text in another type, to borrow or to own it.
    pub fn convert<'a, Other: From<&'a str>>(&'a self) -> PackedAuditEntry<Other> {
        PackedAuditEntry(self.0, self.1, self.2, self.3, self.4.as_ref().into())
    }

    /// Returns the entry with its fields.
    pub fn unpack(&self) -> AuditEntry {
        let &PackedAuditEntry(section, at, status, omitted, ref text) = self;
        let mut lines = text.as_ref().lines().map(str::to_owned);
        let [user, from, node, action, object, stack, detail] =
            std::array::from_fn(|_| lines.next().unwrap_or_default());
        AuditEntry { at, section, user, from, node, action, object, stack, detail, status, omitted }
    }
}

// === impl AuditSection ===

impl AuditSection {
    /// Returns the name in the API.
    pub const fn as_str(self) -> &'static str {
        match self {
            AuditSection::Changes => "changes",
            AuditSection::Commands => "commands",
            AuditSection::Rejections => "rejections",
        }
    }

    /// Returns the number of entries that the section keeps. Managers apply this limit with each log entry, so a
    /// release that changes it would disagree with the others.
    pub const fn capacity(self) -> usize {
        match self {
            AuditSection::Changes => 20_000,
            AuditSection::Commands => 5_000,
            AuditSection::Rejections => 2_000,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_are_bounded_and_printable() {
        let (object, detail) = ("a\n\u{1b}[2Jb".to_owned(), format!("x{}", "é".repeat(400)));
        let entry = AuditEntry { object, detail, ..AuditEntry::default() }.pack().unpack();
        assert_eq!((entry.object.as_str(), entry.detail.len()), ("a??[2Jb", 400));
        assert!(entry.detail.ends_with("é..."));
    }
}
