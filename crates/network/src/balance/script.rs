//! Text for `nft`, which only this folder writes, and only from addresses, ports and numbers: nothing that a user wrote can be a part
//! of a rule.

use std::fmt::{Display, Write as _};
use std::net::{IpAddr, Ipv4Addr};

/// Commands for `nft` that are carried out all or not at all.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Script(String);

/// What a connection can be sent to.
pub(super) trait Target {
    fn text(&self) -> impl Display;
}

impl Target for IpAddr {
    fn text(&self) -> impl Display {
        self
    }
}

impl Target for (Ipv4Addr, u16) {
    fn text(&self) -> impl Display {
        format!("{} . {}", self.0, self.1)
    }
}

/// One of the targets for each new connection, by chance.
pub(super) fn one_of(text: &mut String, targets: &[impl Target]) {
    let _ = write!(text, "numgen random mod {} map {{ ", targets.len());
    for (number, target) in targets.iter().enumerate() {
        let _ = write!(text, "{}{number} : {}", if number == 0 { "" } else { ", " }, target.text());
    }
    text.push_str(" }\n");
}

/// A chain that translates addresses, and the same again behind it as `NAME_again`. The kernel changes rules in one step, but a packet
/// that is among them in that moment may find the old rule and not its map, or neither the old table nor the new one. Its connection
/// would be refused. The second chain sees only what the first has not translated, and all as it is after the step.
pub(super) fn nat_chains(name: &str, hook: &str, priority: i32, rules: &str) -> String {
    let chain = |name: &str, priority| {
        format!(" chain {name} {{\n  type nat hook {hook} priority {priority}; policy accept;\n  {rules}\n }}\n")
    };
    chain(name, priority) + &chain(&format!("{name}_again"), priority + 1)
}

// === impl Script ===

impl Script {
    pub(super) fn new(text: String) -> Script {
        Script(text)
    }

    /// Both, all or none.
    pub(super) fn and(mut self, other: Script) -> Script {
        self.0.push_str(&other.0);
        self
    }

    /// The text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}
