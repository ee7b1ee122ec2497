//! [`ImportLink`]: the upgraded connection through which an import reads the parts of a bundle that it needs.
use std::error::Error;
use std::io;
use std::time::Duration;

use bytes::{BufMut as _, Bytes};
use futures_util::future::{self, BoxFuture};
use futures_util::{FutureExt as _, StreamExt as _, stream};
use http::header::{CONNECTION, UPGRADE};
use http::request::Parts;
use http::{HeaderValue, Response, StatusCode};
use hyper::upgrade::OnUpgrade;
use serde::Serialize;
use straightway_artifacts::bundle::{Blake3, BlobSource, SealKey};
use straightway_mirrors::bundle::{BundleBlob, BundleError};
use straightway_proxy::transfer::{TransferError, TransferStream};
use tokio::io::{
    AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWriteExt as _, BufReader, BufWriter,
};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::messages::{AdminBody, full_body};
use super::upgraded::{self, UpgradedWriter};
use crate::artifacts::import_messages::{
    BundlePart, IDLE_TIMEOUT, IMPORT_PROTOCOL, ImportMessage, PIECE_BYTES,
};
use crate::http::problem::Problem;
use crate::{sys, transfer_threads};

const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(20);
/// Number of pieces that an open blob asks for ahead.
const PIECES_AHEAD: usize = 4;
const MAX_QUEUED_READS: usize = 256;

/// A request's extension that changes when the admin listener stops, which does not close an upgraded connection.
#[derive(Clone)]
pub(super) struct StopSignal(pub(super) watch::Receiver<bool>);

/// Reads a bundle that the command has open.
#[derive(Clone)]
pub(super) struct ImportLink {
    reads: mpsc::Sender<PieceRead>,
    /// Whether the command has offered seals.
    has_seals: bool,
}

struct PieceRead {
    part: BundlePart,
    offset: u64,
    len: usize,
    reply: oneshot::Sender<Bytes>,
}

impl ImportLink {
    /// Streams `part`, which has `part_len` bytes.
    pub(super) fn read(&self, part: BundlePart, part_len: u64) -> TransferStream<'static> {
        let reads = self.reads.clone();
        let pieces = stream::iter((0..part_len).step_by(PIECE_BYTES)).map(move |offset| {
            let len = usize::try_from(part_len - offset).unwrap_or(usize::MAX).min(PIECE_BYTES);
            let (reply, bytes) = oneshot::channel();
            let read = PieceRead { part: part.clone(), offset, len, reply };
            let reads = reads.clone();
            // The piece waits behind those of other blobs, so only `receive_pieces` can tell that the command is idle.
            async move {
                drop(reads.send(read).await);
                bytes.await.map_err(|_| TransferError::from(BundleError::Truncated))
            }
        });
        pieces.buffered(PIECES_AHEAD).boxed()
    }
}

impl BlobSource for ImportLink {
    fn open<'a>(
        &'a self,
        blob: &'a BundleBlob,
    ) -> BoxFuture<'a, Result<TransferStream<'a>, TransferError>> {
        let bytes: TransferStream<'a> = self.read(BundlePart::Blob(blob.hex.clone()), blob.len);
        future::ok(bytes).boxed()
    }

    fn sealed_hash<'a>(&'a self, blob: &'a BundleBlob) -> BoxFuture<'a, Option<Blake3>> {
        Box::pin(async move {
            if !self.has_seals || blob.len < SealKey::MIN_BLOB_BYTES {
                return None;
            }
            let mut key = SealKey::default();
            getrandom::fill(&mut key.0).ok()?;
            let (_key_file, key_path) = sys::share_secret(&key.0).ok()?;
            let part = BundlePart::Seal { blob: blob.hex.clone(), key_path };
            let seal = self.read(part, SealKey::SEAL_BYTES as u64).next().await?.ok()?;
            key.open(&blob.hex, &seal)
        })
    }
}

/// Upgrades the request's connection, and runs `import` on the transfer threads. It is cancelled if the command leaves or the node stops.
pub(super) fn accept<R: Serialize + Send + 'static>(
    head: &Parts,
    has_seals: bool,
    import: impl FnOnce(ImportLink) -> BoxFuture<'static, Result<R, Problem>>,
) -> Result<Response<AdminBody>, Problem> {
    let is_asked = head.headers.get(UPGRADE).is_some_and(|name| name == IMPORT_PROTOCOL);
    let upgrade = head.extensions.get::<OnUpgrade>().filter(|_| is_asked).cloned();
    let Some((upgrade, StopSignal(mut stop))) = upgrade.zip(head.extensions.get().cloned()) else {
        let detail = "head_bytes needs an upgraded connection; leave it out, and send the bundle";
        return Err(Problem::upgrade_required(IMPORT_PROTOCOL, detail));
    };
    let threads = transfer_threads::handle()
        .map_err(|error| Problem::busy(format!("the node cannot start threads: {error}")))?;
    let (sender, reads) = mpsc::channel(MAX_QUEUED_READS);
    let import = import(ImportLink { reads: sender, has_seals });
    threads.spawn(async move {
        let outcome = tokio::select! {
            outcome = serve(upgrade, reads, import) => outcome,
            _ = stop.changed() => Err("the node is stopping".into()),
        };
        if let Err(error) = outcome {
            tracing::warn!(%error, "an import was interrupted");
        }
    });
    let mut response = Response::new(full_body(Bytes::new()));
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    response.headers_mut().insert(UPGRADE, HeaderValue::from_static(IMPORT_PROTOCOL));
    Ok(response)
}

