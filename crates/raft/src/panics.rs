//! What becomes of panics: errors where we call something that may, and an end of the member where openraft itself does.
//!
//! openraft says why it stops, unless its core panics. Its metrics then end without a word, and the last that they said may be that
//! this member leads, for ever.

use crate::handle::Raft;
use crate::types::TypeConfig;
use futures::FutureExt as _;
use openraft::RaftMetrics;
use openraft::errors::Fatal;
use openraft_rt::{AsyncRuntime, WatchReceiver as _};
use std::any::Any;
use std::borrow::Cow;
use std::panic::{AssertUnwindSafe, catch_unwind};

// === impl Raft (its life) ===

impl<RT: AsyncRuntime> Raft<RT> {
    /// Looks at what openraft says of itself now.
    pub(crate) fn with_metrics<T>(&self, read: impl FnOnce(&RaftMetrics<TypeConfig<RT>>) -> T) -> T {
        let mut metrics = self.inner.metrics();
        drop(metrics.borrow_and_update());
        let has_ended = metrics.changed().now_or_never().is_some_and(|changed| changed.is_err());
        let metrics = metrics.borrow_watched();
        if has_ended { read(&final_metrics::<RT>(&metrics)) } else { read(&metrics) }
    }
}

/// What is true after openraft's metrics have ended with this.
pub(crate) fn final_metrics<RT: AsyncRuntime>(
    last: &RaftMetrics<TypeConfig<RT>>,
) -> Cow<'_, RaftMetrics<TypeConfig<RT>>> {
    match &last.running_state {
        Err(_) => Cow::Borrowed(last),
        Ok(()) => Cow::Owned(RaftMetrics { running_state: Err(Fatal::Panicked), ..last.clone() }),
    }
}

/// Why a member has stopped.
pub(crate) fn describe_fatal<RT: AsyncRuntime>(fatal: &Fatal<TypeConfig<RT>>) -> String {
    match fatal {
        Fatal::Panicked => "its Raft has panicked (the log says where, before this): please report it".into(),
        Fatal::StorageError(_) | Fatal::Stopped => fatal.to_string(),
    }
}

/// Calls something; a panic is an error with its words.
pub(crate) fn catch_panic<T>(call: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(call)).map_err(|panic| panic_message(&*panic).to_owned())
}

fn panic_message(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("it did not say why")
}
