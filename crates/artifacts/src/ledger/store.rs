//! [`LedgerStore`]: persists the ledger in the cache. Each disk stores two copies of every record.
//!
//! The ledger is serialized as one JSON stream: a snapshot followed by later changes. Older data is stored in immutable records called
//! *pieces*. The newest data is stored in the root record, the *head*, which also lists the pieces. A single write of the head therefore
//! commits a change, or replaces the whole stream.
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::de::Error as _;
use serde::{Deserialize, Serialize};
use straightway_cache::{CacheError, Keep};
use straightway_proxy::keep::KeySecret;

use crate::error::KeepError;
use crate::storage::KeepStorage;

/// The version of the ledger's storage format.
const FORMAT: u32 = 2;
/// The name prefix of the durable cache entries that store the ledger. Operators cannot create such names.
const PREFIX: &str = "\u{1}ledger/";
pub(super) const HEAD_RECORD: &str = "head";
/// The name of the marker record, which proves that a ledger existed even if the ledger itself is lost. The marker's content says whether
/// any models were imported from local folders. Ordinary ledger changes do not rewrite the marker.
const MARKER_RECORD: &str = "mark";
const HAS_OWN_NAMES: &[u8] = b"own names";
/// The marker value which says that no ledger is stored because the cluster has not created one yet. It distinguishes that state from a
/// lost ledger.
const PROVISIONAL: &[u8] = b"provisional";
const COPY_SUFFIXES: [&str; 2] = ["/a", "/b"];
/// Maximum size of the recent changes stored inline in the ledger's root record. Every change rewrites that record, so larger data is moved
/// to separate records.
const MAX_TAIL_BYTES: usize = 32 << 10;
const PIECE_BYTES: usize = 4 << 20;
/// A new snapshot is written once `change_bytes > snapshot_bytes / COMPACTION_DIVISOR + SLACK_BYTES`. The threshold is low because, per
/// byte, changes take several times longer to load at startup than a snapshot.
const COMPACTION_DIVISOR: u64 = 8;
const SLACK_BYTES: u64 = 64 << 10;

#[derive(Debug)]
pub(super) struct LedgerStore {
    storage: KeepStorage,
    head: LedgerHead,
    /// Whether the persisted ledger matches the in-memory ledger.
    is_current: bool,
    /// The content of the marker record [`MARKER_RECORD`], if that record exists.
    marker: Option<Bytes>,
}

/// The root record of the persisted ledger, which lists the other records. Encoded as one line of JSON followed by `tail`, the most recent
/// ledger data.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct LedgerHead {
    format: u32,
    /// Incremented on each write. If the two stored copies of this record differ, the higher sequence number wins.
    pub(super) sequence: u64,
    runs: Vec<PieceRun>,
    /// The average size in bytes of one ledger entry in the last snapshot, used to estimate the size of the next snapshot.
    unit_bytes: u64,
    /// The number of ledger entries in the last snapshot, as counted by [`Ledger::stored_size`](straightway_ledger::Ledger::stored_size).
    snapshot_size: usize,
    /// The Raft log position of the persisted ledger, or `None` if its last change was made outside a cluster.
    pub(super) place: Option<LogPosition>,
    /// Whether the cache has finished deleting the responses that the last ledger change discarded. If not, startup repeats the deletion.
    pub(super) is_finished: bool,
    /// Whether the cache still contains old-format keeps (eviction exemptions) that were already migrated into this ledger. If so, startup
    /// must not migrate them again.
    pub(super) replaces_legacy_keeps: bool,
    /// The secrets with which mirrors hash logins into cache keys. Stored here so that the keys stay valid if the cache leaves its cluster.
    pub(super) secrets: Vec<KeySecret>,
    #[serde(skip)]
    tail: Vec<u8>,
}

/// The position in a cluster's Raft log that a ledger copy has reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LogPosition {
    /// A random ID of the member's data folder, which identifies the log that `index` refers to.
    pub(super) folder: u64,
    /// The Raft log index up to which this member's copy of the ledger includes all changes.
    pub(super) index: u64,
}

/// A sequence of immutable records (*pieces*) that store a contiguous part of the serialized ledger.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PieceRun {
    id: u64,
    pieces: u32,
    /// The length of the pieces in bytes, before compression.
    bytes: u64,
    /// Whether each piece is LZ4-compressed. Pieces written in format version 1 are not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_compressed: bool,
}

