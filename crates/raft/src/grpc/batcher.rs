//! Combines the appends for one follower into fewer messages.
//!
//! openraft sends each entry as soon as it exists, and follows it with a *notice*: an append without entries that
//! reports the new commit index. A message costs both managers more than the small entry in it, so [`Batcher`] briefly
//! delays two kinds:
//!
//! * A notice for an idle follower is dropped if another append follows, because that reports the commit index too.
//! * While the follower syncs a small append, new entries stay in the log, and are then sent together.
//!
//! An entry for an idle follower is never delayed, and neither is a notice that a follower waits for.

use super::error::C;
use futures::stream::Fuse;
use futures::{Stream, StreamExt as _};
use openraft::EntryPayload;
use openraft::raft::AppendEntriesRequest;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

type Append = AppendEntriesRequest<C>;

/// The longest delay of an append, before the timer rounds it up to a whole tick. It keeps a distant follower from
/// receiving only one append per round trip.
const MAX_DELAY: Duration = Duration::from_millis(1);
/// An append with this many bytes of commands does not delay the next one, so that a follower catches up at full speed.
const FULL_BATCH_BYTES: usize = 16 << 10;

/// The appends of one stream, after its first.
pub(super) struct Batcher<S> {
    input: Fuse<S>,
    /// The highest index that a follower waits for (see `Raft::announce_commit`).
    awaited_commit: watch::Receiver<u64>,
    /// The commit index in the last append that was returned.
    sent_commit: u64,
    /// The delayed notice, and when it is due.
    notice: Option<(Append, Instant)>,
    /// The time until which new entries wait for the follower's response.
    paused_until: Option<Instant>,
}

// === impl Batcher ===

impl<S: Stream<Item = Append> + Unpin> Batcher<S> {
    pub(super) fn new(first: &Append, input: S, awaited_commit: watch::Receiver<u64>) -> Batcher<S> {
        let sent_commit = commit_index(first);
        Batcher { input: input.fuse(), awaited_commit, sent_commit, notice: None, paused_until: None }
    }

    /// Returns the next append to send, or `None` if openraft has no more. `is_idle` says whether the follower has
    /// responded to every append. Cancel-safe.
    pub(super) async fn next(&mut self, is_idle: bool) -> Option<Append> {
        if !is_idle && let Some(until) = self.paused_until {
            tokio::select! {
                biased;
                true = exceeds(&mut self.awaited_commit, self.sent_commit) => {}
                () = sleep_until(until) => {}
            }
        }
        self.paused_until = None;
        // While a response is outstanding, the caller must see every notice that openraft has issued. See
        // `AppendStream::on_response`.
        let append = if is_idle { self.next_needed().await? } else { self.input.next().await? };
        self.sent_commit = commit_index(&append);
        if !append.entries.is_empty() && command_bytes(&append) < FULL_BATCH_BYTES {
            self.paused_until = Some(Instant::now() + MAX_DELAY);
        }
        Some(append)
    }

    /// Returns the next append with entries, or a notice that cannot wait any longer.
    async fn next_needed(&mut self) -> Option<Append> {
        loop {
            let due = self.notice.as_ref().map(|(_, due)| *due);
            let next = match due {
                None => self.input.next().await,
                Some(due) => tokio::select! {
                    biased;
                    next = self.input.next() => next,
                    true = exceeds(&mut self.awaited_commit, self.sent_commit) => None,
                    () = sleep_until(due) => None,
                },
            };
            let notice = self.notice.take();
            match next {
                Some(append) if append.entries.is_empty() => {
                    self.notice = Some((append, due.unwrap_or_else(|| Instant::now() + MAX_DELAY)));
                }
                Some(append) => return Some(append),
                None => return notice.map(|(notice, _)| notice),
            }
        }
    }
}

/// Waits until the watched index exceeds `index`. Returns false if it no longer can.
async fn exceeds(watched: &mut watch::Receiver<u64>, index: u64) -> bool {
    watched.wait_for(|watched| *watched > index).await.is_ok()
}

