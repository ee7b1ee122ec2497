//! Purges of many objects: a rule takes effect in constant time, and a sweep removes the objects later.
//!
//! Every object belongs to the generation that was current when its writer was created. A purge starts a new
//! generation, and its rule says which older objects are purged. The rule is journaled and flushed before it is
//! applied, so no crash undoes it. From then on, no reader finds a purged object. A thread removes the objects
//! ([`sweep`]). The rule is dropped once no purged object can come back: no upload from before the purge is under way, a
//! walk over all objects has proved that none is left, and a checkpoint without them is on the medium.
//!
//! Each object's cached metadata records the generation in which it was last checked. A hit compares that with the current generation, and
//! checks the rules only if there has been a purge since.
pub(crate) mod overdue;
pub(crate) mod remove;
mod scopes;
pub(crate) mod sweep;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::durable::change::IndexChange;
use crate::durable::queue::Committer;
use crate::list::ListContext;
use crate::read::ReadContext;
use crate::state::catalog::Catalog;

use crate::error::CacheError;
use crate::format::rule::{PurgeRule, RuleScope};
use crate::meta::check_key;
use crate::scope::Purge;
use crate::state::overdue::PurgeTarget;
use crate::state::rules::{MAX_RULES, PurgeTally};

/// The cache components used by purges and by the background sweep that removes purged objects.
#[derive(Debug)]
pub(crate) struct PurgeContext {
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) reads: Arc<ReadContext>,
    pub(crate) listing: Arc<ListContext>,
    pub(crate) committer: Arc<Committer>,
}

/// The result of a purge.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Purged {
    /// Objects found and removed so far.
    pub objects: u64,
    /// Whether `objects` is the final count. If `false`, the purge is in full effect, but its objects are still being counted.
    pub complete: bool,
}

/// How long a purge waits for background cleanup to count the purged objects, before it returns a partial count.
const COUNT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a purge waits for a free slot when the table of purge rules is full.
const RULE_SLOT_TIMEOUT: Duration = Duration::from_secs(10);

/// Purges objects and counts them, for [`crate::RawDiskCache::purge`].
pub(crate) async fn purge(
    context: &Arc<PurgeContext>,
    target: Purge,
) -> Result<Purged, CacheError> {
    let scope = match target {
        Purge::Key(key) => {
            let objects = remove::purge_key(context, key).await?.into();
            return Ok(Purged { objects, complete: true });
        }
        target => scope_of(target)?,
    };
    let tally = Arc::new(PurgeTally::default());
    let mut counted = tally.is_counted.subscribe();
    commit(context, scope, &tally).await?;
    let complete = tokio::time::timeout(COUNT_TIMEOUT, counted.wait_for(|done| *done)).await;
    let complete = complete.is_ok_and(|outcome| outcome.is_ok());
    Ok(Purged { objects: tally.objects.load(Ordering::Acquire), complete })
}

/// Purges the objects that match `target`. Returns once the purge is in effect, without waiting for the objects to be counted.
pub(crate) async fn start(context: &Arc<PurgeContext>, target: Purge) -> Result<(), CacheError> {
    match target {
        Purge::Key(key) => remove::purge_key(context, key).await.map(drop),
        target => commit(context, scope_of(target)?, &Arc::default()).await,
    }
}

fn scope_of(target: Purge) -> Result<RuleScope, CacheError> {
    Ok(match target {
        // Callers never pass `Purge::Key`, because they remove a single key's object directly, without a rule.
        Purge::Key(key) | Purge::Prefix(key) => RuleScope::Prefix(validate_scope_text(&key)?),
        Purge::Tag(tag) => RuleScope::Tag(validate_scope_text(&tag)?),
        Purge::All => RuleScope::Prefix("".into()),
    })
}

fn validate_scope_text(text: &str) -> Result<Box<str>, CacheError> {
    check_key(text)?;
    Ok(text.into())
}

/// Persists and applies a rule that purges all objects in `scope`. Waits while the rule table is full, up to a timeout. The background
/// sweep later counts the removed objects in `tally`.
async fn commit(
    context: &Arc<PurgeContext>,
    scope: RuleScope,
    tally: &Arc<PurgeTally>,
) -> Result<(), CacheError> {
    let deadline = tokio::time::Instant::now() + RULE_SLOT_TIMEOUT;
    let attempt = overdue::PurgeAttempt::for_purge(context, PurgeTarget::Scope(scope.clone()));
    loop {
        let slot_freed = context.catalog.rules.slot_freed();
        let rule = PurgeRule { generation: 0, scope: scope.clone() };
        let change = IndexChange::Purge { rule, tally: tally.clone() };
        if context.committer.commit(change, None).await?.applied {
            attempt.disarm();
            return Ok(());
        }
        context.committer.journal.request_checkpoint();
        if tokio::time::timeout_at(deadline, slot_freed).await.is_err() {
            return Err(CacheError::TooManyPurges { limit: MAX_RULES });
        }
    }
}
