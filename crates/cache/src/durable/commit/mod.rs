//! The committer: one thread that journals every change to the index, makes it visible, and then answers the caller.
//!
//! Changes that arrive together share journal blocks and one flush. If losing a change could bring back older bytes, it
//! is flushed to the medium before it becomes visible. That holds for a removal, an overwrite and the freeing of a
//! segment. A new key is not flushed, because losing it is only a miss. Only this thread inserts into the index, and it
//! does so in journal order, so replaying the journal rebuilds the index.
//!
//! Metadata updates, and removals that no client waits for, do not trigger a flush. If an entry is dropped by a reader or because the index
//! is full, the next batch journals its removal. Storing any such key again before the next flush does trigger a flush, because a crash
//! could otherwise bring back the older bytes.
mod apply;

use std::collections::{HashMap, HashSet};
use std::io;
use std::sync::Arc;

use crate::durable::change::{
    CommitOutcome, CommitReply, ExpectedExtent, IndexChange, RemovalCause,
};
use crate::durable::queue::{CommitQueue, QueuedChange};
use crate::durable::state::DurableState;
use crate::error::CacheError;
use crate::format::journal::{BLOCK_BYTES, BlockBuilder, JournalRecord};
use crate::format::location::Location;
use crate::format::rule::PurgeRule;
use crate::segment::space::SegmentOpening;
use crate::state::claim::{NewPart, PartsGuard};
use crate::state::overdue::PurgeTarget;
use crate::state::rules::PurgeTally;

/// The journal is flushed once more than this many keys have an unflushed removal or metadata update.
const MAX_UNFLUSHED: usize = 4096;
/// Maximum number of changes that share a flush.
const MAX_BATCH: usize = 512;

/// Runs the commit thread, which journals and applies queued index changes in batches. Returns once
/// [`Committer::stop`](super::queue::Committer::stop) has been called and the queue is empty.
pub(crate) fn run(durable: &DurableState, queue: &CommitQueue) {
    let mut writer = match JournalWriter::new(durable) {
        Ok(writer) => writer,
        Err(error) => {
            return tracing::error!(%error, "the committer stops, because its buffer cannot be allocated");
        }
    };
    while let Some(first) = queue.0.recv() {
        // Fetch the purges to retry before draining the queue. If a caller gave up on a queued purge, its original change is then in the
        // batch too.
        let overdue = durable.catalog.rules.next_overdue();
        let mut batch = vec![first];
        while batch.len() < MAX_BATCH
            && let Some(next) = queue.0.try_recv()
        {
            batch.push(next);
        }
        commit_batch(durable, &mut writer, batch, overdue);
    }
    // Before exiting, overwrite the journal blocks of failed batches and retry failed purges. Recovery would otherwise replay the failed
    // changes, or miss the purges.
    let rules = &durable.catalog.rules;
    while durable.committer.journal.head() < writer.written_end || rules.has_overdue() {
        let overdue = rules.overdue_count();
        commit_batch(durable, &mut writer, Vec::new(), rules.next_overdue());
        if rules.overdue_count() >= overdue {
            break;
        }
    }
}

