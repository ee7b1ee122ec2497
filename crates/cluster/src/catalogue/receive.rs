//! Receives a snapshot; [`snapshot`](super::snapshot) describes its format.
use std::any::Any;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use redb::{Durability, WriteTransaction};

use super::disk::{
    self, GuardedDatabase, begin_write, map_redb_error, open_table, put_or_remove_row,
};
use super::limits;
use super::rows::{self, CatalogueTable, FORMAT_KEY, MAX_VALUE_BYTES, STATE_KEY};
use super::snapshot::{
    CatalogueMark, END_MARKER, HEADER_BYTES, MAGIC, Manifest, ROW_HEADER_BYTES, SUM_BYTES, VERSION,
    invalid, mark_of,
};
use crate::error::ClusterError;
use crate::ids::ClusterId;

/// Received rows are committed after this many bytes, so that they are never all in memory.
const COMMIT_BYTES: usize = 8 << 20;

/// A guard that allows only one snapshot to be received at a time. On drop, it deletes the snapshot file unless the snapshot was installed.
#[derive(Debug)]
pub(super) struct SnapshotSlot {
    pub(super) location: disk::DatabaseLocation,
    pub(super) is_receiving: Arc<AtomicBool>,
    /// Keeps the catalogue open, so that it stays locked against other processes. Without the lock, another process could start receiving a
    /// snapshot in the same folder, and dropping this guard would delete that process's file.
    pub(super) _catalogue: Arc<dyn Any + Send + Sync>,
}

impl Drop for SnapshotSlot {
    fn drop(&mut self) {
        // A warning is enough, because the next startup removes any leftover snapshot file.
        if let Err(error) = self.location.remove_staging() {
            tracing::warn!(%error, "an unused snapshot could not be removed");
        }
        self.is_receiving.store(false, Ordering::Release);
    }
}

/// Parses an incoming snapshot and writes its rows to a staging database. Does blocking I/O, so it must not run on an async runtime thread.
pub struct SnapshotReader {
    /// The open write transaction. Declared first, so that it is aborted on drop before `slot` deletes the database file.
    txn: Option<WriteTransaction>,
    db: GuardedDatabase,
    slot: SnapshotSlot,
    buffer: Vec<u8>,
    hasher: blake3::Hasher,
    consumed_bytes: u64,
    uncommitted_bytes: usize,
    has_header: bool,
    has_trailer: bool,
    current_table: CatalogueTable,
    metadata: Option<(CatalogueMark, Option<ClusterId>)>,
    blake3: [u8; SUM_BYTES],
}

impl std::fmt::Debug for SnapshotReader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SnapshotReader")
            .field("consumed_bytes", &self.consumed_bytes)
            .finish_non_exhaustive()
    }
}

/// The position of a row in the received bytes.
struct RowPosition {
    table: CatalogueTable,
    key: Range<usize>,
    value: Range<usize>,
}

impl SnapshotReader {
    pub(super) fn new(slot: SnapshotSlot) -> Result<Self, ClusterError> {
        let db = slot.location.create_staging()?;
        let txn = begin_write(&db, Durability::None)?;
        for table in CatalogueTable::ALL {
            open_table(&txn, table)?;
        }
        Ok(Self {
            txn: Some(txn),
            db,
            slot,
            buffer: Vec::new(),
            hasher: blake3::Hasher::new(),
            consumed_bytes: 0,
            uncommitted_bytes: 0,
            has_header: false,
            has_trailer: false,
            current_table: CatalogueTable::Meta,
            metadata: None,
            blake3: [0; SUM_BYTES],
        })
    }

