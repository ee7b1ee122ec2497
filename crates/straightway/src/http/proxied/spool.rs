//! [`Spool`]: holds an upload in a file without a name, so that even a killed process leaves none behind.
use std::fs::{self, File};
use std::io::{self, BufRead, BufWriter, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::time::Duration;
use std::{mem, vec};

use bytes::{Buf as _, Bytes};
use futures_util::StreamExt as _;
use futures_util::stream::{self, BoxStream};
use http::StatusCode;
use http_body::Body as _;
use http_body_util::BodyExt as _;
use straightway_mirrors::package::PackageError;
use straightway_proxy::transfer::SliceChecksum;
use tokio::sync::{Semaphore, SemaphorePermit, mpsc};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::config::units::human_bytes;
use crate::counters::bump;
use crate::http::exchange::{Exchange, ExchangePhase};
use crate::http::problem::Problem;
use crate::http::request_body::RequestBody;
use crate::state::NodeState;
use crate::state::disk_space::{DiskSpace, SPOOL_RESERVE_BYTES};

/// The turns of [`Uploader::Publisher`]. Each upload takes a thread and up to 3 MiB while it arrives, however slowly.
static PUBLISHERS_TURNS: Semaphore = Semaphore::const_new(32);
/// The turns of [`Uploader::Pusher`]. Docker sends five blobs at once.
static PUSHERS_TURNS: Semaphore = Semaphore::const_new(32);
/// The turns of the short uploads of both, which no long one may hold up.
static SHORT_TURNS: Semaphore = Semaphore::const_new(64);
/// The turns of [`Uploader::Stranger`].
static STRANGERS_TURNS: Semaphore = Semaphore::const_new(2);
const MAX_SHORT_BYTES: u64 = 1 << 20;
pub(super) const MAX_PACKAGE_BYTES: u64 = 8 << 30;
/// How long an upload waits for its turn. Clients repeat a refused one at once, or not at all.
const QUEUE_TIMEOUT: Duration = Duration::from_mins(15);
const CHUNK_BYTES: usize = 512 << 10;
pub(super) const MAX_QUEUED_CHUNKS: usize = 4;
/// Frames of 16 or 32 KiB go to the next thread in batches of this size, because waking it for each one costs as much as receiving it.
const BATCH_BYTES: u64 = 512 << 10;
/// A shorter frame counts as this long, because it may keep a whole read buffer allocated.
const MIN_FRAME_BYTES: u64 = 8 << 10;

/// Who sends an upload, which decides its limits.
#[derive(Debug, Clone, Copy)]
pub(super) enum Uploader {
    /// A client that may publish packages.
    Publisher,
    /// A client that may push. Only the room limits the length of its blobs.
    Pusher,
    /// A client that only has a login for the service, which the node cannot check.
    Stranger,
}

/// The right to hold one upload.
pub(super) struct Spool {
    folder: PathBuf,
    max_bytes: u64,
    permit: SemaphorePermit<'static>,
}

/// Appends to the file of a [`Spool`]. It does blocking I/O.
pub(super) struct SpoolWriter {
    file: BufWriter<SpooledRange>,
    checksum: SliceChecksum,
}

/// Bytes in the file of a [`Spool`]. Reading them blocks, except through [`Self::into_chunks`].
#[derive(Debug)]
pub(super) struct SpooledRange {
    file: File,
    range: Range<u64>,
    /// The position of the next read, from the start of `range`.
    position: u64,
    /// The checksum with which `range` was written, if that is the whole file.
    checksum: Option<u32>,
    _permit: SemaphorePermit<'static>,
}

impl Spool {
    /// Waits until the node may take in `body`.
    pub(super) async fn admit(
        node: &NodeState,
        body: &RequestBody,
        uploader: Uploader,
    ) -> Result<Self, Problem> {
        let is_short = body.size_hint().upper().is_some_and(|len| len <= MAX_SHORT_BYTES);
        let unless_short = |turns| if is_short { &SHORT_TURNS } else { turns };
        let (turns, max_bytes) = match uploader {
            Uploader::Publisher => (unless_short(&PUBLISHERS_TURNS), MAX_PACKAGE_BYTES),
            Uploader::Pusher => (unless_short(&PUSHERS_TURNS), u64::MAX),
            Uploader::Stranger => (&STRANGERS_TURNS, 1 << 30),
        };
        let announced_bytes = body.size_hint().lower();
        let folder = node.storage.data_dir().to_owned();
        if announced_bytes > max_bytes {
            return Err(too_large(max_bytes));
        }
        let Ok(Ok(permit)) = timeout(QUEUE_TIMEOUT, turns.acquire()).await else {
            return Err(Problem::busy("too many uploads are running; try again later"));
        };
        Ok(Self { folder, max_bytes, permit })
    }

    /// Runs `read` on a blocking thread, and hands it `body` as that arrives. Stops receiving as soon as `read` returns.
    pub(super) async fn fill<T: Send + 'static>(
        self,
        exchange: &Exchange,
        mut body: RequestBody,
        read: impl FnOnce(&mut dyn BufRead, SpoolWriter) -> Result<T, Problem> + Send + 'static,
    ) -> Result<T, Problem> {
        let Self { folder, max_bytes, permit } = self;
        let (sender, batches) = mpsc::channel(MAX_QUEUED_CHUNKS);
        let reader = spawn_blocking(move || {
            let file = fs::create_dir_all(&folder).and_then(|()| tempfile::tempfile_in(&folder));
            let file = file.map_err(PackageError::Io)?;
            let mut body =
                BatchReader { batches, batch: vec::IntoIter::default(), chunk: Bytes::new() };
            read(&mut body, SpoolWriter::new(file, permit))
        });
        receive(exchange, &mut body, max_bytes, sender).await?;
        reader.await.map_err(|_| Problem::busy("the node is stopping; upload it again"))?
    }
}