fn commit_batch(
    durable: &DurableState,
    writer: &mut JournalWriter,
    batch: Vec<QueuedChange>,
    mut overdue_purges: Vec<PurgeTarget>,
) {
    // Collect the newly opened segments after receiving the batch, so that every segment that the batch refers to is journaled first.
    let opened_segments = std::mem::take(&mut durable.segments.space.lock().pending_openings);
    let mut plan = BatchPlan {
        records: opened_segments.iter().map(segment_open_record).collect(),
        ..BatchPlan::default()
    };
    // Limit the pending removals. They accumulate while journal writes fail, and must still fit into the journal.
    if writer.pending_removals.len() < MAX_UNFLUSHED {
        writer.pending_removals.extend(durable.catalog.dropped_entries.take());
    }
    // Do not journal a removal for a key that is back in the index, because it was stored again after being dropped.
    writer.pending_removals.retain(|hash| durable.catalog.index.find(*hash).is_none());
    plan.records
        .extend(writer.pending_removals.iter().map(|hash| JournalRecord::Remove { hash: *hash }));
    writer.unflushed_hashes.extend(writer.pending_removals.iter().copied());
    plan.needs_flush = writer.unflushed_hashes.len() > MAX_UNFLUSHED;
    for queued in batch {
        plan.add(durable, queued, &mut writer.unflushed_hashes);
    }
    // Add retries last. A retry never notifies observers, so if it removed the object before the original request did, the removal would go
    // unreported.
    overdue_purges
        .retain(|target| plan.add_purge_retry(durable, target, &mut writer.unflushed_hashes));
    let head = match writer.write(durable, &plan) {
        Ok(head) => head,
        Err(error) => {
            durable.segments.space.lock().pending_openings.splice(0..0, opened_segments);
            return fail_batch(durable, plan, &error);
        }
    };
    writer.pending_removals.clear();
    let mut replies = plan.rejected;
    for (queued, previous) in plan.accepted {
        replies.push((queued.reply, queued.change.outcome(true, previous)));
        writer.pending_removals.extend(durable.apply(queued.change, previous));
        drop(queued.held_space);
    }
    durable.catalog.rules.remove_overdue(&overdue_purges);
    // Advance the journal position only after the batch is applied. A checkpoint assumes that the index has all changes before that
    // position.
    durable.committer.journal.mark_applied_below(head);
    if replies.iter().any(|(_, outcome)| outcome.version.is_some()) {
        durable.catalog.free_ahead_if_low();
    }
    for (reply, outcome) in replies {
        send_reply(reply, Ok(outcome));
    }
}

fn fail_batch(durable: &DurableState, plan: BatchPlan, error: &io::Error) {
    tracing::error!(%error, "the journal could not be written; the changes are refused");
    let accepted = plan.accepted.into_iter().map(|(queued, _)| queued.reply);
    for reply in accepted.chain(plan.rejected.into_iter().map(|(reply, _)| reply)) {
        let source = io::Error::new(error.kind(), error.to_string());
        send_reply(reply, Err(durable.disk.io_error("writing the journal", source)));
    }
}

fn send_reply(reply: CommitReply, result: Result<CommitOutcome, CacheError>) {
    // If the caller no longer waits, the change still stands.
    drop(reply.send(result));
}

/// A batch of changes, sorted into accepted and rejected. Each precondition is checked as if the earlier changes in the batch were already
/// applied.
#[derive(Default)]
struct BatchPlan {
    accepted: Vec<(QueuedChange, Option<Location>)>,
    /// The replies for rejected changes. They are sent only after the batch is applied, so that a rejected caller can see the conflicting
    /// change in the index.
    rejected: Vec<(CommitReply, CommitOutcome)>,
    records: Vec<JournalRecord>,
    overlay: HashMap<u64, Option<Location>>,
    /// The encoded size in bytes of each purge rule accepted in this batch. Used to check whether another rule still fits.
    purge_rule_lens: Vec<usize>,
    needs_flush: bool,
}

