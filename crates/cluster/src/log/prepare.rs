//! Creates the next log segment in the background, so that writes need not wait for a file to be allocated and zeroed.
use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::sync::Arc;
use std::thread::JoinHandle;

use crossbeam_channel::{Receiver, Sender, TryRecvError, bounded, never, select_biased};
use parking_lot::Mutex;

use super::folder::{LogFolder, SegmentFile, write_all};
use super::header::SegmentHeader;
use crate::error::ClusterError;
use crate::ids::StorageId;

/// The temporary name of a segment file while it is being created.
const UNFINISHED_FILE: &str = "unfinished";
/// The file name suffix of old segment files that are kept for reuse.
const SPARE_SUFFIX: &str = ".spare";
/// Maximum number of old segment files that are kept for reuse.
const MAX_SPARES: usize = 2;
/// Maximum number of segments that may wait for removal. The limit applies separately to the background thread's channel and to its own
/// queue.
const MAX_QUEUED_REMOVALS: usize = 64;

/// Returns the file name of the segment with sequence number `generation`.
pub(super) fn segment_name(generation: u64) -> String {
    format!("{generation:016x}.log")
}

/// Parses the generation (sequence number) from a segment's file name. Returns `None` for any other name.
pub(super) fn generation_of(name: &str) -> Option<u64> {
    let digits = name.strip_suffix(".log").filter(|digits| digits.len() == 16)?;
    u64::from_str_radix(digits, 16).ok().filter(|generation| segment_name(*generation) == name)
}

/// A segment with a header and no records.
#[derive(Debug)]
pub(super) struct PreparedSegment {
    pub(super) file: Box<dyn SegmentFile>,
    pub(super) header: SegmentHeader,
}

/// Creates segments, and keeps old ones to be used again.
#[derive(Debug)]
pub(super) struct SegmentFactory {
    folder: Arc<dyn LogFolder>,
    storage_id: StorageId,
    default_len: u64,
    state: Mutex<PreparationState>,
}

#[derive(Debug)]
struct PreparationState {
    next_generation: u64,
    spares: Vec<String>,
    /// The number of segment files that have been set aside as spares, used to give each spare a unique name. A segment's sequence number
    /// would not be unique, because it can be reused.
    next_spare_id: u64,
}

impl SegmentFactory {
    /// Creates a factory for segments of `default_len` bytes, numbered from `next_generation`. Deletes unfinished and spare files left by
    /// an earlier process.
    pub(super) fn new(
        folder: Arc<dyn LogFolder>,
        storage_id: StorageId,
        default_len: u64,
        next_generation: u64,
    ) -> Result<Self, ClusterError> {
        let factory = Self {
            folder,
            storage_id,
            default_len,
            state: Mutex::new(PreparationState {
                next_generation,
                spares: Vec::new(),
                next_spare_id: 0,
            }),
        };
        let names =
            factory.folder.list().map_err(ClusterError::file("list", factory.folder.path("")))?;
        for name in names {
            if name == UNFINISHED_FILE || name.ends_with(SPARE_SUFFIX) {
                // Delete leftover files instead of reusing them, because reuse would require checking their length.
                factory
                    .folder
                    .remove(&name)
                    .map_err(ClusterError::file("remove", factory.folder.path(&name)))?;
            }
        }
        Ok(factory)
    }

    fn map_file_error(
        &self,
        operation: &'static str,
        name: &str,
    ) -> impl FnOnce(io::Error) -> ClusterError {
        ClusterError::file(operation, self.folder.path(name))
    }

    /// Creates a segment of the configured size.
    pub(super) fn make_default_size(&self) -> Result<PreparedSegment, ClusterError> {
        self.make(self.default_len)
    }

    /// Creates a segment of `len` bytes.
    pub(super) fn make(&self, len: u64) -> Result<PreparedSegment, ClusterError> {
        let mut state = self.state.lock();
        let spare = if len == self.default_len { state.spares.pop() } else { None };
        let result = self.make_from(spare.as_deref(), state.next_generation, len);
        if result.is_ok() {
            state.next_generation += 1;
        }
        result
    }

