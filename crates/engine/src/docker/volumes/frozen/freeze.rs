//! Freezes the containers that can write to some data, and thaws them again.
//!
//! The freeze uses the kernel's freezer directly. If the engine paused a container, it would kill a running health check
//! and show the container as unhealthy until the next one. It therefore pauses only those whose freezer is out of reach.
//! Before either, their IDs are on disk and a [`Watchdog`] runs. The watchdog bounds the freeze, and the IDs let
//! [`thaw_abandoned`] end it if even the watchdog was killed.

use super::claim::{Claim, Kind};
use super::watchdog::{Freezer, Watchdog};
use crate::docker::volumes::Target;
use crate::docker::volumes::threads::blocking;
use crate::docker::{DockerEngine, Endpoint, observe};
use crate::{EngineError, VolumeWork};
use bollard::models::{
    ContainerInspectResponse, ContainerStateStatusEnum as Status, ContainerSummaryStateEnum as ListedStatus,
    HealthStatusEnum,
};
use futures::future::join_all;
use model::VolumeFailure;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::sync::OwnedRwLockReadGuard;
use tokio::time::{Instant, sleep, timeout_at};

/// The end of a freeze's time limit, which is reserved for the thaw.
const THAW_TIME: Duration = Duration::from_millis(500);
/// The timeout for pausing or unpausing a container, and the time limit of a freeze that repairs the engine's state.
const CALL_TIMEOUT: Duration = Duration::from_secs(4);
/// How long a freeze waits for the containers that the engine must pause to leave the start period of their health check.
const START_TIMEOUT: Duration = Duration::from_mins(15);
/// How long a freeze waits for a moment without health checks. One that meets the freeze fails.
const QUIET_TIMEOUT: Duration = Duration::from_secs(5);
/// The time that a freeze needs besides its last pass.
const OVERHEAD: Duration = Duration::from_millis(300);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const FREEZER_INTERVAL: Duration = Duration::from_millis(1);
/// The engine's default interval of health checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// The time after a freeze's limit within which the watchdog has thawed the containers.
const THAW_SLACK: Duration = Duration::from_secs(1);
/// How long and how many of a container's freezes are remembered. That covers the usual intervals of health checks.
const MEMORY: Duration = Duration::from_hours(24);
const REMEMBERED_MAX: usize = 500;

/// A running or paused container that can write to some of the data.
#[derive(Debug, Clone)]
pub(super) struct Writer {
    pub(super) id: String,
    pub(super) name: String,
    /// The positions of the targets that it can write to.
    pub(super) targets: Vec<usize>,
    /// Its command line, followed by its variables. They can have passwords.
    pub(super) settings: Vec<String>,
    freezer: Option<Freezer>,
    /// Whether the engine shows it as paused. A container that a user has paused stays so.
    is_paused: bool,
    is_in_start_period: bool,
    /// The interval of its health check, and the time until the next one, which is zero while one runs.
    next_check: Option<(Duration, Duration)>,
}

/// The reason why work did not happen entirely within a freeze.
#[derive(Debug)]
pub(super) enum Breach {
    TimedOut,
    /// This container has started, stopped or resumed.
    Container(Writer),
    Engine(EngineError),
}

/// A freeze. Dropping it leaves the thaw to the watchdog, which acts at once.
pub(super) struct Freeze<'a> {
    engine: &'a DockerEngine,
    targets: &'a [Target],
    members: Vec<Writer>,
    record: Claim,
    watchdog: Watchdog,
    deadline: Instant,
    /// Whether a request to pause has no answer, and may still take effect.
    is_in_doubt: bool,
    _turn: OwnedRwLockReadGuard<()>,
    /// The thaw of another freeze would also end this one.
    _exclusive: tokio::sync::OwnedMutexGuard<()>,
}

/// Returns the writers at a moment when a freeze of this `duration` disturbs no health check.
pub(super) async fn ready_writers(
    engine: &DockerEngine,
    targets: &[Target],
    duration: Duration,
) -> Result<Vec<Writer>, VolumeFailure> {
    let since = Instant::now();
    loop {
        let found = writers(engine, targets).await?;
        let is_due = |(interval, left): (Duration, Duration)| left < (duration + OVERHEAD).min(interval / 2);
        let is_quiet =
            since.elapsed() >= QUIET_TIMEOUT || !found.iter().filter_map(|writer| writer.next_check).any(is_due);

        // A pause ends the start period (moby daemon/health.go), so a database that is still recovering would become
        // unhealthy and be replaced.
        let starting = found.iter().find(|writer| writer.freezer.is_none() && writer.is_in_start_period);
        match starting {
            None if is_quiet => return Ok(found),
            Some(Writer { name, .. }) if since.elapsed() >= START_TIMEOUT => {
                return Err(VolumeFailure::permanent(format!(
                    "cannot freeze container {name} for a backup: it has not passed its health check within {} minutes; \
                     try again when it has",
                    START_TIMEOUT.as_secs() / 60
                )));
            }
            _ => sleep(POLL_INTERVAL).await,
        }
    }
}