impl BatchPlan {
    fn add(
        &mut self,
        durable: &DurableState,
        mut queued: QueuedChange,
        unflushed: &mut HashSet<u64>,
    ) {
        let current_location = |overlay: &HashMap<u64, Option<Location>>, hash: u64| {
            overlay.get(&hash).copied().unwrap_or_else(|| durable.catalog.index.find(hash))
        };
        let (record, previous, is_accepted) = match &mut queued.change {
            IndexChange::InsertParts(parts) => {
                self.add_parts(parts);
                return self.accepted.push((queued, None));
            }
            IndexChange::RemoveParts(hashes) => {
                hashes.retain(|hash| current_location(&self.overlay, *hash).is_some());
                for hash in hashes {
                    self.overlay.insert(*hash, None);
                    self.records.push(JournalRecord::Remove { hash: *hash });
                }
                return self.accepted.push((queued, None));
            }
            IndexChange::Insert { description, current: expected, upload, parts_guard, renews } => {
                let hash = description.hash;
                let location = description.location();
                let previous = current_location(&self.overlay, hash);
                let may_escape_purge = upload.changes_tags
                    && (upload.overlaps_purge_rule() || !self.purge_rule_lens.is_empty());
                let is_accepted = matches_expected(*expected, previous) && !may_escape_purge;
                if is_accepted && upload.is_cancelled() {
                    // Report success without inserting, as if the object had been stored just before the purge or other change.
                    return self.rejected.push((queued.reply, queued.change.outcome(true, None)));
                }
                if is_accepted {
                    // Journal the body parts before the object, so that a crash cannot leave an object without its parts.
                    self.add_parts(parts_guard.as_ref().map_or(&[][..], PartsGuard::last_batch));
                    self.overlay.insert(hash, Some(location));
                    // A metadata update needs no flush. The body is unchanged, so a crash can only bring back the old metadata.
                    if *renews {
                        unflushed.insert(hash);
                    } else {
                        // A fetch must not outdate itself, or a caller that comes before its object is visible would fetch again.
                        if !upload.yields_to_changes {
                            durable.catalog.rules.record_change(hash);
                        }
                        self.needs_flush |= previous.is_some()
                            || unflushed.contains(&hash)
                            || durable.catalog.dropped_entries.may_contain(hash);
                    }
                }
                (
                    JournalRecord::Insert { hash, location, extent_units: description.units() },
                    previous,
                    is_accepted,
                )
            }
            IndexChange::Move { hash, from, to, units } => {
                let previous = current_location(&self.overlay, *hash);
                // Reject the move if a failed removal of this object awaits a retry. The retry targets the old location, and would miss the
                // moved object.
                let is_accepted = previous.is_some_and(|p| p.is_same_extent(*from))
                    && !durable.catalog.rules.is_removal_overdue_at(*hash, *from);
                if is_accepted {
                    self.overlay.insert(*hash, Some(*to));
                }
                (
                    JournalRecord::Move { hash: *hash, from: *from, to: *to, extent_units: *units },
                    previous,
                    is_accepted,
                )
            }
            IndexChange::Remove { hash, current: expected, why: cause } => {
                let previous = current_location(&self.overlay, *hash);
                let is_accepted = matches_expected(*expected, previous);
                if is_accepted {
                    self.overlay.insert(*hash, None);
                    self.needs_flush |= !matches!(
                        cause,
                        RemovalCause::Swept
                            | RemovalCause::Discarded
                            | RemovalCause::Evicted { .. }
                    );
                    unflushed.extend(previous.map(|_| *hash));
                    cancel_uploads(durable, *hash, cause);
                }
                // Journal the removal even if the key is not in the index, because a crash could otherwise bring back an evicted object.
                (JournalRecord::Remove { hash: *hash }, previous, is_accepted)
            }
            IndexChange::FreeSegment { seq, first } => {
                self.needs_flush = true;
                (JournalRecord::SegmentFree { seq: *seq, first_region: *first }, None, true)
            }
            IndexChange::Purge { rule, .. } => {
                let fits = durable.catalog.rules.fits(rule, &self.purge_rule_lens);
                if fits {
                    self.purge_rule_lens.push(rule.encoded_len());
                    self.needs_flush = true;
                    rule.generation =
                        durable.catalog.rules.generation() + self.purge_rule_lens.len() as u64;
                }
                (JournalRecord::Purge(rule.clone()), None, fits)
            }
        };
        if is_accepted {
            self.records.push(record);
            self.accepted.push((queued, previous));
        } else {
            self.rejected.push((queued.reply, queued.change.outcome(false, previous)));
        }
    }

