//! Stores the catalogue in redb. Each transaction also writes the applied log index, so after a crash the database holds a consistent
//! state, as of the last durable entry or a later one.
use std::fs::{self, File};
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use redb::backends::InMemoryBackend;
use redb::{
    Builder, Database, DatabaseError, Durability, ReadableDatabase, ReadableTable, StorageError,
    TableError, WriteTransaction,
};

use super::changes::ChangedRows;
use super::rows::{
    CatalogueTable, FORMAT_KEY, RowCounts, RowEncoder, STATE_KEY, StateLoader, node_key,
    request_key,
};
use super::state::{CatalogueMeta, CatalogueState};
use crate::error::{ClusterError, advice_for};

/// The name of the catalogue's file in the data folder.
pub const FILE: &str = "catalogue.redb";
/// The name of the file that holds a snapshot while it is being received.
const STAGING_FILE: &str = "catalogue.redb.new";
/// The size of redb's page cache, in bytes. Only writes need this cache, because reads are answered from the catalogue's in-memory index.
const PAGE_CACHE_BYTES: usize = 8 << 20;

/// The location of the database.
#[derive(Debug, Clone)]
pub(super) enum DatabaseLocation {
    Folder(PathBuf),
    Memory,
}

impl DatabaseLocation {
    /// The path for error messages.
    pub(super) fn path(&self) -> PathBuf {
        match self {
            Self::Folder(folder) => folder.join(FILE),
            Self::Memory => PathBuf::from("the catalogue in memory"),
        }
    }

    fn corrupt_error(&self, reason: String) -> ClusterError {
        ClusterError::Corrupt { path: self.path(), offset: 0, reason }
    }

    /// Creates an empty staging database, into which a snapshot is received.
    pub(super) fn create_staging(&self) -> Result<GuardedDatabase, ClusterError> {
        let Self::Folder(folder) = self else {
            return self.open_database();
        };
        self.remove_staging()?;
        self.open_or_create(&folder.join(STAGING_FILE))
    }

    /// Removes the staging database of a received snapshot.
    pub(super) fn remove_staging(&self) -> Result<(), ClusterError> {
        let Self::Folder(folder) = self else {
            return Ok(());
        };
        let path = folder.join(STAGING_FILE);
        match fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(ClusterError::file("remove", path)(error))
            }
            _ => Ok(()),
        }
    }

    /// Replaces the active database with the staging database. The replacement survives a crash.
    pub(super) fn promote_staging(&self) -> Result<(), ClusterError> {
        let Self::Folder(folder) = self else {
            return Ok(());
        };
        let staging_path = folder.join(STAGING_FILE);
        let active_path = folder.join(FILE);
        File::open(&staging_path)
            .and_then(|file| file.sync_all())
            .map_err(ClusterError::file("flush", &staging_path))?;
        fs::rename(&staging_path, &active_path)
            .map_err(ClusterError::file("rename", &staging_path))?;
        sync_folder(folder)
    }

    fn open_database(&self) -> Result<GuardedDatabase, ClusterError> {
        match self {
            Self::Folder(folder) => {
                let path = folder.join(FILE);
                let is_new = !path.exists();
                let db = self.open_or_create(&path)?;
                if is_new {
                    sync_folder(folder)?;
                }
                Ok(db)
            }
            Self::Memory => Builder::new()
                .set_cache_size(PAGE_CACHE_BYTES)
                .create_with_backend(InMemoryBackend::new())
                .map(GuardedDatabase::new)
                .map_err(map_redb_error("made")),
        }
    }

    fn open_or_create(&self, path: &Path) -> Result<GuardedDatabase, ClusterError> {
        Builder::new()
            .set_cache_size(PAGE_CACHE_BYTES)
            .create(path)
            .map(GuardedDatabase::new)
            .map_err(|error| match error {
                DatabaseError::DatabaseAlreadyOpen => ClusterError::Locked { path: path.into() },
                DatabaseError::Storage(StorageError::Corrupted(reason)) => {
                    self.corrupt_error(reason)
                }
                DatabaseError::Storage(StorageError::Io(error))
                    if matches!(
                        error.kind(),
                        io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof
                    ) =>
                {
                    self.corrupt_error(error.to_string())
                }
                DatabaseError::Storage(StorageError::Io(error)) => {
                    ClusterError::file("open", path)(error)
                }
                other => map_redb_error("opened")(other),
            })
    }
}