/// Returns the containers that can write to one of the targets.
pub(super) async fn writers(engine: &DockerEngine, targets: &[Target]) -> Result<Vec<Writer>, EngineError> {
    let mut found = Vec::new();
    for (id, targets, _) in listed_writers(engine, targets).await? {
        found.extend(inspect(engine, &id).await?.map(|writer| Writer { targets, ..writer }));
    }
    Ok(found)
}

/// Returns the ID of each writer, the positions of its targets, and whether the engine shows it as paused.
async fn listed_writers(
    engine: &DockerEngine,
    targets: &[Target],
) -> Result<Vec<(String, Vec<usize>, bool)>, EngineError> {
    let mut found = Vec::new();
    for listed in if targets.is_empty() { Vec::new() } else { engine.list_all_containers().await? } {
        let is_paused = listed.state == Some(ListedStatus::PAUSED);
        let has_processes = is_paused || matches!(listed.state, Some(ListedStatus::RUNNING | ListedStatus::STOPPING));
        let own =
            Vec::from_iter((0..targets.len()).filter(|position| targets[*position].can_write(&listed) == Some(true)));
        if has_processes && !own.is_empty() {
            found.push((listed.id.unwrap_or_default(), own, is_paused));
        }
    }
    Ok(found)
}

#[allow(clippy::disallowed_methods)] // compared with times of the engine, which has the real clock
fn unix_now() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

async fn inspect(engine: &DockerEngine, id: &str) -> Result<Option<Writer>, EngineError> {
    let now = unix_now();
    match engine.inspect_fully(id).await {
        Err(EngineError::NotFound(_)) => Ok(None),
        found => Ok(Some(Writer::of(found?, now))),
    }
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
    if error.is_unavailable() || inspect(engine, id).await?.is_some_and(|writer| writer.is_paused) {
        return Err(error);
    }
    Ok(())
}

/// Thaws the containers that interrupted freezes have left frozen.
pub(super) async fn thaw_abandoned(engine: &DockerEngine, area: &Path) -> Result<(), VolumeFailure> {
    let area = area.to_owned();
    let find = move |_: &_| -> Result<Vec<(Vec<String>, Claim)>, VolumeFailure> {
        Claim::abandoned(&area, Kind::Paused)?.into_iter().map(|claim| Ok((claim.entries()?, claim))).collect()
    };
    for (ids, record) in blocking(&VolumeWork::default(), find).await? {
        let mut members = Vec::new();
        for id in &ids {
            // The engine must end what it has begun.
            let own = |writer: Writer| Writer {
                freezer: writer.freezer.filter(|_| !writer.is_paused),
                is_paused: false,
                ..writer
            };
            members.extend(inspect(engine, id).await?.map(own));
        }
        Freeze::guard(engine, &[], members, record, CALL_TIMEOUT).await?.thaw().await?;
    }
    Ok(())
}

// === impl Writer ===

impl Writer {
    fn of(container: ContainerInspectResponse, now: Duration) -> Writer {
        let (state, config) = (container.state.clone().unwrap_or_default(), container.config.as_ref());
        let command = container.path.iter().chain(container.args.iter().flatten());
        let settings =
            command.chain(config.into_iter().flat_map(|config| config.env.iter().flatten())).cloned().collect();

        let (seen, health) = (observe::state(container), state.health.unwrap_or_default());
        let is_starting = health.status == Some(HealthStatusEnum::STARTING);
        let age = now.saturating_sub(state.started_at.as_deref().and_then(observe::since_epoch).unwrap_or_default());
        // The engine starts a check one interval after the end of the last one.
        let last_check = health.log.unwrap_or_default().pop().and_then(|result| observe::since_epoch(&result.end?));
        let interval = seen
            .health_check
            .as_ref()
            .map(|check| if check.interval.is_zero() { CHECK_INTERVAL } else { check.interval });
        let is_paused = state.status == Some(Status::PAUSED);
        Writer {
            // A runtime with its own kernel does not pause a container through the host's freezer.
            freezer: Freezer::of(&seen.id, seen.pid).filter(|_| !seen.is_sandboxed),
            is_in_start_period: is_starting && seen.health_check.is_some_and(|check| age < check.start_period),
            next_check: interval
                .zip(last_check)
                .filter(|_| !is_paused)
                .map(|(own, last)| (own, (last + own).saturating_sub(now))),
            id: seen.id,
            name: seen.name,
            targets: Vec::new(),
            settings,
            is_paused,
        }
    }

