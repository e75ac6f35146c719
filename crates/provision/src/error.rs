//! Creates and combines errors.

use deploy::CommandError;
use std::path::Path;

/// Returns the error for a file that the user named.
pub fn cannot_read(path: &Path, reason: impl std::fmt::Display) -> CommandError {
    CommandError::text(format!("cannot read {}: {reason}", path.display()))
}

/// Returns the values of `results` in order, or all errors as one.
pub(crate) fn collect_all<T>(results: Vec<Result<T, CommandError>>) -> Result<Vec<T>, CommandError> {
    let errors: Vec<String> = results.iter().filter_map(|result| Some(result.as_ref().err()?.to_string())).collect();
    if errors.is_empty() { results.into_iter().collect() } else { Err(CommandError::text(errors.join("\n"))) }
}

/// Adds a final line to an error.
pub fn with_advice(advice: &'static str) -> impl Fn(CommandError) -> CommandError {
    move |error| match error {
        CommandError::Silent(_) => error,
        _ => CommandError::text(format!("{error}\n{advice}")),
    }
}
