//! Writes the body of `/api/export` to the output of `export`.
use std::fs::File;
use std::io::{self, Seek as _, SeekFrom, Write as _};
use std::path::Path;

use bytes::{Buf as _, Bytes};
use http::header::CONTENT_LENGTH;
use straightway_artifacts::stored::BundlePiece;
use tokio::sync::mpsc;

use super::bundled::BundleListing;
use super::failure::CommandFailure;
use super::output::TransferBar;
use crate::artifacts::export_fields::BUNDLE_LENGTH_HEADER;
use crate::client::{ClientError, Progress as _, Reply};

/// The length of the offset and the length with which a piece begins.
const PREFIX_BYTES: usize = 16;
/// Maximum number of received chunks that wait to be written.
const MAX_QUEUED_CHUNKS: usize = 8;

pub(super) fn bundle_len(response: &Reply) -> Option<u64> {
    response.header(BUNDLE_LENGTH_HEADER).or_else(|| response.header(CONTENT_LENGTH))?.parse().ok()
}

/// Writes the bundle to `file` on another thread. Only a response in pieces needs a file that can seek.
pub(super) async fn copy(
    response: &mut Reply,
    file: File,
    path: &Path,
    bar: &TransferBar,
    listing: &mut BundleListing,
) -> Result<(), CommandFailure> {
    let len = bundle_len(response);
    bar.total(len.unwrap_or_default());
    let remaining = if response.headers.contains_key(BUNDLE_LENGTH_HEADER) { 0 } else { u64::MAX };
    let mut decoder = PieceDecoder { prefix: Vec::new(), offset: 0, remaining };
    let (sender, receiver) = mpsc::channel(MAX_QUEUED_CHUNKS);
    let writer = tokio::task::spawn_blocking(move || write_pieces(file, receiver));
    let mut received_bytes = 0;
    let mut listed_bytes = 0;
    'body: while let Some(chunk) = response.chunk().await {
        let mut chunk = chunk.map_err(|error| broken_error(&error.to_string()))?;
        while let Some((offset, bytes)) = decoder.decode(&mut chunk) {
            if offset == listed_bytes {
                listing.feed(&bytes);
                listed_bytes += bytes.len() as u64;
            }
            received_bytes += bytes.len() as u64;
            bar.advance(bytes.len() as u64);
            if sender.send((offset, bytes)).await.is_err() {
                break 'body;
            }
        }
    }
    drop(sender);
    writer.await?.map_err(write_error(path))?;
    match len {
        Some(len) if len != received_bytes => {
            Err(broken_error(&format!("after {received_bytes} of {len} bytes")))
        }
        _ => Ok(()),
    }
}

pub(super) fn write_error(path: &Path) -> impl Fn(io::Error) -> ClientError {
    |source| ClientError::File { act: "writing", path: path.to_owned(), source }
}

/// Finds the offsets of a body's bytes. A plain bundle counts as one endless piece.
struct PieceDecoder {
    /// The bytes of the next prefix that have arrived.
    prefix: Vec<u8>,
    offset: u64,
    /// The number of bytes until the next prefix.
    remaining: u64,
}

impl PieceDecoder {
    /// Takes the next bytes of the bundle from `chunk`. Returns `None` once that is used up.
    fn decode(&mut self, chunk: &mut Bytes) -> Option<BundlePiece> {
        while self.remaining == 0 {
            self.prefix.extend(chunk.split_to(chunk.len().min(PREFIX_BYTES - self.prefix.len())));
            let mut prefix = self.prefix.get(..PREFIX_BYTES)?;
            self.offset = prefix.get_u64();
            self.remaining = prefix.get_u64();
            self.prefix.clear();
        }
        let len = chunk.len().min(usize::try_from(self.remaining).unwrap_or(usize::MAX));
        let offset = self.offset;
        self.offset = offset.saturating_add(len as u64);
        self.remaining -= len as u64;
        (len > 0).then(|| (offset, chunk.split_to(len)))
    }
}

fn write_pieces(mut file: File, mut pieces: mpsc::Receiver<BundlePiece>) -> io::Result<()> {
    let mut position = 0;
    while let Some((offset, bytes)) = pieces.blocking_recv() {
        if offset != position {
            file.seek(SeekFrom::Start(offset))?;
        }
        file.write_all(&bytes)?;
        position = offset + bytes.len() as u64;
    }
    Ok(())
}

fn broken_error(cause: &str) -> CommandFailure {
    let message = format!(
        "the export broke off ({cause}); the node's log has the reason. If a file is damaged, --partial names its artifact and takes the rest"
    );
    CommandFailure::Error(message.into())
}

#[cfg(test)]
mod tests {
    use straightway_testing::random_bytes;

    use super::*;

    #[test]
    fn each_byte_gets_its_offset_wherever_the_chunks_end() {
        for seed in 1..100_u8 {
            let mut body = Vec::new();
            let mut expected = Vec::new();
            for numbers in random_bytes(seed.into(), 40).chunks(2) {
                let offset = u64::from(numbers[0]) << 30;
                let bytes = random_bytes(offset, usize::from(numbers[1] % 40));
                body.extend([offset, bytes.len() as u64].map(u64::to_be_bytes).concat());
                body.extend_from_slice(&bytes);
                expected.extend((offset..).zip(bytes));
            }
            let mut decoder = PieceDecoder { prefix: Vec::new(), offset: 0, remaining: 0 };
            let mut actual = Vec::new();
            for mut chunk in body.chunks(seed.into()).map(Bytes::copy_from_slice) {
                while let Some((offset, bytes)) = decoder.decode(&mut chunk) {
                    actual.extend((offset..).zip(bytes));
                }
            }
            assert_eq!(actual, expected, "seed {seed}");
        }
    }
}
