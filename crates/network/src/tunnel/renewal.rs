//! Decides when a sender starts a new session, without I/O.
//!
//! Restoring a virtual machine's memory rolls a session's counter back. The sender then repeats nonces, and its peers
//! drop the datagrams as replays. Linux does not tell a process about a restore, so a session ends on any sign of one:
//! a step of the wall clock, or a peer's [`ReplayNotice`]. It also ends with age, because there may be neither.

use super::replay_notice::ReplayNotice;
use super::session::{Encryptor, MAX_SESSIONS, SessionId};
use model::{SharedKey, Vni};
use seams::Rand;
use std::time::Duration;

/// The lifetime of a session on a network with few nodes.
const MIN_LIFETIME: Duration = Duration::from_secs(120);
/// The usual time until the managers replace a network's key.
const KEY_LIFETIME: Duration = Duration::from_secs(12 * 3600);
/// The number of sessions that one kind of traffic from all peers together may start with one key because of age. A
/// receiver remembers every session until the key is replaced, and rejects those beyond its limit.
const RENEWALS_PER_KEY: usize = MAX_SESSIONS / 8;
/// The smallest step of the wall clock that ends a session.
const MIN_CLOCK_STEP: Duration = Duration::from_secs(1);

/// The circumstances in which a datagram is sent.
#[derive(Clone, Copy)]
pub(super) struct Sending<'a> {
    pub(super) network: Vni,
    pub(super) key: &'a SharedKey,
    /// The number of other nodes on the network.
    pub(super) peers: usize,
    /// The monotonic time, since any fixed instant.
    pub(super) now: Duration,
    pub(super) unix_now: Duration,
    pub(super) rand: &'a dyn Rand,
}

/// The successive sessions of one kind of traffic.
#[derive(Default)]
#[cfg_attr(test, derive(Clone))]
pub(super) struct Sessions {
    current: Option<Current>,
    /// The ID of the last key, and the number of sessions that were started with it.
    started: (u32, usize),
}

#[cfg_attr(test, derive(Clone))]
struct Current {
    encryptor: Encryptor,
    started_at: Duration,
    unix_started_at: Duration,
}

// === impl Sessions ===

impl Sessions {
    /// Returns an encryptor that can encrypt one more datagram, starting a session if necessary.
    pub(super) fn encryptor(&mut self, sending: &Sending<'_>) -> &mut Encryptor {
        let Sending { network, key, now, unix_now, rand, .. } = *sending;
        if self.started.0 != key.id {
            self.started = (key.id, 0);
        }
        self.current.take_if(|current| current.is_over(sending, self.started.1));
        let current = self.current.get_or_insert_with(|| {
            self.started.1 += 1;
            let mut session = SessionId::default();
            rand.fill(&mut session);
            // A kernel that has not noticed the restore can repeat its random numbers too.
            session.iter_mut().zip(unix_now.as_nanos().to_le_bytes()).for_each(|(byte, time)| *byte ^= time);
            Current { encryptor: Encryptor::new(network, key, session), started_at: now, unix_started_at: unix_now }
        });
        &mut current.encryptor
    }

    /// Returns true if a peer has received a datagram that the current session has yet to send.
    pub(super) fn is_behind(&self, notice: &ReplayNotice) -> bool {
        self.current.as_ref().is_some_and(|current| current.encryptor.is_behind(notice))
    }

    /// Ends the current session.
    pub(super) fn end(&mut self) {
        self.current = None;
    }
}

// === impl Current ===

impl Current {
    /// `started` is the number of sessions that were started with the key.
    fn is_over(&self, sending: &Sending<'_>, started: usize) -> bool {
        let age = sending.now.saturating_sub(self.started_at);
        // NTP slews both clocks alike, so only a step separates them.
        let has_clock_stepped = sending.unix_now.abs_diff(self.unix_started_at + age) >= MIN_CLOCK_STEP;
        let share = RENEWALS_PER_KEY / sending.peers.max(1);
        let is_old = age >= MIN_LIFETIME && started < share && age >= KEY_LIFETIME / share as u32;
        has_clock_stepped || is_old || !self.encryptor.can_continue(sending.key)
    }
}

#[cfg(test)]
mod tests {
    use super::super::session::PacketHeader;
    use super::*;
    use std::collections::BTreeSet;

    const KEY: SharedKey = SharedKey { id: 1, key: [1; 32] };

    /// A generator that is restored with the memory.
    struct Repeating;

    impl Rand for Repeating {
        fn fill(&self, buf: &mut [u8]) {
            buf.fill(7);
        }
    }

    /// Sends a datagram at these seconds of the monotonic clock and the wall clock. Returns its session and number.
    fn send(sessions: &mut Sessions, peers: usize, now: u64, unix_now: u64) -> (SessionId, u32) {
        let [now, unix_now] = [now, unix_now].map(Duration::from_secs);
        let sending = Sending { network: Vni(1), key: &KEY, peers, now, unix_now, rand: &Repeating };
        let mut datagram = Vec::new();
        assert!(sessions.encryptor(&sending).encrypt([192, 0, 2, 1].into(), &mut datagram, |_| {}));
        PacketHeader::read(&datagram).unwrap().sequence_positions().0
    }

    #[test]
    fn restored_sender_repeats_no_nonce_once_a_clock_shows_it() {
        let mut sessions = Sessions::default();
        send(&mut sessions, 2, 0, 1000);
        let snapshot = sessions.clone();
        let lost: BTreeSet<_> = (1..300).map(|second| send(&mut sessions, 2, second, 1000 + second)).collect();
        for (case, now, unix_now) in
            [("the wall clock is set", 1, 1003), ("it is set back", 1, 900), ("both clocks move on", 300, 1300)]
        {
            assert!(!lost.contains(&send(&mut snapshot.clone(), 2, now, unix_now)), "{case}");
        }
    }

    #[test]
    fn session_lasts_two_minutes() {
        let mut sessions = Sessions::default();
        let numbers = [0, 60, 119, 120, 121].map(|second| send(&mut sessions, 90, second, second).1);
        assert_eq!(numbers, [0, 1, 2, 0, 1]);
    }

    #[test]
    fn renewals_leave_room_at_the_receivers_even_if_the_key_never_changes() {
        for peers in [100, 1000, 5000] {
            let mut sessions = Sessions::default();
            let mut ids = |minutes: std::ops::Range<u64>| -> BTreeSet<SessionId> {
                minutes.map(|minute| send(&mut sessions, peers, minute * 60, minute * 60).0).collect()
            };
            let (first_half, second_half, later) = (ids(0..360), ids(360..720), ids(720..10_000));
            assert!(second_half.len() > 1, "{peers}: renewals last as long as a key");
            let all = first_half.len() + second_half.len() + later.len();
            assert!(2 * all * peers < MAX_SESSIONS / 2, "{peers}: {all}");
        }
    }

    #[test]
    fn only_a_number_that_was_not_sent_yet_proves_a_restore() {
        let mut sessions = Sessions::default();
        let (session, newest) = send(&mut sessions, 2, 0, 0);
        assert!(!sessions.is_behind(&ReplayNotice { session, newest }));
        assert!(!sessions.is_behind(&ReplayNotice { session: [0; 12], newest: newest + 1 }));
        assert!(sessions.is_behind(&ReplayNotice { session, newest: newest + 1 }));
    }
}
