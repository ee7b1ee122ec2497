//! Creates the next log segment in the background, so that writes need not wait for a file to be allocated and zeroed.
use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::sync::Arc;
use std::thread::JoinHandle;

use crossbeam_channel::{Receiver, Sender, TryRecvError, bounded, never, select_biased};
use parking_lot::Mutex;

use super::header::SegmentHeader;
use super::volume::{SegmentFile, Volume, write_all};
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
    volume: Arc<dyn Volume>,
    storage: StorageId,
    len: u64,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    next: u64,
    spares: Vec<String>,
    /// The number of segment files that have been set aside as spares, used to give each spare a unique name. A segment's sequence number
    /// would not be unique, because it can be reused.
    put_away: u64,
}

impl SegmentFactory {
    /// Creates a factory for segments of `len` bytes, numbered from `next`. Deletes unfinished and spare files left by an earlier process.
    pub(super) fn new(
        volume: Arc<dyn Volume>,
        storage: StorageId,
        len: u64,
        next: u64,
    ) -> Result<Self, ClusterError> {
        let maker = Self {
            volume,
            storage,
            len,
            state: Mutex::new(State { next, spares: Vec::new(), put_away: 0 }),
        };
        let names =
            maker.volume.list().map_err(ClusterError::file("list", maker.volume.path("")))?;
        for name in names {
            if name == UNFINISHED_FILE || name.ends_with(SPARE_SUFFIX) {
                // Delete leftover files instead of reusing them, because reuse would require checking their length.
                maker
                    .volume
                    .remove(&name)
                    .map_err(ClusterError::file("remove", maker.volume.path(&name)))?;
            }
        }
        Ok(maker)
    }

    fn map_file_error(
        &self,
        act: &'static str,
        name: &str,
    ) -> impl FnOnce(io::Error) -> ClusterError {
        ClusterError::file(act, self.volume.path(name))
    }

    /// Creates a segment of the configured size.
    pub(super) fn make_default_size(&self) -> Result<PreparedSegment, ClusterError> {
        self.make(self.len)
    }

    /// Creates a segment of `len` bytes.
    pub(super) fn make(&self, len: u64) -> Result<PreparedSegment, ClusterError> {
        let mut state = self.state.lock();
        let spare = if len == self.len { state.spares.pop() } else { None };
        let made = self.make_from(spare.as_deref(), state.next, len);
        if made.is_ok() {
            state.next += 1;
        }
        made
    }

    fn make_from(
        &self,
        spare: Option<&str>,
        generation: u64,
        len: u64,
    ) -> Result<PreparedSegment, ClusterError> {
        let act = "reserve room for the log in";
        let (from, file) = match spare {
            Some(spare) => {
                (spare, self.volume.open(spare).map_err(self.map_file_error("open", spare))?)
            }
            None => (
                UNFINISHED_FILE,
                self.volume
                    .create(UNFINISHED_FILE, len)
                    .map_err(self.map_file_error(act, UNFINISHED_FILE))?,
            ),
        };
        let salt = getrandom::u64().map_err(|error| ClusterError::File {
            act: "get random bytes for",
            path: self.volume.path(from),
            source: io::Error::other(error),
        })?;
        let storage = self.storage;
        let header = SegmentHeader { generation, storage, salt, len, recycled: spare.is_some() };
        let written = write_all(&*file, &mut [IoSlice::new(&header.encode())], 0);
        written.map_err(|(_, error)| self.map_file_error(act, from)(error))?;
        file.sync_data().map_err(self.map_file_error("flush", from))?;
        file.forget();
        let name = segment_name(generation);
        self.volume.rename(from, &name).map_err(self.map_file_error("rename", from))?;
        self.volume.sync().map_err(self.map_file_error("flush the folder of", &name))?;
        Ok(PreparedSegment { file, header })
    }

    /// Durably removes a segment from the log. Its file may be kept for reuse.
    pub(super) fn retire(&self, header: &SegmentHeader) -> Result<(), ClusterError> {
        let name = segment_name(header.generation);
        let mut state = self.state.lock();
        let keep = header.len == self.len && state.spares.len() < MAX_SPARES;
        let spare = format!("{:016x}{SPARE_SUFFIX}", state.put_away);
        let (act, gone) = if keep {
            state.put_away += 1;
            ("put away", self.volume.rename(&name, &spare))
        } else {
            ("remove", self.volume.remove(&name))
        };
        let there = match gone {
            Ok(()) => keep,
            // The file is already gone if an earlier attempt renamed it but then failed to sync the directory.
            Err(error) if error.kind() == io::ErrorKind::NotFound => false,
            Err(error) => return Err(self.map_file_error(act, &name)(error)),
        };
        // Make the rename durable before offering the file for reuse. A crash could otherwise leave the file with its old name but a new
        // segment's header.
        self.volume.sync().map_err(self.map_file_error("flush the folder of", &name))?;
        if there {
            state.spares.push(spare);
        }
        Ok(())
    }

    fn has_spare(&self) -> bool {
        !self.state.lock().spares.is_empty()
    }

    /// Removes the newest segment, which must have no records. The next segment reuses its sequence number.
    pub(super) fn remove_newest(&self, header: &SegmentHeader) -> Result<(), ClusterError> {
        self.retire(header)?;
        self.state.lock().next = header.generation;
        Ok(())
    }
}

