//! Logs to systemd's journal with a priority on each line, so that `journalctl -p warning` finds warnings.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd as _;
use std::os::unix::fs::MetadataExt as _;
use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

/// Returns whether stderr is connected to the journal (`$JOURNAL_STREAM` in systemd.exec(5)).
pub(crate) fn is_stderr() -> bool {
    let stream = std::env::var("JOURNAL_STREAM").unwrap_or_default();
    let stderr = io::stderr().as_fd().try_clone_to_owned().and_then(|stderr| File::from(stderr).metadata());
    stderr.is_ok_and(|stderr| stream == format!("{}:{}", stderr.dev(), stderr.ino()))
}

/// Creates a writer for each log line.
pub(crate) struct JournalWriter;

/// Writes one line, prefixed with its priority (sd-daemon(3)).
pub(crate) struct JournalLine(&'static str);

impl<'a> MakeWriter<'a> for JournalWriter {
    type Writer = JournalLine;

    fn make_writer(&'a self) -> JournalLine {
        JournalLine("")
    }

    fn make_writer_for(&'a self, meta: &Metadata<'_>) -> JournalLine {
        JournalLine(match *meta.level() {
            Level::ERROR => "<3>",
            Level::WARN => "<4>",
            Level::INFO => "<6>",
            Level::DEBUG | Level::TRACE => "<7>",
        })
    }
}

impl Write for JournalLine {
    /// `tracing_subscriber` passes each line in a single call.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        io::stderr().write_all(&[self.0.as_bytes(), line].concat())?;
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
