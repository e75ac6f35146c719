//! Pauses the containers that can write to some volumes, and thaws them again.
//!
//! The engine pauses them, so that it also suspends their health checks. Before that, their IDs are on disk and a
//! [`Watchdog`] runs. The watchdog bounds the freeze, and the IDs let [`thaw_abandoned`] correct the engine's state.

use super::claim::{Claim, Kind};
use super::watchdog::{Freezer, Watchdog};
use crate::docker::volumes::can_write;
use crate::docker::volumes::threads::blocking;
use crate::docker::{DockerEngine, Endpoint, observe};
use crate::{EngineError, VolumeWork};
use bollard::models::{
    ContainerInspectResponse, ContainerStateStatusEnum as Status, ContainerSummaryStateEnum as ListedStatus,
    HealthStatusEnum, Volume,
};
use futures::future::join_all;
use model::VolumeFailure;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::sync::OwnedRwLockReadGuard;
use tokio::time::{Instant, timeout_at};

/// The end of a freeze's time limit, which is reserved for the thaw.
const THAW_TIME: Duration = Duration::from_millis(500);
/// The timeout for pausing or unpausing a container, and the time limit of a freeze that repairs the engine's state.
const CALL_TIMEOUT: Duration = Duration::from_secs(4);
/// How long a freeze waits for containers to leave the start period of their health check.
const START_TIMEOUT: Duration = Duration::from_mins(15);
const START_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A running or paused container that can write to one of the volumes.
#[derive(Debug, Clone)]
pub(super) struct Writer {
    pub(super) id: String,
    name: String,
    is_paused: bool,
}

/// The reason why work did not happen entirely within a freeze.
#[derive(Debug)]
pub(super) enum Breach {
    TimedOut,
    /// The container with this name has started, stopped or resumed.
    Container(String),
    Engine(EngineError),
}

/// A container that must stay paused.
struct Member {
    id: String,
    name: String,
    freezer: Option<Freezer>,
    /// Whether the freeze has to thaw it. A container that a user has paused stays paused.
    is_own: bool,
}

/// A freeze. Dropping it leaves the thaw to the watchdog, which acts at once.
pub(super) struct Freeze<'a> {
    engine: &'a DockerEngine,
    volumes: &'a [Volume],
    members: Vec<Member>,
    record: Claim,
    watchdog: Watchdog,
    deadline: Instant,
    /// Whether a request to pause has no answer, and may still take effect.
    is_in_doubt: bool,
    _turn: OwnedRwLockReadGuard<()>,
}

/// Returns the writers, once none is starting. A pause ends the start period of a health check (moby daemon/health.go),
/// so a database that is still recovering would become unhealthy and be replaced.
pub(super) async fn started_writers(engine: &DockerEngine, volumes: &[Volume]) -> Result<Vec<Writer>, VolumeFailure> {
    let deadline = Instant::now() + START_TIMEOUT;
    loop {
        let (found, mut starting) = (writers(engine, volumes).await?, None);
        #[allow(clippy::disallowed_methods)] // compared with a time of the engine, which has the real clock
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        for writer in &found {
            match engine.inspect_fully(&writer.id, false).await {
                Ok(container) if is_in_start_period(&container, now) => starting = Some(writer.name.clone()),
                Ok(_) | Err(EngineError::NotFound(_)) => {}
                Err(error) => return Err(error.into()),
            }
        }
        let Some(name) = starting else { return Ok(found) };
        if Instant::now() >= deadline {
            return Err(VolumeFailure::permanent(format!(
                "cannot freeze container {name} for a backup: it has not passed its health check within {} minutes; \
                 try again when it has",
                START_TIMEOUT.as_secs() / 60
            )));
        }
        tokio::time::sleep(START_POLL_INTERVAL).await;
    }
}

fn is_in_start_period(container: &ContainerInspectResponse, now: Duration) -> bool {
    let Some(state) = &container.state else { return false };
    let period = observe::state(container.clone()).health_check.map(|check| check.start_period).unwrap_or_default();
    let started_at = state.started_at.as_deref().and_then(observe::since_epoch).unwrap_or_default();
    state.health.as_ref().is_some_and(|health| health.status == Some(HealthStatusEnum::STARTING))
        && now.saturating_sub(started_at) < period
}

async fn writers(engine: &DockerEngine, volumes: &[Volume]) -> Result<Vec<Writer>, EngineError> {
    let mut found = Vec::new();
    for listed in engine.list_all_containers().await? {
        let is_paused = listed.state == Some(ListedStatus::PAUSED);
        let has_processes = is_paused || matches!(listed.state, Some(ListedStatus::RUNNING | ListedStatus::STOPPING));
        if has_processes && volumes.iter().any(|volume| can_write(&listed, volume) == Some(true)) {
            let summary = observe::summary(listed);
            found.push(Writer { id: summary.id, name: summary.name, is_paused });
        }
    }
    Ok(found)
}