fn sync_folder(folder: &Path) -> Result<(), ClusterError> {
    File::open(folder)
        .and_then(|folder| folder.sync_all())
        .map_err(ClusterError::file("flush", folder))
}

/// Returns a closure that converts a redb error to [`ClusterError::Catalogue`]. `operation` names the failed operation, such as
/// `"written"`.
pub(super) fn map_redb_error<E: Into<redb::Error>>(
    operation: &'static str,
) -> impl Fn(E) -> ClusterError {
    move |error| {
        let error: redb::Error = error.into();
        let advice = if let redb::Error::Io(source) = &error { advice_for(source) } else { "" };
        ClusterError::Catalogue { act: operation, reason: format!("{error}{advice}") }
    }
}

/// A redb database that catches panics when it is closed. redb writes on close, and panics on damaged pages.
#[derive(Debug)]
pub(super) struct GuardedDatabase(Option<Database>);

impl GuardedDatabase {
    fn new(db: Database) -> Self {
        Self(Some(db))
    }

    /// Returns the database, or an error if it is being closed.
    pub(super) fn get(&self) -> Result<&Database, ClusterError> {
        let closed_error = || ClusterError::Stopped { reason: "has closed its catalogue".into() };
        self.0.as_ref().ok_or_else(closed_error)
    }
}

impl Drop for GuardedDatabase {
    fn drop(&mut self) {
        if let Err(reason) = catch_redb_panic(|| drop(self.0.take())) {
            tracing::error!("the catalogue cannot be closed: {reason}");
        }
    }
}

/// The catalogue's open database, and the changes that are waiting to be written to it.
#[derive(Debug)]
pub(super) struct CatalogueDisk {
    db: Arc<GuardedDatabase>,
    location: DatabaseLocation,
    row_encoder: RowEncoder,
    /// Changes that are applied in memory but not written yet.
    pending_changes: ChangedRows,
    /// The error message of a failed write. Once set, further writes are refused, because the disk may be missing earlier changes.
    write_error: Option<String>,
}

impl CatalogueDisk {
    /// Opens or creates the database, and loads the catalogue's state from it.
    pub(super) fn open(location: DatabaseLocation) -> Result<(Self, CatalogueState), ClusterError> {
        if let DatabaseLocation::Folder(folder) = &location {
            fs::create_dir_all(folder).map_err(ClusterError::file("create", folder))?;
        }
        location.remove_staging()?;
        let db = catch_redb_panic(|| location.open_database())
            .unwrap_or_else(|reason| Err(location.corrupt_error(reason.into())))?;
        let state = load(&db, &location)?;
        let is_new = state.is_none();
        let mut disk = Self {
            db: Arc::new(db),
            location,
            row_encoder: RowEncoder::default(),
            pending_changes: ChangedRows::default(),
            write_error: None,
        };
        let state = state.unwrap_or_default();
        if is_new {
            disk.initialise(&state.meta)?;
        }
        Ok((disk, state))
    }

    /// Switches to `db`, the database of a newly installed snapshot. Discards unwritten changes and any recorded failure.
    pub(super) fn swap(&mut self, db: GuardedDatabase) {
        self.db = Arc::new(db);
        // Drop the unwritten changes, because they apply to the state that the snapshot has replaced.
        self.pending_changes = ChangedRows::default();
        self.write_error = None;
    }

    /// Changes that are applied in memory but not written yet.
    pub(super) fn pending(&mut self) -> &mut ChangedRows {
        &mut self.pending_changes
    }

    pub(super) fn database(&self) -> Arc<GuardedDatabase> {
        Arc::clone(&self.db)
    }

    pub(super) fn location(&self) -> &DatabaseLocation {
        &self.location
    }

