//! Takes upgraded connections from hyper, with or without TLS.
use std::io;
use std::os::fd::OwnedFd;
use std::time::Duration;

use bytes::Bytes;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpStream, UnixStream};
use tokio::time::timeout;

use crate::boxed;

/// The buffer of each direction of a relay.
const RELAY_BYTES: usize = 16 * 1024;

pub(super) type UpgradedReader = Box<dyn AsyncRead + Send + Unpin>;
pub(super) type UpgradedWriter = Box<dyn AsyncWrite + Send + Unpin>;

/// Returns both directions of the connection. A bare socket moves to the current runtime.
pub(super) async fn into_halves(
    upgrade: OnUpgrade,
) -> io::Result<(UpgradedReader, UpgradedWriter)> {
    match upgrade.await.map_err(io::Error::other)?.downcast::<TokioIo<TcpStream>>() {
        Ok(bare) => {
            let socket = TcpStream::from_std(bare.io.into_inner().into_std()?)?;
            socket.set_nodelay(true)?;
            let (reader, writer) = socket.into_split();
            Ok((Box::new(reader), Box::new(writer)))
        }
        Err(encrypted) => {
            let (reader, writer) = tokio::io::split(TokioIo::new(encrypted));
            Ok((Box::new(reader), Box::new(writer)))
        }
    }
}

/// Returns a socket for the feed's thread, and the bytes that were read after the request.
///
/// That thread speaks no TLS. For an encrypted connection it gets one end of a socket pair, whose other end a task relays. The relay ends
/// with either side, or if a write takes longer than `send_timeout`.
pub(super) async fn into_socket(
    upgrade: OnUpgrade,
    send_timeout: Duration,
) -> io::Result<(std::net::TcpStream, Bytes)> {
    let encrypted = match upgrade.await.map_err(io::Error::other)?.downcast::<TokioIo<TcpStream>>()
    {
        Ok(bare) => return Ok((bare.io.into_inner().into_std()?, bare.read_buf)),
        Err(encrypted) => encrypted,
    };
    let (relay_end, feed_end) = UnixStream::pair()?;
    boxed::spawn(async move {
        let (from_client, to_client) = tokio::io::split(TokioIo::new(encrypted));
        let (from_feed, to_feed) = relay_end.into_split();
        let outcome = tokio::select! {
            outcome = relay(from_client, to_feed, send_timeout) => outcome,
            outcome = relay(from_feed, to_client, send_timeout) => outcome,
        };
        if let Err(error) = outcome {
            tracing::debug!(%error, "the connection of a subscriber ended early");
        }
    });
    Ok((OwnedFd::from(feed_end.into_std()?).into(), Bytes::new()))
}

async fn relay(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    send_timeout: Duration,
) -> io::Result<()> {
    let mut buffer = Vec::with_capacity(RELAY_BYTES);
    while from.read_buf(&mut buffer).await? > 0 {
        timeout(send_timeout, to.write_all(&buffer)).await??;
        timeout(send_timeout, to.flush()).await??;
        buffer.clear();
    }
    timeout(send_timeout, to.shutdown()).await?
}
