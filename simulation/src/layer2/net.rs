//! The simulated network between managers, and between workers and managers.

use super::manager::ManagerProcess;
use super::runtime::{sleep, within};
use super::world::World;
use crate::rng::{PerMille, SeededRand};
use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use raft::{Member, PeerCall, PeerError, PeerTransport};
use std::collections::BTreeMap;
use std::future::Future;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// A host's address. Managers are numbered from 0, and workers from [`FIRST_WORKER_ADDR`].
pub(super) type Addr = usize;
pub(super) const FIRST_WORKER_ADDR: Addr = 100;

/// How long keep-alive takes to detect a broken connection after a message is lost.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(4);

/// The faults and delays that apply to every message.
#[derive(Debug, Clone, Copy)]
pub(super) struct NetworkConditions {
    /// The probability that a message is lost.
    pub(super) loss: PerMille,
    /// The probability that a message between managers is delivered twice.
    pub(super) duplicate: PerMille,
    /// The probability that a message is delayed so long that later ones overtake it.
    pub(super) straggle: PerMille,
    /// The maximum normal delay.
    pub(super) delay_max: Duration,
}

pub(super) struct SimNet {
    rand: SeededRand,
    conditions: Mutex<NetworkConditions>,
    /// The number of active cuts on each directed link.
    cuts: Mutex<BTreeMap<(Addr, Addr), u32>>,
}

/// The reason why a call got no response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CallError {
    /// The request was not delivered.
    NotSent,
    /// The request may have been delivered.
    Lost,
}

/// The Raft transport of one manager.
pub(super) struct SimTransport {
    pub(super) from: Addr,
    pub(super) world: Weak<World>,
}

// === impl SimNet ===

impl SimNet {
    pub(super) fn new(rand: SeededRand, conditions: NetworkConditions) -> SimNet {
        SimNet { rand, conditions: Mutex::new(conditions), cuts: Mutex::default() }
    }

    pub(super) fn set_conditions(&self, conditions: NetworkConditions) {
        *self.conditions.lock() = conditions;
    }

    /// Cuts a directed link. If several faults cut the same link, it stays down until each has called `heal`.
    pub(super) fn cut(&self, from: Addr, to: Addr) {
        *self.cuts.lock().entry((from, to)).or_default() += 1;
    }

    /// Removes one cut from a directed link.
    pub(super) fn heal(&self, from: Addr, to: Addr) {
        let mut cuts = self.cuts.lock();
        if let Some(n) = cuts.get_mut(&(from, to)) {
            *n -= 1;
            if *n == 0 {
                cuts.remove(&(from, to));
            }
        }
    }

    /// Returns whether two hosts can reach each other in both directions.
    pub(super) fn is_connected(&self, a: Addr, b: Addr) -> bool {
        let cuts = self.cuts.lock();
        !cuts.contains_key(&(a, b)) && !cuts.contains_key(&(b, a))
    }

    /// Returns the delay of a message, or `None` if it is lost.
    fn delivery_delay(&self, from: Addr, to: Addr) -> Option<Duration> {
        if from == to {
            return Some(Duration::from_micros(20));
        }
        let conditions = *self.conditions.lock();
        if self.cuts.lock().contains_key(&(from, to)) || self.rand.chance(conditions.loss) {
            return None;
        }
        let max = u64::try_from(conditions.delay_max.as_micros()).unwrap_or(u64::MAX);
        let base = Duration::from_micros(self.rand.between(max / 10, max));
        let straggles = self.rand.chance(conditions.straggle);
        Some(if straggles { base + self.rand.millis(20, 400) } else { base })
    }

    /// Returns the delay of a duplicate, or `None` if the message is not duplicated.
    fn duplicate_delay(&self, from: Addr, to: Addr) -> Option<Duration> {
        let duplicate = self.conditions.lock().duplicate;
        self.rand.chance(duplicate).then(|| self.delivery_delay(from, to)).flatten()
    }
}

/// Calls a manager with a timeout. `work` runs in the target's process and is canceled if that process dies.
pub(super) async fn call<R, Fut>(
    world: &Arc<World>,
    from: Addr,
    to: usize,
    limit: Duration,
    work: impl FnOnce(Arc<ManagerProcess>) -> Fut + Send,
) -> Result<R, CallError>
where
    R: Send + 'static,
    Fut: Future<Output = R> + Send + 'static,
{
    within(limit, exchange(world, from, to, work)).await.unwrap_or(Err(CallError::Lost))
}

async fn exchange<R, Fut>(
    world: &Arc<World>,
    from: Addr,
    to: usize,
    work: impl FnOnce(Arc<ManagerProcess>) -> Fut + Send,
) -> Result<R, CallError>
where
    R: Send + 'static,
    Fut: Future<Output = R> + Send + 'static,
{
    let response = match world.net.delivery_delay(from, to) {
        Some(delay) => {
            sleep(delay).await;
            match world.manager(to).process() {
                Some(process) => process.run(work).await.ok_or(CallError::Lost),
                None => Err(CallError::NotSent),
            }
        }
        None => {
            sleep(KEEPALIVE_TIMEOUT).await;
            return Err(CallError::Lost);
        }
    };
    match world.net.delivery_delay(to, from) {
        Some(delay) => {
            sleep(delay).await;
            response
        }
        None => {
            sleep(KEEPALIVE_TIMEOUT).await;
            Err(CallError::Lost)
        }
    }
}

// === impl SimTransport ===

#[async_trait]
impl PeerTransport for SimTransport {
    async fn call(&self, target: u64, _member: &Member, call: PeerCall) -> Result<Bytes, PeerError> {
        let unreachable = |reason: &str| Err(PeerError::Unreachable(reason.into()));
        let Some(world) = self.world.upgrade() else { return unreachable("the simulation has ended") };
        let Some(to) = world.slot_of(target) else { return unreachable("unknown Raft ID") };
        if let Some(delay) = world.net.duplicate_delay(self.from, to) {
            let (duplicate, world) = (call.clone(), world.clone());
            world.clone().spawn(async move {
                sleep(delay).await;
                if let Some(process) = world.manager(to).process().filter(|l| l.raft_id == target) {
                    let raft = process.raft.clone();
                    process.group.spawn(async move { drop(raft.handle(duplicate).await) });
                }
            });
        }
        let work = move |process: Arc<ManagerProcess>| async move {
            if process.raft_id != target {
                return Err(PeerError::Failed("the target has a different Raft ID".into()));
            }
            process.raft.handle(call).await
        };
        match exchange(&world, self.from, to, work).await {
            Ok(response) => response,
            Err(CallError::NotSent) => unreachable("connection refused"),
            Err(CallError::Lost) => Err(PeerError::Failed("connection reset".into())),
        }
    }
}