async fn serve<R: Serialize>(
    upgrade: OnUpgrade,
    reads: mpsc::Receiver<PieceRead>,
    import: BoxFuture<'static, Result<R, Problem>>,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    let (input, mut output) = upgraded::into_halves(upgrade).await?;
    let (asked, unanswered) = mpsc::channel(MAX_QUEUED_READS);
    let mut receiver = JoinSet::new();
    receiver.spawn(receive_pieces(input, unanswered));
    let (outcome, ()) = tokio::select! {
        ended = future::try_join(import.map(Ok), send_reads(&mut output, reads, asked)) => ended?,
        _ = receiver.join_next() => return Err("the command has left or is silent".into()),
    };
    let last_line = line_of(&outcome.map_or_else(
        |problem| ImportMessage::Failed {
            status: problem.status().as_u16(),
            detail: problem.into_detail(),
        },
        ImportMessage::Done,
    ))?;
    timeout(IDLE_TIMEOUT, output.write_all(&last_line)).await??;
    timeout(IDLE_TIMEOUT, output.flush()).await??;
    // The command closes first, because closing a connection with unread pieces could make it lose that line.
    drop(timeout(IDLE_TIMEOUT, receiver.join_next()).await);
    Ok(())
}

/// Sends `reads` to the command and passes them on to `asked`, until the import has ended.
async fn send_reads(
    output: &mut UpgradedWriter,
    mut reads: mpsc::Receiver<PieceRead>,
    asked: mpsc::Sender<PieceRead>,
) -> io::Result<()> {
    let mut output = BufWriter::new(output);
    loop {
        let message: ImportMessage = match timeout(HEARTBEAT_INTERVAL, reads.recv()).await {
            Ok(Some(read)) => {
                let message = ImportMessage::Read {
                    part: read.part.clone(),
                    offset: read.offset,
                    len: read.len,
                };
                drop(asked.send(read).await);
                message
            }
            Ok(None) => return output.flush().await,
            Err(_) => ImportMessage::Working,
        };
        output.write_all(&line_of(&message)?).await?;
        if reads.is_empty() {
            output.flush().await?;
        }
    }
}

/// Hands each piece to its reader, until the command closes the connection, sends bytes that were not asked for, or owes bytes and sends
/// none for [`IDLE_TIMEOUT`].
async fn receive_pieces(
    input: impl AsyncRead + Unpin,
    mut unanswered: mpsc::Receiver<PieceRead>,
) -> io::Result<()> {
    let mut input = BufReader::new(input);
    loop {
        let read = tokio::select! {
            Some(read) = unanswered.recv() => read,
            outcome = input.fill_buf() => {
                outcome?;
                let Ok(read) = unanswered.try_recv() else { return Ok(()) };
                read
            }
        };
        let mut piece = Vec::with_capacity(read.len).limit(read.len);
        while piece.has_remaining_mut() {
            if timeout(IDLE_TIMEOUT, input.read_buf(&mut piece)).await?? == 0 {
                return Ok(());
            }
        }
        drop(read.reply.send(piece.into_inner().into()));
    }
}

fn line_of(message: &impl Serialize) -> io::Result<Vec<u8>> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    Ok(line)
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_slow_command_is_waited_for_and_a_silent_one_is_not() {
        let (mut command, input) = tokio::io::duplex(PIECE_BYTES);
        let (reads, unanswered) = mpsc::channel(MAX_QUEUED_READS);
        tokio::spawn(receive_pieces(input, unanswered));
        let link = ImportLink { reads, has_seals: false };
        // Pause: the node asks for nothing while it reads stored files back.
        sleep(2 * IDLE_TIMEOUT).await;
        let mut pieces = link.read(BundlePart::Head, 3 * PIECE_BYTES as u64);
        let send_two = async {
            for _ in 0..4 {
                // Pause: each piece takes longer than the timeout.
                sleep(IDLE_TIMEOUT * 3 / 4).await;
                command.write_all(&vec![7; PIECE_BYTES / 2]).await.expect("sent");
            }
        };
        let ((), received) = tokio::join!(send_two, pieces.by_ref().take(2).collect::<Vec<_>>());
        assert!(matches!(received[..], [Ok(_), Ok(_)]));
        let silent_since = Instant::now();
        assert!(matches!(pieces.next().await, Some(Err(_))));
        assert_eq!(silent_since.elapsed(), IDLE_TIMEOUT);
    }
}
