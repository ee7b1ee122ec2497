//! Streams a snapshot of the catalogue as rows. All rows come from one read transaction, so writes can continue meanwhile.
//!
//! ```text
//!  0  "SWCATSNP"   8 version u16   10 format of the rows (10 bytes)
//! 20  rows { table u8, key length u16, value length u32, key, value }, in the order of tables and keys
//!     0xFF   BLAKE3 of all before (32 bytes)
//! ```
//! Integers are little-endian. The receiver writes the rows to a staging database, which replaces the active database only if the checksum
//! matches and every row can be read.
use std::sync::Arc;

use bytes::Bytes;
use redb::{ReadTransaction, ReadableDatabase, ReadableTable};

use super::disk::{GuardedDatabase, catch_redb_panic, map_redb_error};
use super::rows::{self, CatalogueTable, STATE_KEY};
use super::state::CatalogueMeta;
use crate::error::ClusterError;

/// The size of a snapshot chunk in bytes. The last chunk may be shorter.
pub const CHUNK: usize = 64 * 1024;
pub(super) const MAGIC: [u8; 8] = *b"SWCATSNP";
pub(super) const VERSION: u16 = 1;
pub(super) const HEADER_BYTES: usize = 20;
pub(super) const ROW_HEADER_BYTES: usize = 7;
pub(super) const END_MARKER: u8 = 0xFF;
pub(super) const SUM_BYTES: usize = 32;

/// The last log position that a snapshot includes, and the Raft configuration at that position.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CatalogueMark {
    /// Index of the last command in the snapshot.
    pub index: u64,
    /// The term of the snapshot's last command.
    pub term: u64,
    /// Encoded Raft configuration.
    pub conf_state: Bytes,
}

/// The description of a complete snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Manifest {
    /// The last log position that the snapshot includes.
    pub mark: CatalogueMark,
    /// The snapshot's length in bytes, including the checksum.
    pub len: u64,
    /// BLAKE3 of the snapshot, without the checksum at its end.
    pub blake3: [u8; SUM_BYTES],
}

pub(super) fn mark_of(meta: CatalogueMeta) -> CatalogueMark {
    CatalogueMark {
        index: meta.applied.index,
        term: meta.applied.term,
        conf_state: meta.conf_state,
    }
}

type Range = redb::OwnedRange<&'static [u8], &'static [u8]>;

/// Serializes a catalogue snapshot in chunks. Does blocking I/O, so it must not run on a runtime thread. The database cannot reuse the
/// snapshot's pages while the writer exists.
pub struct SnapshotWriter {
    rows: Option<(CatalogueTable, Range)>,
    txn: ReadTransaction,
    /// Keeps the database open while the snapshot is read, even if the catalogue switches to a new database.
    _db: Arc<GuardedDatabase>,
    mark: CatalogueMark,
    buffer: Vec<u8>,
    hasher: blake3::Hasher,
    serialized_bytes: u64,
    manifest: Option<Manifest>,
}

impl std::fmt::Debug for SnapshotWriter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SnapshotWriter")
            .field("mark", &self.mark)
            .field("serialized_bytes", &self.serialized_bytes)
            .finish_non_exhaustive()
    }
}

impl SnapshotWriter {
    pub(super) fn new(db: Arc<GuardedDatabase>) -> Result<Self, ClusterError> {
        let txn = db.get()?.begin_read().map_err(map_redb_error("read"))?;
        let meta =
            txn.open_table(CatalogueTable::Meta.definition()).map_err(map_redb_error("read"))?;
        let mark = meta
            .get(STATE_KEY)
            .map_err(map_redb_error("read"))?
            .and_then(|row| rows::read_meta(rows::verify_row(STATE_KEY, row.value())?))
            .map(|(meta, _)| mark_of(meta))
            .ok_or_else(|| invalid("the catalogue does not say what has been applied"))?;
        let mut buffer = Vec::with_capacity(2 * CHUNK);
        buffer.extend_from_slice(&MAGIC);
        buffer.extend_from_slice(&VERSION.to_le_bytes());
        buffer.extend_from_slice(&rows::format_id());
        let mut writer = Self {
            rows: None,
            txn,
            _db: db,
            mark,
            buffer,
            hasher: blake3::Hasher::new(),
            serialized_bytes: 0,
            manifest: None,
        };
        writer.start_table(CatalogueTable::Meta)?;
        Ok(writer)
    }

