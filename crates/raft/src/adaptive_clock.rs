//! Adaptive Raft timeouts.
//!
//! openraft's timeouts (for heartbeats, responses and votes) are fixed at startup. On hosts that are short of CPU, no
//! fixed value works: short timeouts depose every leader, and long timeouts delay the replacement of a dead leader.
//! This module therefore leaves the timeouts alone and gives openraft a virtual clock:
//!
//! * The clock pauses while the process is stalled. While a process is suspended or starved of CPU, messages from its
//!   peers queue up in its socket buffers. The pause lets the process read them before any timeout fires.
//! * The clock runs up to [`MAX_SLOWDOWN`] times slower after signs that peers are alive but late. Without such signs,
//!   it returns to normal speed.
//! * The clock almost stops while an election waits for disks.
//!
//! This affects liveness only, never safety. A leader is elected by a majority and confirms each linearizable read with
//! a majority. The clock only determines when a member starts an election and when a wait times out.

use crate::config::RaftConfig;
use std::time::Duration;

/// The maximum slowdown factor.
const MAX_SLOWDOWN: f64 = 8.0;
/// The maximum slowdown caused by missing responses or a local stall. It is lower than `MAX_SLOWDOWN`, because a silent
/// peer is more likely to be down than slow.
const MAX_SILENCE_SLOWDOWN: f64 = 4.0;
/// The slowdown during a hold. The clock does not stop entirely, because openraft orders events by it.
const HOLD_SLOWDOWN: u32 = 100;
/// How long the slowdown factor takes to decrease by one. Time in which the process is stalled does not count.
const DECAY_TIME: Duration = Duration::from_secs(4);
/// A leader that was unresponsive for more than this many lease periods is treated as down rather than late.
const MAX_LATE_LEASES: u32 = 5;

/// An instant on a member's adaptive clock. openraft measures durations with `adaptive`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) struct AdaptiveInstant {
    /// The adaptive time: the running time divided by the slowdown factor.
    pub(crate) adaptive: Duration,
    /// The running time: real time, excluding stalls.
    pub(crate) running: Duration,
}

/// The part of a member's state that the clock needs for its periodic update.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct MemberStatus {
    /// The current term.
    pub(crate) term: u64,
    /// Whether the member knows a leader for this term.
    pub(crate) has_leader: bool,
    /// Whether the member is a voter in a group with other voters.
    pub(crate) needs_others: bool,
    /// On the leader, the send time of the last append that a majority acknowledged.
    pub(crate) confirmed: Option<AdaptiveInstant>,
}

/// The virtual clock and the observations that set its speed.
#[derive(Debug, Clone)]
pub(crate) struct AdaptiveClock {
    /// While a timer runs, it reads the clock at least this often. If two readings are further apart, the excess counts
    /// as a stall.
    max_step: Duration,
    /// The number of running timers. If there are none, the clock may not be read again until `next_update`. The time
    /// until then counts as idle time, not as a stall.
    timers: usize,
    /// The real time at which [`AdaptiveClock::update`] is due.
    next_update: Duration,
    /// The configured heartbeat interval.
    heartbeat: Duration,
    /// The leader lease: how long after a heartbeat a follower neither campaigns nor votes.
    lease: Duration,
    /// The longest gap between heartbeats that causes no slowdown. It is well within the configured election timeout.
    punctual: Duration,
    /// The slowdown factor. With a factor of 2, the adaptive time passes half as fast as the running time.
    factor: f64,
    /// No timeout fires before this running time, so that messages that arrived during a stall are read first.
    grace_until: Duration,
    /// The running time at which the hold ends.
    hold_until: Duration,
    /// The real time of the last reading.
    last_reading: Duration,
    now: AdaptiveInstant,
    term: u64,
    has_leader: bool,
    /// The running time of the last sign of a leader.
    last_leader_contact: Duration,
    /// Whether the last update found the heartbeats on time.
    is_calm: bool,
}

// === impl AdaptiveInstant ===

