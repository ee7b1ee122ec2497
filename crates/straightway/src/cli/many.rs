//! Sends many files to a node, several at a time: the common part of `put` and `sync`.
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::StreamExt;
use http::StatusCode;

use super::failure::CommandFailure;
use super::files::{LocalFile, SkippedPath};
use super::output::{TransferBar, escape_controls, print_error};
use crate::client::{ClientError, Progress};

/// Forwards one file's upload progress to the progress bar that all files share.
pub(super) struct FileProgress {
    bar: Arc<TransferBar>,
    done_bytes: AtomicU64,
}

impl FileProgress {
    pub(super) fn new(bar: &Arc<TransferBar>) -> Arc<Self> {
        Arc::new(Self { bar: bar.clone(), done_bytes: AtomicU64::new(0) })
    }
}

impl Progress for FileProgress {
    /// Does nothing, because the bar already knows the total length of all files.
    fn total(&self, _bytes: u64) {}

    fn done(&self, bytes: u64) {
        self.bar.advance(bytes.saturating_sub(self.done_bytes.swap(bytes, Ordering::Relaxed)));
    }
}

/// Runs `action` on each file, at most `jobs` at a time. Reports a file that fails and goes on, unless the others would fail too (no
/// connection, wrong token). Returns whether all succeeded.
pub(super) async fn for_each_file<F: Future<Output = Result<(), CommandFailure>>>(
    files: Vec<LocalFile>,
    jobs: usize,
    bar: &TransferBar,
    json: bool,
    action: impl Fn(LocalFile) -> F,
) -> Result<bool, CommandFailure> {
    let mut outcomes = futures_util::stream::iter(files).map(action).buffer_unordered(jobs);
    let mut all_succeeded = true;
    while let Some(outcome) = outcomes.next().await {
        match outcome {
            Ok(()) => {}
            Err(CommandFailure::Error(error)) if is_per_file_error(&*error) => {
                all_succeeded = false;
                bar.suspend(|| print_error(&*error, json));
            }
            Err(failure) => return Err(failure),
        }
    }
    Ok(all_succeeded)
}

/// Whether `error` affects only one file, so that the remaining files may still succeed.
fn is_per_file_error(error: &(dyn std::error::Error + 'static)) -> bool {
    match error.downcast_ref() {
        Some(ClientError::Refused { status, .. }) => *status != StatusCode::UNAUTHORIZED,
        Some(ClientError::File { .. } | ClientError::Digest { .. }) => true,
        _ => false,
    }
}

/// Prints an error or a warning for each skipped path. Returns true if there were no errors.
pub(super) fn print_skipped(skipped: &[SkippedPath], quiet: bool) -> bool {
    for SkippedPath { path, why: reason, is_failure } in skipped {
        let level = if *is_failure { "error" } else { "warning" };
        if *is_failure || !quiet {
            eprintln!(
                "{level}: {} {}",
                escape_controls(&path.display().to_string()),
                escape_controls(reason)
            );
        }
    }
    skipped.iter().all(|path| !path.is_failure)
}