/// The raw records of the persisted ledger, as read from the cache, keyed by record name.
#[derive(Debug, Default)]
pub(super) struct StoredRecords(BTreeMap<String, Bytes>);

/// Why the persisted ledger cannot be loaded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LedgerLoadError {
    /// Both copies of a record are damaged.
    Damaged,
    /// A later release has written the ledger.
    Newer,
}

impl StoredRecords {
    /// Whether the durable cache entry `name` stores part of the ledger.
    pub(super) fn is_record(name: &str) -> bool {
        name.starts_with(PREFIX)
    }

    /// Adds `keep`, a durable cache entry, to these records if it holds part of the persisted ledger. Otherwise hands `keep` back to the
    /// caller.
    pub(super) fn try_consume(&mut self, keep: Keep) -> Option<Keep> {
        if !Self::is_record(&keep.name) {
            return Some(keep);
        }
        self.0.insert(keep.name, keep.note);
        None
    }

    pub(super) async fn read(storage: &KeepStorage, names: Vec<String>) -> Result<Self, KeepError> {
        let mut records = Self::default();
        for name in names {
            if !records.has_other_copy_of(&name)
                && let Some(keep) = storage.read_keep(&name).await?
            {
                records.0.insert(name, keep.note);
            }
        }
        Ok(records)
    }

    /// Whether `name` is the second copy of an already loaded record, and so need not be read. Always `false` for the root record, whose
    /// two copies may differ.
    fn has_other_copy_of(&self, name: &str) -> bool {
        let record = name.strip_prefix(PREFIX).and_then(|name| name.strip_suffix(COPY_SUFFIXES[1]));
        record.is_some_and(|record| record != HEAD_RECORD && self.get(record).is_some())
    }

    /// Returns the ledger's root record and its reassembled JSON. Returns `Ok(None)` if no ledger was ever stored.
    pub(super) fn reassemble(&self) -> Result<Option<(LedgerHead, Vec<u8>)>, LedgerLoadError> {
        let Some(head) = self.head() else {
            return if self.get(MARKER_RECORD).is_some() && !self.is_provisional() {
                Err(LedgerLoadError::Damaged)
            } else {
                Ok(None)
            };
        };
        if head.format > FORMAT {
            return Err(LedgerLoadError::Newer);
        }
        let stream = self.join_pieces(&head)?;
        Ok(Some((head, stream)))
    }

    /// Reassembles the ledger's JSON from the records that `head` lists, followed by `head.tail`. Fails if a record is missing or
    /// unreadable.
    fn join_pieces(&self, head: &LedgerHead) -> Result<Vec<u8>, LedgerLoadError> {
        let pieces_len = usize::try_from(head.runs.iter().map(|run| run.bytes).sum::<u64>())
            .map_err(|_| LedgerLoadError::Damaged)?;
        let mut stream = vec![0; pieces_len + head.tail.len()];
        let mut end = 0;
        for run in &head.runs {
            for name in run.names() {
                let content = self.get(&name).ok_or(LedgerLoadError::Damaged)?;
                end += run.decode(content, &mut stream[end..pieces_len])?;
            }
        }
        stream[pieces_len..].copy_from_slice(&head.tail);
        if end == pieces_len { Ok(stream) } else { Err(LedgerLoadError::Damaged) }
    }

    /// Whether the ledger is absent on purpose. A member stores no ledger while its cluster still records eviction exemptions in an earlier
    /// release's format.
    pub(super) fn is_provisional(&self) -> bool {
        self.get(MARKER_RECORD).is_some_and(|content| content == PROVISIONAL)
            && self.head().is_none()
    }

    /// Whether the persisted ledger already includes the legacy keeps that remain in the cache. Returns `false` if the ledger's root record
    /// is missing.
    pub(super) fn replaces_legacy_keeps(&self) -> bool {
        self.head().is_some_and(|head| head.replaces_legacy_keeps)
    }

    /// Whether the unreadable ledger may have listed models imported from local folders, according to the marker record.
    pub(super) fn may_have_had_own_names(&self) -> bool {
        self.get(MARKER_RECORD).is_none_or(|content| content == HAS_OWN_NAMES)
    }