/// A handle to the background thread that creates log segments in advance and removes old ones.
#[derive(Debug)]
pub(super) struct SegmentPreparer {
    maker: Arc<SegmentFactory>,
    /// The channels to the background thread: the first requests a new segment, and the second queues a segment for removal. `None` during
    /// drop.
    orders: Option<(Sender<()>, Sender<SegmentHeader>)>,
    ready: Receiver<Result<PreparedSegment, ClusterError>>,
    /// Whether a segment has been requested but not yet taken. The segment is either being created or waiting in `ready`.
    ordered: bool,
    thread: Option<JoinHandle<()>>,
}

impl SegmentPreparer {
    pub(super) fn start(maker: SegmentFactory) -> Result<Self, ClusterError> {
        let maker = Arc::new(maker);
        let (make, to_make) = bounded(1);
        let (retire, to_retire) = bounded(MAX_QUEUED_REMOVALS);
        let (done, ready) = bounded(1);
        let mut thread = Thread {
            maker: Arc::clone(&maker),
            to_make,
            to_retire,
            done,
            retiring: VecDeque::new(),
        };
        let thread = std::thread::Builder::new()
            .name("log-segments".to_owned())
            .spawn(move || thread.run())
            .map_err(ClusterError::file(
                "start the thread that makes segments in",
                maker.volume.path(""),
            ))?;
        Ok(Self {
            maker,
            orders: Some((make, retire)),
            ready,
            ordered: false,
            thread: Some(thread),
        })
    }

    pub(super) fn maker(&self) -> &SegmentFactory {
        &self.maker
    }

    /// Requests a segment, unless one was requested already.
    pub(super) fn request_segment(&mut self) {
        // The channel has room, because there is one request at a time.
        self.ordered =
            self.ordered || self.orders.as_ref().is_some_and(|(make, _)| make.try_send(()).is_ok());
    }

    /// Takes the next prepared segment, blocking until it is ready. The flag is `true` if the call had to wait.
    pub(super) fn take(&mut self) -> (Result<PreparedSegment, ClusterError>, bool) {
        self.request_segment();
        let gone = || {
            Err(ClusterError::Poisoned {
                first: "the thread that makes segments is gone".to_owned(),
            })
        };
        let (made, waited) = match self.ready.try_recv() {
            Ok(made) => (made, false),
            Err(TryRecvError::Disconnected) => (gone(), false),
            Err(TryRecvError::Empty) => (self.ready.recv().unwrap_or_else(|_| gone()), true),
        };
        self.ordered = false;
        (made, waited)
    }

    #[cfg(test)]
    pub(super) fn settle(&self) {
        while self.ordered && self.ready.is_empty() {
            std::thread::yield_now();
        }
    }

    /// Queues a segment for removal in the background. Returns `false` if the queue is full, in which case the caller should retry later.
    pub(super) fn retire(&self, header: SegmentHeader) -> bool {
        self.orders.as_ref().is_some_and(|(_, retire)| retire.try_send(header).is_ok())
    }
}

impl Drop for SegmentPreparer {
    fn drop(&mut self) {
        self.orders = None;
        if let Some(thread) = self.thread.take() {
            // If the thread panicked, nothing more can be done about it here.
            let _ = thread.join();
        }
    }
}

/// The state of the background thread that creates and removes segments.
struct Thread {
    maker: Arc<SegmentFactory>,
    to_make: Receiver<()>,
    to_retire: Receiver<SegmentHeader>,
    done: Sender<Result<PreparedSegment, ClusterError>>,
    /// Segments waiting to be removed from the log. They are removed in order, so that the remaining segments have no gap.
    retiring: VecDeque<SegmentHeader>,
}

impl Thread {
    fn run(&mut self) {
        let full = never();
        loop {
            let to_retire =
                if self.retiring.len() < MAX_QUEUED_REMOVALS { &self.to_retire } else { &full };
            // Give segment creation priority over removal, because the log thread may be waiting for a new segment. No thread waits for a
            // removal.
            select_biased! {
                recv(self.to_make) -> order => {
                    if order.is_err() {
                        break;
                    }
                    if !self.maker.has_spare() {
                        // Try to obtain a spare file by retiring a queued segment first, because a reused file need not be filled with
                        // zeros.
                        self.retiring.extend(self.to_retire.try_recv());
                        self.retire();
                    }
                    if self.done.send(self.maker.make_default_size()).is_err() {
                        break;
                    }
                }
                recv(to_retire) -> header => self.retiring.extend(header),
            }
            while self.to_make.is_empty() && self.retire() {}
        }
        self.retiring.extend(self.to_retire.try_iter());
        while self.retire() {}
    }

    /// Removes the oldest queued segment from the log. Returns `false` if the queue is empty or the removal fails. After a failure, the
    /// segment stays queued for a retry.
    fn retire(&mut self) -> bool {
        let Some(header) = self.retiring.front() else { return false };
        if let Err(error) = self.maker.retire(header) {
            let error = &error as &dyn std::error::Error;
            tracing::warn!(error, "a segment of the log could not be removed yet");
            return false;
        }
        self.retiring.pop_front();
        true
    }
}
