//! Records client operations and checks that they are linearizable, one object at a time.
//!
//! Each object (a service name) is a register that is either absent or holds the ID of its last write. An operation
//! takes effect at one instant between its call and its return. If its outcome is unknown, it takes effect at any time
//! after the call, or never. The checker is Wing and Gong's algorithm with Lowe's memoization. It searches depth-first
//! for a valid order of the operations. It visits each combination of completed operations and register value only
//! once.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

/// The unique value that a write stores.
pub type WriteId = u64;

/// The operation that a client requested.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Invocation {
    /// Create the object with this write ID.
    Create(WriteId),
    /// Replace the write ID, provided that the object has not changed since the client read it.
    Update {
        /// The write ID that the client read before the update.
        seen: WriteId,
        /// The new write ID.
        new: WriteId,
    },
    /// Remove the object.
    Remove,
    /// Read the object.
    Read,
}

/// The response that the client received.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The write succeeded.
    Done,
    /// Nothing was written, because the object already exists (create) or has changed (update).
    Refused,
    /// Nothing was written, because the object does not exist.
    Absent,
    /// A read returned this write ID.
    Saw(WriteId),
    /// The operation may have taken effect, or may still do so.
    Unknown,
}

/// One client operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Operation {
    /// The client's name.
    pub client: String,
    /// The request.
    pub invocation: Invocation,
    /// The response.
    pub outcome: Outcome,
    /// The time of the call.
    pub called: Duration,
    /// The time of the response or the timeout.
    pub returned: Duration,
}

/// The operations of a run, by object.
#[derive(Debug, Clone, Default)]
pub struct History(BTreeMap<String, Vec<Operation>>);

/// The error for a history that has no valid linearization.
#[derive(Debug, thiserror::Error)]
pub struct NotLinearizable {
    /// The object.
    pub object: String,
    /// Its operations, ordered by call time.
    pub operations: Vec<Operation>,
}

/// The maximum number of operations per object. The search stores sets of operations in a `u128`.
const OPERATIONS_MAX: usize = 128;

type Register = Option<WriteId>;

// === impl History ===

impl History {
    /// Records an operation that has returned or timed out.
    pub fn add(&mut self, object: &str, operation: Operation) {
        self.0.entry(object.to_owned()).or_default().push(operation);
    }

    /// Returns the total number of operations.
    pub fn len(&self) -> usize {
        self.0.values().map(Vec::len).sum()
    }

    /// Returns whether no operation has been recorded.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the number of operations on an object.
    pub fn count(&self, object: &str) -> usize {
        self.0.get(object).map_or(0, Vec::len)
    }

    /// Returns whether the checker can handle more operations on an object.
    pub fn has_capacity(&self, object: &str) -> bool {
        self.count(object) + 8 < OPERATIONS_MAX
    }

    /// Checks that the operations on each object are linearizable.
    ///
    /// # Errors
    /// Returns [`NotLinearizable`] for the first object that fails the check.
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
        writeln!(f, "the operations on {} are not linearizable:", self.object)?;
        for o in &self.operations {
            let (called, returned) = (o.called.as_secs_f64(), o.returned.as_secs_f64());
            writeln!(f, "  {called:>8.3}..{returned:<8.3} {:<6} {:?} -> {:?}", o.client, o.invocation, o.outcome)?;
        }
        Ok(())
    }
}

/// Returns false for operations that neither change the object nor constrain its state.
fn is_informative(operation: &Operation) -> bool {
    !matches!(
        (operation.invocation, operation.outcome),
        (Invocation::Read, Outcome::Unknown) | (Invocation::Update { .. }, Outcome::Refused)
    )
}

/// Returns the state after `operation`, or `None` if its outcome is impossible in `state`.
fn next_state(state: Register, operation: &Operation) -> Option<Register> {
    match (operation.invocation, operation.outcome, state) {
        (Invocation::Create(write_id), Outcome::Done, None) => Some(Some(write_id)),
        (Invocation::Create(_), Outcome::Refused, Some(_)) => Some(state),
        (Invocation::Update { seen, new }, Outcome::Done, Some(write_id)) if write_id == seen => Some(Some(new)),
        (Invocation::Remove, Outcome::Done, Some(_)) => Some(None),
        (Invocation::Update { .. } | Invocation::Remove | Invocation::Read, Outcome::Absent, None) => Some(None),
        (Invocation::Read, Outcome::Saw(write_id), Some(m)) if m == write_id => Some(state),
        // If the outcome is unknown, assume here that the operation succeeded. The search also tries omitting it.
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
        // An operation is pending until the search has placed it in the order. If A returned before B was called, B
        // cannot be placed while A is pending.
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
            // Overlapping operations may take effect in either order.
            &[(Create(1), Done, 0, 10), (Read, Absent, 1, 2), (Read, Saw(1), 3, 4)],
            &[(Create(1), Done, 0, 10), (Create(2), Refused, 0, 10), (Read, Saw(1), 11, 12)],
            &[
                (Create(1), Done, 0, 1),
                (Update { seen: 1, new: 2 }, Done, 2, 9),
                (Update { seen: 1, new: 3 }, Refused, 2, 9),
                (Read, Saw(2), 10, 11),
            ],
            // An operation with an unknown outcome may take effect immediately, later or never.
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
            // A stale read.
            &[(Create(1), Done, 0, 1), (Update { seen: 1, new: 2 }, Done, 2, 3), (Read, Saw(1), 4, 5)],
            // A value that is read and then disappears.
            &[(Create(1), Unknown, 0, 1), (Read, Saw(1), 2, 3), (Read, Absent, 4, 5)],
            // Two successful updates of the same version.
            &[
                (Create(1), Done, 0, 1),
                (Update { seen: 1, new: 2 }, Done, 2, 9),
                (Update { seen: 1, new: 3 }, Done, 2, 9),
            ],
            // Two successful creates of the same name.
            &[(Create(1), Done, 0, 9), (Create(2), Done, 0, 9)],
            // A value that was never written, and one that is read before it is written.
            &[(Read, Saw(9), 0, 1)],
            &[(Read, Saw(1), 0, 1), (Create(1), Done, 2, 3)],
            // A removed object that reappears.
            &[(Create(1), Done, 0, 1), (Remove, Done, 2, 3), (Read, Saw(1), 4, 5)],
        ];
        for operations in bad {
            let error = history(operations).check().expect_err(&format!("{operations:?}"));
            assert!(error.to_string().contains("web"));
        }
    }
}
