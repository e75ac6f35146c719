//! Interprets the lines that a running restic command prints.

use crate::error::{Cause, Error};
use crate::sandbox::{DATA_DIR, Place};
use rustix::fs::{AtFlags, CWD, StatxFlags};
use rustix::io::Errno;
use rustix::process::Signal;
use serde_json::Value;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The exit code of a backup that saved a snapshot without some of the files.
const EXIT_INCOMPLETE: i32 = 3;

/// A summary of a command's output so far. Its size does not depend on the amount of output.
#[derive(Debug, Default)]
pub(crate) struct Output {
    /// The command's result: the last line of standard output that is not a progress message.
    pub(crate) result: String,
    /// The number of bytes of file content that the command has processed, if it reports them.
    pub(crate) done_bytes: Option<u64>,
    /// The most significant error.
    pub(crate) error: Option<Error>,
    /// Whether a file was removed before restic could read it.
    has_vanished_files: bool,
    /// Whether restic failed to load some snapshots from the repository. It then prints a partial list, but still exits
    /// with status 0.
    has_missed_snapshots: bool,
    /// The directories that the command reads or writes.
    places: Vec<Place>,
    /// The Unix time at which the command started.
    started: Option<Duration>,
}

impl Output {
    /// Returns the empty output of a command that has just started.
    #[expect(clippy::disallowed_methods, reason = "compared with file times, which come from the real clock")]
    pub(crate) fn new(places: &[Place]) -> Output {
        Output {
            places: places.to_vec(),
            started: SystemTime::now().duration_since(UNIX_EPOCH).ok(),
            ..Output::default()
        }
    }

    /// Records a line of standard output.
    pub(crate) fn add_stdout(&mut self, line: String) {
        if line.starts_with('{')
            && let Ok(message) = serde_json::from_str::<Value>(&line)
        {
            let done = ["bytes_done", "bytes_restored", "total_bytes_processed"].map(|field| message[field].as_u64());
            self.done_bytes = done.into_iter().fold(self.done_bytes, Option::max);
            if message["message_type"] == "status" {
                return;
            }
        }
        self.result = line;
    }

    /// Records a line of error output. `cache_dir` is restic's directory on the local disk.
    pub(crate) fn add_stderr(&mut self, line: &str, cache_dir: &str) {
        let message: Value = serde_json::from_str(line).unwrap_or_default();
        let text = message["message"].as_str().or(message["error"]["message"].as_str()).unwrap_or(line);
        let item = message["item"].as_str().unwrap_or_default();
        let mut error = match message["during"].as_str() {
            // Ignore errors from restic's scan, which only estimates the total size.
            Some("scan") => return,
            Some("archival") if self.has_vanished(&message["error"], item) => {
                self.has_vanished_files = true;
                return;
            }
            Some("archival") => match Cause::of_line(text, cache_dir) {
                // restic reports a failed upload as an error of the file that it was reading.
                cause @ (Cause::LocalDiskFull | Cause::RepositoryFull | Cause::Damaged) => Error::new(cause, text),
                _ => match message["error"]["Err"].as_i64().and_then(|code| i32::try_from(code).ok()) {
                    Some(code) => {
                        Error::new(Cause::Unreadable, format!("{item}: {}", std::io::Error::from_raw_os_error(code)))
                    }
                    // restic 0.14 omits the reason, for example if it had to store a file again after a repair.
                    None if text == line => Error::new(Cause::Unreadable, item),
                    None => Error::new(Cause::Unreadable, text),
                },
            },
            // This error is about a file that is being restored.
            during if during == Some("restore") || text.starts_with("ignoring error for ") => {
                // The file's name is part of the text, and must not pass for a report of damage.
                let reason = text.split_once(": ").map_or(text, |(_, reason)| reason);
                let cause = match Cause::of_line(reason, cache_dir) {
                    Cause::RepositoryFull => Cause::LocalDiskFull,
                    Cause::Damaged => Cause::Damaged,
                    _ => Cause::Other,
                };
                let detail = text.strip_prefix("ignoring error for ").unwrap_or(text);
                Error::new(cause, detail)
            }
            _ => Error::new(Cause::of_line(text, cache_dir), text),
        };
        error.place = self.locate(item).map(|(position, _)| position).filter(|_| error.cause == Cause::Unreadable);
        error.reports_missing_file = text.contains("no such file") || text.contains("not exist");
        self.has_missed_snapshots |= text.contains("could not load snapshots")
            || (text.contains("load snapshot") && error.cause == Cause::Unreachable);
        let replaces = |old: &Error| {
            error.cause < old.cause || (old.cause == Cause::Other && text.starts_with("Fatal:") && !is_total(text))
        };
        if !text.trim().is_empty() && self.error.as_ref().is_none_or(replaces) {
            self.error = Some(error);
        }
    }

    /// Returns the outcome of a command that has exited.
    pub(crate) fn finish(self, status: std::process::ExitStatus) -> Result<String, Error> {
        match (status.code(), self.error) {
            (_, Some(error)) if error.cause == Cause::Unreadable || self.has_missed_snapshots => Err(error),
            (Some(0), _) => Ok(self.result),
            (Some(EXIT_INCOMPLETE), error)
                if self.has_vanished_files
                    && error.as_ref().is_none_or(|error| !error.cause.is_fatal() && error.cause != Cause::Damaged) =>
            {
                Ok(self.result)
            }
            (Some(_), Some(error)) => Err(error),
            _ => {
                let is_killed = status.signal() == Some(Signal::KILL.as_raw());
                let advice = if is_killed { "; check whether the node is out of memory" } else { "" };
                Err(Error::new(Cause::Other, format!("it ended with {status}{advice}")))
            }
        }
    }

