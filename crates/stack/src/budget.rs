//! Limits the total size of a stack across all its files, so that a mistake in one file cannot exhaust the host's
//! memory.
//!
//! Sizes are measured as *weight*: an estimate of a value's memory use in bytes.

use crate::tree::{Node, Value};
use std::collections::BTreeMap;

/// The limit on the total weight of a stack's values. A thousand services use about a tenth of it.
const MAX_WEIGHT: usize = 64 << 20;

/// The fixed overhead of each value, in bytes. The length of its text is added to this.
const NODE_WEIGHT: usize = 64;

/// The weight that may still be added.
#[derive(Debug, Clone)]
pub(crate) struct Budget {
    /// `None` once a charge has exceeded the limit.
    left: Option<usize>,
}

// === impl Budget ===

impl Budget {
    pub(crate) fn new() -> Budget {
        Budget::of(MAX_WEIGHT)
    }

    /// Creates a budget of `bytes`.
    pub(crate) fn of(bytes: usize) -> Budget {
        Budget { left: Some(bytes) }
    }

    /// Subtracts a value's weight from the budget. Call this before creating the value.
    pub(crate) fn charge(&mut self, weight: usize) -> Result<(), String> {
        self.left = self.left.and_then(|left| left.checked_sub(weight));
        self.left.map(|_| ()).ok_or_else(|| {
            format!(
                "the stack is too large (over {} MiB in memory) after expanding aliases, `extends`, variables and \
                 port ranges; use fewer of them, or split the stack",
                MAX_WEIGHT >> 20
            )
        })
    }

    /// Returns whether a charge has failed.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.left.is_none()
    }
}

/// Returns the weight of a copy of labels, options or variables.
pub(crate) fn weight_of_pairs(pairs: &BTreeMap<String, String>) -> usize {
    pairs.iter().map(|(name, value)| name.len() + weight_of_text(value)).sum()
}

/// Returns an upper bound on the weight that `node` gains when `directory` is prepended to the file paths in it.
pub(crate) fn weight_of_relocation(node: &Node, directory: &str) -> usize {
    (weight(node) / NODE_WEIGHT).saturating_mul(directory.len())
}

/// Returns the weight of a scalar.
pub(crate) fn weight_of_text(text: &str) -> usize {
    NODE_WEIGHT + text.len()
}

/// Returns the weight of a value, including its children.
pub(crate) fn weight(node: &Node) -> usize {
    match &node.value {
        Value::Null | Value::Bool(_) | Value::Int(_) | Value::Float(_) => NODE_WEIGHT,
        Value::Text(text) => weight_of_text(text),
        Value::List(items) => NODE_WEIGHT + items.iter().map(weight).sum::<usize>(),
        Value::Map(entries) => {
            NODE_WEIGHT + entries.iter().map(|entry| entry.key.len() + weight(&entry.node)).sum::<usize>()
        }
    }
}