    fn head(&self) -> Option<LedgerHead> {
        self.copies(HEAD_RECORD)
            .filter_map(|content| {
                LedgerHead::decode(content)
                    .inspect_err(|error| tracing::debug!(%error, "a head of the ledger is damaged"))
                    .ok()
            })
            .max_by_key(|head| head.sequence)
    }

    fn get(&self, record: &str) -> Option<&Bytes> {
        self.copies(record).next()
    }

    fn copies(&self, record: &str) -> impl Iterator<Item = &Bytes> + use<'_> {
        copy_names(record).into_iter().filter_map(|name| self.0.get(&name))
    }
}

impl LedgerStore {
    /// Creates the store from the records found at startup. Pass `is_current` if those records match the in-memory ledger.
    pub(super) fn new(storage: KeepStorage, records: &StoredRecords, is_current: bool) -> Self {
        Self {
            storage,
            head: records.head().unwrap_or_default(),
            is_current,
            marker: records.get(MARKER_RECORD).cloned(),
        }
    }

    pub(super) fn head(&self) -> &LedgerHead {
        &self.head
    }

    pub(super) fn is_current(&self) -> bool {
        self.is_current
    }

    /// Marks the persisted ledger as outdated, after the in-memory ledger has changed without being written.
    pub(super) fn mark_outdated(&mut self) {
        self.is_current = false;
    }

    /// Returns the names of all copies that each disk should have. A ledger that is not stored yet has none.
    pub(super) fn record_names(&self) -> Vec<String> {
        let records = if self.is_current { self.head.records() } else { Vec::new() };
        records.iter().flat_map(|record| copy_names(record)).collect()
    }

    /// Makes the next [`Self::mark_existing`] write the marker of a stored ledger again.
    pub(super) fn forget_marker(&mut self) {
        self.marker.take_if(|_| self.is_current);
    }

    /// Rewrites each damaged or outdated copy of a record, and deletes unreferenced records left by a crash.
    pub(super) async fn repair(&mut self, records: &StoredRecords) -> Result<(), CacheError> {
        let mut stored_names: BTreeSet<_> = self.storage.disks.keep_names().into_iter().collect();
        for record in self.head.records() {
            let content = if record == HEAD_RECORD {
                Some(self.head.encode())
            } else {
                records.get(&record).cloned()
            };
            for name in copy_names(&record) {
                let is_intact = stored_names.remove(&name)
                    && records.0.get(&name).is_none_or(|copy| Some(copy) == content.as_ref());
                if let Some(content) = content.clone().filter(|_| !is_intact) {
                    tracing::warn!(
                        "one copy of a record of the ledger was damaged or unfinished, and is written again"
                    );
                    put(&self.storage, name, content).await?;
                }
            }
        }
        for name in stored_names.iter().filter(|name| name.starts_with(PREFIX)) {
            self.storage.release(name).await?;
        }
        Ok(())
    }

    /// Durably appends the serialized ledger changes in `json`. `position` is their Raft log position. A change can require cached
    /// responses to be deleted. Set `is_finished` if that is already done. After an error, the changes may or may not be on disk until the
    /// next write succeeds.
    pub(super) async fn append(
        &mut self,
        json: &[u8],
        position: Option<LogPosition>,
        is_finished: bool,
    ) -> Result<(), CacheError> {
        let mut head = LedgerHead { place: position, is_finished, ..self.head.clone() };
        head.tail.extend_from_slice(json);
        if head.tail.len() > MAX_TAIL_BYTES {
            self.seal_tail(&mut head).await?;
        }
        self.write_head(head).await
    }

    /// Replaces the whole persisted ledger with `snapshot`. `stored_size` is the number of ledger entries in the snapshot.
    pub(super) async fn replace(
        &mut self,
        snapshot: Vec<u8>,
        stored_size: usize,
        position: Option<LogPosition>,
        replaces_legacy_keeps: bool,
    ) -> Result<(), CacheError> {
        let unit_bytes = snapshot_bytes_per_unit(snapshot.len() as u64, stored_size);
        let mut head = LedgerHead {
            runs: Vec::new(),
            unit_bytes,
            snapshot_size: stored_size,
            place: position,
            is_finished: true,
            replaces_legacy_keeps,
            tail: snapshot,
            ..self.head.clone()
        };
        if head.tail.len() > MAX_TAIL_BYTES {
            head.runs.push(PieceRun::write(&self.storage, &std::mem::take(&mut head.tail)).await?);
        }
        let replaced_runs = self.head.runs.clone();
        self.write_head(head).await?;
        self.is_current = true;
        PieceRun::release(&self.storage, &replaced_runs).await
    }

