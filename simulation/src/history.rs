//! What users did and were told, and whether one order of it all explains it (linearizability, object by object).
//!
//! Each object (a service name) is a register: absent, or present with the mark that its last writer left. An operation
//! took effect at one moment between its call and its answer; one whose outcome is unknown took effect at some moment after its
//! call, or never. The search is Wing and Gong's with the memory of Lowe's: depth first over which operation comes next,
//! never twice from the same set of done operations and the same state.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

/// A writer's mark: never used twice.
pub type WriteId = u64;

/// What a user asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Invocation {
    /// To create the object, marked.
    Create(WriteId),
    /// To replace the mark that it saw by another.
    Update {
        /// The mark at the version that it gave.
        seen: WriteId,
        /// The new one.
        new: WriteId,
    },
    /// To remove it.
    Remove,
    /// To see it.
    Read,
}

/// What it was told.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// Done.
    Done,
    /// The object is there already (creation), or has changed (update): nothing done.
    Refused,
    /// There is no such object: nothing done.
    Absent,
    /// This mark (reading).
    Saw(WriteId),
    /// Nothing that can be relied on: it may have been done, or may be done yet.
    Unknown,
}

/// One operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Operation {
    /// Who.
    pub client: String,
    /// What it asked for.
    pub invocation: Invocation,
    /// What it was told.
    pub outcome: Outcome,
    /// When it called.
    pub called: Duration,
    /// When it was answered (or gave up).
    pub returned: Duration,
}

/// The operations of a run, by object.
#[derive(Debug, Clone, Default)]
pub struct History(BTreeMap<String, Vec<Operation>>);

/// A history that no order explains.
#[derive(Debug, thiserror::Error)]
pub struct NotLinearizable {
    /// The object.
    pub object: String,
    /// Its operations, by their calls.
    pub operations: Vec<Operation>,
}

/// More operations on one object than the search can hold.
const OPERATIONS_MAX: usize = 128;

type Register = Option<WriteId>;

// === impl History ===

impl History {
    /// Adds an operation that was answered or given up.
    pub fn add(&mut self, object: &str, operation: Operation) {
        self.0.entry(object.to_owned()).or_default().push(operation);
    }

    /// How many operations there are.
    pub fn len(&self) -> usize {
        self.0.values().map(Vec::len).sum()
    }

    /// True when there are none.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// How many operations an object has.
    pub fn count(&self, object: &str) -> usize {
        self.0.get(object).map_or(0, Vec::len)
    }

    /// True when another operation on the object still can be judged.
    pub fn has_capacity(&self, object: &str) -> bool {
        self.count(object) + 8 < OPERATIONS_MAX
    }

    /// Looks for an order of each object's operations that explains what was told.
    ///
    /// # Errors
    /// [`NotLinearizable`] for the first object that has none.
    // Promise: S9
    pub fn check(&self) -> Result<(), NotLinearizable> {
        for (object, operations) in &self.0 {
            let mut operations: Vec<Operation> = operations.iter().filter(|o| is_informative(o)).cloned().collect();
            operations.sort_by_key(|o| (o.called, o.returned));
            assert!(operations.len() <= OPERATIONS_MAX, "the workload made too many operations on {object}");
            if !is_linearizable(&operations) {
                return Err(NotLinearizable { object: object.clone(), operations });
            }
        }
        Ok(())
    }
}

impl fmt::Display for NotLinearizable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "no order of the operations on {} explains what was told:", self.object)?;
        for o in &self.operations {
            let (called, returned) = (o.called.as_secs_f64(), o.returned.as_secs_f64());
            writeln!(f, "  {called:>8.3}..{returned:<8.3} {:<6} {:?} -> {:?}", o.client, o.invocation, o.outcome)?;
        }
        Ok(())
    }
}

/// False for what says nothing about the object, whatever happened.
fn is_informative(operation: &Operation) -> bool {
    !matches!(
        (operation.invocation, operation.outcome),
        (Invocation::Read, Outcome::Unknown) | (Invocation::Update { .. }, Outcome::Refused)
    )
}

/// The state after the operation, when it could have happened in `state` with what was told.
fn next_state(state: Register, operation: &Operation) -> Option<Register> {
    match (operation.invocation, operation.outcome, state) {
        (Invocation::Create(write_id), Outcome::Done, None) => Some(Some(write_id)),
        (Invocation::Create(_), Outcome::Refused, Some(_)) => Some(state),
        (Invocation::Update { seen, new }, Outcome::Done, Some(write_id)) if write_id == seen => Some(Some(new)),
        (Invocation::Remove, Outcome::Done, Some(_)) => Some(None),
        (Invocation::Update { .. } | Invocation::Remove | Invocation::Read, Outcome::Absent, None) => Some(None),
        (Invocation::Read, Outcome::Saw(write_id), Some(m)) if m == write_id => Some(state),
        // Not known to be done: if it was done at all, then as it would have been.
        (Invocation::Create(write_id), Outcome::Unknown, None) => Some(Some(write_id)),
        (Invocation::Update { seen, new }, Outcome::Unknown, Some(write_id)) if write_id == seen => Some(Some(new)),
        (Invocation::Remove, Outcome::Unknown, Some(_)) => Some(None),
        _ => None,
    }
}

