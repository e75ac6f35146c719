//! Measures volumes in the background and caches the results.
//!
//! Measuring a large volume can take so long that the caller times out. The measurement continues anyway, and later
//! callers share it, so at most one measurement runs for each volume.

use engine::{Engine, VolumeSize, VolumeWork};
use model::{VolumeFailure, VolumeName};
use parking_lot::Mutex;
use seams::Tasks;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;

/// How long a measured size may be reused.
const MAX_AGE: Duration = Duration::from_secs(5 * 60);
/// The time limit for measuring one volume.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(3600);
/// Maximum number of volumes that are measured concurrently.
const MAX_CONCURRENT: usize = 4;
/// Maximum number of cached and pending measurements.
const MAX_ENTRIES: usize = 4096;

/// The end time and the result of a measurement, or `None` while it is pending.
type Measurement = watch::Receiver<Option<(Instant, Result<VolumeSize, VolumeFailure>)>>;

/// The most recent measurement of each volume.
pub(super) struct Sizes {
    measurements: Mutex<BTreeMap<VolumeName, Measurement>>,
    permits: Arc<Semaphore>,
    tasks: Tasks,
}

// === impl Sizes ===

impl Sizes {
    pub(super) fn new(tasks: Tasks) -> Sizes {
        Sizes { measurements: Mutex::default(), permits: Arc::new(Semaphore::new(MAX_CONCURRENT)), tasks }
    }

    /// Returns a volume's size.
    pub(super) async fn get(
        &self,
        engine: &Arc<dyn Engine>,
        name: &VolumeName,
        allow_cached: bool,
    ) -> Result<VolumeSize, VolumeFailure> {
        let mut measurement = self.find_or_start(engine, name, allow_cached)?;
        let ended = measurement.wait_for(Option::is_some).await.ok().and_then(|ended| ended.clone());
        ended.ok_or_else(|| VolumeFailure::transient("the node is shutting down"))?.1
    }

    /// Discards the size of a volume whose data was replaced or removed.
    pub(super) fn forget(&self, name: &VolumeName) {
        self.measurements.lock().remove(name);
    }

    fn find_or_start(
        &self,
        engine: &Arc<dyn Engine>,
        name: &VolumeName,
        allow_cached: bool,
    ) -> Result<Measurement, VolumeFailure> {
        let mut measurements = self.measurements.lock();
        let is_usable = |measurement: &&Measurement| match &*measurement.borrow() {
            None => true,
            Some((at, result)) => allow_cached && result.is_ok() && at.elapsed() < MAX_AGE,
        };
        if let Some(measurement) = measurements.get(name).filter(is_usable) {
            return Ok(measurement.clone());
        }
        if measurements.len() >= MAX_ENTRIES {
            measurements.retain(|_, measurement| measurement.borrow().is_none());
        }
        if measurements.len() >= MAX_ENTRIES {
            return Err(VolumeFailure::transient("the node is measuring the size of too many volumes at the moment"));
        }
        let (result, measurement) = watch::channel(None);
        measurements.insert(name.clone(), measurement.clone());
        let (engine, name, permits) = (Arc::clone(engine), name.clone(), Arc::clone(&self.permits));
        self.tasks.spawn("agent volume size", async move {
            tokio::select! {
                biased;
                // The cache entry was removed, and no caller is waiting for the result.
                () = result.closed() => {}
                size = measure(&*engine, &name, permits) => drop(result.send_replace(Some((Instant::now(), size)))),
            }
        });
        Ok(measurement)
    }
}

async fn measure(engine: &dyn Engine, name: &VolumeName, permits: Arc<Semaphore>) -> Result<VolumeSize, VolumeFailure> {
    let work = VolumeWork::new(Arc::default(), permits.acquire_owned().await);
    let too_slow = |_| VolumeFailure::permanent(format!("measuring the size of volume {name} took over an hour"));
    tokio::time::timeout(MEASURE_TIMEOUT, engine.volume_measure(name, &work)).await.map_err(too_slow)?
}