    /// The last log position that the snapshot includes. Available before the first chunk is read.
    pub fn mark(&self) -> &CatalogueMark {
        &self.mark
    }

    /// Returns the snapshot's log position, length and checksum, or `None` until all rows have been serialized.
    pub fn manifest(&self) -> Option<&Manifest> {
        self.manifest.as_ref()
    }

    /// Returns the next [`CHUNK`] bytes of the snapshot, or `None` at the end. The last chunk may be shorter.
    ///
    /// # Errors
    /// [`ClusterError::Catalogue`], if the database cannot be read.
    pub fn next_chunk(&mut self) -> Result<Option<Bytes>, ClusterError> {
        let read_error =
            |reason: &str| ClusterError::Catalogue { act: "read", reason: reason.into() };
        catch_redb_panic(|| self.fill()).map_err(read_error)??;
        if self.buffer.is_empty() {
            return Ok(None);
        }
        let rest = self.buffer.split_off(self.buffer.len().min(CHUNK));
        let mut chunk = std::mem::replace(&mut self.buffer, rest);
        self.buffer.reserve(2 * CHUNK);
        chunk.shrink_to_fit();
        Ok(Some(chunk.into()))
    }

    fn fill(&mut self) -> Result<(), ClusterError> {
        while self.buffer.len() < CHUNK && self.manifest.is_none() {
            self.append_next_row()?;
        }
        Ok(())
    }

    fn start_table(&mut self, table: CatalogueTable) -> Result<(), ClusterError> {
        let db_table = self.txn.open_table(table.definition()).map_err(map_redb_error("read"))?;
        self.rows = Some((table, db_table.range_owned(..).map_err(map_redb_error("read"))?));
        Ok(())
    }

    /// Appends the next row to the output buffer, or the snapshot's trailer if no rows are left.
    fn append_next_row(&mut self) -> Result<(), ClusterError> {
        let start = if self.serialized_bytes == 0 { 0 } else { self.buffer.len() };
        let Some((table, rows)) = &mut self.rows else {
            return Ok(());
        };
        let table = *table;
        if let Some(row) = rows.next() {
            let (key, value) = row.map_err(map_redb_error("read"))?;
            let key = key.value();
            let value = value.value();
            let too_long = |_| invalid("a row is longer than a snapshot can hold");
            let key_len = u16::try_from(key.len()).map_err(too_long)?;
            let value_len = u32::try_from(value.len()).map_err(too_long)?;
            self.buffer.push(table as u8);
            self.buffer.extend_from_slice(&key_len.to_le_bytes());
            self.buffer.extend_from_slice(&value_len.to_le_bytes());
            self.buffer.extend_from_slice(key);
            self.buffer.extend_from_slice(value);
            self.hash_and_count(start);
        } else if let Some(next_table) = CatalogueTable::from_number(table as u8 + 1) {
            self.start_table(next_table)?;
        } else {
            self.rows = None;
            self.buffer.push(END_MARKER);
            self.hash_and_count(start);
            let blake3 = *self.hasher.finalize().as_bytes();
            self.buffer.extend_from_slice(&blake3);
            let len = self.serialized_bytes + SUM_BYTES as u64;
            self.manifest = Some(Manifest { mark: self.mark.clone(), len, blake3 });
        }
        Ok(())
    }

    /// Adds the buffered bytes from offset `start` onward to the snapshot's checksum and length.
    fn hash_and_count(&mut self, start: usize) {
        let new_bytes = self.buffer.get(start..).unwrap_or_default();
        self.hasher.update(new_bytes);
        self.serialized_bytes += new_bytes.len() as u64;
    }
}

pub(super) fn invalid(reason: impl Into<String>) -> ClusterError {
    ClusterError::Invalid { what: "a snapshot", reason: reason.into() }
}
