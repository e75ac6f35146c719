//! A [`Finding`] is one result of `doctor`, with its remedy.

use model::{FirewallKind, Protocol};
use std::collections::BTreeSet;
use std::net::IpAddr;

/// The maximum length of a text, which may quote a node.
const TEXT_BYTES_MAX: usize = 1000;

/// One result of a check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// The name of the check. Scripts rely on it.
    pub check: String,
    /// The severity.
    pub severity: Severity,
    /// The name of the affected object, or empty if there is no single one.
    pub subject: String,
    /// The description, as one line.
    pub message: String,
    /// The next step, as one line.
    pub remedy: String,
    /// The firewall rules that the remedy adds.
    pub firewall: Option<MissingRules>,
}

/// The severity of a finding, in display order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// Something does not work, or is about to fail.
    Problem,
    /// The check could not run.
    NotChecked,
    /// A risk that the user may have accepted, or a state that normally passes.
    Advice,
}

/// The rules that a host's firewall lacks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MissingRules {
    /// The program that manages the firewall.
    pub kind: FirewallKind,
    /// The firewalld zone, or `None` for the default zone.
    pub zone: Option<String>,
    /// Each port with its protocol and the address that needs it, or `None` for all addresses.
    pub rules: BTreeSet<(u16, Protocol, Option<IpAddr>)>,
}

impl Severity {
    /// Returns the name that the API uses.
    pub fn as_str(self) -> &'static str {
        match self {
            Severity::Problem => "problem",
            Severity::NotChecked => "not-checked",
            Severity::Advice => "advice",
        }
    }

    pub(super) fn problem_if(is_problem: bool) -> Severity {
        if is_problem { Severity::Problem } else { Severity::Advice }
    }

    /// Creates a finding with this severity.
    pub(super) fn finding(self, check: &str, subject: &str, message: &str, remedy: &str) -> Finding {
        let [check, subject, message, remedy] = [check, subject, message, remedy]
            .map(|text| text[..text.floor_char_boundary(TEXT_BYTES_MAX)].replace(char::is_control, " "));
        Finding { check, severity: self, subject, message, remedy, firewall: None }
    }
}