impl SpoolWriter {
    fn new(file: File, permit: SemaphorePermit<'static>) -> Self {
        let empty =
            SpooledRange { file, range: 0..0, position: 0, checksum: None, _permit: permit };
        Self {
            file: BufWriter::with_capacity(CHUNK_BYTES, empty),
            checksum: SliceChecksum::default(),
        }
    }

    /// Returns all written bytes.
    pub(super) fn finish(mut self) -> Result<SpooledRange, PackageError> {
        let bytes = self.file.into_inner().map_err(io::IntoInnerError::into_error)?;
        Ok(SpooledRange { checksum: Some(self.checksum.take()), ..bytes })
    }
}

impl Write for SpoolWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let len = self.file.write(bytes)?;
        self.checksum.update(&bytes[..len]);
        Ok(len)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl SpooledRange {
    /// Keeps only the bytes at these offsets of the file.
    pub(super) fn part(self, range: Range<u64>) -> Self {
        Self { range, checksum: None, ..self }
    }

    /// Reads the bytes on another thread. If they are the whole file and have changed in it, an error takes the place of the last chunk.
    pub(super) fn into_chunks(self) -> BoxStream<'static, io::Result<Bytes>> {
        let (sender, mut chunks) = mpsc::channel(MAX_QUEUED_CHUNKS);
        // One thread makes all chunks, because the allocator retains the freed ones for each thread.
        let read_all = move || {
            let mut rest = Self { position: 0, ..self };
            let mut checksum = SliceChecksum::default();
            while rest.position < rest.len() {
                let outcome = rest.read_chunk(&mut checksum);
                let has_failed = outcome.is_err();
                if sender.blocking_send(outcome).is_err() || has_failed {
                    break;
                }
            }
        };
        spawn_blocking(read_all);
        stream::poll_fn(move |cx| chunks.poll_recv(cx)).boxed()
    }

    pub(super) fn len(&self) -> u64 {
        self.range.end - self.range.start
    }

    /// `checksum` has the chunks before it.
    fn read_chunk(&mut self, checksum: &mut SliceChecksum) -> io::Result<Bytes> {
        let mut chunk = vec![0; CHUNK_BYTES];
        let len = self.read(&mut chunk)?;
        checksum.update(&chunk[..len]);
        let is_last = self.position == self.len();
        if is_last && self.checksum.is_some_and(|written| written != checksum.take()) {
            tracing::error!(
                "an upload was damaged in the data directory, and is refused; check its disk"
            );
            return Err(io::ErrorKind::InvalidData.into());
        }
        Ok(Bytes::from(chunk).slice(..len))
    }
}

impl Read for SpooledRange {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let offset = self.range.start + self.position.min(self.len());
        let len = buffer.len().min((self.range.end - offset).try_into().unwrap_or(usize::MAX));
        self.file.read_exact_at(&mut buffer[..len], offset)?;
        self.position += len as u64;
        Ok(len)
    }
}

