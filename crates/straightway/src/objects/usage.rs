//! Scans the cache to measure its disk usage. Scans run one at a time, on a blocking thread.
use std::sync::Arc;

use straightway_proxy::Routes;
use straightway_proxy::usage::{CacheUsage, UsageCounter};
use tokio::sync::Semaphore;

use super::names::{is_object_key, is_url};
use crate::storage::Storage;

/// Allows one disk usage scan at a time, because each takes a CPU core and tens of MiB.
static SCAN_LOCK: Semaphore = Semaphore::const_new(1);

/// Selects the objects that a disk usage scan includes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SurveyScope {
    /// All objects that clients can ask for.
    All,
    /// Only cached origin responses. Used in a cluster, where uploaded objects are counted from the catalogue.
    Responses,
}

/// Measures the disk usage of the objects under `prefix`. `host` is the host name under which the user reaches the node.
///
/// # Errors
/// A message for the operator.
pub(crate) async fn survey(
    storage: Storage,
    routes: Arc<Routes>,
    (prefix, host): (String, String),
    scope: SurveyScope,
) -> Result<CacheUsage, String> {
    run_exclusively(move || {
        let mut counter = UsageCounter::new(&routes, &prefix, &host);
        let is_complete = storage.measure(
            &counter.prefixes_to_scan(),
            UsageCounter::needs_attributes,
            |key, bytes, attributes| {
                if is_url(key) || (scope == SurveyScope::All && !is_object_key(key)) {
                    counter.add(key, bytes, attributes);
                }
            },
        );
        let error_message =
            "the cache file could not be read; try again, and look at the node's log";
        if is_complete { Ok(counter.finish()) } else { Err(error_message.to_owned()) }
    })
    .await
}

/// Runs the disk usage scan `survey` on a blocking thread, after earlier scans have finished. A running scan holds its permit until it
/// ends, even if the future is dropped.
pub(super) async fn run_exclusively(
    survey: impl FnOnce() -> Result<CacheUsage, String> + Send + 'static,
) -> Result<CacheUsage, String> {
    let permit = SCAN_LOCK.acquire().await;
    let task = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        survey()
    });
    task.await.map_err(|error| format!("the survey was interrupted ({error}); try again"))?
}
