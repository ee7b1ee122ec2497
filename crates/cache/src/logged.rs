//! [`LoggedResult`]: logs the cause of a failure that the caller recovers from.
use std::error::Error;

/// Converts a `Result` into an `Option` and logs the error, for callers that have a fallback.
pub(crate) trait LoggedResult<T> {
    /// Like [`Result::ok`], but logs `message` with the error and its causes at debug level.
    fn ok_or_log(self, message: &str) -> Option<T>;
}

impl<T, E: Error + 'static> LoggedResult<T> for Result<T, E> {
    fn ok_or_log(self, message: &str) -> Option<T> {
        self.inspect_err(|error| log(error, message)).ok()
    }
}

#[cold]
fn log(error: &(dyn Error + 'static), message: &str) {
    tracing::debug!(error, "{message}");
}