    /// Records on disk that the responses which the last change discarded have been deleted.
    pub(super) async fn mark_finished(&mut self) -> Result<(), CacheError> {
        self.write_head(LedgerHead { is_finished: true, ..self.head.clone() }).await
    }

    /// Records on disk that the migration is complete, because all legacy keeps have been deleted.
    pub(super) async fn finish_migration(&mut self) -> Result<(), CacheError> {
        self.write_head(LedgerHead { replaces_legacy_keeps: false, ..self.head.clone() }).await
    }

    /// Rewrites the ledger's root record, to persist the current secrets for hashing credentials into cache keys.
    pub(super) async fn rewrite_head(&mut self) -> Result<(), CacheError> {
        self.write_head(self.head.clone()).await
    }

    pub(super) fn lacks_secrets(&self) -> bool {
        self.head.secrets.len() < self.storage.responses.shared_secrets().len()
    }

    pub(super) async fn mark_existing(&mut self, has_own_names: bool) -> Result<(), CacheError> {
        self.write_marker(if has_own_names { HAS_OWN_NAMES } else { b"" }).await
    }

    /// Writes a marker saying that the cluster has no ledger yet, unless a marker exists. Without it, a restart would find protected keys
    /// but no ledger, and assume damage.
    pub(super) async fn mark_provisional(&mut self) -> Result<(), CacheError> {
        if self.marker.is_some() { Ok(()) } else { self.write_marker(PROVISIONAL).await }
    }

    async fn write_marker(&mut self, content: &'static [u8]) -> Result<(), CacheError> {
        let content = Bytes::from_static(content);
        if self.marker.as_ref() != Some(&content) {
            put_twice(&self.storage, MARKER_RECORD, &content).await?;
            self.marker = Some(content);
        }
        Ok(())
    }

    /// Whether replacing the stored changes with a new snapshot would save enough space. `stored_size` is the ledger's current
    /// `stored_size()`. Set `has_lease` while a command is running. That raises the threshold, because the command's changes would soon
    /// outdate a new snapshot.
    pub(super) fn should_compact(&self, stored_size: usize, has_lease: bool) -> bool {
        let stored_bytes = self.head.runs.iter().map(|run| run.bytes).sum::<u64>();
        let snapshot_bytes = |stored_size: usize| self.head.unit_bytes * (stored_size as u64 + 1);
        let max_bytes = if has_lease {
            2 * snapshot_bytes(stored_size)
        } else {
            snapshot_bytes(stored_size.min(self.head.snapshot_size)) / COMPACTION_DIVISOR
                * (COMPACTION_DIVISOR + 1)
        };
        self.is_current && stored_bytes > SLACK_BYTES + max_bytes
    }

    /// Begins a compaction: starts a new [`PieceRun`] for subsequent changes, and returns it. A snapshot of the current ledger can then
    /// replace all earlier runs.
    pub(super) async fn begin_compaction(&mut self) -> Result<PieceRun, CacheError> {
        let mut head = self.head.clone();
        self.seal_tail(&mut head).await?;
        let next_run = PieceRun::new();
        head.runs.push(next_run);
        self.write_head(head).await.map(|()| next_run)
    }

    /// Finishes a compaction: `snapshot` replaces all records that were written before the compaction began. `cut_point` marks that point,
    /// and is the value that `begin_compaction` returned. If the whole ledger was rewritten in the meantime, `snapshot` is obsolete and is
    /// deleted instead.
    pub(super) async fn finish_compaction(
        &mut self,
        snapshot: PieceRun,
        stored_size: usize,
        cut_point: PieceRun,
    ) -> Result<(), CacheError> {
        let Some(end) = self.head.runs.iter().position(|run| run.id == cut_point.id) else {
            return PieceRun::release(&self.storage, &[snapshot]).await;
        };
        let mut head = LedgerHead {
            unit_bytes: snapshot_bytes_per_unit(snapshot.bytes, stored_size),
            snapshot_size: stored_size,
            ..self.head.clone()
        };
        let replaced_runs: Vec<_> = head.runs.splice(..end, [snapshot]).collect();
        self.write_head(head).await?;
        PieceRun::release(&self.storage, &replaced_runs).await
    }

