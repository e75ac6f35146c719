//! Remembers the commands whose streams broke, so that their inspection fails.
//!
//! Docker's CLI takes any closed connection for the end of the output. It then inspects the command, and exits with 0
//! even if that is still running (docker/cli cli/command/container/exec.go).

use crate::engine_proxy::proxy::rewrite_json;
use crate::transport::reply::Reply;
use docker_api::Failure;
use parking_lot::Mutex;
use serde_json::Value;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::Instant;

/// The number of records that are kept. A client inspects its command as soon as the streams end.
const RECORDS_MAX: usize = 1024;
/// For this long after its start, the daemon assumes that its predecessor relayed an unknown command. With socket
/// activation, the client's request waits for the new daemon instead of failing.
const RESTART_WINDOW: Duration = Duration::from_secs(10);

/// The recent commands of one listener.
pub(crate) struct Sessions {
    created_at: Instant,
    /// Exec IDs, newest first, each with the reason why its streams broke.
    records: Mutex<VecDeque<(String, Option<String>)>>,
}

impl Default for Sessions {
    fn default() -> Sessions {
        Sessions { created_at: Instant::now(), records: Mutex::default() }
    }
}

impl Sessions {
    /// Records that a command has started, or why its streams broke.
    pub(super) fn record(&self, id: &str, failure: Option<String>) {
        let mut records = self.records.lock();
        records.push_front((id.to_owned(), failure));
        records.truncate(RECORDS_MAX);
    }

    /// Passes on the description of a command, unless its streams broke.
    pub(super) async fn check(&self, id: &str, mut reply: Reply) -> Result<Reply, Failure> {
        let record = self.records.lock().iter().find(|(known, _)| known == id).map(|(_, failure)| failure.clone());
        let may_be_inherited = record.is_none() && self.created_at.elapsed() < RESTART_WINDOW;
        let mut failure = record.flatten();
        if may_be_inherited {
            let judge = |exec: &mut Value| {
                let was_attached = exec["OpenStdout"] == true && (exec["Running"] == true || exec["ExitCode"] == 0);
                failure = was_attached.then(|| "the daemon restarted".to_owned());
            };
            reply = rewrite_json(reply, judge).await?;
        }
        failure.map_or(Ok(reply), |reason| Err(Failure::new(502, incomplete(&reason))))
    }
}

/// Describes broken streams.
pub(super) fn incomplete(reason: &str) -> String {
    format!("the command's input and output may be incomplete: {reason}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::reply::json;

    #[tokio::test(start_paused = true)]
    async fn command_with_broken_streams_has_no_exit_code() {
        let (sessions, exited) = (Sessions::default(), serde_json::json!({"OpenStdout": true, "ExitCode": 0}));
        let succeeds = async |id: &str| sessions.check(id, json(&exited)).await.is_ok();
        sessions.record("own", None);
        assert!(succeeds("own").await && !succeeds("other").await);
        sessions.record("own", Some("lost".into()));
        tokio::time::advance(RESTART_WINDOW).await;
        assert!(!succeeds("own").await && succeeds("other").await);
    }
}
