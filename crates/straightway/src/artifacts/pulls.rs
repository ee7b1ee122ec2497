//! Loads the proxy's artifact pull counts and journals from the data folder, and saves the pull counts there.
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use straightway_proxy::Proxy;
use tokio::sync::oneshot;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::boxed;

const FILE_NAME: &str = "pulls";
const SAVE_INTERVAL: Duration = Duration::from_mins(1);
/// The delay after appending new pull counts to the file, which limits the write rate.
const DELAY_AFTER_APPEND: Duration = Duration::from_millis(20);
/// How long shutdown waits for the pull counts to be written.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// A handle to the background task that saves the artifact pull counts to disk. Dropping the handle ends the task.
#[derive(Debug)]
pub(crate) struct PullCountSaver {
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

impl PullCountSaver {
    /// Loads the pull counts and the journals of downloads from `data_dir`, and starts the task that saves the pull counts. If there are
    /// no saved counts and `is_cache_empty` is true, records that the node is new, so no earlier pulls can be missing from the counts.
    pub(crate) async fn open(proxy: Arc<Proxy>, data_dir: &Path, is_cache_empty: bool) -> Self {
        let reader = proxy.clone();
        let path = data_dir.join(FILE_NAME);
        let (stop, stop_signal) = oneshot::channel();
        let path_to_load = path.clone();
        if let Ok(Err(error)) = spawn_blocking(move || reader.pulls().load(&path_to_load)).await {
            if !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) {
                tracing::warn!(path = %path.display(), %error, "the counts of pulls cannot be read, so they begin anew");
            } else if is_cache_empty {
                proxy.pulls().record_first_run();
            }
        }
        let reader = proxy.clone();
        let folder = data_dir.to_owned();
        drop(spawn_blocking(move || reader.open_journals(&folder)).await);
        Self { stop, task: boxed::spawn(write_loop(proxy, path, stop_signal)) }
    }

    /// Saves the pull counts one last time, at shutdown.
    pub(crate) async fn close(self) {
        drop(self.stop);
        drop(timeout(STOP_TIMEOUT, self.task).await);
    }
}

/// The event that triggers a write of the pull counts.
#[derive(Clone, Copy, PartialEq, Eq)]
enum WriteCause {
    NewCounts,
    Interval,
    Stop,
}

async fn write_loop(proxy: Arc<Proxy>, path: PathBuf, mut stop_signal: oneshot::Receiver<()>) {
    let mut has_failed = false;
    // Schedule the first save immediately, so that the file records when counting began even if the process is killed early.
    let mut next_save = Instant::now();
    loop {
        let cause = tokio::select! {
            biased;
            _ = &mut stop_signal => WriteCause::Stop,
            () = sleep_until(next_save) => WriteCause::Interval,
            () = proxy.pulls().wait_for_new_pulls(), if !has_failed => WriteCause::NewCounts,
        };
        let writer = proxy.clone();
        let file = path.clone();
        let outcome = spawn_blocking(move || write_once(&writer, &file, cause)).await;
        let error = outcome.ok().and_then(Result::err);
        if let Some(error) = error.as_ref().filter(|_| !has_failed) {
            tracing::warn!(path = %path.display(), %error, "a restart will forget the counts of pulls; check --data-dir");
        }
        has_failed = error.is_some();
        match cause {
            WriteCause::NewCounts => sleep(DELAY_AFTER_APPEND).await,
            WriteCause::Interval => next_save = Instant::now() + SAVE_INTERVAL,
            WriteCause::Stop => return,
        }
    }
}

fn write_once(proxy: &Proxy, path: &Path, cause: WriteCause) -> std::io::Result<()> {
    let pulls = proxy.pulls();
    let is_due = pulls.is_save_due() || cause == WriteCause::Stop;
    // Skip saving on a node without mirrors, so that it does not need a data folder just for pull counts.
    let has_mirrors = || !proxy.routes.load().kinds().is_empty();
    match cause {
        WriteCause::NewCounts => pulls.append(path),
        _ if is_due && has_mirrors() => pulls.save(path),
        _ => Ok(()),
    }
}