    /// Adds the retry of a failed purge to the batch. Returns `false` if too many purge rules are active, so that the purge must be retried
    /// later.
    fn add_purge_retry(
        &mut self,
        durable: &DurableState,
        target: &PurgeTarget,
        unflushed: &mut HashSet<u64>,
    ) -> bool {
        let change = match target.clone() {
            PurgeTarget::Key { hash, only_at } => {
                let expected = only_at
                    .map_or(ExpectedExtent::Any, |location| ExpectedExtent::Is(Some(location)));
                IndexChange::Remove { hash, current: expected, why: RemovalCause::SilentFlushed }
            }
            PurgeTarget::Scope(scope) => {
                let tally = Arc::new(PurgeTally { is_retry: true, ..PurgeTally::default() });
                IndexChange::Purge { rule: PurgeRule { generation: 0, scope }, tally }
            }
        };
        let purge_count = self.purge_rule_lens.len();
        self.add(durable, QueuedChange::without_reply(change), unflushed);
        let is_added =
            matches!(target, PurgeTarget::Key { .. }) || self.purge_rule_lens.len() > purge_count;
        if !is_added && !durable.catalog.rules.swept_generations().is_empty() {
            durable.committer.journal.request_checkpoint();
        }
        is_added
    }

    fn add_parts(&mut self, parts: &[NewPart]) {
        for NewPart { hash, location, units } in parts.iter().copied() {
            self.overlay.insert(hash, Some(location));
            self.records.push(JournalRecord::Insert { hash, location, extent_units: units });
        }
    }
}

/// Keeps the running uploads that a removal applies to out of the index. A purge applies to all uploads of its key.
fn cancel_uploads(durable: &DurableState, hash: u64, cause: &RemovalCause) {
    match cause {
        RemovalCause::Purged { .. } => durable.catalog.rules.purge_uploads(hash),
        RemovalCause::Removed { .. } | RemovalCause::Discarded | RemovalCause::SilentFlushed => {
            durable.catalog.rules.record_change(hash);
        }
        RemovalCause::Swept | RemovalCause::Evicted { .. } => {}
    }
}

fn matches_expected(precondition: ExpectedExtent, previous: Option<Location>) -> bool {
    match (precondition, previous) {
        (ExpectedExtent::Any, _) | (ExpectedExtent::Is(None), None) => true,
        (ExpectedExtent::Is(Some(expected)), Some(actual)) => expected.is_same_extent(actual),
        (ExpectedExtent::Is(_), _) => false,
    }
}

fn segment_open_record(opening: &SegmentOpening) -> JournalRecord {
    JournalRecord::SegmentOpen {
        seq: opening.seq,
        first_region: opening.first_region,
        regions: opening.region_count,
        class: opening.kind.code(),
    }
}

/// Appends blocks to both copies of the journal, which is a ring buffer on the disk.
struct JournalWriter {
    block: straightway_buffer::PooledBuffer,
    /// The number of the last journal block known to be flushed. It is recorded in each new block, so that recovery can detect the loss of
    /// a flushed block and start with an empty cache.
    last_flushed_block: u64,
    /// The disk's count of failed flushes at the last successful journal write. A higher count later means that journal blocks may have
    /// been lost. `None` at startup and after an error, which makes the next write flush the disk first.
    failed_flushes: Option<u64>,
    /// One past the highest journal block that this writer has tried to write. If this is beyond the journal's write position, the blocks
    /// in between belong to a failed batch and must be overwritten.
    written_end: u64,
    /// The key hashes of entries that did not fit into the index or were dropped from it, and whose removal is not journaled yet.
    pending_removals: Vec<u64>,
    /// The hashes of keys whose removal or metadata update is in the journal, but not flushed yet.
    unflushed_hashes: HashSet<u64>,
}

impl JournalWriter {
    fn new(durable: &DurableState) -> io::Result<Self> {
        let block = durable.disk.journal_block()?;
        Ok(Self {
            block,
            last_flushed_block: 0,
            failed_flushes: None,
            written_end: 0,
            pending_removals: Vec::new(),
            unflushed_hashes: HashSet::new(),
        })
    }

