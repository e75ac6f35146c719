//! Follows the Compose projects and the published ports of foreign containers. An idle engine gets no requests.

mod ssh;

use super::{DockerEngine, READ_TIMEOUT, label_filters, observe};
use crate::host::SWARM_LABELS;
use crate::{EngineError, ForeignSettings, ForeignSummary, ForeignUseReport, Host as _};
use bollard::Docker;
use bollard::models::{EventMessage, EventMessageTypeEnum};
use bollard::query_parameters as query;
use futures::StreamExt as _;
use model::{ComposeMember, ForeignPort, ForeignUse, PortConfig, Protocol};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until, timeout};

/// The average interval between scans of an engine that keeps changing. Each new result is a write to the Raft log.
const SCAN_INTERVAL: Duration = Duration::from_secs(5);
/// The number of scans that may follow each other quickly, so that the effect of a user's command is known at once.
const SCAN_BURST: u32 = 40;
/// The time for which events are collected after a scan.
const SCAN_PAUSE: Duration = Duration::from_millis(100);
/// The interval between looks at the host's SSH server, whose changes cause no event.
const SSH_INTERVAL: Duration = Duration::from_secs(20);
/// The events of containers and volumes that can change the result.
const ACTIONS: [&str; 7] = ["create", "start", "die", "stop", "rename", "destroy", "prune"];

/// The state that one scan passes on to the next.
#[derive(Default)]
struct Scanner {
    /// The settings of each container, by its ID and whether it runs. A list has only the ports of running containers.
    settings: BTreeMap<(String, bool), ForeignSettings>,
    volume_projects: Vec<String>,
}

/// See [`crate::Engine::watch_foreign_use`].
pub(super) async fn watch(engine: &DockerEngine, report: &ForeignUseReport<'_>) -> Result<(), EngineError> {
    let client = engine.client().await?;
    let info = engine.call_with_timeout("report its time", READ_TIMEOUT, client.info()).await?;
    let filters = [("type", vec!["container", "volume"]), ("event", ACTIONS.to_vec())].into();
    let mut options = query::EventsOptionsBuilder::new().filters(&filters).build();
    // The first scan may finish before the engine has received the subscription.
    options.since = info.system_time.as_deref().and_then(observe::unix_seconds);
    let (mut events, changed) = (client.events(Some(options)).boxed(), Notify::new());
    let listen = async {
        while let Some(Ok(event)) = events.next().await {
            if is_foreign(&event) {
                super::volumes::compose_guard::stop_one_off(engine, &event).await;
                changed.notify_one();
            }
        }
    };
    let scan = async {
        let (mut scanner, mut paid_until) = (Scanner::default(), Instant::now());
        let mut ssh = ssh::Finder::default();
        loop {
            let (mut found, containers) = match scanner.scan(engine, &client).await {
                Ok(scanned) => scanned,
                Err(error) => return error,
            };
            found.ssh_listeners = ssh.listeners().await;
            report(found.clone(), containers);
            let now = Instant::now();
            paid_until = paid_until.max(now) + SCAN_INTERVAL;
            sleep_until(now + (paid_until - now).saturating_sub(SCAN_INTERVAL * SCAN_BURST).max(SCAN_PAUSE)).await;
            while timeout(SSH_INTERVAL, changed.notified()).await.is_err() {
                if ssh.listeners().await != found.ssh_listeners {
                    break;
                }
            }
        }
    };
    tokio::select! {
        biased;
        error = scan => Err(error),
        () = listen => Ok(()),
    }
}

/// Returns false for the events that tasks cause. The event of a volume does not have its labels.
fn is_foreign(event: &EventMessage) -> bool {
    let Some(actor) = &event.actor else { return true };
    if event.typ == Some(EventMessageTypeEnum::VOLUME) {
        let name = actor.id.as_deref().and_then(|id| id.parse::<model::VolumeName>().ok());
        return name.is_none_or(|name| !name.is_anonymous());
    }
    actor.attributes.as_ref().is_none_or(|labels| !SWARM_LABELS.into_iter().any(|key| labels.contains_key(key)))
}

fn add(found: &mut ForeignUse, listed: &ForeignSummary, ports: &[PortConfig]) {
    found.projects.extend(listed.project().map(str::to_owned));
    found.claimed_ports.extend(ports.iter().filter(|own| own.protocol == Protocol::Tcp).map(|own| own.published_port));
    found.ports.extend(ports.iter().filter(|_| listed.container.is_running).map(|own| ForeignPort {
        port: own.published_port,
        protocol: own.protocol,
        address: own.host_ips.first().copied(),
        container: listed.container.name.clone(),
        project: listed.to_stop().compose.map(|member| member.project),
        is_proxy_port: false,
    }));
}

impl Scanner {
    async fn scan(
        &mut self,
        engine: &DockerEngine,
        client: &Docker,
    ) -> Result<(ForeignUse, Vec<ForeignSummary>), EngineError> {
        let (mut found, mut known) = (ForeignUse::default(), std::mem::take(&mut self.settings));
        let mut containers = engine.foreign_containers().await?;
        for listed in &mut containers {
            let key = (listed.id.clone(), listed.container.is_running);
            let settings = match known.remove(&key) {
                Some(settings) => settings,
                None => match engine.foreign_settings(&listed.id).await {
                    Err(error @ EngineError::Unreachable { .. }) => return Err(error),
                    // A container that hangs or is gone must not hide the others.
                    settings => settings.ok().flatten().unwrap_or_default(),
                },
            };
            listed.add_settings(&settings);
            add(&mut found, listed, &settings.host_ports);
            self.settings.insert(key, settings);
        }
        let filters = label_filters(ComposeMember::PROJECT_LABEL).into_iter().collect();
        let call = client.list_volumes(Some(query::ListVolumesOptionsBuilder::new().filters(&filters).build()));
        // A broken volume plugin can make this call fail.
        if let Ok(listed) = engine.call_with_timeout("list volumes", READ_TIMEOUT, call).await {
            let volumes = listed.volumes.into_iter().flatten();
            self.volume_projects =
                volumes.filter_map(|mut own| own.labels.remove(ComposeMember::PROJECT_LABEL)).collect();
        }
        found.projects.extend(self.volume_projects.iter().cloned());
        Ok((found, containers))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::{ForeignContainer, testing};

    fn found(is_running: bool, is_one_off: bool) -> ForeignUse {
        let compose = Some(ComposeMember { project: "shop".into(), ..ComposeMember::default() });
        let container = ForeignContainer { name: "web".into(), is_running, compose, ..ForeignContainer::default() };
        let ports = [testing::port(80), PortConfig { protocol: Protocol::Udp, ..testing::port(443) }];
        let mut found = ForeignUse::default();
        add(&mut found, &ForeignSummary { id: "1".into(), is_one_off, container }, &ports);
        found
    }

    #[test]
    fn stopped_container_claims_its_ports_but_does_not_hold_them() {
        let expected =
            ForeignUse { projects: ["shop".into()].into(), claimed_ports: [80].into(), ..ForeignUse::default() };
        assert_eq!(found(false, false), expected);
        assert_eq!(found(true, false).ports.len(), 2);
    }

    #[test]
    fn one_off_container_does_not_stop_with_its_project() {
        let command = |is_one_off| found(true, is_one_off).ports.first().unwrap().stop_command();
        assert_eq!([command(false), command(true)], ["docker compose -p shop stop", "docker stop web"]);
    }
}