impl AdaptiveInstant {
    /// Returns the running time since an earlier instant.
    pub(crate) fn running_since(&self, earlier: &AdaptiveInstant) -> Duration {
        self.running.saturating_sub(earlier.running)
    }
}

// === impl AdaptiveClock ===

impl AdaptiveClock {
    /// Creates a clock that starts now.
    pub(crate) fn new(config: &RaftConfig) -> AdaptiveClock {
        // Starts at one day, so that subtracting a timeout from an instant cannot underflow.
        let now = Duration::from_secs(86_400);
        AdaptiveClock {
            max_step: config.heartbeat * 2 / 5,
            timers: 0,
            next_update: Duration::ZERO,
            heartbeat: config.heartbeat,
            lease: config.election_max,
            punctual: (config.election_max + config.election_min) / 2,
            factor: 1.0,
            grace_until: now,
            hold_until: now,
            last_reading: Duration::ZERO,
            now: AdaptiveInstant { adaptive: now, running: now },
            term: 0,
            has_leader: false,
            last_leader_contact: now,
            is_calm: false,
        }
    }

    /// Returns the time within which a running timer must read the clock again.
    pub(crate) fn max_step(&self) -> Duration {
        self.max_step.mul_f64(self.factor)
    }

    /// Advances the virtual clock and returns the current instant. Here and in the other methods, `clock` is the real
    /// time since the `AdaptiveClock` was created.
    pub(crate) fn advance(&mut self, clock: Duration) -> AdaptiveInstant {
        let passed = clock.saturating_sub(self.last_reading);
        let idle = if self.timers == 0 { self.next_update.saturating_sub(self.last_reading) } else { Duration::ZERO };
        let running = passed.min(idle + self.max_step());
        let grace_over = self.grace_until <= self.now.running;
        self.last_reading = self.last_reading.max(clock);
        let held = running.min(self.hold_until.saturating_sub(self.now.running));
        let counted = running - held + held / HOLD_SLOWDOWN;
        self.now.running += running;
        self.now.adaptive += if self.factor > 1.0 { counted.div_f64(self.factor) } else { counted };
        self.factor = (self.factor - running.as_secs_f64() / DECAY_TIME.as_secs_f64()).max(1.0);
        let stalled = passed - running;
        if stalled >= self.lease {
            // If this host is short of CPU, its peers probably are too.
            self.raise(stalled.as_secs_f64() / self.lease.as_secs_f64(), MAX_SILENCE_SLOWDOWN);
            // No timeout fires during a grace period. Never extend a grace period that is still running, or repeated
            // stalls could postpone timeouts indefinitely.
            if grace_over {
                self.grace_until = self.now.running + self.max_step();
            }
        }
        self.now
    }

    /// Returns whether the last [update](AdaptiveClock::update) found no need for the election timer.
    pub(crate) fn is_calm(&self) -> bool {
        self.is_calm
    }

    /// Records the start of a timer.
    pub(crate) fn start_timer(&mut self, clock: Duration) {
        self.advance(clock);
        self.timers += 1;
    }

    /// Records that a timer has fired or was canceled.
    pub(crate) fn stop_timer(&mut self) {
        self.timers -= 1;
    }

    /// Returns the running time that remains until `end`.
    pub(crate) fn remaining(&mut self, clock: Duration, end: AdaptiveInstant) -> Duration {
        let now = self.advance(clock);
        (end - now).mul_f64(self.factor).max(self.grace_until.saturating_sub(now.running))
    }

    /// Records a message from the leader of `term`.
    pub(crate) fn on_leader_message(&mut self, clock: Duration, term: u64) {
        self.advance(clock);
        self.enter_term(term);
        if term < self.term {
            return;
        }
        let silence = self.now.running - self.last_leader_contact;
        if self.has_leader && silence <= self.lease * MAX_LATE_LEASES {
            // The leader was alive but late.
            self.raise(silence.as_secs_f64() / self.punctual.as_secs_f64(), MAX_SLOWDOWN);
        }
        (self.has_leader, self.last_leader_contact) = (true, self.now.running);
    }

