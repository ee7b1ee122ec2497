//! Holds back the end of a body until its source has ended successfully. Meanwhile sends single bytes, so that the client does not time
//! out.
use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt as _, stream};
use tokio::time::timeout;

use crate::body::delivery::stream::Delivery;
use crate::error::ProxyError;

/// While the source stalls, one byte is sent at this interval. Some clients time out below one byte per second.
const TRICKLE_INTERVAL: Duration = Duration::from_millis(250);
/// The number of bytes held back, so that they can be sent one at a time to prevent a client timeout while the source stalls. This is
/// enough for more than four hours.
const RESERVE_BYTES: usize = 64 << 10;

/// A stream that yields a body in batches of chunks. No chunk is empty.
type BatchStream = BoxStream<'static, Result<Vec<Bytes>, ProxyError>>;

struct Trickle {
    /// The rest of the body. `None` after it has ended successfully.
    source: Option<BatchStream>,
    held_chunks: VecDeque<Bytes>,
    held_bytes: usize,
}

pub(super) fn deliver_with_trickle(source: BatchStream, len: u64) -> Delivery {
    let trickle = Trickle { source: Some(source), held_chunks: VecDeque::new(), held_bytes: 0 };
    let bytes = stream::try_unfold(trickle, |mut trickle| async move {
        let Some(bytes) = trickle.next().await? else { return Ok(None) };
        trickle.held_bytes -= bytes.len();
        Ok(Some((bytes, trickle)))
    });
    Delivery::from_stream(bytes, Some(len))
}

impl Trickle {
    async fn next(&mut self) -> Result<Option<Bytes>, ProxyError> {
        while let Some(source) = &mut self.source
            && self.held_bytes - self.held_chunks.front().map_or(0, Bytes::len) < RESERVE_BYTES
        {
            match timeout(TRICKLE_INTERVAL, source.next()).await {
                Ok(Some(chunks)) => {
                    for chunk in chunks? {
                        self.held_bytes += chunk.len();
                        self.held_chunks.push_back(chunk);
                    }
                }
                Ok(None) => self.source = None,
                Err(_) if self.held_bytes > 1 => {
                    let byte = self.held_chunks.front_mut().map(|chunk| chunk.split_to(1));
                    self.held_chunks.pop_front_if(|chunk| chunk.is_empty());
                    return Ok(byte);
                }
                Err(_) => {}
            }
        }
        Ok(self.held_chunks.pop_front())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_silent_source_yields_all_but_its_last_byte_one_by_one() {
        let pieces = vec![Bytes::from_static(b"ab"), Bytes::from_static(b"cd")];
        let mut body =
            deliver_with_trickle(stream::iter([Ok(pieces)]).chain(stream::pending()).boxed(), 4);
        for byte in ["a", "b", "c"] {
            assert_eq!(
                timeout(2 * TRICKLE_INTERVAL, body.next()).await.unwrap().unwrap().unwrap(),
                byte
            );
        }
        assert!(timeout(100 * TRICKLE_INTERVAL, body.next()).await.is_err());
    }
}