/// Returns a container if it exists, and whether the engine shows it as paused.
async fn inspect(engine: &DockerEngine, id: &str) -> Result<Option<(Member, bool)>, EngineError> {
    let found = match engine.inspect_fully(id, false).await {
        Err(EngineError::NotFound(_)) => return Ok(None),
        found => found?,
    };
    let is_paused = found.state.as_ref().is_some_and(|state| state.status == Some(Status::PAUSED));
    let state = observe::state(found);
    // A runtime with its own kernel does not pause a container through the host's freezer.
    let freezer = Freezer::of(&state.id, state.pid).filter(|_| !state.is_sandboxed);
    Ok(Some((Member { id: state.id, name: state.name, freezer, is_own: !is_paused }, is_paused)))
}

async fn pause(engine: &DockerEngine, id: &str) -> Result<(), EngineError> {
    let client = engine.client().await?;
    engine.call_with_timeout("pause a container", CALL_TIMEOUT, client.pause_container(id)).await
}

/// Succeeds if the container is not paused afterward.
async fn unpause(engine: &DockerEngine, id: &str) -> Result<(), EngineError> {
    let client = engine.client().await?;
    let Err(error) = engine.call_with_timeout("unpause a container", CALL_TIMEOUT, client.unpause_container(id)).await
    else {
        return Ok(());
    };
    if error.is_unavailable() || inspect(engine, id).await?.is_some_and(|(_, is_paused)| is_paused) {
        return Err(error);
    }
    Ok(())
}

/// Unpauses the containers that interrupted freezes have left paused.
pub(super) async fn thaw_abandoned(engine: &DockerEngine, area: &Path) -> Result<(), VolumeFailure> {
    let area = area.to_owned();
    let find = move |_: &_| -> Result<Vec<(Vec<String>, Claim)>, VolumeFailure> {
        Claim::abandoned(&area, Kind::Paused)?.into_iter().map(|claim| Ok((claim.entries()?, claim))).collect()
    };
    for (ids, record) in blocking(&VolumeWork::default(), find).await? {
        let mut members = Vec::new();
        for id in &ids {
            if let Some((member, true)) = inspect(engine, id).await? {
                members.push(Member { is_own: true, ..member });
            }
        }
        let freeze = Freeze::guard(engine, &[], members, record, CALL_TIMEOUT).await?;
        // If the watchdog has bypassed the engine, the engine refuses to unpause a container until it is frozen again.
        for member in &freeze.members {
            if let Some(Err(error)) = member.freezer.as_ref().map(Freezer::freeze) {
                tracing::warn!(container = member.name, "failed to access the container's freezer: {error}");
            }
        }
        freeze.thaw().await?;
    }
    Ok(())
}

// === impl Freeze ===

