//! The replicated catalogue, which records the cluster's members, the object under each key, and the members that store each object.
//!
//! Each Raft log entry is a [`Command`], read without deserializing. The state machine is in memory and answers all reads, so reads never
//! wait for the disk. The state is written to redb later. After a crash, the log supplies the changes that redb is missing.
//!
//! *Knows:* commands, rows, one file. *Does not know:* Raft, sockets, clocks; where an object's bytes are.
mod archive;
mod changes;
pub mod command;
mod disk;
mod entry;
mod index;
pub mod limits;
mod members;
mod op;
mod outcome;
mod read;
mod receive;
mod records;
mod requests;
mod rows;
mod snapshot;
mod state;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock, RwLockWriteGuard};
use redb::Durability;
use tokio::sync::watch;

pub use disk::FILE;
pub use entry::ObjectEntry;
#[doc(hidden)]
pub use entry::ObjectEntry as Entry;
pub(crate) use index::entry_memory;
#[doc(hidden)]
pub use op::PurgeScope as Scope;
pub(crate) use op::SOFT_PURGE_BOOT;
pub use op::{
    ArchivedCommand, ArchivedOp, Command, Condition, Expire, Forget, Holders, Join, MemberChanged,
    Op, Purge, PurgeScope, Put, Remove, RequestId, Role, TicketIssued,
};
pub use outcome::{Applied, Event, Outcome, Refusal};
pub use receive::{SnapshotReader, Verified};
pub use records::{Member, Ticket};
pub use snapshot::{CHUNK, CatalogueMark, Manifest, SnapshotWriter};
pub use state::Mark;

use self::changes::{ChangedRows, CommandEffects};
use self::command::CommandDecodeError;
use self::disk::{CatalogueDisk, DatabaseLocation};
use self::index::EntryIndex;
use self::receive::SnapshotSlot;
use self::state::{CatalogueMeta, CatalogueState};
use crate::error::ClusterError;
use crate::ids::{ClusterId, NodeKey, ObjectId, RaftId, StorageId};

/// The payload of a Raft log entry.
#[derive(Debug, Clone, Copy)]
pub enum What<'a> {
    /// The empty entry that a newly elected leader appends.
    Empty,
    /// An encoded catalogue command.
    Command(&'a [u8]),
    /// The encoded Raft configuration after a membership change. Sort the member IDs before encoding, so that all nodes store identical
    /// bytes.
    Conf(&'a [u8]),
}

/// A committed Raft log entry to apply to the catalogue.
#[derive(Debug, Clone, Copy)]
pub struct Input<'a> {
    /// The entry's index.
    pub index: u64,
    /// The entry's term.
    pub term: u64,
    /// The entry's content.
    pub what: What<'a>,
}

/// The data needed to create a new cluster: its ID, its Raft configuration and its first member.
#[derive(Debug, Clone)]
pub struct Bootstrap {
    /// The ID of the new cluster.
    pub cluster: ClusterId,
    /// The cluster's first Raft configuration, encoded.
    pub conf_state: Bytes,
    /// The first member's public key.
    pub key: NodeKey,
    /// The ID of the first member's on-disk Raft log.
    pub storage: StorageId,
    /// The first member's name.
    pub name: String,
    /// The addresses of the first member's cluster listener.
    pub addresses: Vec<String>,
    /// The first member's UDP addresses for the [mesh](crate::mesh).
    pub mesh: Vec<String>,
    /// The address at which the first member serves HTTP clients.
    pub http: String,
}

/// The result of installing a snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Installed {
    /// The last log position that the snapshot includes.
    pub mark: CatalogueMark,
    /// The objects that were in the old catalogue but are not in the snapshot. Their bodies can be deleted.
    pub forget: Vec<ObjectId>,
}