    /// Moves the inline data in `head.tail` into separate, immutable records.
    async fn seal_tail(&mut self, head: &mut LedgerHead) -> Result<(), CacheError> {
        let mut run = head.runs.pop().unwrap_or_else(PieceRun::new);
        run.extend(&self.storage, &std::mem::take(&mut head.tail)).await?;
        head.runs.push(run);
        Ok(())
    }

    async fn write_head(&mut self, head: LedgerHead) -> Result<(), CacheError> {
        self.head.sequence += 1;
        let secrets = self.storage.responses.shared_secrets();
        let head = LedgerHead { format: FORMAT, sequence: self.head.sequence, secrets, ..head };
        let [first_copy, second_copy] = copy_names(HEAD_RECORD);
        let content = head.encode();
        if let Err(error) = put(&self.storage, first_copy, content.clone()).await {
            // The failed write may still reach the disk. Start a new run, so that later writes do not overwrite the pieces that the failed
            // head lists.
            if head.runs != self.head.runs {
                self.head.runs.push(PieceRun::new());
            }
            return Err(error);
        }
        self.head = head;
        if let Err(error) = put(&self.storage, second_copy, content).await {
            tracing::warn!(%error, "the last change of the ledger has only one copy, until the next change or start");
        }
        Ok(())
    }
}

impl LedgerHead {
    fn records(&self) -> Vec<String> {
        let pieces = self.runs.iter().flat_map(PieceRun::names);
        pieces.chain([HEAD_RECORD, MARKER_RECORD].map(str::to_owned)).collect()
    }

    fn encode(&self) -> Bytes {
        [&serde_json::to_vec(self).unwrap_or_default()[..], b"\n", &self.tail].concat().into()
    }

    pub(super) fn decode(content: &[u8]) -> serde_json::Result<Self> {
        let Some(json_len) = content.iter().position(|byte| *byte == b'\n') else {
            return Err(serde_json::Error::custom("the head has no line end"));
        };
        let head: Self = serde_json::from_slice(&content[..json_len])?;
        Ok(Self { tail: content[json_len + 1..].to_vec(), ..head })
    }
}

impl PieceRun {
    fn new() -> Self {
        Self { id: getrandom::u64().unwrap_or_default(), pieces: 0, bytes: 0, is_compressed: true }
    }

    /// Writes `bytes` as a new sequence of records. They become part of the ledger only once its root record lists them.
    pub(super) async fn write(storage: &KeepStorage, bytes: &[u8]) -> Result<Self, CacheError> {
        let mut run = Self::new();
        run.extend(storage, bytes).await.map(|()| run)
    }

    /// Appends `bytes` to this sequence as new records. On error, tries to delete the records that this call wrote.
    async fn extend(&mut self, storage: &KeepStorage, bytes: &[u8]) -> Result<(), CacheError> {
        let first_new_piece = self.pieces;
        for piece in bytes.chunks(PIECE_BYTES) {
            let result = put_twice(storage, &self.name(self.pieces), &self.encode(piece)).await;
            self.pieces += 1;
            self.bytes += piece.len() as u64;
            if result.is_err() {
                for name in
                    (first_new_piece..self.pieces).flat_map(|piece| copy_names(&self.name(piece)))
                {
                    storage.release(&name).await?;
                }
                return result;
            }
        }
        Ok(())
    }

    fn encode(&self, piece: &[u8]) -> Bytes {
        if self.is_compressed {
            lz4_flex::block::compress(piece).into()
        } else {
            Bytes::copy_from_slice(piece)
        }
    }

    /// Decodes the stored record `content` into the start of `buffer`. Returns the decoded length. Fails if the record is corrupt or
    /// does not fit.
    fn decode(&self, content: &[u8], buffer: &mut [u8]) -> Result<usize, LedgerLoadError> {
        if self.is_compressed {
            return lz4_flex::block::decompress_into(content, buffer)
                .map_err(|_| LedgerLoadError::Damaged);
        }
        buffer.get_mut(..content.len()).ok_or(LedgerLoadError::Damaged)?.copy_from_slice(content);
        Ok(content.len())
    }

