//! Keeps DNS working in containers while the data path process is being replaced. That process normally answers their
//! queries.
//!
//! A client's resolver fails immediately if the DNS port is closed. The daemon therefore duplicates the old process's
//! sockets and serves queries on them. Meanwhile, the new process redirects each container to new sockets. The daemon
//! itself changes no kernel state, and needs no cooperation from the old or the new process.

use super::DataPath;
use crate::linux::ProcessSockets;
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// How long the daemon serves the duplicated sockets. The new process normally takes over within a second.
const STANDBY_TIME: Duration = Duration::from_secs(60);

impl DataPath {
    /// Answers DNS queries on the sockets that process `pid` has in containers. Returns as soon as the sockets are
    /// being served. After a minute, serving ends and the task group passed to `DataPath::open` is stopped. Call this
    /// method instead of [`DataPath::run`].
    ///
    /// # Errors
    /// Returns the first failure to duplicate a socket. The other containers are still served.
    pub async fn stand_in_for(&self, pid: i32) -> io::Result<()> {
        let (mut updates, dns, tasks) = (self.desired.clone(), Arc::clone(&self.dns), self.tasks.clone());
        let Some(desired) = updates.borrow_and_update().clone() else { return Ok(()) };
        dns.update(Arc::clone(&desired));
        self.tasks.spawn("standby DNS", async move {
            let follow = async {
                while updates.changed().await.is_ok() {
                    let newest = updates.borrow_and_update().clone();
                    newest.into_iter().for_each(|desired| dns.update(desired));
                }
            };
            let _elapsed = tokio::time::timeout(STANDBY_TIME, follow).await;
            tasks.stop();
        });
        let state = Arc::clone(&self.state.borrow());
        let sandboxes = state.sandboxes();
        if sandboxes.is_empty() {
            return Ok(());
        }
        let (process, mut outcome) = (ProcessSockets::list(pid).await?, Ok(()));
        for sandbox in sandboxes.into_keys() {
            match process.share_dns(sandbox).await {
                Ok(Some(opened)) => self.container_dns.serve_shared(sandbox, opened, &desired, &state),
                Ok(None) => {}
                Err(error) => outcome = outcome.and(Err(error)),
            }
        }
        outcome
    }
}