    /// Fails if writing has failed before.
    pub(super) fn check_healthy(&self) -> Result<(), ClusterError> {
        match &self.write_error {
            None => Ok(()),
            Some(first_error) => Err(ClusterError::Catalogue {
                act: "written since an earlier failure; check the disk and start the node again",
                reason: first_error.clone(),
            }),
        }
    }

    /// Records a disk error, so that later writes are refused.
    pub(super) fn record_write_error(&mut self, error: &ClusterError) {
        self.write_error = Some(error.to_string());
    }

    /// Writes the changed rows and the applied index in one transaction.
    pub(super) fn write(
        &mut self,
        meta: &CatalogueMeta,
        counts: RowCounts,
        changes: &ChangedRows,
        durability: Durability,
    ) -> Result<(), ClusterError> {
        self.check_healthy()?;
        catch_redb_panic(|| self.write_rows(meta, counts, changes, durability))
            .unwrap_or_else(|reason| {
                Err(ClusterError::Catalogue { act: "written", reason: reason.into() })
            })
            .inspect_err(|error| self.record_write_error(error))
    }

    fn write_rows(
        &mut self,
        meta: &CatalogueMeta,
        counts: RowCounts,
        changes: &ChangedRows,
        durability: Durability,
    ) -> Result<(), ClusterError> {
        let encoder = &mut self.row_encoder;
        let txn = begin_write(&self.db, durability)?;
        if changes.entries_cleared {
            txn.delete_table(CatalogueTable::Entries.definition())
                .map_err(map_redb_error("cleared"))?;
        }
        if changes.entries_cleared || !changes.entries.is_empty() {
            let mut table = open_table(&txn, CatalogueTable::Entries)?;
            for (key, entry) in &changes.entries {
                put_or_remove_row(
                    &mut table,
                    key.as_bytes(),
                    entry.as_ref().map(|entry| encoder.entry(entry)),
                )?;
            }
        }
        if !changes.members.is_empty() {
            let mut table = open_table(&txn, CatalogueTable::Members)?;
            for (id, member) in &changes.members {
                let value = member.as_ref().map(|member| encoder.member(member));
                put_or_remove_row(&mut table, &node_key(*id), value)?;
            }
        }
        if !changes.tickets.is_empty() {
            let mut table = open_table(&txn, CatalogueTable::Tickets)?;
            for (hash, ticket) in &changes.tickets {
                put_or_remove_row(
                    &mut table,
                    hash,
                    ticket.as_ref().map(|ticket| encoder.ticket(ticket)),
                )?;
            }
        }
        if !changes.windows.is_empty() {
            let mut table = open_table(&txn, CatalogueTable::Windows)?;
            for (node, window) in &changes.windows {
                let value = window.map(|window| encoder.window(*node, window));
                put_or_remove_row(&mut table, &node_key(*node), value)?;
            }
        }
        if !changes.answers.is_empty() {
            let mut table = open_table(&txn, CatalogueTable::Answers)?;
            for (request, outcome) in &changes.answers {
                let value = outcome.map(|outcome| encoder.answer(*request, outcome));
                put_or_remove_row(&mut table, &request_key(*request), value)?;
            }
        }
        put_or_remove_row(
            &mut open_table(&txn, CatalogueTable::Meta)?,
            STATE_KEY,
            Some(encoder.meta(meta, counts)),
        )?;
        txn.commit().map_err(map_redb_error("committed"))
    }

    /// Creates all tables, and the row that names the format.
    fn initialise(&mut self, meta: &CatalogueMeta) -> Result<(), ClusterError> {
        let txn = begin_write(&self.db, Durability::Immediate)?;
        for table in CatalogueTable::ALL {
            open_table(&txn, table)?;
        }
        put_or_remove_row(
            &mut open_table(&txn, CatalogueTable::Meta)?,
            FORMAT_KEY,
            Some(self.row_encoder.format()),
        )?;
        put_or_remove_row(
            &mut open_table(&txn, CatalogueTable::Meta)?,
            STATE_KEY,
            Some(self.row_encoder.meta(meta, [0; 5])),
        )?;
        txn.commit().map_err(map_redb_error("committed"))
    }
}

