//! [`OwnMetadata`]: takes the metadata of an own wheel out of the stored file, so that installers can resolve without downloading it.
use std::io::{self, Cursor, Read, Seek, SeekFrom};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::TryStreamExt as _;
use http::header::RANGE;
use http::{HeaderMap, Method, StatusCode};
use straightway_mirrors::package::{UploadReader, read_metadata};
use straightway_mirrors::record::RecordedFile;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::task::spawn_blocking;

use crate::logged::LoggedResult as _;
use crate::mirror::entries::{NodePath, RecordReader, TableCache, is_other_file};
use crate::request::mirrored::MirrorStep;

const MAX_CACHED_BYTES: usize = 32 << 20;
/// Each reader takes a thread, and holds up to 16 MiB.
const MAX_READERS: usize = 4;
/// The directory and the metadata of most wheels take one read each.
const READ_BYTES: u64 = 256 << 10;

/// A part of an archive that its reader needs, and where it goes.
type RangeRequest = (Range<u64>, oneshot::Sender<Vec<u8>>);

/// The metadata of recently resolved wheels, by their digests.
#[derive(Debug)]
pub(crate) struct OwnMetadata {
    cached: TableCache<Bytes, MAX_CACHED_BYTES>,
    permits: Semaphore,
}

/// A stored archive for the parser of zip, which blocks.
struct StoredArchive {
    requests: mpsc::Sender<RangeRequest>,
    len: u64,
    offset: u64,
    /// The last part that was read, after its offset. It outlasts seeks, because the parser seeks to each entry of the directory.
    block: (u64, Vec<u8>),
}

impl Default for OwnMetadata {
    fn default() -> Self {
        Self { cached: TableCache::default(), permits: Semaphore::new(MAX_READERS) }
    }
}

impl OwnMetadata {
    /// Returns the metadata in `file`, which is stored at `path`, or `None` if it cannot be read. Does not check the client's access.
    pub(super) async fn of(
        &self,
        records: &RecordReader<'_>,
        uploads: &'static dyn UploadReader,
        (path, file): (&NodePath, &RecordedFile),
    ) -> Option<Arc<Bytes>> {
        let extract = async {
            let _permit = self.permits.acquire().await;
            let (requests, mut requested) = mpsc::channel(1);
            let mut archive =
                StoredArchive { requests, len: file.size, offset: 0, block: (0, Vec::new()) };
            let name = file.name.clone();
            let reading = spawn_blocking(move || read_metadata(uploads, &name, &mut archive));
            while let Some((range, reply)) = requested.recv().await {
                reply.send(read_range(records, path, file, range).await?).ok()?;
            }
            let metadata =
                reading.await.ok()?.ok_or_log("an own wheel has no readable metadata")?;
            let len = metadata.len();
            Some((metadata.into(), len))
        };
        self.cached.find_or_make(&file.digest, (), extract).await
    }
}

async fn read_range(
    records: &RecordReader<'_>,
    path: &NodePath,
    file: &RecordedFile,
    range: Range<u64>,
) -> Option<Vec<u8>> {
    let header = format!("bytes={}-{}", range.start, range.end - 1).try_into().ok()?;
    let mut request = records.reader.anonymous().request(
        path,
        MirrorStep::Whole,
        Method::GET,
        HeaderMap::from_iter([(RANGE, header)]),
    );
    request.client.takes_mapped = false;
    let part = records.reader.get_stored_for(request).await?;
    // The file may have been replaced since its record was read.
    if part.head.status() != StatusCode::PARTIAL_CONTENT || is_other_file(part.head.headers(), file)
    {
        return None;
    }
    let chunks = part.body.into_delivery()?.map_ok(|chunk| chunk.to_vec());
    let bytes = chunks.try_concat().await.ok_or_log("an own wheel cannot be read")?;
    (bytes.len() as u64 == range.end - range.start).then_some(bytes)
}

impl Read for StoredArchive {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.offset >= self.len {
            return Ok(0);
        }
        let (start, bytes) = &self.block;
        if !(*start..start + bytes.len() as u64).contains(&self.offset) {
            let start = self.offset - self.offset % READ_BYTES;
            let (reply, replied) = oneshot::channel();
            let request = (start..self.len.min(start + READ_BYTES), reply);
            self.requests.blocking_send(request).map_err(|_| io::ErrorKind::BrokenPipe)?;
            self.block = (start, replied.blocking_recv().map_err(|_| io::ErrorKind::BrokenPipe)?);
        }
        let (start, bytes) = &self.block;
        let mut unread = Cursor::new(bytes);
        unread.set_position(self.offset - start);
        let len = unread.read(buffer)?;
        self.offset += len as u64;
        Ok(len)
    }
}

impl Seek for StoredArchive {
    fn seek(&mut self, position: SeekFrom) -> io::Result<u64> {
        let offset = match position {
            SeekFrom::Start(offset) => Some(offset),
            SeekFrom::End(distance) => self.len.checked_add_signed(distance),
            SeekFrom::Current(distance) => self.offset.checked_add_signed(distance),
        };
        self.offset = offset.ok_or(io::ErrorKind::InvalidInput)?;
        Ok(self.offset)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_that_seeks_to_each_entry_asks_for_each_block_once() {
        let content: Vec<u8> = (0..=250).cycle().take(600_000).collect();
        let (requests, mut requested) = mpsc::channel::<RangeRequest>(1);
        let mut archive =
            StoredArchive { requests, len: 600_000, offset: 0, block: (0, Vec::new()) };
        let reading = std::thread::spawn(move || {
            let mut bytes = vec![0; 600_000];
            for (index, entry) in (0..).zip(bytes.chunks_mut(100)) {
                archive.seek(SeekFrom::Start(index * 100)).expect("a seek");
                archive.read_exact(entry).expect("an entry");
            }
            bytes
        });
        let mut count = 0;
        while let Some((range, reply)) = requested.blocking_recv() {
            let [start, end] =
                [range.start, range.end].map(|it| usize::try_from(it).expect("small"));
            reply.send(content[start..end].to_vec()).expect("a reader");
            count += 1;
        }
        assert!(reading.join().expect("no panic") == content);
        assert_eq!(count, 3);
    }
}
