//! Suspends containers with `SIGSTOP`, from a watchdog process that reads their deadline from a file in memory.
//!
//! The cgroup freezer is not used, because the thaw at the end of a backup would resume the containers.
#![allow(clippy::disallowed_methods)] // this crate is the I/O boundary to the engine

use super::{DockerEngine, Endpoint};
use crate::{Engine as _, EngineError, Suspension};
use async_trait::async_trait;
use rustix::process::{Pid, Signal, kill_process, test_kill_process};
use seams::Clock as _;
use seams::real::SystemClock;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use tokio::io::AsyncReadExt as _;

/// The longest sleep of the watchdog. It cannot sleep until the deadline, because a sleep ignores the host's own.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The pause between two searches for new processes in suspended containers.
const SEARCH_INTERVAL: Duration = Duration::from_millis(400);
/// How long the watchdog may take to start.
const START_TIMEOUT: Duration = Duration::from_secs(5);
/// The start of the name of a watchdog's file.
const PREFIX: &str = "lease-";
/// The files that take a process out of its systemd unit, in version 2 and version 1 of cgroups.
const ROOT_CGROUPS: [&str; 2] = ["/sys/fs/cgroup/cgroup.procs", "/sys/fs/cgroup/systemd/cgroup.procs"];

/// The content of the watchdog's file: the deadline in milliseconds of uptime, and a line for each container's ID.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Order {
    deadline: Duration,
    containers: BTreeSet<String>,
}

/// The facts that this process has about its suspensions.
#[derive(Debug, Default)]
pub(super) struct State {
    /// Whether this process has found that it may signal a container's processes.
    can_signal: bool,
    /// The containers of the last order, and its deadline as a Unix time.
    pending: Option<(BTreeSet<String>, Duration)>,
}

fn uptime() -> io::Result<Duration> {
    let text = fs::read_to_string("/proc/uptime")?;
    let seconds = text.split(' ').next().and_then(|word| word.parse().ok());
    seconds
        .and_then(|seconds| Duration::try_from_secs_f64(seconds).ok())
        .ok_or_else(|| io::ErrorKind::InvalidData.into())
}

fn is_in(pid: Pid, containers: &BTreeSet<String>) -> bool {
    let groups = fs::read_to_string(format!("/proc/{}/cgroup", pid.as_raw_nonzero())).unwrap_or_default();
    groups.split(|c: char| !c.is_ascii_alphanumeric()).any(|word| containers.contains(word))
}

/// Signals all processes of the containers, including those that they create meanwhile.
fn signal(containers: &BTreeSet<String>, signal: Signal) {
    let mut done = BTreeSet::new();
    loop {
        let (before, entries) = (done.len(), fs::read_dir("/proc").into_iter().flatten().flatten());
        for pid in entries.filter_map(|entry| Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)) {
            if !done.contains(&pid.as_raw_nonzero()) && is_in(pid, containers) {
                let _has_exited = kill_process(pid, signal);
                done.insert(pid.as_raw_nonzero());
            }
        }
        if done.len() == before || signal == Signal::CONT {
            return;
        }
    }
}

/// Enforces the order in `file` until that is removed. The standard input is the file's lock, which shows that a watchdog
/// runs.
///
/// # Errors
/// Fails if the process cannot report that it is ready.
pub fn run_watchdog(file: &Path) -> io::Result<()> {
    // Neither `pkill swarmlite` nor `systemctl kill swarmlite` may end both the daemon and its watchdog.
    rustix::thread::set_name(c"lease-watchdog")?;
    for root in ROOT_CGROUPS {
        let _is_other_version = File::options().write(true).open(root).and_then(|mut own| own.write_all(b"0"));
    }
    // When a paused host resumes, the watchdog races the containers.
    let _needs_privileges = rustix::process::setpriority_process(None, -20);
    let lock = File::from(std::os::fd::AsFd::as_fd(&io::stdin()).try_clone_to_owned()?);
    io::stdout().write_all(b"\n")?;
    let (mut order, mut suspended) = (None, BTreeSet::new());
    loop {
        // An order that cannot be read stays in force.
        order = Order::read(file).unwrap_or(order);
        let due =
            order.as_ref().filter(|order| order.is_due()).map(|order| order.containers.clone()).unwrap_or_default();
        if !suspended.is_subset(&due) {
            signal(&(&suspended - &due), Signal::CONT);
        }
        if !due.is_empty() {
            signal(&due, Signal::STOP);
        }
        suspended = due;
        if order.is_none() {
            // The daemon may have written a new order, and seen the lock, since the file was read.
            lock.unlock()?;
            if !file.exists() || lock.try_lock().is_err() {
                return Ok(());
            }
        }
        std::thread::sleep(if suspended.is_empty() { POLL_INTERVAL } else { SEARCH_INTERVAL });
    }
}

// === impl Order ===

impl Order {
    fn read(file: &Path) -> io::Result<Option<Order>> {
        let text = match fs::read_to_string(file) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            text => text?,
        };
        let mut lines = text.lines();
        let deadline = Duration::from_millis(lines.next().unwrap_or_default().parse().map_err(io::Error::other)?);
        Ok(Some(Order { deadline, containers: lines.map(str::to_owned).collect() }))
    }

    /// Returns the containers, and the deadline as a Unix time.
    fn in_unix_time(self) -> io::Result<(BTreeSet<String>, Duration)> {
        Ok((self.containers, (SystemClock.unix_now() + self.deadline).saturating_sub(uptime()?)))
    }

    fn is_due(&self) -> bool {
        !uptime().is_ok_and(|now| now < self.deadline)
    }

    /// Replaces the file's order. It also resumes the containers, because the watchdog may have been killed.
    fn replace(file: &Path, new: Option<&Order>) -> io::Result<()> {
        let old = Order::read(file).ok().flatten();
        match new {
            Some(Order { deadline, containers }) => {
                let lines = std::iter::once(deadline.as_millis().to_string()).chain(containers.iter().cloned());
                file.parent().map_or(Ok(()), fs::create_dir_all)?;
                fs::write(file.with_extension("new"), Vec::from_iter(lines).join("\n"))?;
                fs::rename(file.with_extension("new"), file)?;
            }
            None if file.exists() => fs::remove_file(file)?,
            None => {}
        }
        if let Some(old) = old.filter(|old| old.is_due() && !new.is_some_and(Order::is_due)) {
            signal(&old.containers, Signal::CONT);
        }
        Ok(())
    }
}

