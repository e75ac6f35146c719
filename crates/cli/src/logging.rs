//! Logging setup for the daemon and its helper processes, `swarmlite data-path` and `swarmlite proxy`.

use crate::journal::{self, JournalWriter};
use clap::ValueEnum;
use serde::Deserialize;
use std::io::IsTerminal as _;
use tracing::level_filters::LevelFilter;
use tracing_subscriber::fmt::writer::BoxMakeWriter;

/// The filter for third-party crates when the log level is `info`. It shows only warnings and errors. openraft is
/// limited to errors, because it warns on every retry to a manager that is down, several times per second.
const LIBRARY_FILTER: &str = "openraft=error,chitchat=warn,sled=warn";
/// The filter for third-party crates when the log level is `debug` or `trace`. It limits them to `info`, because they
/// would otherwise flood the log with a message for every frame and lock.
const LIBRARY_FILTER_DEBUG: &str = "openraft=info,chitchat=info,sled=info,h2=info,\
    hyper=info,hyper_util=info,tonic=info,tower=info,rustls=info,bollard=info";

/// The log format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum LogFormat {
    Text,
    Json,
}

/// Prepends the library defaults to the user's filter, which can override them.
fn with_libraries(filter: &str) -> String {
    let level = filter.split(',').find_map(|word| word.trim().parse::<LevelFilter>().ok());
    let libraries = match level {
        Some(LevelFilter::DEBUG | LevelFilter::TRACE) => LIBRARY_FILTER_DEBUG,
        Some(LevelFilter::INFO) => LIBRARY_FILTER,
        Some(LevelFilter::WARN) => "openraft=error",
        _ => return filter.to_owned(),
    };
    format!("{libraries},{filter}")
}

/// Initializes logging. Fails if `level` is invalid.
pub(crate) fn start(level: &str, format: LogFormat) -> Result<(), String> {
    // `EnvFilter` treats an unknown word as a target name and would silently hide all other messages.
    let is_known = |word: &str| word.contains(['=', '[', ':', '_']) || word.parse::<LevelFilter>().is_ok();
    if let Some(word) = level.split(',').map(str::trim).find(|word| !word.is_empty() && !is_known(word)) {
        return Err(format!("unknown level `{word}`"));
    }
    let filter = tracing_subscriber::EnvFilter::builder().parse(with_libraries(level));
    let filter = filter.map_err(|e| e.to_string())?;
    let writer =
        if journal::is_stderr() { BoxMakeWriter::new(JournalWriter) } else { BoxMakeWriter::new(std::io::stderr) };
    let logging = tracing_subscriber::fmt().with_env_filter(filter).with_writer(writer);
    // A failed write, for example to a closed terminal, must not stop the process.
    let logging = logging.with_ansi(std::io::stderr().is_terminal()).log_internal_errors(false);
    match format {
        LogFormat::Text => logging.try_init(),
        LogFormat::Json => logging.json().try_init(),
    }
    .map_err(|e| e.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn libraries_are_quieter_by_default() {
        assert_eq!(with_libraries("info"), format!("{LIBRARY_FILTER},info"));
        assert_eq!(with_libraries("info,openraft=info"), format!("{LIBRARY_FILTER},info,openraft=info"));
        assert_eq!(
            with_libraries("swarmlite_raft=debug, TRACE"),
            format!("{LIBRARY_FILTER_DEBUG},swarmlite_raft=debug, TRACE")
        );
        assert_eq!(with_libraries("error"), "error");
    }
}
