//! Builds one transaction from several steps, each of which sees the effect of those before it.

use crate::store::verify_check;
use crate::{Change, Conflict, ObjectId, Snapshot, Store, Transaction};
use model::Timestamp;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A private copy of the state, with the steps that were applied to it.
#[derive(Debug)]
pub struct Draft {
    base: Snapshot,
    store: Arc<Store>,
    steps: Vec<Transaction>,
}

impl Draft {
    /// Starts from `base`.
    pub fn new(base: Snapshot) -> Draft {
        Draft { store: base.clone().into(), base, steps: Vec::new() }
    }

    /// Returns the state before the first step.
    pub fn base(&self) -> &Snapshot {
        &self.base
    }

    /// Returns the state after the last step.
    pub fn snapshot(&self) -> Snapshot {
        self.store.snapshot()
    }

    /// Returns the steps, in order.
    pub fn steps(&self) -> &[Transaction] {
        &self.steps
    }

    /// Applies a step, unless one of its checks fails.
    pub fn apply(&mut self, step: Transaction) -> Result<(), Conflict> {
        self.store.apply(self.snapshot().index() + 1, &step)?;
        self.steps.push(step);
        Ok(())
    }

    /// Returns the transaction that has the effect of all steps on the base state. It omits the checks that hold only
    /// because of an earlier step. An object must therefore not be removed together with the services that refer to it:
    /// nothing would check for a new reference.
    pub fn merged(&self, at: Timestamp) -> Transaction {
        let mut merged = Transaction::new(at);
        let mut positions: BTreeMap<ObjectId, usize> = BTreeMap::new();
        for step in &self.steps {
            merged.checks.extend(step.checks.iter().filter(|check| verify_check(&self.base, check).is_ok()).cloned());
            for change in &step.changes {
                let id = match change {
                    Change::Put(object) => object.id(),
                    Change::Remove(id) => id.clone(),
                };
                let at = *positions.entry(id).or_insert(merged.changes.len());
                match merged.changes.get_mut(at) {
                    Some(earlier) => earlier.clone_from(change),
                    None => merged.changes.push(change.clone()),
                }
            }
        }
        merged
    }
}
