//! A broken promise.

use swarmlite_tests::ApiError;

pub(crate) type Checked<T = ()> = Result<T, Finding>;

#[derive(Debug, Clone)]
pub(crate) struct Finding {
    /// The promise and its check, such as `status/containers`. A reduced scenario must fail the same check.
    pub(crate) check: &'static str,
    pub(crate) message: String,
    /// Whether waiting for the swarm cannot make the check pass.
    pub(crate) is_final: bool,
}

/// Fails a check that may pass later.
pub(crate) fn fail<T>(check: &'static str, message: String) -> Checked<T> {
    Err(Finding { check, message, is_final: false })
}

/// Fails a check for good.
pub(crate) fn fail_finally<T>(check: &'static str, message: String) -> Checked<T> {
    Err(Finding { check, message, is_final: true })
}

/// Reports that the swarm or an application did not respond.
pub(crate) fn unresponsive(message: String) -> Finding {
    Finding { check: "status/responds", message, is_final: false }
}

/// Any other error may be one of the explorer or of the host.
impl From<String> for Finding {
    fn from(message: String) -> Self {
        Self { check: "setup/error", message, is_final: false }
    }
}

impl From<ApiError> for Finding {
    fn from(error: ApiError) -> Self {
        String::from(error).into()
    }
}

impl std::fmt::Display for Finding {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{}: {}", self.check, self.message)
    }
}
