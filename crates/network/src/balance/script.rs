//! Text for `nft`, which only this folder writes, and only from addresses, ports and numbers: nothing that a user wrote can be a part
//! of a rule.

use std::fmt::{Display, Write as _};

/// Commands for `nft` that are carried out all or not at all.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NftScript(String);

/// Adds elements to a set or a map of the mesh's table, or deletes them.
pub(super) fn elements(text: &mut String, verb: &str, set: &str, elements: impl IntoIterator<Item = String>) {
    let elements: Vec<String> = elements.into_iter().collect();
    if !elements.is_empty() {
        let _ = writeln!(text, "{verb} element ip swarmlite_mesh {set} {{ {} }}", elements.join(", "));
    }
}

/// One of the targets for each new connection, by chance.
pub(super) fn write_random_choice(text: &mut String, targets: &[impl Display]) {
    let _ = write!(text, "numgen random mod {} map {{ ", targets.len());
    for (number, target) in targets.iter().enumerate() {
        let _ = write!(text, "{}{number} : {target}", if number == 0 { "" } else { ", " });
    }
    text.push_str(" }");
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

// === impl NftScript ===

impl NftScript {
    pub(super) fn new(text: String) -> NftScript {
        NftScript(text)
    }

    /// Both, all or none.
    pub(super) fn and(mut self, other: NftScript) -> NftScript {
        self.0.push_str(&other.0);
        self
    }

    /// The text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}