    /// Almost stops the clock for `duration`. This replaces any earlier hold.
    pub(crate) fn hold(&mut self, clock: Duration, duration: Duration) {
        self.hold_until = self.advance(clock).running + duration;
    }

    /// Skips ahead by one lease, so that a follower may campaign and vote immediately.
    pub(crate) fn expire_lease(&mut self) {
        self.now.adaptive += self.lease;
    }

    /// Records a response to a request that was sent at `since` with the timeout `limit`.
    pub(crate) fn on_response(&mut self, clock: Duration, since: AdaptiveInstant, limit: Duration) {
        let waited = self.advance(clock) - since;
        // A wait that spans a local stall says nothing about the peers. Neither does one that took the whole limit:
        // openraft and the transport both apply the limit, so the "response" is the transport's own timeout.
        if waited < limit && self.grace_until <= since.running {
            self.raise(self.factor * 1.25 * waited.as_secs_f64() / limit.as_secs_f64(), MAX_SLOWDOWN);
        }
    }

    /// Updates the clock from the member's status. Call this once per heartbeat interval.
    ///
    /// Returns whether to enable openraft's election timer, which wakes the process often. It is not needed
    /// while heartbeats are on time. This method returns true after 1.5 heartbeat intervals without a heartbeat. Since
    /// it is called once per interval, it detects the silence within 2.5 intervals. The timer is therefore running
    /// again before the leader's lease ends.
    pub(crate) fn update(&mut self, clock: Duration, status: MemberStatus) -> bool {
        self.advance(clock);
        self.next_update = clock + self.heartbeat;
        self.enter_term(status.term);
        self.has_leader |= status.has_leader;
        if let Some(confirmed) = status.confirmed {
            self.last_leader_contact = self.last_leader_contact.max(confirmed.running);
        }
        if !status.needs_others {
            self.last_leader_contact = self.now.running;
        }
        let silence = self.now.running - self.last_leader_contact;
        let beyond = silence.saturating_sub(self.lease * 2);
        self.raise(beyond.as_secs_f64() / self.lease.as_secs_f64(), MAX_SILENCE_SLOWDOWN);
        let has_heartbeats = status.has_leader && (status.needs_others || status.confirmed.is_some());
        // Also enable the timer while the clock is slowed down, which indicates a busy host. The timer reads the
        // clock often, so stalls are detected more precisely.
        self.is_calm = has_heartbeats && silence <= self.heartbeat * 3 / 2 && self.factor <= 1.2;
        !self.is_calm
    }

    /// Moves to a new term, and slows the clock down if the previous term ended without a leader. An election starts
    /// only after a majority has answered the pre-vote, so a failed election suggests that those members are alive but
    /// slow.
    fn enter_term(&mut self, term: u64) {
        if term > self.term {
            if !self.has_leader && self.term > 0 {
                self.raise(self.factor * 1.5, MAX_SLOWDOWN);
            }
            (self.term, self.has_leader) = (term, false);
        }
    }