fn is_linearizable(operations: &[Operation]) -> bool {
    let required: u128 =
        operations.iter().enumerate().filter(|(_, o)| o.outcome != Outcome::Unknown).map(|(i, _)| 1 << i).sum();
    let mut visited: BTreeSet<(u128, Register)> = BTreeSet::new();
    let mut stack: Vec<(u128, Register)> = vec![(0, None)];
    while let Some((done, state)) = stack.pop() {
        if done & required == required {
            return true;
        }
        if !visited.insert((done, state)) {
            continue;
        }
        // What comes next was called before any other that is not done was answered.
        let pending = || operations.iter().enumerate().filter(|(i, _)| done & (1 << i) == 0);
        let first_return = pending().filter(|(_, o)| o.outcome != Outcome::Unknown).map(|(_, o)| o.returned).min();
        for (i, operation) in pending() {
            if first_return.is_none_or(|at| operation.called <= at)
                && let Some(next) = next_state(state, operation)
            {
                stack.push((done | 1 << i, next));
            }
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    fn history(operations: &[(Invocation, Outcome, u64, u64)]) -> History {
        let mut history = History::default();
        for (invocation, outcome, called, returned) in operations {
            let [called, returned] = [called, returned].map(|ms| Duration::from_millis(*ms));
            history.add(
                "web",
                Operation { client: "c".into(), invocation: *invocation, outcome: *outcome, called, returned },
            );
        }
        history
    }

    // Promise: S9, sim-checks
    #[test]
    fn accepts_linearizable_histories() {
        use Invocation::{Create, Read, Remove, Update};
        use Outcome::{Absent, Done, Refused, Saw, Unknown};
        let good: &[&[(Invocation, Outcome, u64, u64)]] = &[
            &[],
            &[
                (Read, Absent, 0, 1),
                (Create(1), Done, 2, 3),
                (Read, Saw(1), 4, 5),
                (Remove, Done, 6, 7),
                (Read, Absent, 8, 9),
            ],
            // Overlapping: either order.
            &[(Create(1), Done, 0, 10), (Read, Absent, 1, 2), (Read, Saw(1), 3, 4)],
            &[(Create(1), Done, 0, 10), (Create(2), Refused, 0, 10), (Read, Saw(1), 11, 12)],
            &[
                (Create(1), Done, 0, 1),
                (Update { seen: 1, new: 2 }, Done, 2, 9),
                (Update { seen: 1, new: 3 }, Refused, 2, 9),
                (Read, Saw(2), 10, 11),
            ],
            // Unknown: done, done late, or never done.
            &[(Create(1), Unknown, 0, 1), (Read, Saw(1), 2, 3)],
            &[(Create(1), Unknown, 0, 1), (Read, Absent, 2, 3), (Read, Saw(1), 4, 5)],
            &[(Create(1), Unknown, 0, 1), (Read, Absent, 2, 3), (Create(2), Done, 4, 5), (Read, Saw(2), 6, 7)],
            &[(Create(1), Done, 0, 1), (Remove, Unknown, 2, 3), (Read, Saw(1), 4, 5), (Read, Absent, 6, 7)],
        ];
        for operations in good {
            assert!(history(operations).check().is_ok(), "{operations:?}");
        }
    }

    // Promise: S9, sim-checks
    #[test]
    fn rejects_non_linearizable_histories() {
        use Invocation::{Create, Read, Remove, Update};
        use Outcome::{Absent, Done, Saw, Unknown};
        let bad: &[&[(Invocation, Outcome, u64, u64)]] = &[
            // An acknowledged write that is lost.
            &[(Create(1), Done, 0, 1), (Read, Absent, 2, 3)],
            // A read of the past.
            &[(Create(1), Done, 0, 1), (Update { seen: 1, new: 2 }, Done, 2, 3), (Read, Saw(1), 4, 5)],
            // Seen, then not, then seen.
            &[(Create(1), Unknown, 0, 1), (Read, Saw(1), 2, 3), (Read, Absent, 4, 5)],
            // Two updates of one version.
            &[
                (Create(1), Done, 0, 1),
                (Update { seen: 1, new: 2 }, Done, 2, 9),
                (Update { seen: 1, new: 3 }, Done, 2, 9),
            ],
            // Two creations of one name.
            &[(Create(1), Done, 0, 9), (Create(2), Done, 0, 9)],
            // From nowhere, and before its call.
            &[(Read, Saw(9), 0, 1)],
            &[(Read, Saw(1), 0, 1), (Create(1), Done, 2, 3)],
            // Removed, and back by itself.
            &[(Create(1), Done, 0, 1), (Remove, Done, 2, 3), (Read, Saw(1), 4, 5)],
        ];
        for operations in bad {
            let error = history(operations).check().expect_err(&format!("{operations:?}"));
            assert!(error.to_string().contains("web"));
        }
    }
}
