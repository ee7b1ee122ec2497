//! [`LoggedResult`]: logs the cause of a failure that the caller recovers from.
use std::error::Error;

/// Converts a `Result` into an `Option` and logs the error, for callers that treat a failure like a missing value.
pub(crate) trait LoggedResult<T> {
    /// Like [`Result::ok`], but logs `message` with the error and its causes at debug level.
    fn ok_or_log(self, message: &str) -> Option<T>;
}

impl<T, E: Into<Box<dyn Error + Send + Sync>>> LoggedResult<T> for Result<T, E> {
    fn ok_or_log(self, message: &str) -> Option<T> {
        match self {
            Ok(value) => Some(value),
            Err(error) => {
                let error: Box<dyn Error + Send + Sync> = error.into();
                log(&*error, message);
                None
            }
        }
    }
}

#[cold]
fn log(error: &(dyn Error + 'static), message: &str) {
    tracing::debug!(error, "{message}");
}
