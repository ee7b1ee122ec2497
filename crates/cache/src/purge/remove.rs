//! Removals and purges of one key.
use super::Purging;
use super::overdue::Attempt;
use crate::durable::change::{Change, Current, Why};
use crate::error::CacheError;
use crate::meta::check_key;
use crate::state::overdue::Target;
use crate::write::object::Expect;

/// As [`crate::RawDiskCache::remove_if`].
pub(crate) async fn remove_if(
    purging: &Purging,
    key: &str,
    expect: Expect,
) -> Result<bool, CacheError> {
    check_key(key)?;
    let hash = purging.catalog.hash(key);
    let begin = |only_at| Attempt::removal(purging, Target::Key { hash, only_at });
    let failed = || CacheError::PreconditionFailed { key: key.to_owned() };
    let unconditional = (expect == Expect::Any).then(|| begin(None));
    let found = purging.reads.peek(key).await;
    let live = !matches!(found, Ok(None));
    let found = match found {
        // A kept object that cannot be read now.
        Err(CacheError::Io { .. }) if unconditional.is_some() => None,
        found => found?,
    };
    let (attempt, current) = match (unconditional, expect, &found) {
        (Some(attempt), ..) => (attempt, Current::Any),
        (None, Expect::Absent, None) => return Ok(false),
        (None, Expect::Version(version), Some(description)) if description.version == version => {
            let location = Some(description.location());
            (begin(location), Current::Is(location))
        }
        _ => return Err(failed()),
    };
    let why = Why::Removed { key: key.to_owned(), live };
    let committed = purging.committer.commit(Change::Remove { hash, current, why }, None).await?;
    attempt.decided();
    if !committed.applied {
        return Err(failed());
    }
    Ok(live && committed.previous.is_some())
}

/// Removes the object of a key and ends its uploads. Returns whether lists showed an object.
pub(super) async fn purge_key(purging: &Purging, key: String) -> Result<bool, CacheError> {
    check_key(&key)?;
    let hash = purging.catalog.hash(&key);
    let attempt = Attempt::purge(purging, Target::Key { hash, only_at: None });
    let live = match purging.reads.is_listed(&key).await {
        // A kept object that cannot be read now.
        Err(CacheError::Io { .. }) => true,
        is_listed => is_listed?,
    };
    let change = Change::Remove { hash, current: Current::Any, why: Why::Purged { key, live } };
    let committed = purging.committer.commit(change, None).await?;
    attempt.decided();
    Ok(live && committed.previous.is_some())
}
