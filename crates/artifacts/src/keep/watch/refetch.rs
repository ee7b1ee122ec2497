//! Fetches the lost files of one item from their origins, one at a time.
use http::StatusCode;
use straightway_proxy::keep::RefetchError;
use straightway_proxy::redacted;

use super::census::ItemDamage;
use crate::keep::service::Keeps;
use crate::keep::stored::{StoredStem, locate_file};

/// Maximum number of failed requests in one attempt to refetch an item. The remaining files are left for the next attempt.
const MAX_FAILURES: usize = 64;
/// A refetch can download the files successfully and still leave them missing from the cache. A warning is logged after this many such
/// attempts in a row.
const MAX_SILENT_ATTEMPTS: u32 = 4;

/// The retry state for refetching the lost files of one eviction-protected artifact version or set of paths.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct RefetchAttempts {
    pub(super) count: u32,
    /// Whether the last attempt has failed.
    pub(super) has_failed: bool,
    pub(super) has_warned: bool,
}

/// The result of one attempt to refetch lost files.
pub(in crate::keep) enum RefetchOutcome {
    /// No file needed refetching. A branch or tag that has moved at the origin does not count as a loss.
    Needless,
    Fetched,
    /// At least one file could not be refetched. Contains the error message of one failure.
    Failed(String),
}

/// Makes one attempt to refetch an item's lost files, and logs the result. Returns the updated retry state.
pub(super) async fn attempt(
    keeps: &Keeps,
    damage: &ItemDamage,
    earlier: RefetchAttempts,
) -> RefetchAttempts {
    let name = &*damage.name;
    let attempts = RefetchAttempts { count: earlier.count + 1, has_failed: false, ..earlier };
    let reason = match refetch(keeps, damage.lost_stems().collect(), |stem| keeps.owns(stem)).await
    {
        RefetchOutcome::Failed(reason) => reason,
        RefetchOutcome::Fetched if attempts.count >= MAX_SILENT_ATTEMPTS => {
            "they are not stored".to_owned()
        }
        RefetchOutcome::Fetched => {
            tracing::info!(name, "lost files of a keep were fetched again");
            return attempts;
        }
        RefetchOutcome::Needless => return attempts,
    };
    if damage.is_complete {
        return attempts;
    }
    if !earlier.has_warned {
        tracing::warn!(
            reason,
            "kept files are lost, and the node could not fetch them again without a login; it goes on trying. Bring their disk or member back, import them, or run: straightway warm {name}",
        );
    }
    RefetchAttempts { has_failed: true, has_warned: true, ..attempts }
}

/// Downloads the lost files in `stems` from their origins again. Skips a file if some member still has it. Also skips it if `is_duty(key)`
/// is `false`, meaning that this node is not responsible for the file.
pub(in crate::keep) async fn refetch(
    keeps: &Keeps,
    mut stems: Vec<StoredStem<'_>>,
    is_duty: impl Fn(&str) -> bool,
) -> RefetchOutcome {
    let mut outcome = RefetchOutcome::Needless;
    let Some(proxy) = keeps.proxy().filter(|_| !keeps.is_behind()) else { return outcome };
    // Check that the files are still protected and still lost. Since the scan, a purge may have removed them, or a member with a copy may
    // have returned.
    stems.retain(|stored| keeps.ledger.read().claim(stored.stem).is_some());
    let lost = keeps.lost_everywhere(stems).await;
    let routes = keeps.routes();
    let mut places: Vec<_> = lost
        .iter()
        .filter_map(|stored| Some((locate_file(&routes, stored.file)?, stored)))
        .collect();
    places.sort_by_key(|(place, _)| place.is_pointer());
    if places.len() < lost.len() {
        outcome = RefetchOutcome::Failed("no route leads to their origin any more".to_owned());
    }
    if places.extract_if(.., |(place, _)| place.is_offline()).count() > 0 {
        outcome = RefetchOutcome::Failed("the node is offline".to_owned());
    }
    let mut failures = 0;
    for (place, stored) in places {
        if failures == MAX_FAILURES
            || !is_duty(stored.stem)
            || !is_missing_locally(keeps, stored).await
        {
            continue;
        }
        let is_pointer = !stored.is_blob && place.is_pointer();
        let blob = stored.is_blob.then_some(&**stored.stem);
        tracing::debug!(key = &*redacted(stored.stem), "fetching a kept file again");
        let failure = place.refetch(proxy, stored.part_to_refetch(), blob).await.err();
        failures += usize::from(failure.is_some());
        let has_moved_on = |error: &_| matches!(error, RefetchError::Status(StatusCode::NOT_FOUND));
        let is_at_stake = !is_pointer || !failure.as_ref().is_none_or(has_moved_on);
        if is_at_stake && !matches!(outcome, RefetchOutcome::Failed(_)) {
            outcome = failure
                .map_or(RefetchOutcome::Fetched, |error| RefetchOutcome::Failed(error.to_string()));
        }
    }
    outcome
}

async fn is_missing_locally(keeps: &Keeps, stored: &StoredStem<'_>) -> bool {
    let responses = &keeps.storage().responses;
    responses.is_kept_anywhere(stored.stem)
        && responses
            .content_of(stored.stem)
            .await
            .is_ok_and(|content| !stored.is_stored_in(&content))
}
