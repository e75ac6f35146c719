//! A deterministic runtime for openraft: tokio on one thread with a paused clock, seeded random numbers, and a watch
//! channel that wakes its receivers in a fixed order.

use openraft_rt::watch::{RecvError, SendError};
use openraft_rt::{AsyncRuntime, OptionalSend, OptionalSync, Watch, WatchReceiver, WatchSender};
use openraft_rt_tokio::{TokioMpsc, TokioMutex, TokioOneshot, TokioRuntime};
use rand::SeedableRng as _;
use rand::rngs::SmallRng;
use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};

/// An instant in simulated time.
pub type SimInstant = openraft_rt_tokio::TokioInstant;

/// The runtime. Time advances only while every task waits.
#[derive(Debug)]
pub struct SimRuntime {
    runtime: tokio::runtime::Runtime,
    seed: u64,
}

/// A watch channel. tokio's own wakes its receivers in a random order, so it only holds the value.
pub struct OrderedWatch;

/// The sending end of an [`OrderedWatch`].
pub struct OrderedSender<T>(watch::Sender<T>, Arc<Notify>);

/// The receiving end of an [`OrderedWatch`].
pub struct OrderedReceiver<T>(watch::Receiver<T>, Arc<Notify>);

thread_local! {
    static RANDOM: RefCell<SmallRng> = RefCell::new(SmallRng::seed_from_u64(0));
}

// === impl SimRuntime ===

impl SimRuntime {
    /// Creates the runtime for a seed.
    pub fn with_seed(seed: u64) -> SimRuntime {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        SimRuntime { runtime: runtime.expect("a runtime without I/O needs no system resources"), seed }
    }
}

impl AsyncRuntime for SimRuntime {
    type JoinError = tokio::task::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = tokio::task::JoinHandle<T>;
    type Sleep = tokio::time::Sleep;
    type Instant = SimInstant;
    type TimeoutError = tokio::time::error::Elapsed;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = tokio::time::Timeout<T>;
    type ThreadLocalRng = SmallRng;
    type Mpsc = TokioMpsc;
    type Watch = OrderedWatch;
    type Oneshot = TokioOneshot;
    type Mutex<T: OptionalSend + 'static> = TokioMutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        TokioRuntime::spawn(futures::FutureExt::boxed(future))
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        TokioRuntime::sleep(duration)
    }

    fn sleep_until(deadline: SimInstant) -> Self::Sleep {
        TokioRuntime::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(duration: Duration, future: F) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(deadline: SimInstant, future: F) -> Self::Timeout<R, F> {
        TokioRuntime::timeout_at(deadline, future)
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        join_error.is_panic()
    }

    fn thread_rng() -> SmallRng {
        RANDOM.with_borrow_mut(SmallRng::from_rng)
    }

    fn new(_threads: usize) -> SimRuntime {
        SimRuntime::with_seed(0)
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, future: F) -> T {
        RANDOM.set(SmallRng::seed_from_u64(self.seed));
        self.runtime.block_on(future)
    }
}

// === impl OrderedWatch ===

impl Watch for OrderedWatch {
    type Sender<T: OptionalSend + OptionalSync> = OrderedSender<T>;
    type Receiver<T: OptionalSend + OptionalSync> = OrderedReceiver<T>;
    type Ref<'a, T: OptionalSend + 'a> = watch::Ref<'a, T>;

    fn channel<T: OptionalSend + OptionalSync>(initial: T) -> (OrderedSender<T>, OrderedReceiver<T>) {
        let sender = OrderedSender(watch::Sender::new(initial), Arc::default());
        let receiver = sender.subscribe();
        (sender, receiver)
    }
}

impl<T> Clone for OrderedSender<T> {
    fn clone(&self) -> Self {
        OrderedSender(self.0.clone(), self.1.clone())
    }
}

impl<T> Drop for OrderedSender<T> {
    fn drop(&mut self) {
        // There is one thread, so the receivers run only after the channel has closed.
        self.1.notify_waiters();
    }
}

impl<T: OptionalSend + OptionalSync> WatchSender<OrderedWatch, T> for OrderedSender<T> {
    fn send(&self, value: T) -> Result<(), SendError<T>> {
        self.0.send(value).map(|()| self.1.notify_waiters()).map_err(|unsent| SendError(unsent.0))
    }

    fn send_if_modified<F: FnOnce(&mut T) -> bool>(&self, modify: F) -> bool {
        let is_modified = self.0.send_if_modified(modify);
        if is_modified {
            self.1.notify_waiters();
        }
        is_modified
    }

    fn borrow_watched(&self) -> watch::Ref<'_, T> {
        self.0.borrow()
    }

    fn subscribe(&self) -> OrderedReceiver<T> {
        OrderedReceiver(self.0.subscribe(), self.1.clone())
    }
}

impl<T> Clone for OrderedReceiver<T> {
    fn clone(&self) -> Self {
        OrderedReceiver(self.0.clone(), self.1.clone())
    }
}

impl<T: OptionalSend + OptionalSync> WatchReceiver<OrderedWatch, T> for OrderedReceiver<T> {
    async fn changed(&mut self) -> Result<(), RecvError> {
        while !self.0.borrow_and_update().has_changed() {
            self.0.has_changed().map_err(|_closed| RecvError(()))?;
            self.1.notified().await;
        }
        Ok(())
    }

    fn borrow_watched(&self) -> watch::Ref<'_, T> {
        self.0.borrow()
    }

    fn borrow_and_update(&mut self) -> watch::Ref<'_, T> {
        self.0.borrow_and_update()
    }
}