    /// Returns true if `error` means that the file at the path `item` was removed during the backup.
    fn has_vanished(&self, error: &Value, item: &str) -> bool {
        // restic 0.14 prints the error number or, for some errors, an empty object. Newer versions print a message.
        match (error["message"].as_str(), error["Err"].as_i64()) {
            (Some(message), _) => message.ends_with("no such file or directory"),
            (None, Some(code)) => code == i64::from(Errno::NOENT.raw_os_error()),
            // The error has no details, so look up the file. This is impossible if its name is not valid UTF-8, because
            // restic prints U+FFFD in place of the invalid bytes.
            (None, None) => !item.contains(char::REPLACEMENT_CHARACTER) && self.is_missing_or_new(item),
        }
    }

    /// Returns the position of the place that has a file, and the file's path on the node. restic names some files relative
    /// to its working directory.
    fn locate(&self, item: &str) -> Option<(usize, PathBuf)> {
        let path = Path::new(DATA_DIR).join(item);
        let path = path.strip_prefix(DATA_DIR).ok()?;
        let mut places = self.places.iter().enumerate();
        places.find_map(|(position, place)| Some((position, place.dir.join(path.strip_prefix(&place.inside).ok()?))))
    }

    /// Returns true if the file does not exist, or was created after the command started. A file such as a database's
    /// journal can be removed and created again before restic reports its error.
    fn is_missing_or_new(&self, item: &str) -> bool {
        let Some((_, path)) = self.locate(item) else { return false };
        match rustix::fs::statx(CWD, path, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::BTIME) {
            Ok(stat) if stat.stx_mask & StatxFlags::BTIME.bits() != 0 => {
                let created = Duration::new(u64::try_from(stat.stx_btime.tv_sec).unwrap_or(0), stat.stx_btime.tv_nsec);
                self.started.is_some_and(|started| created > started)
            }
            result => matches!(result, Err(Errno::NOENT)),
        }
    }
}

/// Returns true for the last line of a failed restore or check, which names no cause.
fn is_total(line: &str) -> bool {
    line.starts_with("Fatal: There were ") || line == "Fatal: repository contains errors"
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::process::ExitStatusExt;

    fn incomplete_backup(errors: &[&str]) -> Result<String, Cause> {
        let mut output = Output::default();
        for error in errors {
            let line = format!(r#"{{"message_type":"error","error":{error},"during":"archival","item":"/"}}"#);
            output.add_stderr(&line, "/cache");
        }
        output.add_stderr("Warning: at least one source file could not be read", "/cache");
        output.add_stdout("summary".into());
        output.add_stdout(r#"{"message_type":"status","bytes_done":3}"#.into());
        assert_eq!(output.done_bytes, Some(3));
        output.finish(std::process::ExitStatus::from_raw(EXIT_INCOMPLETE << 8)).map_err(|error| error.cause)
    }

    #[test]
    fn partial_list_of_snapshots_is_an_error() {
        let mut output = Output::default();
        output.add_stderr("could not load snapshots: connection lost", "/cache");
        output.add_stdout("[]".into());
        assert_eq!(output.finish(std::process::ExitStatus::default()).unwrap_err().cause, Cause::Unreachable);
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the test uses real files")]
    fn error_without_details_is_tolerated_for_a_removed_or_recreated_file() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("unreadable"), "").unwrap();
        let mut output = Output::new(&[Place::root(dir.path())]);
        // File times can lag the clock by one tick. Wait, so that the next file is dated after the command's start.
        std::thread::sleep(Duration::from_millis(20));
        std::fs::write(dir.path().join("recreated"), "").unwrap();
        for (item, cause) in [("sub/removed", None), ("recreated", None), ("unreadable", Some(Cause::Unreadable))] {
            let line = format!(r#"{{"message_type":"error","error":{{}},"during":"archival","item":"{item}"}}"#);
            output.add_stderr(&line, "/cache");
            assert_eq!(output.error.as_ref().map(|error| error.cause), cause, "{item}");
        }
    }

    #[test]
    fn only_vanished_files_are_tolerated() {
        let vanished = [r#"{"Op":"lstat","Path":"a","Err":2}"#, r#"{"message":"lstat a: no such file or directory"}"#];
        assert_eq!(incomplete_backup(&vanished), Ok("summary".into()));
        for unreadable in [r#"{"Op":"open","Path":"a","Err":13}"#, r#"{"message":"open a: permission denied"}"#, "{}"] {
            assert_eq!(incomplete_backup(&[vanished[0], unreadable]), Err(Cause::Unreadable), "{unreadable}");
        }
        assert_eq!(incomplete_backup(&[]), Err(Cause::Other));
    }

    #[test]
    fn missing_file_is_recognized_in_the_output() {
        for (line, is_missing) in [("Fatal: open /r/index/1f: no such file or directory", true), ("Fatal: no", false)] {
            let mut output = Output::default();
            output.add_stderr(line, "/cache");
            assert_eq!(output.error.unwrap().reports_missing_file, is_missing, "{line}");
        }
    }
}
