//! Checks in the engines that the stack of the deployment scenario keeps its data. It has a database whose volume
//! exists before the first deployment, and a service that shares a directory with it and has an anonymous volume.

use super::deployment_user::{ANONYMOUS_PATH, DATABASE, FILES, VOLUME};
use super::foreign_volume::ForeignVolume;
use super::host::SimHost;
use super::volume_checker::SERVICE_LABEL;
use super::workload_coverage::{WorkloadCoverage, WorkloadEvent};
use engine::{ContainerPhase, ContainerState};
use invariants::Violation;
use std::sync::Arc;

pub(super) struct StackDataChecker {
    hosts: Vec<Arc<SimHost>>,
    foreign: ForeignVolume,
    /// The writes to the anonymous volume. Each container writes its ID once.
    writes: Vec<String>,
}

impl StackDataChecker {
    /// Creates the database's volume on the host with index `home`.
    pub(super) fn new(hosts: Vec<Arc<SimHost>>, home: usize) -> StackDataChecker {
        StackDataChecker { foreign: ForeignVolume::create(&hosts[home], VOLUME), hosts, writes: Vec::new() }
    }

    // Promise: S52, S53
    pub(super) fn step(&mut self, coverage: &mut WorkloadCoverage) -> Vec<Violation> {
        let mut found = Vec::from_iter(self.foreign.check());
        for host in self.hosts.clone() {
            for container in host.engine.containers().iter().filter(|c| c.phase == ContainerPhase::Running) {
                let service = container.labels.get(SERVICE_LABEL).map_or("", String::as_str);
                if [DATABASE, FILES].contains(&service) && host.name != self.foreign.host.name {
                    let message = format!("{} runs on {}, away from the existing data", container.name, host.name);
                    found.push(Violation::new("S53", message));
                } else if service == FILES {
                    found.extend(self.check_and_write(&host, container, coverage));
                }
            }
        }
        found
    }

    fn check_and_write(
        &mut self,
        host: &SimHost,
        container: &ContainerState,
        coverage: &mut WorkloadCoverage,
    ) -> Option<Violation> {
        let volume = container.anonymous_volumes.get(ANONYMOUS_PATH).map_or("", |name| name.as_str());
        if host.engine.volume_content(volume).unwrap_or_default() != self.writes {
            return Some(Violation::new("S52", format!("{} lacks the data in {ANONYMOUS_PATH}", container.name)));
        }
        if !self.writes.contains(&container.id) && host.engine.write_volume(&container.id, volume, &container.id) {
            coverage.count(WorkloadEvent::AnonymousVolumeKept, !self.writes.is_empty());
            self.writes.push(container.id.clone());
        }
        None
    }
}
