//! The flags of `stack deploy` that make a stack a copy, and the wait for a copy's data.

use crate::client::ClientError;
use crate::context::Context;
use crate::error::CliError;
use crate::format::{duration, size};
use crate::opts;
use clap::Args;
use deploy::{CopyFlags, find_copy, stack_name};
use docker_api::{CopiedVolume, GoDuration, StackCopy, VolumeOperation};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// The pause between two requests is a tenth of the wait so far, within these limits. Parallel copies wait for each other,
/// so the cost of a fixed pause would grow with the square of their number.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(100);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(1);
/// The time between two reports on a backup or a restore that is still running.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// The flags that create a copy or change its settings.
#[derive(Args, Debug)]
pub(super) struct CopyArgs {
    /// Deploy an isolated copy whose volumes start with the newest backups of this stack
    #[arg(long, value_parser = stack_name, value_name = "stack")]
    data_from: Option<String>,
    /// For a copy, back up the source first, which briefly stops its tasks if its backup method is stop or command
    #[arg(long)]
    fresh: bool,
    /// For a copy, start with the data that the source had before a failover, instead of a backup
    #[arg(long, requires = "data_from", conflicts_with = "fresh")]
    lost_writes: bool,
    /// Deploy an isolated copy that is removed with its data after this time, such as 12h or 3d
    #[arg(long, value_parser = parse_ttl, value_name = "duration")]
    ttl: Option<GoDuration>,
    /// Let a copy use this volume, network or host path outside it (repeatable)
    #[arg(long, value_name = "name")]
    share: Vec<String>,
    /// Let a copy run its scheduled jobs
    #[arg(long)]
    cron: bool,
    /// Let a copy connect to hosts outside its networks, such as mail servers and payment providers
    #[arg(long)]
    allow_outside: bool,
}

/// Follows the volumes of a copy until they have their data.
struct DataWatcher<'a> {
    ctx: &'a Context,
    quiet: bool,
    /// The last reported state of each volume.
    states: BTreeMap<String, String>,
    reported_at: Instant,
}

fn parse_ttl(text: &str) -> Result<GoDuration, String> {
    match opts::long_duration(text)? {
        GoDuration(0) => Err("duration must be above zero".to_owned()),
        ttl => Ok(ttl),
    }
}

/// Waits until all volumes of the copy `name` have their data. Outlasts a leader election or a restart of the daemon.
pub(super) async fn wait_for_data(ctx: &Context, name: &str, timeout: GoDuration, quiet: bool) -> Result<(), CliError> {
    let (started, limit) = (Instant::now(), timeout.to_std().unwrap_or_default());
    let mut watcher = DataWatcher { ctx, quiet, states: BTreeMap::new(), reported_at: started };
    loop {
        let is_late = started.elapsed() >= limit;
        let is_ready = match find_copy(ctx, name).await {
            Ok(Some(copy)) if copy.phase != "removing" => watcher.observe(&copy).await?,
            Ok(_) => {
                return Err(CliError::text(format!(
                    "copy {name} expired or was removed before it had its data: deploy it again, with a longer --ttl"
                )));
            }
            Err(error) if is_late || matches!(error, ClientError::Daemon { status: 400..=499, .. }) => {
                return Err(error.into());
            }
            Err(_) => false,
        };
        if is_ready {
            return Ok(());
        }
        if is_late {
            return Err(CliError::text(format!(
                "copy {name} did not get its data within {timeout}, and continues in the background: see `swarmlite \
                 volume ls`, or deploy it again with a longer --timeout"
            )));
        }
        tokio::time::sleep((started.elapsed() / 10).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX)).await;
    }
}

// === impl CopyArgs ===

impl CopyArgs {
    pub(super) fn flags(&self) -> CopyFlags {
        CopyFlags {
            data_from: self.data_from.clone(),
            ttl: self.ttl,
            fresh: self.fresh,
            lost_writes: self.lost_writes,
            shared: self.share.clone(),
            cron: self.cron,
            outside: self.allow_outside,
        }
    }
}

// === impl DataWatcher ===