    /// Consumes the next chunk of the snapshot. Chunks need not end on a row boundary.
    ///
    /// # Errors
    /// [`ClusterError::Invalid`] if the data is corrupt or has another format version, and [`ClusterError::Catalogue`] if it cannot be
    /// written. Drop the reader after an error.
    pub fn write(&mut self, chunk: &[u8]) -> Result<(), ClusterError> {
        let mut bytes = std::mem::take(&mut self.buffer);
        bytes.extend_from_slice(chunk);
        let mut offset = 0;
        let mut rows = Vec::new();
        while let Some(parsed_len) =
            self.parse_next(bytes.get(offset..).unwrap_or_default(), offset, &mut rows)?
        {
            offset += parsed_len;
        }
        self.store(&bytes, &rows)?;
        self.consumed_bytes += offset as u64;
        bytes.drain(..offset);
        self.buffer = bytes;
        if self.has_trailer && !self.buffer.is_empty() {
            return Err(invalid("bytes follow its end"));
        }
        if self.uncommitted_bytes >= COMMIT_BYTES {
            self.commit(Durability::None)?;
        }
        Ok(())
    }

    /// Parses the header, row or end marker at the start of `bytes` and returns its length. Returns `None` if more bytes are needed or the
    /// snapshot has ended. A row's position is added to `rows`; `offset` is the position of `bytes` in the receive buffer.
    fn parse_next(
        &mut self,
        bytes: &[u8],
        offset: usize,
        rows: &mut Vec<RowPosition>,
    ) -> Result<Option<usize>, ClusterError> {
        if self.has_trailer {
            return Ok(None);
        }
        let parsed_len = if self.has_header {
            self.parse_row(bytes, offset, rows)?
        } else {
            self.parse_header(bytes)?
        };
        let Some(len) = parsed_len else {
            return Ok(None);
        };
        if !self.has_trailer {
            self.hasher.update(bytes.get(..len).unwrap_or_default());
        }
        Ok(Some(len))
    }

    fn parse_header(&mut self, bytes: &[u8]) -> Result<Option<usize>, ClusterError> {
        let Some((header, _)) = bytes.split_first_chunk::<HEADER_BYTES>() else {
            return Ok(None);
        };
        if header[..8] != MAGIC {
            return Err(invalid("it does not begin like a snapshot"));
        }
        let version = u16::from_le_bytes([header[8], header[9]]);
        if version != VERSION {
            return Err(invalid(format!("its version is {version}, this build reads {VERSION}")));
        }
        rows::check_format(&header[10..]).map_err(invalid)?;
        self.has_header = true;
        Ok(Some(HEADER_BYTES))
    }

    fn parse_row(
        &mut self,
        bytes: &[u8],
        offset: usize,
        rows: &mut Vec<RowPosition>,
    ) -> Result<Option<usize>, ClusterError> {
        if bytes.first() == Some(&END_MARKER) {
            return self.parse_trailer(bytes);
        }
        let Some((&[table, k0, k1, v0, v1, v2, v3], rest)) =
            bytes.split_first_chunk::<ROW_HEADER_BYTES>()
        else {
            return Ok(None);
        };
        let key_len = usize::from(u16::from_le_bytes([k0, k1]));
        let value_len = usize::try_from(u32::from_le_bytes([v0, v1, v2, v3])).unwrap_or(usize::MAX);
        if key_len > limits::KEY || value_len > MAX_VALUE_BYTES {
            return Err(invalid("a row is over the length limit"));
        }
        let table = CatalogueTable::from_number(table)
            .filter(|table| *table >= self.current_table)
            .ok_or_else(|| invalid("a row belongs to an unknown table, or is out of order"))?;
        let (Some(key), Some(value)) =
            (rest.get(..key_len), rest.get(key_len..key_len + value_len))
        else {
            return Ok(None);
        };
        self.current_table = table;
        self.check_row(table, key, value)?;
        let key = offset + ROW_HEADER_BYTES..offset + ROW_HEADER_BYTES + key_len;
        let value = key.end..key.end + value_len;
        rows.push(RowPosition { table, key, value });
        Ok(Some(ROW_HEADER_BYTES + key_len + value_len))
    }

