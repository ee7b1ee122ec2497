//! Removals and purges of one key.
use super::PurgeContext;
use super::overdue::PurgeAttempt;
use crate::durable::change::{ExpectedExtent, IndexChange, RemovalCause};
use crate::error::CacheError;
use crate::meta::check_key;
use crate::state::overdue::PurgeTarget;
use crate::write::object::Expect;

/// Removes the object for `key` if the precondition `expect` holds. Returns whether an unexpired object was removed. Implements
/// [`crate::RawDiskCache::remove_if`].
pub(crate) async fn remove_if(
    context: &PurgeContext,
    key: &str,
    expect: Expect,
) -> Result<bool, CacheError> {
    check_key(key)?;
    let hash = context.catalog.hash(key);
    let begin_attempt =
        |only_at| PurgeAttempt::for_removal(context, PurgeTarget::Key { hash, only_at });
    let precondition_error = || CacheError::PreconditionFailed { key: key.to_owned() };
    let unconditional = (expect == Expect::Any).then(|| begin_attempt(None));
    let lookup = context.reads.peek(key).await;
    let is_live = !matches!(lookup, Ok(None));
    let lookup = match lookup {
        // An I/O error means that the object is kept (exempt from eviction) but currently unreadable. An unconditional removal can proceed
        // without reading it.
        Err(CacheError::Io { .. }) if unconditional.is_some() => None,
        lookup => lookup?,
    };
    let (attempt, expected_extent) = match (unconditional, expect, &lookup) {
        (Some(attempt), ..) => (attempt, ExpectedExtent::Any),
        (None, Expect::Absent, None) => return Ok(false),
        (None, Expect::Version(version), Some(description)) if description.version == version => {
            let location = Some(description.location());
            (begin_attempt(location), ExpectedExtent::Is(location))
        }
        _ => return Err(precondition_error()),
    };
    let cause = RemovalCause::Removed { key: key.to_owned(), live: is_live };
    let committed = context
        .committer
        .commit(IndexChange::Remove { hash, current: expected_extent, why: cause }, None)
        .await?;
    attempt.disarm();
    if !committed.applied {
        return Err(precondition_error());
    }
    Ok(is_live && committed.previous_location.is_some())
}

/// Removes the object for `key`, and fails any uploads to that key that are in progress. Returns `true` if it removed an object that a
/// listing would have shown.
pub(super) async fn purge_key(context: &PurgeContext, key: String) -> Result<bool, CacheError> {
    check_key(&key)?;
    let hash = context.catalog.hash(&key);
    let attempt = PurgeAttempt::for_purge(context, PurgeTarget::Key { hash, only_at: None });
    let is_live = match context.reads.is_listed(&key).await {
        // An I/O error means that the object is kept (exempt from eviction) but currently unreadable, so count it as existing.
        Err(CacheError::Io { .. }) => true,
        is_listed => is_listed?,
    };
    let change = IndexChange::Remove {
        hash,
        current: ExpectedExtent::Any,
        why: RemovalCause::Purged { key, live: is_live },
    };
    let committed = context.committer.commit(change, None).await?;
    attempt.disarm();
    Ok(is_live && committed.previous_location.is_some())
}
