//! The runtime given to openraft: a wrapper that measures time with the member's [`AdaptiveClock`]. That clock pauses
//! while the process is stalled and slows down while peers respond late, which extends Raft's timeouts.

use crate::adaptive_clock::{AdaptiveClock, AdaptiveInstant, MemberStatus};
use crate::config::RaftConfig;
use openraft_rt::task_local::TaskLocalFuture;
use openraft_rt::{AsyncRuntime, BoxFuture, Instant, OptionalSend, Select2, Select3, Select4, task_local};
use parking_lot::Mutex;
use std::future::Future;
use std::io;
use std::ops::{Add, AddAssign, Sub, SubAssign};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

task_local! {
    /// The clock of the member that the current task belongs to. Spawned tasks inherit it.
    static CLOCK: Arc<ClockHandle>;
}

/// A shared handle to a member's adaptive clock.
pub(crate) struct ClockHandle {
    /// Returns the real time elapsed since the member started.
    elapsed: Box<dyn Fn() -> Duration + Send + Sync>,
    clock: Mutex<AdaptiveClock>,
}

/// A guard that registers a running timer with the clock, and unregisters it on drop.
struct TimerGuard<'a>(&'a ClockHandle);

/// A runtime whose instants, deadlines and timeouts use the current task's adaptive clock. Plain sleeps, such as retry
/// delays, use real time. In a task without an adaptive clock, all timers use real time.
#[derive(Debug)]
pub(crate) struct AdaptiveRuntime<RT>(RT);

/// The error for an elapsed timeout.
#[derive(Debug, Clone, Copy, thiserror::Error)]
#[error("timed out")]
pub(crate) struct Elapsed;

/// See [`AsyncRuntime::timeout`].
pub(crate) struct Timeout<F> {
    future: Pin<Box<F>>,
    end: BoxFuture<'static, ()>,
    /// The clock, the start time and the time limit. They are used to tell the clock how long the future took.
    wait: Option<(Arc<ClockHandle>, AdaptiveInstant, Duration)>,
}

// === impl ClockHandle ===

impl ClockHandle {
    pub(crate) fn start<RT: AsyncRuntime>(config: &RaftConfig) -> Arc<ClockHandle> {
        let started = <RT::Instant as Instant>::now();
        Arc::new(ClockHandle {
            elapsed: Box::new(move || started.elapsed()),
            clock: Mutex::new(AdaptiveClock::new(config)),
        })
    }

    /// Runs `future` with this clock.
    pub(crate) fn scope<F: Future>(self: &Arc<Self>, future: F) -> TaskLocalFuture<Arc<ClockHandle>, F> {
        CLOCK.scope(self.clone(), future)
    }

    pub(crate) fn now(&self) -> AdaptiveInstant {
        self.clock.lock().advance((self.elapsed)())
    }

    /// Records a message from the leader of `term`.
    pub(crate) fn on_leader_message(&self, term: u64) {
        self.clock.lock().on_leader_message((self.elapsed)(), term);
    }

    /// See [`AdaptiveClock::hold`].
    pub(crate) fn hold(&self, duration: Duration) {
        self.clock.lock().hold((self.elapsed)(), duration);
    }

    /// See [`AdaptiveClock::expire_lease`].
    pub(crate) fn expire_lease(&self) {
        self.clock.lock().expire_lease();
    }

    /// See [`AdaptiveClock::update`].
    pub(crate) fn update(&self, status: MemberStatus) -> bool {
        self.clock.lock().update((self.elapsed)(), status)
    }

    /// Returns the future's output, or `None` if `limit` elapses first on this clock.
    pub(crate) async fn timeout<RT: AsyncRuntime, F: Future>(
        self: &Arc<Self>,
        limit: Duration,
        future: F,
    ) -> Option<F::Output> {
        let end = Box::pin(self.clone().sleep_until::<RT>(self.now() + limit));
        Timeout { future: Box::pin(future), end, wait: None }.await.ok()
    }

    /// After a process stall, waits long enough for pending messages to be read. Otherwise returns immediately.
    pub(crate) async fn wait_after_stall<RT: AsyncRuntime>(self: &Arc<Self>) {
        self.clone().sleep_until::<RT>(self.now()).await;
    }

