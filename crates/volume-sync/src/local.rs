//! Runs both ends of a pass on one node, for a temporary copy.

use std::os::unix::net::UnixStream;
use std::path::Path;
use std::thread::{Builder, scope};

use crate::error::{Context as _, Result, SyncError};
use crate::message::{Pass, Summary};
use crate::progress::Progress;
use crate::receiver::receive_over;
use crate::sender::{SETTLE_TIME, send_over};
use crate::state::Lifetime;
use crate::wire::Wire;

/// The nice value of a final pass, for which the source's users wait.
const FINAL_PASS_NICE: i32 = -15;

/// Makes the existing directory `target` a copy of `source`. `state_dir` is as for [`receive`](crate::receive).
///
/// A final pass waits for no flush of the disk. The copy and its index are therefore worthless after a power cut.
///
/// # Errors
///
/// Fails if a file cannot be read or written, on cancellation, or if the source changes during a final pass.
pub fn copy(source: &Path, target: &Path, state_dir: &Path, pass: Pass, progress: &Progress) -> Result<Summary> {
    let (near, far) = UnixStream::pair().cannot("create a socket")?;
    // Each end owns its socket, so that its return ends the other's reads.
    let receive = move || {
        prioritize(pass);
        let (own, mut reader, mut writer) = (Progress::new(), &far, &far);
        let wire = Wire::new(&mut reader, &mut writer, progress, "volume");
        receive_over(wire, target, state_dir, Lifetime::Temporary, &own)
    };
    let send = move || {
        prioritize(pass);
        let (mut reader, mut writer) = (&near, &near);
        send_over(
            Wire::new(&mut reader, &mut writer, progress, "temporary copy"),
            source,
            pass,
            progress,
            SETTLE_TIME,
            Lifetime::Temporary,
        )
    };
    scope(|scope| {
        let receiver = Builder::new().name("swarmlite-sync".into()).spawn_scoped(scope, receive);
        let sender = Builder::new().name("swarmlite-sync".into()).spawn_scoped(scope, send);
        let [received, sent] = [receiver, sender].map(|thread| thread.cannot("start a thread").map(|t| t.join()));
        // The sender also reports the receiver's errors.
        match (received?, sent?) {
            (Ok(_), Ok(summary)) => summary,
            _ => Err(SyncError::permanent("internal error: a thread of the copy panicked")),
        }
    })
}

/// Changes only the calling thread. Without the privilege, the pass merely takes longer on a busy node.
fn prioritize(pass: Pass) {
    if pass == Pass::Final {
        let _ = rustix::process::setpriority_process(None, FINAL_PASS_NICE);
    }
}