    fn make_from(
        &self,
        spare: Option<&str>,
        generation: u64,
        len: u64,
    ) -> Result<PreparedSegment, ClusterError> {
        let operation = "reserve room for the log in";
        let (temp_name, file) = match spare {
            Some(spare) => {
                (spare, self.folder.open(spare).map_err(self.map_file_error("open", spare))?)
            }
            None => (
                UNFINISHED_FILE,
                self.folder
                    .create(UNFINISHED_FILE, len)
                    .map_err(self.map_file_error(operation, UNFINISHED_FILE))?,
            ),
        };
        let salt = getrandom::u64().map_err(|error| ClusterError::File {
            act: "get random bytes for",
            path: self.folder.path(temp_name),
            source: io::Error::other(error),
        })?;
        let storage_id = self.storage_id;
        let header =
            SegmentHeader { generation, storage_id, salt, len, is_recycled: spare.is_some() };
        let write_result = write_all(&*file, &mut [IoSlice::new(&header.encode())], 0);
        write_result.map_err(|(_, error)| self.map_file_error(operation, temp_name)(error))?;
        file.sync_data().map_err(self.map_file_error("flush", temp_name))?;
        file.forget();
        let name = segment_name(generation);
        self.folder.rename(temp_name, &name).map_err(self.map_file_error("rename", temp_name))?;
        self.folder.sync().map_err(self.map_file_error("flush the folder of", &name))?;
        Ok(PreparedSegment { file, header })
    }

    /// Durably removes a segment from the log. Its file may be kept for reuse.
    pub(super) fn retire(&self, header: &SegmentHeader) -> Result<(), ClusterError> {
        let name = segment_name(header.generation);
        let mut state = self.state.lock();
        let keep_as_spare = header.len == self.default_len && state.spares.len() < MAX_SPARES;
        let spare_name = format!("{:016x}{SPARE_SUFFIX}", state.next_spare_id);
        let (operation, result) = if keep_as_spare {
            state.next_spare_id += 1;
            ("put away", self.folder.rename(&name, &spare_name))
        } else {
            ("remove", self.folder.remove(&name))
        };
        let spare_exists = match result {
            Ok(()) => keep_as_spare,
            // The file is already gone if an earlier attempt renamed it but then failed to sync the directory.
            Err(error) if error.kind() == io::ErrorKind::NotFound => false,
            Err(error) => return Err(self.map_file_error(operation, &name)(error)),
        };
        // Make the rename durable before offering the file for reuse. A crash could otherwise leave the file with its old name but a new
        // segment's header.
        self.folder.sync().map_err(self.map_file_error("flush the folder of", &name))?;
        if spare_exists {
            state.spares.push(spare_name);
        }
        Ok(())
    }

    fn has_spare(&self) -> bool {
        !self.state.lock().spares.is_empty()
    }

    /// Removes the newest segment, which must have no records. The next segment reuses its sequence number.
    pub(super) fn remove_newest(&self, header: &SegmentHeader) -> Result<(), ClusterError> {
        self.retire(header)?;
        self.state.lock().next_generation = header.generation;
        Ok(())
    }
}

/// A handle to the background thread that creates log segments in advance and removes old ones.
#[derive(Debug)]
pub(super) struct SegmentPreparer {
    factory: Arc<SegmentFactory>,
    /// The channels to the background thread: the first requests a new segment, and the second queues a segment for removal. `None` during
    /// drop.
    request_senders: Option<(Sender<()>, Sender<SegmentHeader>)>,
    prepared_rx: Receiver<Result<PreparedSegment, ClusterError>>,
    /// Whether a segment has been requested but not yet taken. The segment is either being created or waiting in `prepared_rx`.
    is_requested: bool,
    thread: Option<JoinHandle<()>>,
}

impl SegmentPreparer {
    pub(super) fn start(factory: SegmentFactory) -> Result<Self, ClusterError> {
        let factory = Arc::new(factory);
        let (create_tx, create_rx) = bounded(1);
        let (retire_tx, retire_rx) = bounded(MAX_QUEUED_REMOVALS);
        let (prepared_tx, prepared_rx) = bounded(1);
        let mut thread = PreparerThread {
            factory: Arc::clone(&factory),
            create_rx,
            retire_rx,
            prepared_tx,
            retire_queue: VecDeque::new(),
        };
        let thread = std::thread::Builder::new()
            .name("log-segments".to_owned())
            .spawn(move || thread.run())
            .map_err(ClusterError::file(
                "start the thread that makes segments in",
                factory.folder.path(""),
            ))?;
        Ok(Self {
            factory,
            request_senders: Some((create_tx, retire_tx)),
            prepared_rx,
            is_requested: false,
            thread: Some(thread),
        })
    }

