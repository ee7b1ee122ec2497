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
    left: u64,
    /// The next chunk to return, if it has already been read.
    next: Option<Bytes>,
    source: Option<Arc<FileCursor>>,
    reading: Option<JoinHandle<io::Result<Bytes>>>,
}

/// An open file, positioned at the next chunk to read, and the version that the file had when it was opened.
#[derive(Debug)]
struct FileCursor {
    file: File,
    version: FileVersion,
}

impl FileBody {
    /// Creates a body for the range `bytes` of `file`. Reads the first chunk immediately, because the calling thread is allowed to block
    /// and most files fit into one chunk.
    pub(super) fn new(mut file: File, version: FileVersion, bytes: Range<u64>) -> io::Result<Self> {
        file.seek(SeekFrom::Start(bytes.start))?;
        let source = FileCursor { file, version };
        let left = bytes.end - bytes.start;
        let next = if left > 0 { Some(source.read(left)?) } else { None };
        Ok(Self { left, next, source: Some(Arc::new(source)), reading: None })
    }

    pub(super) fn from_text(text: &'static str) -> Self {
        Self { left: text.len() as u64, next: Some(text.into()), ..Self::default() }
    }
}

impl FileCursor {
    /// Reads the next chunk of the `left` bytes that remain. The final read fails if the file has changed since it was opened, because the
    /// chunks could mix different versions.
    fn read(&self, left: u64) -> io::Result<Bytes> {
        let len = left.min(CHUNK_BYTES);
        let mut piece = Vec::with_capacity(usize::try_from(len).unwrap_or_default());
        (&self.file).take(len).read_to_end(&mut piece)?;
        let is_whole = piece.len() as u64 == len;
        if !is_whole
            || len == left && FileVersion::from_metadata(&self.file.metadata()?)? != self.version
        {
            return Err(io::Error::other("the file was changed while it was read"));
        }
        Ok(piece.into())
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
        let piece = match (this.next.take(), &this.source) {
            (Some(piece), _) => Ok(piece),
            (None, Some(source)) if this.left > 0 => {
                let source = source.clone();
                let left = this.left;
                let reading = this
                    .reading
                    .get_or_insert_with(|| tokio::task::spawn_blocking(move || source.read(left)));
                let piece = ready!(Pin::new(reading).poll(cx));
                this.reading = None;
                piece.map_err(io::Error::other).flatten()
            }
            _ => return Poll::Ready(None),
        };
        match piece {
            Ok(piece) => {
                this.left -= piece.len() as u64;
                Poll::Ready(Some(Ok(Frame::data(piece))))
            }
            Err(error) => {
                this.source = None;
                Poll::Ready(Some(Err(error)))
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.left == 0
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.left)
    }
}