    /// Appends a batch's records to the journal, flushing if required. Returns the number of the next block to write.
    ///
    /// Also overwrites all blocks left by a failed batch, with empty blocks if necessary. Recovery would otherwise replay them after the
    /// new records.
    fn write(&mut self, durable: &DurableState, plan: &BatchPlan) -> io::Result<u64> {
        let journal = &durable.committer.journal;
        let ring_blocks = u64::from(durable.disk.layout.journal_blocks);
        let mut head = journal.head();
        let mut records = plan.records.iter().peekable();
        let mut written_blocks = 0;
        let overwrites_failed = head < self.written_end;
        if records.peek().is_none() && !overwrites_failed {
            return Ok(head);
        }
        let last_failure_count = self.failed_flushes.take();
        let failed_flushes = if let Some(last_failure_count) = last_failure_count {
            last_failure_count
        } else {
            // Flush, and record in the new blocks that all earlier blocks are durable. If an earlier block was lost, recovery then detects
            // the gap instead of silently dropping the changes after it.
            let failed_flushes = durable.disk.flush()?;
            self.last_flushed_block = head.saturating_sub(1);
            failed_flushes
        };
        while records.peek().is_some() || head < self.written_end {
            journal.wait_for_space(written_blocks + 1, ring_blocks)?;
            let mut builder = BlockBuilder::new(journal.epoch, head, self.last_flushed_block);
            while let Some(record) = records.peek() {
                if !builder.push(record) {
                    break;
                }
                records.next();
            }
            self.written_end = self.written_end.max(head + 1);
            self.write_block(durable, builder, head % ring_blocks)?;
            head += 1;
            written_blocks += 1;
        }
        if plan.needs_flush || overwrites_failed || last_failure_count.is_none() {
            durable.disk.flush_since(failed_flushes)?;
            durable
                .catalog
                .counters
                .journal_flushes
                .add((plan.needs_flush || overwrites_failed).into());
            self.unflushed_hashes.clear();
            self.last_flushed_block = head.saturating_sub(1);
        }
        self.failed_flushes = Some(failed_flushes);
        Ok(head)
    }

    fn write_block(
        &mut self,
        durable: &DurableState,
        builder: BlockBuilder,
        slot: u64,
    ) -> io::Result<()> {
        let block: &mut [u8; BLOCK_BYTES] =
            self.block.as_mut_capacity().first_chunk_mut().ok_or(io::ErrorKind::InvalidInput)?;
        builder.finish(block);
        for copy_offset in durable.disk.layout.journal_offsets {
            durable.disk.device.write_at(&block[..], copy_offset + slot * BLOCK_BYTES as u64)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::RawDiskCache;

    /// A batch fails after some of its journal blocks were written. After a restart, its changes must not follow those that were
    /// committed later.
    #[tokio::test]
    async fn refused_changes_do_not_come_back_over_later_ones() {
        let dir = tempfile::tempdir().expect("a folder");
        let builder = |name| RawDiskCache::builder(dir.path().join(name)).size(16 << 20);
        let opened = RawDiskCache::on_faulty_device(builder("cache"));
        let (cache, device) = opened.expect("opens");
        cache.store("key", vec![1; 1000].into()).await.expect("stored");
        let engine = cache.engine();
        let hash = engine.catalog.hash("key");
        let location = engine.catalog.index.find(hash).expect("indexed");
        // The object's entry in each of twelve blocks, because the thread that writes the sorted keys may replace some of them.
        let entry = NewPart { hash, location, units: location.size_units() };
        let entries = vec![entry; 2000];
        let tenth = engine.committer.journal.head() + 9;
        let refused = engine.disk.layout.journal_offsets[1] + tenth * BLOCK_BYTES as u64;
        device.fail_writes(refused..engine.disk.layout.checkpoint_offsets[0]);
        let refused = engine.committer.commit(IndexChange::InsertParts(entries), None).await;
        assert!(matches!(refused, Err(CacheError::Io { .. })), "{refused:?}");
        device.fail_writes(0..0);
        assert!(cache.remove("key").await.expect("removed"));
        let image = straightway_testing::crash_image(&dir.path().join("cache"));
        std::fs::write(dir.path().join("killed"), image).expect("copied");
        cache.close().await.expect("closed");
        // Both keep the file locked.
        drop((cache, device));
        for name in ["killed", "cache"] {
            let cache = builder(name).open().await.expect("opens");
            assert_eq!(cache.lookup("key").await.expect("looked up"), None, "{name}");
        }
    }
}