    pub(super) fn factory(&self) -> &SegmentFactory {
        &self.factory
    }

    /// Requests a segment, unless one was requested already.
    pub(super) fn request_segment(&mut self) {
        // The channel has room, because there is one request at a time.
        self.is_requested = self.is_requested
            || self
                .request_senders
                .as_ref()
                .is_some_and(|(create_tx, _)| create_tx.try_send(()).is_ok());
    }

    /// Takes the next prepared segment, blocking until it is ready. The flag is `true` if the call had to wait.
    pub(super) fn take(&mut self) -> (Result<PreparedSegment, ClusterError>, bool) {
        self.request_segment();
        let thread_gone_error = || {
            Err(ClusterError::Poisoned {
                first: "the thread that makes segments is gone".to_owned(),
            })
        };
        let (result, had_to_wait) = match self.prepared_rx.try_recv() {
            Ok(result) => (result, false),
            Err(TryRecvError::Disconnected) => (thread_gone_error(), false),
            Err(TryRecvError::Empty) => {
                (self.prepared_rx.recv().unwrap_or_else(|_| thread_gone_error()), true)
            }
        };
        self.is_requested = false;
        (result, had_to_wait)
    }

    #[cfg(test)]
    pub(super) fn settle(&self) {
        while self.is_requested && self.prepared_rx.is_empty() {
            std::thread::yield_now();
        }
    }

    /// Queues a segment for removal in the background. Returns `false` if the queue is full, in which case the caller should retry later.
    pub(super) fn retire(&self, header: SegmentHeader) -> bool {
        self.request_senders
            .as_ref()
            .is_some_and(|(_, retire_tx)| retire_tx.try_send(header).is_ok())
    }
}

impl Drop for SegmentPreparer {
    fn drop(&mut self) {
        self.request_senders = None;
        if let Some(thread) = self.thread.take() {
            // If the thread panicked, nothing more can be done about it here.
            let _ = thread.join();
        }
    }
}

/// The state of the background thread that creates and removes segments.
struct PreparerThread {
    factory: Arc<SegmentFactory>,
    create_rx: Receiver<()>,
    retire_rx: Receiver<SegmentHeader>,
    prepared_tx: Sender<Result<PreparedSegment, ClusterError>>,
    /// Segments waiting to be removed from the log. They are removed in order, so that the remaining segments have no gap.
    retire_queue: VecDeque<SegmentHeader>,
}

impl PreparerThread {
    fn run(&mut self) {
        let never_ready = never();
        loop {
            let retire_rx = if self.retire_queue.len() < MAX_QUEUED_REMOVALS {
                &self.retire_rx
            } else {
                &never_ready
            };
            // Give segment creation priority over removal, because the log thread may be waiting for a new segment. No thread waits for a
            // removal.
            select_biased! {
                recv(self.create_rx) -> order => {
                    if order.is_err() {
                        break;
                    }
                    if !self.factory.has_spare() {
                        // Try to obtain a spare file by retiring a queued segment first, because a reused file need not be filled with
                        // zeros.
                        self.retire_queue.extend(self.retire_rx.try_recv());
                        self.retire();
                    }
                    if self.prepared_tx.send(self.factory.make_default_size()).is_err() {
                        break;
                    }
                }
                recv(retire_rx) -> header => self.retire_queue.extend(header),
            }
            while self.create_rx.is_empty() && self.retire() {}
        }
        self.retire_queue.extend(self.retire_rx.try_iter());
        while self.retire() {}
    }

    /// Removes the oldest queued segment from the log. Returns `false` if the queue is empty or the removal fails. After a failure, the
    /// segment stays queued for a retry.
    fn retire(&mut self) -> bool {
        let Some(header) = self.retire_queue.front() else { return false };
        if let Err(error) = self.factory.retire(header) {
            let error = &error as &dyn std::error::Error;
            tracing::warn!(error, "a segment of the log could not be removed yet");
            return false;
        }
        self.retire_queue.pop_front();
        true
    }
}