    /// Like [`ClockHandle::sleep_until`], but takes one long step if the member is calm. openraft does not cancel the
    /// deadline of a confirmed read, so short steps would wake an idle leader 33 times per second. A read that is still
    /// pending has a timer of its own.
    async fn sleep_until_deadline<RT: AsyncRuntime>(self: Arc<Self>, at: AdaptiveInstant) {
        let step = {
            let mut clock = self.clock.lock();
            if clock.is_calm() { clock.remaining((self.elapsed)(), at) } else { Duration::ZERO }
        };
        if !step.is_zero() {
            RT::sleep(step).await;
        }
        self.sleep_until::<RT>(at).await;
    }

    /// Sleeps until `at`. The clock treats a long gap between two readings as a process stall, so this method sleeps in
    /// short steps and reads the clock after each.
    async fn sleep_until<RT: AsyncRuntime>(self: Arc<Self>, at: AdaptiveInstant) {
        let mut guard = None;
        loop {
            let delay = {
                let mut clock = self.clock.lock();
                let left = clock.remaining((self.elapsed)(), at);
                if left.is_zero() {
                    return;
                }
                left.min(clock.max_step() / 2)
            };
            guard.get_or_insert_with(|| TimerGuard::new(&self));
            RT::sleep(delay.max(Duration::from_micros(1))).await;
        }
    }
}

// === impl TimerGuard ===

impl<'a> TimerGuard<'a> {
    fn new(handle: &'a ClockHandle) -> TimerGuard<'a> {
        handle.clock.lock().start_timer((handle.elapsed)());
        TimerGuard(handle)
    }
}

impl Drop for TimerGuard<'_> {
    fn drop(&mut self) {
        self.0.clock.lock().stop_timer();
    }
}

// === impl AdaptiveInstant ===

impl Instant for AdaptiveInstant {
    /// Returns the time on the current task's clock, or always zero in a task without one.
    fn now() -> AdaptiveInstant {
        CLOCK.try_with(|clock| clock.now()).unwrap_or_default()
    }

    fn checked_add(&self, d: Duration) -> Option<AdaptiveInstant> {
        Some(AdaptiveInstant { adaptive: self.adaptive.checked_add(d)?, running: self.running.checked_add(d)? })
    }

    fn checked_sub(&self, d: Duration) -> Option<AdaptiveInstant> {
        Some(AdaptiveInstant { adaptive: self.adaptive.checked_sub(d)?, running: self.running.checked_sub(d)? })
    }
}

impl Add<Duration> for AdaptiveInstant {
    type Output = AdaptiveInstant;
    fn add(self, d: Duration) -> AdaptiveInstant {
        AdaptiveInstant { adaptive: self.adaptive + d, running: self.running + d }
    }
}

impl AddAssign<Duration> for AdaptiveInstant {
    fn add_assign(&mut self, d: Duration) {
        *self = *self + d;
    }
}

impl Sub<Duration> for AdaptiveInstant {
    type Output = AdaptiveInstant;
    fn sub(self, d: Duration) -> AdaptiveInstant {
        AdaptiveInstant { adaptive: self.adaptive.saturating_sub(d), running: self.running.saturating_sub(d) }
    }
}

impl SubAssign<Duration> for AdaptiveInstant {
    fn sub_assign(&mut self, d: Duration) {
        *self = *self - d;
    }
}

impl Sub for AdaptiveInstant {
    type Output = Duration;
    fn sub(self, earlier: AdaptiveInstant) -> Duration {
        self.adaptive.saturating_sub(earlier.adaptive)
    }
}

// === impl Timeout ===

impl<F: Future> Future for Timeout<F> {
    type Output = Result<F::Output, Elapsed>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        if let Poll::Ready(output) = self.future.as_mut().poll(cx) {
            if let Some((clock, since, limit)) = self.wait.take() {
                clock.clock.lock().on_response((clock.elapsed)(), since, limit);
            }
            return Poll::Ready(Ok(output));
        }
        self.end.as_mut().poll(cx).map(|()| Err(Elapsed))
    }
}

// === impl AdaptiveRuntime ===