impl Seek for SpooledRange {
    fn seek(&mut self, target: SeekFrom) -> io::Result<u64> {
        let position = match target {
            SeekFrom::Start(position) => Some(position),
            SeekFrom::End(distance) => self.len().checked_add_signed(distance),
            SeekFrom::Current(distance) => self.position.checked_add_signed(distance),
        };
        self.position = position.ok_or(io::ErrorKind::InvalidInput)?;
        Ok(self.position)
    }
}

impl Write for SpooledRange {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // Check before each write, because other uploads take the same space.
        let space = DiskSpace::from(rustix::fs::fstatvfs(&self.file)?);
        if space.free_bytes < SPOOL_RESERVE_BYTES + bytes.len() as u64 {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.file.write_all_at(bytes, self.range.end)?;
        self.range.end += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Sends the chunks of `body`, until it ends or the receiver has read enough. The timeout for stalled uploads applies.
pub(super) async fn receive(
    exchange: &Exchange,
    body: &mut RequestBody,
    max_bytes: u64,
    sender: mpsc::Sender<Vec<Bytes>>,
) -> Result<(), Problem> {
    let mut received_bytes = 0;
    let mut batch = Vec::new();
    let mut batch_bytes = 0;
    loop {
        exchange.set_phase(ExchangePhase::Receiving);
        let frame = tokio::select! {
            frame = body.frame() => frame,
            () = sender.closed() => None,
        };
        exchange.set_phase(ExchangePhase::Handling);
        let Some(frame) = frame else { break };
        let frame = frame.map_err(|_| {
            Problem::new(StatusCode::BAD_REQUEST, "the upload broke off; send it again")
        })?;
        let chunk = frame.into_data().unwrap_or_default();
        bump(&exchange.counters().received_bytes, chunk.len() as u64);
        received_bytes += chunk.len() as u64;
        if received_bytes > max_bytes {
            return Err(too_large(max_bytes));
        }
        batch_bytes += MIN_FRAME_BYTES.max(chunk.len() as u64);
        batch.push(chunk);
        // The first batches are short, so that a refusal for the beginning of a body comes at once.
        if batch_bytes >= BATCH_BYTES.min(received_bytes / 16) {
            batch_bytes = 0;
            if sender.send(mem::take(&mut batch)).await.is_err() {
                return Ok(());
            }
        }
    }
    drop(sender.send(batch).await);
    Ok(())
}

fn too_large(max_bytes: u64) -> Problem {
    let detail = format!(
        "the upload has more than {}; publish a larger package with straightway import",
        human_bytes(max_bytes)
    );
    Problem::new(StatusCode::PAYLOAD_TOO_LARGE, detail)
}

/// Reads the chunks that [`receive`] sends.
struct BatchReader {
    batches: mpsc::Receiver<Vec<Bytes>>,
    batch: vec::IntoIter<Bytes>,
    chunk: Bytes,
}

impl BufRead for BatchReader {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        while self.chunk.is_empty() {
            if let Some(chunk) = self.batch.next() {
                self.chunk = chunk;
            } else {
                let Some(batch) = self.batches.blocking_recv() else { break };
                self.batch = batch.into_iter();
            }
        }
        Ok(&self.chunk)
    }

    fn consume(&mut self, len: usize) {
        self.chunk.advance(len);
    }
}

impl Read for BatchReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = self.fill_buf()?.read(buffer)?;
        self.consume(len);
        Ok(len)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn bytes_that_have_changed_in_the_file_never_reach_their_full_length() {
        for is_damaged in [false, true] {
            let permit = PUSHERS_TURNS.acquire().await.unwrap();
            let mut writer = SpoolWriter::new(tempfile::tempfile().unwrap(), permit);
            writer.write_all(&vec![1; CHUNK_BYTES + 10]).unwrap();
            let bytes = writer.finish().unwrap();
            if is_damaged {
                bytes.file.write_all_at(&[2], 5).unwrap();
            }
            let lens: Vec<_> = bytes.into_chunks().map(|it| Some(it.ok()?.len())).collect().await;
            assert_eq!(lens, [Some(CHUNK_BYTES), (!is_damaged).then_some(10)]);
        }
    }
}
