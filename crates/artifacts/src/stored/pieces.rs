//! [`PieceWriter`]: sends consecutive bytes of a bundle, in pieces that state their offset.
use bytes::Bytes;
use straightway_proxy::transfer::TransferError;
use tokio::sync::mpsc;

/// Shorter bytes are joined, so that headers and tiny files cost no system calls of their own.
const MIN_PIECE_BYTES: usize = 64 * 1024;

/// An offset in a bundle, and the bytes that begin there.
pub type BundlePiece = (u64, Bytes);

pub(crate) struct PieceWriter {
    sender: mpsc::Sender<BundlePiece>,
    /// The offset of the first byte that has not been sent.
    offset: u64,
    joined: Vec<u8>,
}

impl PieceWriter {
    pub(crate) fn new(sender: &mpsc::Sender<BundlePiece>, offset: u64) -> Self {
        Self { sender: sender.clone(), offset, joined: Vec::new() }
    }

    pub(crate) async fn write(&mut self, bytes: Bytes) -> Result<(), TransferError> {
        if self.joined.len() + bytes.len() >= MIN_PIECE_BYTES {
            self.flush().await?;
        }
        if bytes.len() >= MIN_PIECE_BYTES {
            return self.send(bytes).await;
        }
        self.joined.extend_from_slice(&bytes);
        Ok(())
    }

    pub(crate) async fn flush(&mut self) -> Result<(), TransferError> {
        let joined = std::mem::take(&mut self.joined);
        if joined.is_empty() { Ok(()) } else { self.send(joined.into()).await }
    }

    async fn send(&mut self, bytes: Bytes) -> Result<(), TransferError> {
        let offset = self.offset;
        self.offset += bytes.len() as u64;
        self.sender.send((offset, bytes)).await.map_err(|_| TransferError::Interrupted)
    }
}