impl<RT: AsyncRuntime> AsyncRuntime for AdaptiveRuntime<RT> {
    type JoinError = RT::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = RT::JoinHandle<T>;
    type Sleep = BoxFuture<'static, ()>;
    type Instant = AdaptiveInstant;
    type TimeoutError = Elapsed;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = Timeout<T>;
    type ThreadLocalRng = RT::ThreadLocalRng;
    type Mpsc = RT::Mpsc;
    type Watch = RT::Watch;
    type Oneshot = RT::Oneshot;
    type Mutex<T: OptionalSend + 'static> = RT::Mutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        let future = seams::essential("raft", future);
        match CLOCK.try_get() {
            Ok(clock) => RT::spawn(CLOCK.scope(clock, future)),
            Err(_) => RT::spawn(future),
        }
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        Box::pin(RT::sleep(duration))
    }

    fn sleep_until(deadline: AdaptiveInstant) -> Self::Sleep {
        match CLOCK.try_get() {
            Ok(clock) => Box::pin(clock.sleep_until::<RT>(deadline)),
            Err(_) => Self::sleep(deadline.adaptive),
        }
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(duration: Duration, future: F) -> Self::Timeout<R, F> {
        let now = AdaptiveInstant::now();
        let wait = CLOCK.try_get().ok().map(|clock| (clock, now, duration));
        Timeout { future: Box::pin(future), end: Self::sleep_until(now + duration), wait }
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: AdaptiveInstant,
        future: F,
    ) -> Self::Timeout<R, F> {
        let end: BoxFuture<'static, ()> = match CLOCK.try_get() {
            Ok(clock) => Box::pin(clock.sleep_until_deadline::<RT>(deadline)),
            Err(_) => Self::sleep(deadline.adaptive),
        };
        // openraft uses deadlines for its own timers, whose duration says nothing about a peer.
        Timeout { future: Box::pin(future), end, wait: None }
    }

    fn select2<A, B>(a: A, b: B) -> impl Future<Output = Select2<A::Output, B::Output>> + OptionalSend
    where
        A: Future + OptionalSend,
        B: Future + OptionalSend,
    {
        RT::select2(a, b)
    }

    fn select3<A, B, C>(
        a: A,
        b: B,
        c: C,
    ) -> impl Future<Output = Select3<A::Output, B::Output, C::Output>> + OptionalSend
    where
        A: Future + OptionalSend,
        B: Future + OptionalSend,
        C: Future + OptionalSend,
    {
        RT::select3(a, b, c)
    }

    fn select4<A, B, C, D>(
        a: A,
        b: B,
        c: C,
        d: D,
    ) -> impl Future<Output = Select4<A::Output, B::Output, C::Output, D::Output>> + OptionalSend
    where
        A: Future + OptionalSend,
        B: Future + OptionalSend,
        C: Future + OptionalSend,
        D: Future + OptionalSend,
    {
        RT::select4(a, b, c, d)
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        RT::is_panic(join_error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        RT::thread_rng()
    }

    fn new(threads: usize) -> Self {
        AdaptiveRuntime(RT::new(threads))
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        self.0.block_on(future)
    }

    fn spawn_blocking<F, T>(f: F) -> impl Future<Output = Result<T, io::Error>> + Send
    where
        F: FnOnce() -> T + Send + 'static,
        T: Send + 'static,
    {
        RT::spawn_blocking(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use openraft_rt_tokio::TokioRuntime;

    const WAIT: Duration = Duration::from_secs(2);

    /// Waits for one of openraft's deadlines on a follower, and returns how often the task was polled.
    async fn polls_until_deadline(has_leader: bool) -> u32 {
        let config = RaftConfig::default();
        let clock = ClockHandle::start::<TokioRuntime>(&config);
        let (tasks, ticking) = (seams::Tasks::new(), clock.clone());
        tasks.spawn("tick", async move {
            loop {
                ticking.on_leader_message(1);
                ticking.update(MemberStatus { term: 1, has_leader, needs_others: true, confirmed: None });
                tokio::time::sleep(config.heartbeat).await;
            }
        });
        tokio::time::sleep(WAIT).await;
        let (started, deadline, mut polls) = (tokio::time::Instant::now(), clock.now() + WAIT, 0);
        let counting = std::future::poll_fn(|_| {
            polls += 1;
            Poll::<()>::Pending
        });
        let wait = async move { AdaptiveRuntime::<TokioRuntime>::timeout_at(deadline, counting).await };
        assert!(clock.scope(wait).await.is_err());
        assert!((WAIT..WAIT + Duration::from_millis(5)).contains(&started.elapsed()));
        tasks.stop();
        polls
    }

    #[tokio::test(start_paused = true)]
    async fn deadline_wakes_a_calm_member_once() {
        assert_eq!(polls_until_deadline(true).await, 2);
    }

    #[tokio::test(start_paused = true)]
    async fn deadline_watches_for_stalls_without_a_leader() {
        assert!(polls_until_deadline(false).await > 60);
    }
}