    async fn release(storage: &KeepStorage, runs: &[Self]) -> Result<(), CacheError> {
        let names: Vec<_> =
            runs.iter().flat_map(Self::names).flat_map(|record| copy_names(&record)).collect();
        for name in names {
            storage.release(&name).await?;
        }
        Ok(())
    }

    fn names(&self) -> impl Iterator<Item = String> + use<> {
        let run = *self;
        (0..run.pieces).map(move |piece| run.name(piece))
    }

    fn name(&self, index: u32) -> String {
        format!("{:016x}/{index}", self.id)
    }
}

/// Returns the average size in bytes of one of a snapshot's `stored_size` entries, for estimating the length of later snapshots. The result
/// has a lower bound, because a nearly empty ledger would give too small an estimate.
fn snapshot_bytes_per_unit(snapshot_bytes: u64, stored_size: usize) -> u64 {
    const MIN_UNIT_BYTES: u64 = 256;
    (snapshot_bytes / (stored_size as u64 + 1)).max(MIN_UNIT_BYTES)
}

pub(super) fn copy_names(record: &str) -> [String; 2] {
    COPY_SUFFIXES.map(|suffix| format!("{PREFIX}{record}{suffix}"))
}

async fn put_twice(storage: &KeepStorage, record: &str, content: &Bytes) -> Result<(), CacheError> {
    for name in copy_names(record) {
        put(storage, name, content.clone()).await?;
    }
    Ok(())
}

async fn put(storage: &KeepStorage, name: String, content: Bytes) -> Result<(), CacheError> {
    storage.amend(Keep { name, until_ms: Keep::FOREVER, stems: Vec::new(), note: content }).await
}

#[cfg(test)]
mod tests {
    use super::*;

    type Encode = fn(&[u8]) -> Vec<u8>;

    const PIECES: [&[u8]; 2] = [b"first piece, first piece, ", b"second piece, "];

    /// The records of a stream with one run, whose JSON has these further fields.
    fn records(fields: &str, encode: Encode) -> StoredRecords {
        let bytes = PIECES.concat().len();
        let head =
            format!("{{\"runs\":[{{\"id\":7,\"pieces\":2,\"bytes\":{bytes}{fields}}}]}}\ntail");
        let notes = [
            (HEAD_RECORD, head.into_bytes()),
            ("0000000000000007/0", encode(PIECES[0])),
            ("0000000000000007/1", encode(PIECES[1])),
        ];
        StoredRecords(
            notes.map(|(record, note)| (format!("{PREFIX}{record}/b"), note.into())).into(),
        )
    }

    /// A start would take both copies for damaged otherwise.
    #[test]
    fn a_run_of_format_1_is_written_as_it_was_read() {
        let json = r#"{"id":7,"pieces":2,"bytes":40}"#;
        let run: Option<PieceRun> = serde_json::from_str(json).ok();
        assert_eq!(serde_json::to_string(&run).ok().as_deref(), Some(json));
    }

    #[test]
    fn pieces_are_read_as_their_run_says() {
        const COMPRESSED: &str = r#","is_compressed":true"#;
        let stream = |records: StoredRecords| {
            Ok::<_, LedgerLoadError>(records.reassemble()?.map(|(_, stream)| stream))
        };
        let whole = Ok(Some([PIECES[0], PIECES[1], b"tail"].concat()));
        assert_eq!(stream(records("", <[u8]>::to_vec)), whole, "format 1");
        assert_eq!(stream(records(COMPRESSED, lz4_flex::block::compress)), whole);
        let wrong: [(_, Encode); 4] = [
            (COMPRESSED, <[u8]>::to_vec),
            (COMPRESSED, |piece| lz4_flex::block::compress(&piece[1..])),
            (COMPRESSED, |piece| lz4_flex::block::compress(&piece.repeat(2))),
            ("", |piece| piece.repeat(2)),
        ];
        for (fields, encode) in wrong {
            assert_eq!(stream(records(fields, encode)), Err(LedgerLoadError::Damaged));
        }
    }
}