fn commit_index(append: &Append) -> u64 {
    append.leader_commit.map_or(0, |id| id.index)
}

fn command_bytes(append: &Append) -> usize {
    let sizes = append.entries.iter().map(|entry| match &entry.payload {
        EntryPayload::Normal(command) => command.0.len(),
        EntryPayload::Blank | EntryPayload::Membership(_) => 0,
    });
    sizes.sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Command, Entry, LogId, Vote};
    use futures::FutureExt as _;
    use futures::channel::mpsc;
    use openraft_rt_tokio::TokioRuntime;

    /// Returns an append with one entry of each size.
    fn append(commit: u64, sizes: &[usize]) -> Append {
        let id = |index| LogId::<TokioRuntime>::new_term_index(1, index);
        let entry = |size: &usize| Entry::<TokioRuntime> {
            log_id: id(commit + 1),
            payload: EntryPayload::Normal(Command(vec![0; *size].into())),
        };
        Append {
            vote: Vote::<TokioRuntime>::new_committed(1, 1),
            prev_log_id: Some(id(commit)),
            leader_commit: Some(id(commit)),
            entries: sizes.iter().map(entry).collect(),
        }
    }

    /// Returns the commit index and the number of entries of the append that is ready now.
    fn ready(batcher: &mut Batcher<mpsc::UnboundedReceiver<Append>>, is_idle: bool) -> Option<(u64, usize)> {
        batcher.next(is_idle).now_or_never().flatten().map(|append| (commit_index(&append), append.entries.len()))
    }

    #[tokio::test(start_paused = true)]
    async fn notice_is_sent_when_awaited_due_or_last_unless_an_entry_follows() {
        let ((input, appends), awaited) = (mpsc::unbounded(), watch::Sender::new(0));
        let mut batcher = Batcher::new(&append(1, &[]), appends, awaited.subscribe());
        input.unbounded_send(append(2, &[])).unwrap();
        assert_eq!(ready(&mut batcher, true), None);
        awaited.send_replace(2);
        assert_eq!(ready(&mut batcher, true), Some((2, 0)));

        input.unbounded_send(append(3, &[])).unwrap();
        assert_eq!(ready(&mut batcher, true), None);
        assert_eq!(batcher.next(true).await.as_ref().map(commit_index), Some(3));

        input.unbounded_send(append(4, &[])).unwrap();
        assert_eq!(ready(&mut batcher, true), None);
        input.unbounded_send(append(4, &[10])).unwrap();
        assert_eq!(ready(&mut batcher, true), Some((4, 1)));

        input.unbounded_send(append(5, &[])).unwrap();
        drop(input);
        assert_eq!(ready(&mut batcher, true), Some((5, 0)));
        assert!(batcher.next(true).await.is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_small_append_in_flight_delays_the_next() {
        let ((input, appends), awaited) = (mpsc::unbounded(), watch::Sender::new(0));
        let mut batcher = Batcher::new(&append(0, &[]), appends, awaited.subscribe());
        for (commit, size) in [(1, FULL_BATCH_BYTES), (2, 10), (3, 10), (4, 10)] {
            input.unbounded_send(append(commit, &[size])).unwrap();
        }
        assert_eq!([(); 3].map(|()| ready(&mut batcher, false)), [Some((1, 1)), Some((2, 1)), None]);
        assert_eq!([true, false].map(|is_idle| ready(&mut batcher, is_idle)), [Some((3, 1)), None]);
        // The delay ends without a response too.
        assert_eq!(batcher.next(false).await.as_ref().map(commit_index), Some(4));

        input.unbounded_send(append(5, &[])).unwrap();
        assert_eq!(ready(&mut batcher, false), None);
        awaited.send_replace(5);
        assert_eq!(ready(&mut batcher, false), Some((5, 0)));
        // A notice is never held while a response is outstanding.
        input.unbounded_send(append(6, &[])).unwrap();
        assert_eq!(ready(&mut batcher, false), Some((6, 0)));
    }
}