    fn raise(&mut self, factor: f64, max: f64) {
        self.factor = self.factor.max(factor.min(max));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const fn ms(n: u64) -> Duration {
        Duration::from_millis(n)
    }

    /// A member whose host schedules it on time.
    struct TestMember {
        adaptive: AdaptiveClock,
        clock: Duration,
    }

    impl TestMember {
        fn new() -> TestMember {
            TestMember { adaptive: AdaptiveClock::new(&RaftConfig::default()), clock: Duration::ZERO }
        }

        fn run_for(&mut self, how_long: Duration) {
            let until = self.clock + how_long;
            while self.clock < until {
                self.clock = until.min(self.clock + ms(30));
                self.adaptive.advance(self.clock);
            }
        }

        /// Receives a heartbeat after `silence` and returns the slowdown factor.
        fn heartbeat_after(&mut self, silence: Duration) -> f64 {
            self.run_for(silence);
            self.adaptive.on_leader_message(self.clock, 1);
            self.adaptive.factor
        }

        fn update(&mut self, term: u64, has_leader: bool) -> f64 {
            self.adaptive.update(self.clock, MemberStatus { term, has_leader, needs_others: true, confirmed: None });
            self.adaptive.factor
        }
    }

    // Promise: raft-patience
    #[test]
    fn stall_advances_the_clock_by_one_step() {
        let mut member = TestMember::new();
        member.run_for(ms(1000));
        let before = member.adaptive.advance(member.clock);
        let after = member.adaptive.advance(member.clock + Duration::from_secs(3600));
        assert_eq!(after - before, ms(60));
        assert!(after - before < RaftConfig::default().election_min, "a stall does not trigger an election");
        let (clock, over) = (member.clock + Duration::from_secs(3600), before + ms(1));
        assert_eq!(member.adaptive.remaining(clock, over), ms(240), "pending messages are read first");
        assert_eq!(member.adaptive.remaining(clock + ms(500), over), Duration::ZERO);
    }

    const FOLLOWER: MemberStatus = MemberStatus { term: 1, has_leader: true, needs_others: true, confirmed: None };

    #[test]
    fn ticks_stop_with_heartbeats_and_resume_within_the_lease() {
        let config = RaftConfig::default();
        for phase in (0..150).map(ms) {
            let (mut clock, mut now) = (AdaptiveClock::new(&config), Duration::ZERO);
            let start = clock.advance(now);
            assert!(clock.update(now, MemberStatus { has_leader: false, ..FOLLOWER }));
            for _ in 0..10 {
                clock.on_leader_message(now + phase, 1);
                now += config.heartbeat;
                assert!(!clock.update(now, FOLLOWER), "{phase:?}");
            }
            let lease_end = now - config.heartbeat + phase + config.election_max;
            while !clock.update(now, FOLLOWER) {
                now += config.heartbeat;
                assert!(now < lease_end, "{phase:?}");
            }
            assert_eq!(clock.advance(now) - start, now, "idle time is not a stall");
        }
    }

    #[test]
    fn stall_counts_from_the_next_expected_reading() {
        for (has_timer, expected) in [(false, ms(210)), (true, ms(60))] {
            let mut clock = AdaptiveClock::new(&RaftConfig::default());
            let start = clock.advance(ms(0));
            clock.update(ms(0), FOLLOWER);
            clock.start_timer(ms(0));
            if !has_timer {
                clock.stop_timer();
            }
            assert_eq!(clock.advance(ms(60_000)) - start, expected);
        }
    }

    #[test]
    fn repeated_stalls_still_make_progress() {
        let mut member = TestMember::new();
        let end = member.adaptive.advance(member.clock) + ms(400);
        let mut ran = Duration::ZERO;
        while !member.adaptive.remaining(member.clock, end).is_zero() {
            member.run_for(ms(30));
            member.clock += ms(600);
            ran += ms(30);
            assert!(ran < ms(1000), "{:?} are left", member.adaptive.remaining(member.clock, end));
        }
    }

    #[test]
    fn slow_responses_lengthen_timeouts() {
        let mut member = TestMember::new();
        for _ in 0..20 {
            let since = member.adaptive.advance(member.clock);
            member.run_for(ms(140));
            member.adaptive.on_response(member.clock, since, ms(150));
        }
        let factor = member.adaptive.factor;
        assert!((1.1..1.3).contains(&factor), "{factor}");
    }

    #[test]
    fn timeout_of_the_transport_is_not_a_slow_response() {
        let mut member = TestMember::new();
        let since = member.adaptive.advance(member.clock);
        member.run_for(ms(150));
        member.adaptive.on_response(member.clock, since, ms(150));
        assert_eq!(member.adaptive.factor, 1.0);
    }

    // Promise: raft-patience
    #[test]
    fn late_heartbeats_lengthen_timeouts_temporarily() {
        let mut member = TestMember::new();
        member.heartbeat_after(ms(10));
        for _ in 0..100 {
            assert_eq!(member.heartbeat_after(ms(180)), 1.0, "timely heartbeats cause no slowdown");
        }
        let factor = member.heartbeat_after(ms(1000));
        let config = RaftConfig::default();
        let wait = (config.election_max + config.election_min).mul_f64(factor);
        assert!(wait >= ms(1950), "the election timeout should be about twice the heartbeat gap: {wait:?}");
        for _ in 0..60 {
            member.heartbeat_after(ms(180));
        }
        assert!(member.adaptive.factor < 1.1, "{}", member.adaptive.factor);
    }

    // Promise: raft-patience
    #[test]
    fn only_failed_elections_lengthen_timeouts() {
        let mut member = TestMember::new();
        member.heartbeat_after(ms(10));
        member.run_for(ms(800));
        assert_eq!(member.update(2, false), 1.0, "the leader of term 1 is down");
        member.run_for(ms(50));
        member.adaptive.on_leader_message(member.clock, 2);
        assert_eq!(member.adaptive.factor, 1.0);
        let factors: Vec<f64> = (3..12).map(|term| member.update(term, false)).collect();
        assert!(factors.is_sorted() && factors[0] == 1.0 && factors.ends_with(&[MAX_SLOWDOWN]), "{factors:?}");
    }

    #[test]
    fn long_leader_outage_is_not_lateness() {
        let mut member = TestMember::new();
        member.heartbeat_after(ms(10));
        assert_eq!(member.heartbeat_after(Duration::from_secs(30)), 1.0);
    }

    #[test]
    fn silence_slowdown_is_bounded_and_needs_peers() {
        let mut member = TestMember::new();
        for _ in 0..100 {
            member.run_for(ms(400));
            assert!(member.update(0, false) <= MAX_SILENCE_SLOWDOWN);
        }
        assert!(member.adaptive.factor > 3.0);
        let mut alone = TestMember::new();
        for _ in 0..100 {
            alone.run_for(ms(400));
            let status = MemberStatus {
                term: 1,
                has_leader: true,
                needs_others: false,
                confirmed: Some(AdaptiveInstant::default()),
            };
            assert!(!alone.adaptive.update(alone.clock, status));
            assert_eq!(alone.adaptive.factor, 1.0);
        }
    }

    #[derive(Debug, Clone)]
    enum Event {
        LeaderMessage(u64),
        Response(AdaptiveInstant, Duration),
        Update(MemberStatus),
    }

    fn event() -> impl Strategy<Value = Event> {
        let duration = || (0_u64..10_000).prop_map(ms);
        let status = (0_u64..20, any::<bool>(), any::<bool>(), any::<bool>()).prop_map(
            |(term, has_leader, needs_others, leads)| {
                Event::Update(MemberStatus {
                    term,
                    has_leader,
                    needs_others,
                    confirmed: leads.then(AdaptiveInstant::default),
                })
            },
        );
        let responded = (duration(), duration()).prop_map(|(running, limit)| {
            Event::Response(AdaptiveInstant::default() + Duration::from_secs(86_400) + running, limit)
        });
        prop_oneof![(0_u64..20).prop_map(Event::LeaderMessage), responded, status]
    }

    proptest! {
        // Promise: raft-patience
        #[test]
        fn clock_is_monotonic_bounded_and_recovers(
            events in prop::collection::vec((0_u64..5_000, event()), 0..100)
        ) {
            let mut member = TestMember::new();
            let mut last = member.adaptive.advance(member.clock);
            let first = last;
            for (pause, event) in events {
                member.clock += ms(pause);
                match event {
                    Event::LeaderMessage(term) => member.adaptive.on_leader_message(member.clock, term),
                    Event::Response(since, limit) => member.adaptive.on_response(member.clock, since, limit),
                    Event::Update(status) => drop(member.adaptive.update(member.clock, status)),
                }
                let now = member.adaptive.advance(member.clock);
                prop_assert!(now >= last && now - first <= now.running_since(&first) + ms(1));
                prop_assert!(now.running_since(&first) <= member.clock);
                prop_assert!((1.0..=MAX_SLOWDOWN).contains(&member.adaptive.factor));
                last = now;
            }
            member.run_for(DECAY_TIME * 8);
            prop_assert_eq!(member.adaptive.factor, 1.0);
        }
    }
}