/// The in-memory state and the database, shared by all clones of a `Catalogue`.
#[derive(Debug)]
struct Inner {
    state: RwLock<CatalogueState>,
    /// The database. Writers must lock it before they lock `state`. Readers never lock it.
    disk: Mutex<CatalogueDisk>,
    location: DatabaseLocation,
    applied_index: watch::Sender<u64>,
    durable_index: AtomicU64,
    unsynced_bytes: AtomicU64,
    /// Whether a snapshot is being received.
    is_receiving: Arc<AtomicBool>,
}

/// A handle to the cluster's replicated record of objects and members. Clones share the same state.
#[derive(Debug, Clone)]
pub struct Catalogue {
    shared: Arc<Inner>,
}

impl Catalogue {
    /// Opens the catalogue in `folder`, creating an empty catalogue if none exists.
    ///
    /// # Errors
    /// [`ClusterError::Corrupt`], if it is damaged or of another version; [`ClusterError::Locked`], if another process
    /// has it; [`ClusterError::File`] and [`ClusterError::Catalogue`].
    pub fn open(folder: &Path) -> Result<Self, ClusterError> {
        Self::open_in(DatabaseLocation::Folder(PathBuf::from(folder)))
    }

    /// An empty catalogue in memory.
    ///
    /// # Errors
    /// [`ClusterError::Catalogue`].
    pub fn volatile() -> Result<Self, ClusterError> {
        Self::open_in(DatabaseLocation::Memory)
    }

    fn open_in(location: DatabaseLocation) -> Result<Self, ClusterError> {
        let (disk, state) = CatalogueDisk::open(location.clone())?;
        let index = state.meta.applied.index;
        let shared = Inner {
            state: RwLock::new(state),
            disk: Mutex::new(disk),
            location,
            applied_index: watch::Sender::new(index),
            durable_index: AtomicU64::new(index),
            unsynced_bytes: AtomicU64::new(0),
            is_receiving: Arc::default(),
        };
        Ok(Self { shared: Arc::new(shared) })
    }

    /// Durably creates a new cluster. The first member gets ID 1, and the log entry at index 1, term 1 counts as applied.
    ///
    /// # Errors
    /// [`ClusterError::Config`], if there is a cluster already; [`ClusterError::Invalid`], if a text is too long.
    pub fn bootstrap(&self, config: &Bootstrap) -> Result<RaftId, ClusterError> {
        let mut disk = self.shared.disk.lock();
        let current_meta = self.shared.state.read().meta.clone();
        if current_meta != CatalogueMeta::default() {
            return Err(ClusterError::Config {
                what: format!(
                    "{} belongs to a cluster already; start without --cluster, or take an empty data folder",
                    self.shared.location.path().display()
                ),
            });
        }
        let (state, changes) = CatalogueState::bootstrap(config)?;
        disk.write(&state.meta, state.counts(), &changes, Durability::Immediate)?;
        let index = state.meta.applied.index;
        *self.shared.state.write() = state;
        self.shared.durable_index.store(index, Ordering::Release);
        self.shared.applied_index.send_replace(index);
        Ok(1)
    }

