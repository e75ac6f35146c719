//! Panic handling. A panic in code that this crate calls becomes an error, and a panic in openraft marks the member as
//! stopped.
//!
//! openraft normally reports in its metrics why it has stopped. If its core task panics, however, the metrics channel
//! closes without reporting an error. Uncorrected, the last metrics could show this member as the leader forever.

use crate::types::TypeConfig;
use openraft::RaftMetrics;
use openraft::errors::Fatal;
use openraft_rt::AsyncRuntime;
use std::any::Any;
use std::borrow::Cow;
use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Once;

/// Returns the metrics to report after openraft's metrics channel has closed with `last` as its final value. If `last`
/// shows no error, openraft has panicked.
pub(crate) fn final_metrics<RT: AsyncRuntime>(
    last: &RaftMetrics<TypeConfig<RT>>,
) -> Cow<'_, RaftMetrics<TypeConfig<RT>>> {
    match &last.running_state {
        Err(_) => Cow::Borrowed(last),
        Ok(()) => Cow::Owned(RaftMetrics { running_state: Err(Fatal::Panicked), ..last.clone() }),
    }
}

/// Describes why a member has stopped.
pub(crate) fn describe_fatal<RT: AsyncRuntime>(fatal: &Fatal<TypeConfig<RT>>) -> String {
    match fatal {
        Fatal::Panicked => {
            "Raft has panicked (see the earlier log output for the location): please report this bug".into()
        }
        Fatal::StorageError(error) => {
            // openraft prefixes the cause with a debug dump of the operation and a type name, and has no accessor for
            // the cause. This crate's errors mention Raft and need no prefix; a bare OS error needs the operation.
            let text = error.to_string();
            match text.split_once("std::io::error::Error: ") {
                Some((_, cause)) if cause.contains("Raft") => cause.to_owned(),
                Some((operation, cause)) => format!("{operation}{cause}"),
                None => text,
            }
        }
        Fatal::Stopped => fatal.to_string(),
    }
}

/// Calls `call` and converts a panic into an error with the panic message.
pub(crate) fn catch_panic<T>(call: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(call)).map_err(|panic| panic_message(&*panic).to_owned())
}

/// Like [`catch_panic`], for a library that panics on damaged data. The process's panic hook does not run, because it
/// would report an internal error.
pub(crate) fn catch_expected_panic<T>(call: impl FnOnce() -> T) -> Result<T, String> {
    thread_local!(static IS_EXPECTED: Cell<bool> = const { Cell::new(false) });
    static WRAP_HOOK: Once = Once::new();
    WRAP_HOOK.call_once(|| {
        let report = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            if !IS_EXPECTED.get() {
                report(panic);
            }
        }));
    });
    let was_expected = IS_EXPECTED.replace(true);
    let result = catch_panic(call);
    IS_EXPECTED.set(was_expected);
    result
}

fn panic_message(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("no panic message")
}
