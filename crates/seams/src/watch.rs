//! Updates of watch channels.

use tokio::sync::watch;

/// Stores `value`, and notifies the receivers only if it differs from the previous value. Returns whether it does.
pub fn send_if_changed<T: PartialEq>(sender: &watch::Sender<T>, value: T) -> bool {
    sender.send_if_modified(|current| std::mem::replace(current, value) != *current)
}
