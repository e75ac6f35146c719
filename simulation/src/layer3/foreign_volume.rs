//! A volume with data that the swarm did not create, and must never delete or replace (S53).

use super::host::SimHost;
use crate::event;
use invariants::Violation;
use std::sync::Arc;

/// The data that the volume has from the start.
pub(super) const FOREIGN_WRITE: &str = "foreign";

pub(super) struct ForeignVolume {
    pub host: Arc<SimHost>,
    name: &'static str,
}

impl ForeignVolume {
    /// Creates the volume in the host's engine.
    pub(super) fn create(host: &Arc<SimHost>, name: &'static str) -> ForeignVolume {
        event!(host.name, "has the foreign volume {name}");
        host.engine.put_volume(name, &[FOREIGN_WRITE]);
        ForeignVolume { host: host.clone(), name }
    }

    /// Checks that the host still has the data. Tasks may have added to it, and a user's move or restore to this host
    /// may have set it aside under another name.
    // Promise: S53
    pub(super) fn check(&self) -> Option<Violation> {
        let ForeignVolume { host, name } = self;
        let names = host.engine.volume_names().into_iter().filter(|own| own.split('.').next() == Some(*name));
        let mut contents = names.filter_map(|own| host.engine.volume_content(&own));
        let is_intact = contents.any(|writes| writes.first().is_some_and(|write| write == FOREIGN_WRITE));
        let message = || format!("the foreign volume {name} on {} was deleted or replaced", host.name);
        (!is_intact).then(|| Violation::new("S53", message()))
    }
}