/// A table of rows that is open for writing.
pub(super) type WritableTable<'a> = redb::Table<'a, &'static [u8], &'static [u8]>;

/// Begins a write transaction with the given durability.
pub(super) fn begin_write(
    db: &GuardedDatabase,
    durability: Durability,
) -> Result<WriteTransaction, ClusterError> {
    let mut txn = db.get()?.begin_write().map_err(map_redb_error("written"))?;
    txn.set_durability(durability).map_err(map_redb_error("written"))?;
    // Quick repair makes the time to reopen the database after a crash independent of the database's size.
    txn.set_quick_repair(matches!(durability, Durability::Immediate));
    Ok(txn)
}

/// Opens a table for writing.
pub(super) fn open_table(
    txn: &WriteTransaction,
    table: CatalogueTable,
) -> Result<WritableTable<'_>, ClusterError> {
    txn.open_table(table.definition()).map_err(map_redb_error("opened"))
}

/// Writes or removes a row.
pub(super) fn put_or_remove_row(
    table: &mut WritableTable<'_>,
    key: &[u8],
    value: Option<&[u8]>,
) -> Result<(), ClusterError> {
    match value {
        Some(value) => table.insert(key, value).map(drop),
        None => table.remove(key).map(drop),
    }
    .map_err(map_redb_error("written"))
}

/// The error message for a database file whose corrupt pages made redb panic.
const CORRUPT_PAGES_MESSAGE: &str = "its pages do not hold together";

/// Runs `work` and converts a panic into an error, because redb panics on a corrupt file and that must not crash the node. After a panic,
/// do not use any state that `work` modified.
pub(super) fn catch_redb_panic<T>(work: impl FnOnce() -> T) -> Result<T, &'static str> {
    catch_unwind(AssertUnwindSafe(work)).map_err(|_| CORRUPT_PAGES_MESSAGE)
}

/// Loads the catalogue's state from the database. Returns `None` if nothing was ever written.
pub(super) fn load(
    db: &GuardedDatabase,
    location: &DatabaseLocation,
) -> Result<Option<CatalogueState>, ClusterError> {
    catch_redb_panic(|| read(db, location))
        .unwrap_or_else(|reason| Err(location.corrupt_error(reason.into())))
}

fn read(
    db: &GuardedDatabase,
    location: &DatabaseLocation,
) -> Result<Option<CatalogueState>, ClusterError> {
    let txn = db.get()?.begin_read().map_err(map_redb_error("read"))?;
    if txn.list_tables().map_err(map_redb_error("read"))?.next().is_none() {
        return Ok(None);
    }
    let mut loader = StateLoader::default();
    for table in CatalogueTable::ALL {
        let rows = match txn.open_table(table.definition()) {
            Ok(rows) => rows,
            Err(TableError::Storage(error)) => return Err(map_read_error(location)(error)),
            Err(other) => return Err(location.corrupt_error(other.to_string())),
        };
        for row in rows.iter().map_err(map_read_error(location))? {
            let (key, value) = row.map_err(map_read_error(location))?;
            loader
                .load_row(table, key.value(), value.value())
                .map_err(|reason| location.corrupt_error(reason))?;
        }
    }
    loader.finish().map(Some).map_err(|reason| location.corrupt_error(reason))
}

fn map_read_error(location: &DatabaseLocation) -> impl Fn(StorageError) -> ClusterError {
    let location = location.clone();
    move |error| match error {
        StorageError::Corrupted(reason) => location.corrupt_error(reason),
        other => map_redb_error("read")(other),
    }
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind::{PermissionDenied, StorageFull};

    use super::{ClusterError, map_redb_error};

    #[test]
    fn only_a_full_data_folder_gets_the_advice_to_make_room() {
        for kind in [StorageFull, PermissionDenied] {
            let of_catalogue =
                map_redb_error::<redb::Error>("committed")(redb::Error::Io(kind.into()));
            let of_file = ClusterError::file("write", "node.json")(kind.into());
            for error in [of_catalogue, of_file] {
                assert_eq!(error.to_string().contains("make room"), kind == StorageFull, "{error}");
            }
        }
    }
}
