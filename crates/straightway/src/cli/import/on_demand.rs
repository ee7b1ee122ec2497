//! Sends a node the parts of an archive or a folder that it asks for. It does blocking I/O.
use std::collections::HashMap;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;

use http::{Method, StatusCode};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use serde_json::Value;
use straightway_artifacts::bundle::SealKey;
use straightway_mirrors::bundle::{BundleContents, BundleError, END_OF_ARCHIVE, EntryName};
use tokio::io::{
    AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader, BufWriter,
};
use tokio::runtime::Handle;
use tokio::time::timeout;

use super::source::{BundleSource, SourceError};
use crate::artifacts::import_messages::{BundlePart, IDLE_TIMEOUT, ImportMessage, PIECE_BYTES};
use crate::cli::failure::CommandFailure;
use crate::cli::output::TransferBar;
use crate::client::ClientError;
use crate::sys;

/// Maximum size of the import report that is read from the node.
pub(super) const MAX_REPORT_BYTES: usize = 64 << 20;
/// The disk reads this much of one file in a row. A hard disk would lose half of its speed if it had to seek for each piece.
const RUN_BYTES: u64 = 32 << 20;

/// Returns the bytes of [`BundlePart::Head`].
pub(super) fn head_of(contents: &BundleContents) -> Vec<u8> {
    let mut head = contents.head();
    match contents.blobs.first() {
        Some(blob) => head.extend(EntryName::Blob(blob.hex.clone()).header(blob.len)),
        None => head.extend(END_OF_ARCHIVE),
    }
    head
}

/// Answers the node's reads of the bundle `name`, and returns its report.
pub(super) fn answer_reads(
    connection: TokioIo<Upgraded>,
    name: String,
    head: &[u8],
    source: &BundleSource,
    bar: &TransferBar,
) -> Result<Value, CommandFailure> {
    let blobs = source.contents().map_or_default(|contents| &contents.blobs[..]);
    let positions: HashMap<_, usize> = blobs.iter().map(|blob| &blob.hex).zip(0..).collect();
    let mut next_position = 0;
    let runtime = Handle::current();
    let mut connection = BufReader::new(BufWriter::new(connection));
    let mut buffer = vec![0; PIECE_BYTES];
    let mut seal;
    let mut piece: &[u8] = &[];
    loop {
        let next = async { timeout(IDLE_TIMEOUT, exchange(&mut connection, piece)).await? };
        let message = runtime.block_on(next).map_err(|error| {
            let reason = format!(
                "the connection to the node broke ({error}); repeat the import to resume it"
            );
            CommandFailure::Error(reason.into())
        })?;
        bar.advance(piece.len() as u64);
        piece = match message {
            ImportMessage::Read { part: BundlePart::Head, offset, len } => {
                let rest = head.get(usize::try_from(offset)?..);
                rest.and_then(|rest| rest.get(..len)).ok_or(BundleError::Truncated)?
            }
            ImportMessage::Read { part: BundlePart::Blob(hex), offset, len } => {
                let (piece, &position) =
                    buffer.get_mut(..len).zip(positions.get(&hex)).ok_or(BundleError::Truncated)?;
                // The node begins the blobs in order, so those that it passes over count as done.
                if let Some(skipped) = blobs.get(next_position..position) {
                    bar.advance(skipped.iter().map(|blob| blob.len).sum());
                    next_position = position + 1;
                }
                read_piece(source, &hex, offset..blobs[position].len, piece)?;
                piece
            }
            ImportMessage::Read { part: BundlePart::Seal { blob, key_path }, .. } => {
                seal = source.seal(&blob, &key_path);
                seal.as_deref().unwrap_or(&[0; SealKey::SEAL_BYTES])
            }
            ImportMessage::Working => &[],
            ImportMessage::Done(report) => return Ok(report),
            ImportMessage::Failed { status, detail } => {
                let status = StatusCode::from_u16(status)?;
                return Err(ClientError::Refused {
                    method: Method::POST,
                    key: name,
                    status,
                    detail,
                }
                .into());
            }
        };
    }
}

/// Sends the answer to the previous message, and receives the next one.
async fn exchange(
    connection: &mut BufReader<BufWriter<TokioIo<Upgraded>>>,
    piece: &[u8],
) -> io::Result<ImportMessage<Value>> {
    connection.write_all(piece).await?;
    if !connection.buffer().contains(&b'\n') {
        connection.flush().await?;
    }
    let mut line = String::new();
    if connection.take(MAX_REPORT_BYTES as u64).read_line(&mut line).await? == 0 {
        return Err(io::Error::other("the node has closed it"));
    }
    Ok(serde_json::from_str(&line)?)
}

/// Fills `piece` with the first bytes of `rest`, which is the unread range of the blob `hex`.
fn read_piece(
    source: &BundleSource,
    hex: &str,
    rest: Range<u64>,
    piece: &mut [u8],
) -> Result<(), SourceError> {
    let (path, file, start) = source.open_blob(hex)?;
    let offset = start.saturating_add(rest.start);
    if rest.end > PIECE_BYTES as u64 && rest.start.is_multiple_of(RUN_BYTES) {
        sys::prefetch(&file, offset..offset.saturating_add(2 * RUN_BYTES).min(start + rest.end));
    }
    file.read_exact_at(piece, offset).map_err(|error| match error.kind() {
        io::ErrorKind::UnexpectedEof => SourceError::Changed(path.to_owned()),
        _ => SourceError::Read(path.to_owned(), error),
    })
}
