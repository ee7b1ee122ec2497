//! The error type of the commands.
use std::error::Error;

/// A command's outcome other than success.
#[derive(Debug)]
pub(super) enum CommandFailure {
    /// An error, to be printed with its causes.
    Error(Box<dyn Error + Send + Sync>),
    /// A failure that has been printed already.
    Printed,
}

impl<E: Error + Send + Sync + 'static> From<E> for CommandFailure {
    fn from(error: E) -> Self {
        Self::Error(Box::new(error))
    }
}