impl DataWatcher<'_> {
    /// Reports what has changed, and returns whether all volumes are ready.
    async fn observe(&mut self, copy: &StackCopy) -> Result<bool, CliError> {
        let mut failures = String::new();
        for volume in &copy.volumes {
            if volume.state == "failed" {
                failures += &format!("failed to fill volume {}: {}\n", volume.name, volume.error);
            } else if self.states.insert(volume.name.clone(), volume.state.clone()).as_ref() != Some(&volume.state) {
                self.report_state(volume, copy)?;
            }
        }
        if !failures.is_empty() {
            return Err(CliError::text(format!(
                "{failures}The tasks that need this data wait. Deploy again to retry, or run `swarmlite stack rm \
                 --volumes {}`.",
                copy.name
            )));
        }
        if !self.quiet && self.reported_at.elapsed() >= PROGRESS_INTERVAL {
            self.reported_at = Instant::now();
            if !copy.waiting.is_empty() {
                self.ctx.line(format!("Waiting: {}", copy.waiting))?;
            }
            for volume in copy.volumes.iter().filter(|volume| volume.state != "ready") {
                self.report_progress(if volume.state == "restoring" { &volume.name } else { &volume.from }).await?;
            }
        }
        Ok(copy.volumes.iter().all(|volume| volume.state == "ready"))
    }

    fn report_state(&self, volume: &CopiedVolume, copy: &StackCopy) -> Result<(), CliError> {
        let (name, from, source) = (&volume.name, &volume.from, &copy.data_from);
        let line = match (volume.state.as_str(), &volume.backup) {
            ("ready", _) if copy.lost_writes && !from.is_empty() => {
                format!("Volume {name} started with the stale copy of {from}")
            }
            _ if copy.lost_writes && !from.is_empty() => format!("Copying the stale copy of {from} to volume {name}"),
            ("backing-up", _) => format!("Backing up volume {from}"),
            ("restoring", _) if !from.is_empty() => format!("Restoring volume {name} from a backup of {from}"),
            ("ready", Some(backup)) => {
                let age = duration::lowercase_first(&duration::ago(backup.time, self.ctx.now()));
                if volume.live {
                    self.ctx.note(format_args!(
                        "Warning: volume {from} was backed up while its tasks ran, so a database in volume {name} can \
                         be corrupt. For consistent data, create the copy with --fresh, and do not use the backup \
                         method live for a database."
                    ));
                }
                format!("Volume {name} started with the backup of {from} from {age}")
            }
            ("ready", None) if !source.is_empty() => {
                self.ctx.note(format_args!("Note: volume {name} started empty, without data of stack {source}"));
                return Ok(());
            }
            _ => return Ok(()),
        };
        if self.quiet { Ok(()) } else { self.ctx.line(line) }
    }

    /// Reports the progress of a volume's operation. A limited user may not see that of the source.
    async fn report_progress(&self, volume: &str) -> Result<(), CliError> {
        let query = [("volume", volume.to_owned())];
        let operations: Vec<VolumeOperation> =
            self.ctx.client.get("/swarmlite/volume-operations", &query).await.unwrap_or_default();
        let Some(operation) = operations.iter().find(|operation| operation.phase != "finished") else { return Ok(()) };
        let mut line = format!("Volume {volume}: {}", operation.phase);
        if let (Some(done), Some(total)) = (operation.done_bytes, operation.total_bytes) {
            line += &format!(", {} of {}", size::unsigned(done), size::unsigned(total.max(done)));
        }
        if let Some(failure) = &operation.last_failure {
            line += &format!("; retrying after an error: {}", failure.error);
        }
        self.ctx.line(line)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ttl_accepts_days() {
        for (text, seconds) in [("3d", 259_200), ("1d12h", 129_600), ("0.5d", 43_200), ("90s", 90)] {
            assert_eq!(parse_ttl(text), Ok(GoDuration::from_secs(seconds)), "{text}");
        }
        for text in ["", "0", "0d", "-1d", "3", "3days", "99999999999d"] {
            assert!(parse_ttl(text).is_err(), "{text}");
        }
    }
}
