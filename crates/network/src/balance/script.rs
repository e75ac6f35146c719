//! Scripts for `nft`. Only the `balance` module builds them, and only from addresses, ports and numbers, so user input
//! cannot inject rules.

use std::fmt::{Display, Write as _};

/// Commands that `nft` runs as one transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NftScript(String);

/// Writes a command that adds or deletes elements of a set or map in the routing mesh's table.
pub(super) fn elements(text: &mut String, verb: &str, set: &str, elements: impl IntoIterator<Item = String>) {
    let mut elements = elements.into_iter();
    let Some(first) = elements.next() else { return };
    let _ = write!(text, "{verb} element ip swarmlite_mesh {set} {{ {first}");
    for element in elements {
        let _ = write!(text, ", {element}");
    }
    text.push_str(" }\n");
}

/// Writes an expression that picks a random target for each new connection.
pub(super) fn write_random_choice(text: &mut String, targets: &[impl Display]) {
    let _ = write!(text, "numgen random mod {} map {{ ", targets.len());
    for (number, target) in targets.iter().enumerate() {
        let _ = write!(text, "{}{number} : {target}", if number == 0 { "" } else { ", " });
    }
    text.push_str(" }");
}

/// Returns two NAT chains with the same rules: `NAME`, and a copy, `NAME_again`, that runs right after it.
///
/// Although `nft` commits an update atomically, a packet may be traversing the chain at that moment. That packet can
/// see an old rule whose map is already gone, or no table at all. It then stays untranslated, so its connection would
/// be refused. The copy of the chain evaluates such a packet again under the new rules. Packets that are already
/// translated skip the copy.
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

    /// Appends another script to the same transaction.
    pub(super) fn and(mut self, other: NftScript) -> NftScript {
        self.0.push_str(&other.0);
        self
    }

    /// Returns the script's text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}