    fn check_row(
        &mut self,
        table: CatalogueTable,
        key: &[u8],
        value: &[u8],
    ) -> Result<(), ClusterError> {
        let archive = rows::verify_row(key, value)
            .ok_or_else(|| invalid(format!("a row of table {} is damaged", table.name())))?;
        if (table, key) == (CatalogueTable::Meta, STATE_KEY) {
            let (meta, _) =
                rows::read_meta(archive).ok_or_else(|| invalid("its metadata is damaged"))?;
            let cluster = meta.cluster;
            self.metadata = Some((mark_of(meta), cluster));
        }
        if (table, key) == (CatalogueTable::Meta, FORMAT_KEY) {
            rows::check_format(archive).map_err(invalid)?;
        }
        Ok(())
    }

    /// Writes parsed rows to the staging database, table by table. Each element of `rows` locates a key and a value in `bytes`.
    fn store(&mut self, bytes: &[u8], rows: &[RowPosition]) -> Result<(), ClusterError> {
        if self.txn.is_none() {
            self.txn = Some(begin_write(&self.db, Durability::None)?);
        }
        let Some(txn) = &self.txn else {
            return Ok(());
        };
        for table_rows in rows.chunk_by(|a, b| a.table == b.table) {
            let Some(first_row) = table_rows.first() else {
                continue;
            };
            let mut table = open_table(txn, first_row.table)?;
            for RowPosition { key, value, .. } in table_rows {
                self.uncommitted_bytes += key.len() + value.len();
                let key = bytes.get(key.clone()).unwrap_or_default();
                put_or_remove_row(&mut table, key, bytes.get(value.clone()))?;
            }
        }
        Ok(())
    }

    fn parse_trailer(&mut self, bytes: &[u8]) -> Result<Option<usize>, ClusterError> {
        let Some(expected_checksum) = bytes.get(1..=SUM_BYTES) else {
            return Ok(None);
        };
        self.hasher.update(&[END_MARKER]);
        let checksum = self.hasher.finalize();
        if checksum.as_bytes() != expected_checksum {
            return Err(invalid("its sum is wrong: it was damaged on its way"));
        }
        self.blake3 = *checksum.as_bytes();
        self.has_trailer = true;
        Ok(Some(1 + SUM_BYTES))
    }

    fn commit(&mut self, durability: Durability) -> Result<(), ClusterError> {
        self.uncommitted_bytes = 0;
        let Some(txn) = self.txn.take() else {
            return Ok(());
        };
        let mut txn = txn;
        txn.set_durability(durability).map_err(map_redb_error("written"))?;
        txn.set_quick_repair(matches!(durability, Durability::Immediate));
        txn.commit().map_err(map_redb_error("committed"))
    }

    /// Ends the snapshot and makes it durable.
    ///
    /// # Errors
    /// [`ClusterError::Invalid`] if the snapshot is incomplete, and [`ClusterError::Catalogue`] if it cannot be written.
    pub fn finish(mut self) -> Result<Verified, ClusterError> {
        let Some((mark, cluster)) = self.metadata.take().filter(|_| self.has_trailer) else {
            return Err(invalid(format!(
                "it ends after {} bytes, in the middle",
                self.consumed_bytes
            )));
        };
        if self.txn.is_none() {
            self.txn = Some(begin_write(&self.db, Durability::Immediate)?);
        }
        self.commit(Durability::Immediate)?;
        let manifest = Manifest { mark, len: self.consumed_bytes, blake3: self.blake3 };
        Ok(Verified { manifest, cluster, db: self.db, slot: self.slot })
    }
}

/// A fully received snapshot with a valid checksum, ready to be installed. Dropping it deletes its file.
pub struct Verified {
    manifest: Manifest,
    pub(super) cluster: Option<ClusterId>,
    pub(super) db: GuardedDatabase,
    pub(super) slot: SnapshotSlot,
}

impl std::fmt::Debug for Verified {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Verified").field("manifest", &self.manifest).finish_non_exhaustive()
    }
}

impl Verified {
    /// The snapshot's log position, length and checksum, for comparison with the values that the sender announced.
    pub fn manifest(&self) -> &Manifest {
        &self.manifest
    }
}
