//! [`WarmObserver`]: the interface through which `warm` reports to its user.
use std::time::Duration;

use super::error::WarmError;

/// Receives the progress, failures and warnings of a run of `warm`.
pub trait WarmObserver: Sync {
    /// Called before each round of downloads. The first round fetches all files, and later rounds refetch evicted files. `bytes` is the
    /// round's total size, if known.
    fn begin(&self, files: usize, bytes: Option<u64>);

    /// Called with the number of bytes received since the previous call.
    fn advance(&self, bytes: u64);

    /// Called when one or more targets fail. Not called if all of them had already failed.
    fn fail(&self, error: &WarmError);

    /// Reports a warning to the user.
    fn warn(&self, text: &str);

    /// Called when requests begin to wait for the service. `cause` is worded to follow "because".
    fn wait(&self, time: Duration, cause: &'static str) {
        self.warn(&format!("warm is waiting for {} s, because {cause}", time.as_secs()));
    }
}
