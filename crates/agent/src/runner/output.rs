//! Preserves a container's output: the last lines of a failure for the managers, and the end of the log on the node.

use super::Runner;
use crate::logs::saved;
use crate::step::ObservedContainer;
use engine::{ContainerPhase, ContainerState, Engine, EngineError, LogOptions};
use futures::StreamExt as _;
use model::{LastLines, Task, TaskCause, TaskState, TaskStatus};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The longest time by which reading the last lines delays the report of a failure.
const LAST_LINES_TIMEOUT: Duration = Duration::from_millis(300);
/// The number of records to read. It exceeds the number of lines that are kept, because some may be blank.
const LAST_RECORDS: u64 = 2 * LastLines::LINES_MAX as u64;
/// The number of lines from the end of a health check's output, which are joined into one.
const CHECK_LINES_MAX: usize = 10;

impl Runner {
    /// Adds the container's last lines to the status of a failed task, if the engine returns them in time.
    pub(super) async fn with_last_lines(&self, mut status: TaskStatus) -> TaskStatus {
        if status.state == TaskState::Failed
            && self.has_exited()
            && let Some(container) = &mut status.container
        {
            let since = container.resumption.as_ref().map_or(0, |resumption| resumption.at.0);
            let read = read_last_lines(Arc::clone(&self.context.engine), container.id.clone(), since);
            let read = self.context.saved_logs.read_aside(Instant::now() + LAST_LINES_TIMEOUT, read).await;
            container.last_lines = read.and_then(Result::ok).unwrap_or_default();
            // A check's output can be as confidential as a log, so it is not part of the error.
            if let ObservedContainer::Present(ContainerState { failed_check: Some((code, output)), .. }) =
                &self.observed
                && matches!(status.cause, Some(TaskCause::Unhealthy | TaskCause::BrokenHealthCheck))
            {
                let log = Vec::from_iter(container.last_lines.lines()).join("\n");
                let end = output.lines().skip(output.lines().count().saturating_sub(CHECK_LINES_MAX));
                let output = if output.is_empty() { "no output".to_owned() } else { Vec::from_iter(end).join(" ") };
                container.last_lines = LastLines::new(&format!("{log}\nhealth check (exit code {code}): {output}"));
            }
        }
        status
    }

    /// Saves the log of the container, which is about to be removed.
    pub(super) async fn save_log(&self, task: &Task, container: &str) {
        if self.has_exited() {
            Box::pin(saved::save(&self.context, task, container)).await;
        }
    }

    fn has_exited(&self) -> bool {
        matches!(&self.observed, ObservedContainer::Present(container) if container.phase == ContainerPhase::Exited)
    }
}

async fn read_last_lines(
    engine: Arc<dyn Engine>,
    container: String,
    since_unix_ns: u64,
) -> Result<LastLines, EngineError> {
    let options =
        LogOptions { stdout: true, stderr: true, since_unix_ns, tail: Some(LAST_RECORDS), ..LogOptions::default() };
    let mut output = engine.logs(&container, options).await?;
    let mut bytes = Vec::new();
    while let Some(chunk) = output.next().await {
        bytes.extend_from_slice(&chunk?.data);
    }
    Ok(LastLines::new(&String::from_utf8_lossy(&bytes)))
}