// === impl DockerEngine ===

impl DockerEngine {
    fn order_file(&self, owner: &str) -> PathBuf {
        self.run_dir.join(format!("{PREFIX}{owner}"))
    }

    /// Enforces the deadlines that earlier processes have left, in case their watchdogs have ended with them.
    ///
    /// # Errors
    /// Fails if a watchdog cannot start.
    pub async fn resume_suspensions(&self) -> io::Result<()> {
        let files = fs::read_dir(&self.run_dir).into_iter().flatten().flatten().map(|entry| entry.path());
        let is_order = |file: &PathBuf| {
            file.extension().is_none()
                && file.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(PREFIX.as_bytes()))
        };
        for file in files.filter(is_order) {
            self.suspension.lock().pending = Order::read(&file)?.map(Order::in_unix_time).transpose()?;
            self.start_watchdog(&file).await?;
        }
        Ok(())
    }

    /// Returns the Unix times in which the container has been suspended, if it still is.
    pub(super) fn suspended_period(&self, id: &str) -> Option<Range<Duration>> {
        let (state, now) = (self.suspension.lock(), SystemClock.unix_now());
        let (_, deadline) = state.pending.as_ref().filter(|(all, deadline)| *deadline < now && all.contains(id))?;
        Some(*deadline..now)
    }

    async fn replace_order(&self, owner: &str, order: Option<Order>) -> io::Result<()> {
        let (file, now, pending) =
            (self.order_file(owner), SystemClock.unix_now(), order.clone().map(Order::in_unix_time).transpose()?);
        seams::spawn_blocking(move || Order::replace(&file, order.as_ref())).await.map_err(io::Error::other)??;
        // The health checks that failed during a suspension do not count.
        let ended = std::mem::replace(&mut self.suspension.lock().pending, pending);
        if let Some((containers, deadline)) = ended.filter(|(_, deadline)| *deadline < now) {
            let all = &mut *self.frozen_periods.lock();
            containers.into_iter().for_each(|id| all.entry(id).or_default().push(deadline..now));
        }
        Ok(())
    }

    /// Fails unless this process can signal the containers' processes, as far as one of them runs.
    async fn require_signals(&self, containers: &BTreeSet<String>) -> Result<(), EngineError> {
        let is_local = matches!(self.endpoint, Endpoint::Unix(_)) && !self.watchdog.is_empty();
        let refusal =
            || EngineError::Failed("the daemon must run as root, in the PID namespace of the engine's host".into());
        if !is_local {
            return Err(refusal());
        }
        for id in containers.iter().take_while(|_| !self.suspension.lock().can_signal) {
            let pid = self.inspect(id).await?.and_then(|found| Pid::from_raw(i32::try_from(found.pid).ok()?));
            let Some(pid) = pid else { continue };
            if !is_in(pid, containers) || test_kill_process(pid).is_err() {
                return Err(refusal());
            }
            self.suspension.lock().can_signal = true;
        }
        Ok(())
    }

    /// Starts the watchdog, unless it runs.
    async fn start_watchdog(&self, file: &Path) -> io::Result<()> {
        let lock = File::create(file.with_extension("lock"))?;
        match lock.try_lock() {
            Err(fs::TryLockError::WouldBlock) => return Ok(()),
            locked => locked?,
        }
        let (program, args) = self.watchdog.split_first().ok_or(io::ErrorKind::NotFound)?;
        let mut command = tokio::process::Command::new(program);
        // With the file's whole path, `pkill -f swarmlite` would match.
        command.args(args).args(file.file_name()).env_clear().current_dir(&self.run_dir).process_group(0);
        let child = command.stdin(lock).stdout(Stdio::piped()).spawn()?;
        let mut output = child.stdout.ok_or(io::ErrorKind::BrokenPipe)?;
        tokio::time::timeout(START_TIMEOUT, output.read_u8()).await?.map(drop)
    }
}

fn failed(action: &'static str) -> impl Fn(io::Error) -> EngineError {
    move |error| EngineError::Failed(format!("failed to {action}: {error}"))
}

#[async_trait]
impl Suspension for DockerEngine {
    fn uptime(&self) -> Result<Duration, EngineError> {
        uptime().map_err(failed("read /proc/uptime"))
    }

    async fn suspend_at(
        &self,
        owner: &str,
        containers: &BTreeSet<String>,
        deadline: Duration,
    ) -> Result<(), EngineError> {
        // The new deadline must not wait for the engine.
        let order = Order { deadline, containers: containers.clone() };
        self.replace_order(owner, Some(order)).await.map_err(failed("write the watchdog's file"))?;
        self.require_signals(containers).await?;
        self.start_watchdog(&self.order_file(owner)).await.map_err(failed("start the watchdog process"))
    }

    async fn cancel_suspension(&self, owner: &str) -> Result<(), EngineError> {
        self.replace_order(owner, None).await.map_err(failed("remove the watchdog's file"))
    }
}
