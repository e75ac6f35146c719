//! The trace of a run, with one line per event. Two runs of the same seed must produce identical bytes.

use std::cell::RefCell;
use std::fmt;
use std::io::Write as _;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The number of recent lines kept for failure reports.
const TAIL_LINES: usize = 60;

struct Trace {
    now: Duration,
    print: bool,
    hash: u64,
    events: u64,
    tail: std::collections::VecDeque<String>,
}

/// The step counter, which the watchdog thread reads.
static STEPS: AtomicU64 = AtomicU64::new(0);

thread_local! {
    static TRACE: RefCell<Trace> = const {
        RefCell::new(Trace { now: Duration::ZERO, print: false, hash: 0xcbf2_9ce4_8422_2325, events: 0, tail: std::collections::VecDeque::new() })
    };
}

/// A digest for comparing two traces.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fingerprint {
    /// FNV-1a over all lines.
    pub hash: u64,
    /// The number of lines.
    pub events: u64,
}

/// Starts a new trace. If `print` is true, its lines are written to standard output.
pub fn begin(print: bool) {
    TRACE.with_borrow_mut(|t| {
        *t = Trace { now: Duration::ZERO, print, hash: 0xcbf2_9ce4_8422_2325, events: 0, tail: Default::default() };
    });
}

/// Sets the simulated time for subsequent events.
pub fn set_now(now: Duration) {
    if TRACE.with_borrow_mut(|t| std::mem::replace(&mut t.now, now)) != now {
        STEPS.fetch_add(1, Ordering::Relaxed);
    }
}

/// Returns how often the simulated time has advanced in this process.
pub fn steps() -> u64 {
    STEPS.load(Ordering::Relaxed)
}

/// Returns the simulated time.
pub fn now() -> Duration {
    TRACE.with_borrow(|t| t.now)
}

/// Adds an event. `actor` is a node, a client or `world`. The message must not contain memory addresses, keys, tokens,
/// certificates, or anything that depends on hash map order.
pub fn event(actor: &str, message: fmt::Arguments<'_>) {
    TRACE.with_borrow_mut(|t| {
        let line = format!("{:>10.3} {actor:<8} {message}\n", t.now.as_secs_f64());
        for byte in line.bytes() {
            t.hash = (t.hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
        }
        t.events += 1;
        if t.print {
            // Keep running if the reader closes the pipe, as `| head` does.
            let _reader_gone = std::io::stdout().write_all(line.as_bytes());
        }
        if t.tail.len() == TAIL_LINES {
            t.tail.pop_front();
        }
        t.tail.push_back(line);
    });
}

/// Returns the fingerprint of the trace so far.
pub fn fingerprint() -> Fingerprint {
    TRACE.with_borrow(|t| Fingerprint { hash: t.hash, events: t.events })
}

/// Returns the most recent lines.
pub fn tail() -> String {
    TRACE.with_borrow(|t| t.tail.iter().map(String::as_str).collect())
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x} ({} events)", self.hash, self.events)
    }
}

/// Adds an event to the trace: `event!("n1", "crashed, {lost} calls lost")`.
#[macro_export]
macro_rules! event {
    ($who:expr, $($what:tt)*) => {
        $crate::trace::event($who.as_ref(), format_args!($($what)*))
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fingerprint_depends_on_the_events() {
        let run = |last: &str| {
            begin(false);
            event!("n1", "started");
            set_now(Duration::from_millis(1500));
            event!("world", "{last}");
            (fingerprint(), tail())
        };
        assert_eq!(run("a"), run("a"));
        assert_ne!(run("a").0.hash, run("b").0.hash);
        assert_eq!(run("a").1, "     0.000 n1       started\n     1.500 world    a\n");
    }
}
