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
    purging: &PurgeContext,
    key: &str,
    expect: Expect,
) -> Result<bool, CacheError> {
    check_key(key)?;
    let hash = purging.catalog.hash(key);
    let begin = |only_at| PurgeAttempt::removal(purging, PurgeTarget::Key { hash, only_at });
    let failed = || CacheError::PreconditionFailed { key: key.to_owned() };
    let unconditional = (expect == Expect::Any).then(|| begin(None));
    let found = purging.reads.peek(key).await;
    let live = !matches!(found, Ok(None));
    let found = match found {
        // An I/O error means that the object is kept (exempt from eviction) but currently unreadable. An unconditional removal can proceed
        // without reading it.
        Err(CacheError::Io { .. }) if unconditional.is_some() => None,
        found => found?,
    };
    let (attempt, current) = match (unconditional, expect, &found) {
        (Some(attempt), ..) => (attempt, ExpectedExtent::Any),
        (None, Expect::Absent, None) => return Ok(false),
        (None, Expect::Version(version), Some(description)) if description.version == version => {
            let location = Some(description.location());
            (begin(location), ExpectedExtent::Is(location))
        }
        _ => return Err(failed()),
    };
    let why = RemovalCause::Removed { key: key.to_owned(), live };
    let committed =
        purging.committer.commit(IndexChange::Remove { hash, current, why }, None).await?;
    attempt.disarm();
    if !committed.applied {
        return Err(failed());
    }
    Ok(live && committed.previous.is_some())
}

/// Removes the object for `key`, and fails any uploads to that key that are in progress. Returns `true` if it removed an object that a
/// listing would have shown.
pub(super) async fn purge_key(purging: &PurgeContext, key: String) -> Result<bool, CacheError> {
    check_key(&key)?;
    let hash = purging.catalog.hash(&key);
    let attempt = PurgeAttempt::purge(purging, PurgeTarget::Key { hash, only_at: None });
    let live = match purging.reads.is_listed(&key).await {
        // An I/O error means that the object is kept (exempt from eviction) but currently unreadable, so count it as existing.
        Err(CacheError::Io { .. }) => true,
        is_listed => is_listed?,
    };
    let change = IndexChange::Remove {
        hash,
        current: ExpectedExtent::Any,
        why: RemovalCause::Purged { key, live },
    };
    let committed = purging.committer.commit(change, None).await?;
    attempt.disarm();
    Ok(live && committed.previous.is_some())
}
