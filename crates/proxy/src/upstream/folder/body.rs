//! Streams a local file as a response body, reading each chunk on demand.
use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use tokio::task::JoinHandle;

use super::version::FileVersion;

/// Maximum number of bytes that are read at once.
const CHUNK_BYTES: u64 = 256 * 1024;

/// A response body that streams a local file or holds a short error message.
#[derive(Debug, Default)]
pub(in super::super) struct FileBody {
    /// The number of body bytes not yet returned to the reader.
    remaining: u64,
    /// The next chunk to return, if it has already been read.
    next_chunk: Option<Bytes>,
    cursor: Option<Arc<FileCursor>>,
    read_task: Option<JoinHandle<io::Result<Bytes>>>,
}

/// An open file, positioned at the next chunk to read, and the version that the file had when it was opened.
#[derive(Debug)]
struct FileCursor {
    file: File,
    version: FileVersion,
}

impl FileBody {
    /// Creates a body for a `range` of `file`. Reads the first chunk immediately, because the calling thread is allowed to block and most
    /// files fit into one chunk.
    pub(super) fn new(mut file: File, version: FileVersion, range: Range<u64>) -> io::Result<Self> {
        file.seek(SeekFrom::Start(range.start))?;
        let cursor = FileCursor { file, version };
        let remaining = range.end - range.start;
        let next_chunk = if remaining > 0 { Some(cursor.read(remaining)?) } else { None };
        Ok(Self { remaining, next_chunk, cursor: Some(Arc::new(cursor)), read_task: None })
    }

    pub(super) fn from_text(text: &'static str) -> Self {
        Self { remaining: text.len() as u64, next_chunk: Some(text.into()), ..Self::default() }
    }
}

impl FileCursor {
    /// Reads the next chunk of the `remaining` bytes that remain. The final read fails if the file has changed since it was opened, because
    /// the chunks could mix different versions.
    fn read(&self, remaining: u64) -> io::Result<Bytes> {
        let len = remaining.min(CHUNK_BYTES);
        let mut chunk = Vec::with_capacity(usize::try_from(len).unwrap_or_default());
        (&self.file).take(len).read_to_end(&mut chunk)?;
        let is_full_read = chunk.len() as u64 == len;
        if !is_full_read
            || len == remaining
                && FileVersion::from_metadata(&self.file.metadata()?)? != self.version
        {
            return Err(io::Error::other("the file was changed while it was read"));
        }
        Ok(chunk.into())
    }
}

impl Body for FileBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let this = self.get_mut();
        let chunk = match (this.next_chunk.take(), &this.cursor) {
            (Some(chunk), _) => Ok(chunk),
            (None, Some(cursor)) if this.remaining > 0 => {
                let cursor = cursor.clone();
                let remaining = this.remaining;
                let read_task = this.read_task.get_or_insert_with(|| {
                    tokio::task::spawn_blocking(move || cursor.read(remaining))
                });
                let chunk = ready!(Pin::new(read_task).poll(cx));
                this.read_task = None;
                chunk.map_err(io::Error::other).flatten()
            }
            _ => return Poll::Ready(None),
        };
        match chunk {
            Ok(chunk) => {
                this.remaining -= chunk.len() as u64;
                Poll::Ready(Some(Ok(Frame::data(chunk))))
            }
            Err(error) => {
                this.cursor = None;
                Poll::Ready(Some(Err(error)))
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.remaining == 0
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.remaining)
    }
}