impl<'a> Freeze<'a> {
    /// Prepares a freeze that ends within `limit`. Nothing is paused yet.
    pub(super) async fn prepare(
        engine: &'a DockerEngine,
        area: &Path,
        volumes: &'a [Volume],
        writers: &[Writer],
        limit: Duration,
    ) -> Result<Freeze<'a>, VolumeFailure> {
        let mut members = Vec::new();
        for writer in writers {
            members.extend(inspect(engine, &writer.id).await?.map(|(member, _)| member));
        }
        let ids: Vec<String> = members.iter().filter(|member| member.is_own).map(|member| member.id.clone()).collect();
        let area = area.to_owned();
        let write = move |_: &_| {
            let record = Claim::create(&area, Kind::Paused)?;
            ids.iter().try_for_each(|id| record.add(id)).map(|()| record)
        };
        let record = blocking(&VolumeWork::default(), write).await?;
        Freeze::guard(engine, volumes, members, record, limit).await
    }

    async fn guard(
        engine: &'a DockerEngine,
        volumes: &'a [Volume],
        members: Vec<Member>,
        record: Claim,
        limit: Duration,
    ) -> Result<Freeze<'a>, VolumeFailure> {
        let turn = Arc::clone(&engine.freezes).read_owned().await;
        let (Endpoint::Unix(socket) | Endpoint::Tcp(socket)) = &engine.endpoint;
        let own: Vec<&Member> = members.iter().filter(|member| member.is_own).collect();
        let ids: Vec<&str> = own.iter().map(|member| member.id.as_str()).collect();
        let freezers: Vec<&Freezer> = own.iter().filter_map(|member| member.freezer.as_ref()).collect();
        // The watchdog's time starts later, so it does not act before the deadline.
        let deadline = Instant::now() + limit.saturating_sub(THAW_TIME);
        let watchdog = Watchdog::start(socket, limit, &ids, &freezers).await.map_err(|error| {
            VolumeFailure::transient(format!(
                "cannot start the process that ends a freeze if the daemon fails: {error}; check that the engine runs \
                 and that the node has `sh`"
            ))
        })?;
        Ok(Freeze { engine, volumes, members, record, watchdog, deadline, is_in_doubt: false, _turn: turn })
    }

    /// Pauses the containers.
    pub(super) async fn begin(&mut self) -> Result<(), Breach> {
        let own: Vec<&mut Member> = self.members.iter_mut().filter(|member| member.is_own).collect();
        let calls: Vec<_> = own.iter().map(|member| pause(self.engine, &member.id)).collect();
        self.is_in_doubt = true;
        let results = timeout_at(self.deadline, join_all(calls)).await.map_err(|_| Breach::TimedOut)?;
        self.is_in_doubt = results.iter().any(|result| result.as_ref().is_err_and(EngineError::is_unavailable));
        let mut outcome = Ok(());
        for (member, result) in own.into_iter().zip(results) {
            match result {
                Ok(()) => {}
                // It has stopped, or a user has just paused it.
                Err(EngineError::NotFound(_) | EngineError::Conflict(_)) => {
                    member.is_own = false;
                    outcome = Err(Breach::Container(member.name.clone()));
                }
                Err(error) => outcome = Err(Breach::Engine(error)),
            }
        }
        outcome
    }

    /// Runs `work` until the deadline, and returns its output if no writer could run meanwhile.
    pub(super) async fn hold<T>(&self, work: impl Future<Output = T>) -> Result<T, Breach> {
        let checked = async {
            let output = work.await;
            self.check().await.map(|()| output)
        };
        match timeout_at(self.deadline, checked).await {
            // A daemon that was suspended finds its work done, although the watchdog has thawed the containers.
            Ok(result) if Instant::now() < self.deadline => result,
            _ => Err(Breach::TimedOut),
        }
    }

    async fn check(&self) -> Result<(), Breach> {
        let found = writers(self.engine, self.volumes).await.map_err(Breach::Engine)?;
        let is_member = |writer: &Writer| self.members.iter().any(|member| member.id == writer.id);
        let is_frozen = |member: &Member| {
            found.iter().any(|writer| writer.id == member.id)
                && !member.freezer.as_ref().is_some_and(Freezer::is_thawed)
        };
        let running = found.iter().find(|writer| !writer.is_paused || !is_member(writer)).map(|writer| &writer.name);
        let escaped = self.members.iter().find(|member| !is_frozen(member)).map(|member| &member.name);
        running.or(escaped).map_or(Ok(()), |name| Err(Breach::Container(name.clone())))
    }

    /// Unpauses the containers. After a failure, the watchdog and [`thaw_abandoned`] take over.
    pub(super) async fn thaw(self) -> Result<(), VolumeFailure> {
        let own = self.members.iter().filter(|member| member.is_own);
        let calls: Vec<_> = own.map(|member| unpause(self.engine, &member.id)).collect();
        let failure = |cause: &str| {
            VolumeFailure::transient(format!(
                "the engine did not confirm the end of a backup's freeze: {cause}; the node thaws the containers anyway, \
                 but check that the engine works"
            ))
        };
        if let Some(error) = join_all(calls).await.into_iter().find_map(Result::err) {
            return Err(failure(&error.to_string()));
        }
        if self.is_in_doubt {
            return Err(failure("a request to pause a container has no answer"));
        }
        // If another unpause has overtaken `thaw_abandoned`, the engine no longer knows that the container is frozen.
        let freezers = self.members.iter().filter(|member| member.is_own).filter_map(|member| member.freezer.as_ref());
        for freezer in freezers.filter(|freezer| !freezer.is_thawed()) {
            match freezer.thaw() {
                Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(failure(&error.to_string())),
                _ => {}
            }
        }
        let Freeze { watchdog, record, .. } = self;
        watchdog.dismiss();
        blocking(&VolumeWork::default(), move |_| record.remove()).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn start_period_ends_with_its_time_or_a_result() {
        let is_starting = |health: &str, now: u64| {
            let json = format!(
                r#"{{"State":{{"StartedAt":"1970-01-01T00:01:40Z","Health":{{"Status":"{health}"}}}},
                "Config":{{"Healthcheck":{{"Test":["CMD","x"],"StartPeriod":60000000000}}}}}}"#
            );
            is_in_start_period(&serde_json::from_str(&json).unwrap(), Duration::from_secs(now))
        };
        assert!(is_starting("starting", 159));
        assert!(!is_starting("starting", 160) && !is_starting("healthy", 110));
    }
}