    /// Returns the command lines of its running processes, as far as this process can see them.
    pub(super) fn command_lines(&self) -> Vec<String> {
        match &self.freezer {
            _ if self.is_paused => Vec::new(),
            Some(freezer) => freezer.command_lines(),
            None => Vec::from_iter(self.settings.iter().find(|word| word.ends_with("-server")).cloned()),
        }
    }
}

// === impl Freeze ===

impl<'a> Freeze<'a> {
    /// Prepares a freeze that ends within `limit`. Nothing is frozen yet.
    pub(super) async fn prepare(
        engine: &'a DockerEngine,
        area: &Path,
        targets: &'a [Target],
        members: Vec<Writer>,
        limit: Duration,
    ) -> Result<Freeze<'a>, VolumeFailure> {
        let ids: Vec<String> =
            members.iter().filter(|member| !member.is_paused).map(|member| member.id.clone()).collect();
        let area = area.to_owned();
        let write = move |_: &_| {
            let record = Claim::create(&area, Kind::Paused)?;
            ids.iter().try_for_each(|id| record.add(id)).map(|()| record)
        };
        let record = blocking(&VolumeWork::default(), write).await?;
        Freeze::guard(engine, targets, members, record, limit).await
    }

    async fn guard(
        engine: &'a DockerEngine,
        targets: &'a [Target],
        members: Vec<Writer>,
        record: Claim,
        limit: Duration,
    ) -> Result<Freeze<'a>, VolumeFailure> {
        let exclusive = Arc::clone(&engine.freezer).lock_owned().await;
        let turn = Arc::clone(&engine.freezes).read_owned().await;
        {
            let (now, all) = (unix_now(), &mut *engine.frozen_periods.lock());
            all.retain(|_, periods| periods.last().is_some_and(|last| now.saturating_sub(last.end) < MEMORY));
            for member in &members {
                let periods = all.entry(member.id.clone()).or_default();
                periods.push(now..now + limit + THAW_SLACK);
                periods.drain(..periods.len().saturating_sub(REMEMBERED_MAX));
            }
        }
        let (Endpoint::Unix(socket) | Endpoint::Tcp(socket)) = &engine.endpoint;
        let own = || members.iter().filter(|member| !member.is_paused);
        let ids = Vec::from_iter(own().filter(|member| member.freezer.is_none()).map(|member| member.id.as_str()));
        let freezers = Vec::from_iter(own().filter_map(|member| member.freezer.as_ref()));
        // The watchdog's time starts later, so it does not act before the deadline.
        let deadline = Instant::now() + limit.saturating_sub(THAW_TIME);
        let watchdog = Watchdog::start(socket, limit, &ids, &freezers).await.map_err(|error| {
            VolumeFailure::transient(format!(
                "cannot start the process that ends a freeze if the daemon fails: {error}; check that the engine runs \
                 and that the node has `sh`"
            ))
        })?;
        Ok(Freeze {
            engine,
            targets,
            members,
            record,
            watchdog,
            deadline,
            is_in_doubt: false,
            _turn: turn,
            _exclusive: exclusive,
        })
    }

    /// Returns the members that the freeze has to thaw.
    fn own(&self) -> impl Iterator<Item = &Writer> {
        self.members.iter().filter(|member| !member.is_paused)
    }

    /// Freezes the containers.
    pub(super) async fn begin(&mut self) -> Result<(), Breach> {
        let needs_engine = self.own().any(|member| member.freezer.is_none());
        self.is_in_doubt = needs_engine;
        let calls = join_all(self.own().map(|member| self.freeze(member)));
        let results = timeout_at(self.deadline, calls).await.map_err(|_| Breach::TimedOut)?;
        self.is_in_doubt =
            results.iter().any(|result| matches!(result, Err(Breach::Engine(error)) if error.is_unavailable()));
        // A container that a user has just paused stays so.
        for (member, result) in self.members.iter_mut().filter(|member| !member.is_paused).zip(&results) {
            member.is_paused = member.freezer.is_none() && matches!(result, Err(Breach::Container(_)));
        }
        results.into_iter().collect()
    }

    async fn freeze(&self, member: &Writer) -> Result<(), Breach> {
        let Some(freezer) = &member.freezer else {
            return pause(self.engine, &member.id).await.map_err(|error| match error {
                EngineError::NotFound(_) | EngineError::Conflict(_) => Breach::Container(member.clone()),
                error => Breach::Engine(error),
            });
        };
        // Version 1 of cgroups needs the request again if a process was being created.
        while Instant::now() < self.deadline {
            freezer.freeze().map_err(|_| Breach::Container(member.clone()))?;
            if freezer.is_frozen() {
                return Ok(());
            }
            sleep(FREEZER_INTERVAL).await;
        }
        Err(Breach::TimedOut)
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
        let found = listed_writers(self.engine, self.targets).await.map_err(Breach::Engine)?;
        let is_frozen = |member: &&Writer| {
            let listed = found.iter().find(|(id, ..)| *id == member.id);
            listed.is_some_and(|(.., is_paused)| member.freezer.as_ref().map_or(*is_paused, Freezer::is_frozen))
        };
        if let Some(escaped) = self.members.iter().find(|member| !is_frozen(member)) {
            return Err(Breach::Container(escaped.clone()));
        }
        for (id, targets, _) in found.into_iter().filter(|(id, ..)| self.members.iter().all(|member| member.id != *id))
        {
            let started = inspect(self.engine, &id).await.map_err(Breach::Engine)?;
            if let Some(writer) = started {
                return Err(Breach::Container(Writer { targets, ..writer }));
            }
        }
        Ok(())
    }

    /// Thaws the containers. After a failure, the watchdog and [`thaw_abandoned`] take over.
    pub(super) async fn thaw(self) -> Result<(), VolumeFailure> {
        let failure = |cause: &str| {
            VolumeFailure::transient(format!(
                "the end of a backup's freeze is not confirmed: {cause}; the node thaws the containers anyway, but check \
                 that the engine works"
            ))
        };
        let thawed = Vec::from_iter(self.own().filter_map(|member| member.freezer.as_ref()).map(Freezer::thaw));
        let calls = Vec::from_iter(
            self.own().filter(|member| member.freezer.is_none()).map(|member| unpause(self.engine, &member.id)),
        );
        if let Some(error) = join_all(calls).await.into_iter().find_map(Result::err) {
            return Err(failure(&error.to_string()));
        }
        // The freezer of a container that has ended is gone.
        let is_gone = |error: &std::io::Error| {
            error.kind() == std::io::ErrorKind::NotFound
                || error.raw_os_error() == Some(rustix::io::Errno::NODEV.raw_os_error())
        };
        if let Some(error) = thawed.into_iter().filter_map(Result::err).find(|error| !is_gone(error)) {
            return Err(failure(&error.to_string()));
        }
        if self.is_in_doubt {
            return Err(failure("a request to pause a container has no answer"));
        }
        for member in &self.members {
            let all = &mut *self.engine.frozen_periods.lock();
            all.get_mut(&member.id)
                .and_then(|periods| periods.last_mut())
                .into_iter()
                .for_each(|last| last.end = unix_now());
        }
        let Freeze { watchdog, record, .. } = self;
        watchdog.dismiss();
        blocking(&VolumeWork::default(), move |_| record.remove()).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn writer(health: &str, now: u64) -> Writer {
        let json = format!(
            r#"{{"State":{{"StartedAt":"1970-01-01T00:01:40Z","Health":{{"Status":"{health}","Log":[{{"End":"1970-01-01T00:02:00Z"}}]}}}},
            "Config":{{"Healthcheck":{{"Test":["CMD","x"],"StartPeriod":60000000000}}}}}}"#
        );
        Writer::of(serde_json::from_str(&json).unwrap(), Duration::from_secs(now))
    }

    #[test]
    fn start_period_ends_with_its_time_or_a_result() {
        assert!(writer("starting", 159).is_in_start_period);
        assert!(!writer("starting", 160).is_in_start_period && !writer("healthy", 110).is_in_start_period);
    }

    #[test]
    fn the_next_check_follows_the_end_of_the_last() {
        let left = |now| writer("healthy", now).next_check.map(|(_, left)| left.as_secs());
        assert_eq!([left(125), left(151)], [Some(25), Some(0)]);
    }
}
