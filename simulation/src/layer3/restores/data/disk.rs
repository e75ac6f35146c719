//! A copy of a machine's disk that includes the labels and the marks of its volumes, as a provider's snapshot does.

use crate::layer3::host::SimHost;
use crate::layer3::restores::machine::MachineCopy;
use engine::{Networks as _, Volumes as _};
use model::{Timestamp, VolumeFailure, VolumeName};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

#[derive(Clone)]
pub(super) struct DiskCopy {
    machine: MachineCopy,
    /// The labels and the mark of each volume.
    volumes: BTreeMap<VolumeName, (BTreeMap<String, String>, Option<Timestamp>)>,
    /// The IDs of the engine's networks.
    networks: BTreeSet<String>,
}

impl DiskCopy {
    /// Completes the copy of a machine on which no task is starting and no operation is in progress.
    pub(super) async fn complete(machine: MachineCopy, host: Arc<SimHost>) -> Result<DiskCopy, VolumeFailure> {
        let mut volumes = BTreeMap::new();
        for name in host.engine.volume_names() {
            let name: VolumeName = name.parse().expect("the engine's names are valid");
            let labels = host.engine.volume(&name).await?.unwrap_or_default().labels;
            let mark = host.engine.volume_mark(&name).await?;
            volumes.insert(name, (labels, mark));
        }
        let networks = host.engine.networks().await?.into_iter().map(|network| network.id).collect();
        Ok(DiskCopy { machine, volumes, networks })
    }

    /// Writes the copy to a machine that is off.
    pub(super) async fn restore(self, host: Arc<SimHost>) -> Result<(), String> {
        for (name, (labels, mark)) in &self.volumes {
            host.engine.volume_create(name, labels).await.map_err(|error| error.message)?;
            if let Some(mark) = mark {
                host.engine.volume_set_mark(name, *mark).await.map_err(|error| error.message)?;
            }
        }
        for network in host.engine.networks().await.map_err(|error| error.to_string())? {
            if !self.networks.contains(&network.id) {
                // The engine removes the network, and then fails to tell the driver, which is off.
                let _untold = host.engine.network_remove(&network.id).await;
            }
        }
        self.machine.restore(host).await
    }
}