    /// Applies committed entries in log order. Readers see the changes immediately, and [`Self::write`] later writes them to disk. Returns
    /// an [`Applied`] for each newly applied command (empty and configuration entries have none), and the error that stopped the batch, if
    /// any. Entries before an error stay applied, so the caller must still report their results.
    ///
    /// # Errors
    /// [`ClusterError::Invalid`], if an entry is missing, or of a release that this build does not know, and
    /// [`ClusterError::Catalogue`]. The node must stop: later entries cannot be applied either.
    pub fn apply(&self, batch: &[Input<'_>]) -> (Vec<Applied>, Result<(), ClusterError>) {
        let mut disk = self.shared.disk.lock();
        let mut applied_commands = Vec::with_capacity(batch.len());
        let mut result = disk.check_healthy();
        let mut command_bytes = 0;
        for input in batch {
            if result.is_err() {
                break;
            }
            match self.apply_in_memory(input, disk.pending()) {
                Ok(applied_command) => applied_commands.extend(applied_command),
                Err(error) => result = Err(error),
            }
            if let What::Command(command) = input.what {
                command_bytes += command.len() as u64;
            }
        }
        self.shared.unsynced_bytes.fetch_add(command_bytes, Ordering::Relaxed);
        let index = self.shared.state.read().meta.applied.index;
        self.shared.applied_index.send_replace(index);
        (applied_commands, result)
    }

    /// Writes the pending changes to the database in one transaction, if at least `min_rows` rows have changed. The write is not durable
    /// until [`Self::sync`].
    ///
    /// Does blocking I/O, so it must not run on a runtime thread.
    ///
    /// # Errors
    /// [`ClusterError::Catalogue`]. The node must stop.
    pub fn write(&self, min_rows: usize) -> Result<(), ClusterError> {
        let mut disk = self.shared.disk.lock();
        if disk.pending().rows() < min_rows {
            return Ok(());
        }
        self.write_pending(&mut disk, Durability::None).map(drop)
    }

    fn write_pending(
        &self,
        disk: &mut CatalogueDisk,
        durability: Durability,
    ) -> Result<u64, ClusterError> {
        let (meta, counts) = {
            let state = self.shared.state.read();
            (state.meta.clone(), state.counts())
        };
        let changes = std::mem::take(disk.pending());
        disk.write(&meta, counts, &changes, durability)?;
        Ok(meta.applied.index)
    }

    /// Applies one log entry to the in-memory state. A command that changes many objects releases the lock between steps, so readers may
    /// see it partly applied. The applied index advances only when the command is complete.
    fn apply_in_memory(
        &self,
        input: &Input<'_>,
        changes: &mut ChangedRows,
    ) -> Result<Option<Applied>, ClusterError> {
        let Input { index, term, what: payload } = *input;
        let mut state = self.shared.state.write();
        let last_applied = state.meta.applied.index;
        if index <= last_applied {
            return Ok(None);
        }
        if index != last_applied + 1 {
            return Err(ClusterError::Invalid {
                what: "a committed entry",
                reason: format!("its index is {index}, the last one applied is {last_applied}"),
            });
        }
        let applied_command = match payload {
            What::Empty => None,
            What::Conf(conf_state) => {
                state.set_conf_state(conf_state)?;
                None
            }
            What::Command(bytes) => {
                let mut effects = CommandEffects::new(changes);
                let (request, is_duplicate, outcome) = match Command::open(bytes) {
                    Ok(command) => {
                        let execution = state.start_command(index, command, &mut effects);
                        while effects.remaining_work.is_some() {
                            RwLockWriteGuard::bump(&mut state);
                            state.continue_command(&mut effects);
                        }
                        let outcome = state.finish_command(&execution, &mut effects);
                        (Some(execution.request), execution.is_duplicate, outcome)
                    }
                    Err(CommandDecodeError::Malformed(_)) => {
                        (None, false, Outcome::Refused(Refusal::Malformed))
                    }
                    Err(error) => return Err(error.into()),
                };
                let CommandEffects { events, objects_to_delete, retired_entries, .. } = effects;
                let applied_command = Applied {
                    index,
                    request,
                    duplicate: is_duplicate,
                    outcome,
                    events,
                    forget: objects_to_delete,
                };
                Some((applied_command, retired_entries))
            }
        };
        state.meta.applied = Mark { index, term };
        drop(state);
        // After a full purge, `retired_entries` holds the old index. Collect its object IDs and free it outside the lock, so that readers
        // are not blocked.
        Ok(applied_command.map(|(mut applied_command, retired_entries)| {
            applied_command.forget.extend(
                retired_entries.iter().flat_map(EntryIndex::values).map(|entry| entry.object),
            );
            applied_command
        }))
    }

    /// Makes all applied entries durable. Returns the last durable index, up to which the log may be compacted.
    ///
    /// # Errors
    /// [`ClusterError::Catalogue`]. The node must stop.
    pub fn sync(&self) -> Result<u64, ClusterError> {
        let mut disk = self.shared.disk.lock();
        let index = self.write_pending(&mut disk, Durability::Immediate)?;
        self.shared.unsynced_bytes.store(0, Ordering::Relaxed);
        self.shared.durable_index.store(index, Ordering::Release);
        Ok(index)
    }

    /// The log index up to which the state survives a crash.
    pub fn durable(&self) -> u64 {
        self.shared.durable_index.load(Ordering::Acquire)
    }

    /// Bytes of the commands that were applied after the last [`Self::sync`].
    pub fn unsynced_bytes(&self) -> u64 {
        self.shared.unsynced_bytes.load(Ordering::Relaxed)
    }

    /// Returns the log position and Raft configuration that a snapshot taken now would have.
    pub fn mark(&self) -> CatalogueMark {
        snapshot::mark_of(self.shared.state.read().meta.clone())
    }

    /// Takes a snapshot of the catalogue's current state, and returns a writer that serializes it in chunks.
    ///
    /// # Errors
    /// [`ClusterError::Catalogue`].
    pub fn snapshot(&self) -> Result<SnapshotWriter, ClusterError> {
        let mut disk = self.shared.disk.lock();
        self.write_pending(&mut disk, Durability::None)?;
        SnapshotWriter::new(disk.database())
    }

    /// Returns a reader for a snapshot that another member sends.
    ///
    /// # Errors
    /// [`ClusterError::Busy`], if one is being received; [`ClusterError::File`] and [`ClusterError::Catalogue`].
    pub fn receive(&self) -> Result<SnapshotReader, ClusterError> {
        if self.shared.is_receiving.swap(true, Ordering::AcqRel) {
            return Err(ClusterError::Busy { what: "the place for a snapshot that is received" });
        }
        let Inner { location, is_receiving, .. } = &*self.shared;
        let location = location.clone();
        let is_receiving = Arc::clone(is_receiving);
        SnapshotReader::new(SnapshotSlot {
            location,
            is_receiving,
            _catalogue: self.shared.clone(),
        })
    }

    /// Replaces the catalogue's state with a received snapshot. The replacement is atomic, even across a crash.
    ///
    /// # Errors
    /// [`ClusterError::Invalid`] if the snapshot belongs to another cluster or is not newer than the applied index.
    /// [`ClusterError::Corrupt`] if it cannot be read. [`ClusterError::File`] if the database file cannot be replaced, in which case the
    /// node must stop.
    pub fn install(&self, snapshot: Verified) -> Result<Installed, ClusterError> {
        let mark = snapshot.manifest().mark.clone();
        let Verified { cluster, db, slot, .. } = snapshot;
        let reject = |reason: String| Err(ClusterError::Invalid { what: "a snapshot", reason });
        let mut disk = self.shared.disk.lock();
        let current_meta = self.shared.state.read().meta.clone();
        if current_meta.cluster.is_some() && current_meta.cluster != cluster {
            return reject("it is of another cluster".into());
        }
        if mark.index <= current_meta.applied.index {
            return reject(format!(
                "it is of index {}, but {} has been applied here",
                mark.index, current_meta.applied.index
            ));
        }
        let Some(state) = disk::load(&db, disk.location())? else {
            return reject("it is empty".into());
        };
        // If this rename fails, either the old or the new database file may be in place. Mark the database as failed, so that the node must
        // restart.
        disk.location().promote_staging().inspect_err(|error| disk.record_write_error(error))?;
        disk.swap(db);
        let objects_to_delete = {
            let old_state = self.shared.state.read();
            let is_gone = |id: &ObjectId| state.index.by_object(*id).is_none();
            old_state.index.values().map(|entry| entry.object).filter(is_gone).collect()
        };
        let old_state = std::mem::replace(&mut *self.shared.state.write(), state);
        self.shared.unsynced_bytes.store(0, Ordering::Relaxed);
        self.shared.durable_index.store(mark.index, Ordering::Release);
        self.shared.applied_index.send_replace(mark.index);
        drop(disk);
        drop(slot);
        drop(old_state);
        Ok(Installed { mark, forget: objects_to_delete })
    }
}
