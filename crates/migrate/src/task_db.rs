//! Edits a copy of a Docker node's `worker/tasks.db`. If the migration is rolled back, the edited copy makes the node
//! restart the tasks that it ran before.
//!
//! Docker deletes a node's task containers when the node leaves the swarm. After a rollback, Docker's agent would not
//! find the containers and would report the tasks as failed. The manager might then put a replacement task on another
//! node, which lacks the task's volume data. To prevent this, the edit resets each task's stored status to `assigned`.
//! The agent prefers that status to the manager's (SwarmKit `agent/worker.go`). It therefore creates the container
//! again, and the manager notices no interruption.
//!
//! The file is a bbolt database with one bucket per task (`agent/storage.go`). A task state can be overwritten in
//! place, because the old and new values both take two bytes and data pages have no checksums.

use crate::{ReadError, protobuf};
use std::ops::Range;

const INVALID: ReadError = ReadError::Malformed("invalid bbolt database");
const MAGIC: usize = 0xED0C_DAED;
/// The size of a page header, of an element header and of a bucket header.
const HEADER_BYTES: usize = 16;
const BRANCH_PAGE: usize = 1;
const LEAF_PAGE: usize = 2;
const BUCKET_ELEMENT: usize = 1;
/// SwarmKit's task states.
const ASSIGNED: u64 = 192;
const RUNNING: u64 = 512;
const ENCODED_ASSIGNED: [u8; 2] = [0xc0, 0x01];
/// The field numbers of `TaskStatus.state` and `Task.desired_state`.
const STATE: u64 = 2;
const DESIRED_STATE: u64 = 10;

/// Sets every task that is starting or running back to `assigned`, and returns the number of those tasks.
///
/// The stored desired state is also set to `assigned`. The task then does not start until the manager sends its
/// assignment, which includes the task's secrets.
///
/// # Errors
/// Fails if the file is not a task database, and leaves it unchanged.
pub fn rewind(file: &mut [u8]) -> Result<usize, ReadError> {
    let mut edits = Vec::new();
    for [task, status] in tasks(file)? {
        let states = [live_state(file, task, DESIRED_STATE)?, live_state(file, status, STATE)?];
        if let [Some(desired), Some(observed)] = states {
            edits.extend([desired, observed]);
        }
    }
    for at in &edits {
        file[*at..at + 2].copy_from_slice(&ENCODED_ASSIGNED);
    }
    Ok(edits.len() / 2)
}

/// Returns the file offset of a state field's value, if the state is between `assigned` and `running`.
fn live_state(file: &[u8], message: Range<usize>, field: u64) -> Result<Option<usize>, ReadError> {
    let (start, message) = (message.start, file.get(message).ok_or(INVALID)?);
    let is_live = (ASSIGNED..=RUNNING).contains(&protobuf::number(message, &[field])?);
    let value = protobuf::positions(message, field)?.pop();
    Ok(value.filter(|value| is_live && value.len() == ENCODED_ASSIGNED.len()).map(|value| start + value.start))
}

/// Returns the positions of the values `data` and `status` in each bucket. Both are on the same page, because bbolt
/// never splits a page with so few keys.
fn tasks(file: &[u8]) -> Result<Vec<[Range<usize>; 2]>, ReadError> {
    let int = |base: usize, offset: usize, size: usize| {
        let bytes = file.get(base..).and_then(|rest| rest.get(offset..offset + size)).ok_or(INVALID)?;
        Ok::<_, ReadError>(bytes.iter().rev().fold(0, |value: usize, byte| value << 8 | usize::from(*byte)))
    };
    let page_size = int(0, 24, 4)?;
    // The meta page with the higher transaction ID is the current one.
    let meta = if int(page_size, 64, 8)? > int(0, 64, 8)? { page_size } else { 0 };
    if int(meta, 16, 4)? != MAGIC || int(meta, 20, 4)? != 2 {
        return Err(INVALID);
    }
    let (mut pages, mut found) = (vec![int(meta, 32, 8)?.saturating_mul(page_size)], Vec::new());
    // Limit the bytes visited, so that a corrupt file whose pages form a cycle cannot cause an endless loop. A valid
    // file stays within the limit, because none of its bytes is visited twice.
    let mut budget = file.len();
    while let Some(page) = pages.pop() {
        let (mut data, mut status) = (None, None);
        for element in (1..=int(page, 10, 2)?).map(|index| page + index * HEADER_BYTES) {
            budget = budget.checked_sub(HEADER_BYTES).ok_or(INVALID)?;
            match int(page, 8, 2)? {
                BRANCH_PAGE => pages.push(int(element, 8, 8)?.saturating_mul(page_size)),
                LEAF_PAGE => {
                    let key = element.saturating_add(int(element, 4, 4)?);
                    let start = key.saturating_add(int(element, 8, 4)?);
                    if int(element, 0, 4)? == BUCKET_ELEMENT {
                        // A root page of 0 marks a small bucket that is stored inline, directly after the bucket
                        // header.
                        let root = int(start, 0, 8)?;
                        pages.push(if root == 0 { start + HEADER_BYTES } else { root.saturating_mul(page_size) });
                        continue;
                    }
                    let value = start..start.saturating_add(int(element, 12, 4)?);
                    budget = budget.checked_sub(value.len()).ok_or(INVALID)?;
                    match file.get(key..start).ok_or(INVALID)? {
                        b"data" => data = Some(value),
                        b"status" => status = Some(value),
                        _ => {}
                    }
                }
                _ => return Err(INVALID),
            }
        }
        found.extend(data.zip(status).map(<[_; 2]>::from));
    }
    Ok(found)
}
