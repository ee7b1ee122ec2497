//! Holds back the end of a body until its source has ended successfully. Meanwhile sends single bytes, so that the client does not time
//! out.
use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use tokio::time::{Instant, timeout_at};

use crate::body::delivery::stream::Delivery;
use crate::error::ProxyError;

/// While the source stalls, one byte is sent at this interval. Some clients time out below one byte per second.
const TRICKLE_INTERVAL: Duration = Duration::from_millis(250);
/// The number of bytes held back, so that they can be sent one at a time to prevent a client timeout while the source stalls. This is
/// enough for more than four hours.
pub(super) const RESERVE_BYTES: usize = 64 << 10;

struct Trickle {
    /// The rest of the body. `None` after it has ended successfully.
    source: Option<Delivery>,
    reserve_bytes: usize,
    /// No chunk is empty.
    held_chunks: VecDeque<Bytes>,
    held_bytes: usize,
}

/// Passes on `source`, but stays at least `reserve_bytes` behind it until it ends.
pub(super) fn with_trickle(source: Delivery, reserve_bytes: usize) -> Delivery {
    let len = source.content_length();
    let trickle = Trickle {
        source: Some(source),
        reserve_bytes,
        held_chunks: VecDeque::new(),
        held_bytes: 0,
    };
    let bytes = stream::try_unfold(trickle, |mut trickle| async move {
        let Some(bytes) = trickle.next().await? else { return Ok(None) };
        trickle.held_bytes -= bytes.len();
        Ok(Some((bytes, trickle)))
    });
    Delivery::from_stream(bytes, len)
}

impl Trickle {
    async fn next(&mut self) -> Result<Option<Bytes>, ProxyError> {
        let mut deadline = Instant::now() + TRICKLE_INTERVAL;
        while let Some(source) = &mut self.source
            && self.held_bytes - self.held_chunks.front().map_or(0, Bytes::len) < self.reserve_bytes
        {
            match timeout_at(deadline, source.next()).await {
                Ok(Some(chunk)) => {
                    let chunk = chunk?;
                    self.held_bytes += chunk.len();
                    self.held_chunks.extend(Some(chunk).filter(|chunk| !chunk.is_empty()));
                }
                Ok(None) => self.source = None,
                Err(_) if self.held_bytes > 1 => {
                    let byte = self.held_chunks.front_mut().map(|chunk| chunk.split_to(1));
                    self.held_chunks.pop_front_if(|chunk| chunk.is_empty());
                    return Ok(byte);
                }
                Err(_) => deadline += TRICKLE_INTERVAL,
            }
        }
        Ok(self.held_chunks.pop_front())
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{interval, timeout};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_slow_source_causes_no_silence_while_it_fills_the_reserve() {
        let chunks = stream::unfold(interval(TRICKLE_INTERVAL / 2), |mut ticks| async move {
            ticks.tick().await;
            Some((Ok(Bytes::from_static(b"ab")), ticks))
        });
        let mut body = with_trickle(Delivery::from_stream(chunks, None), RESERVE_BYTES);
        assert_eq!(
            timeout(2 * TRICKLE_INTERVAL, body.next()).await.unwrap().unwrap().unwrap(),
            "a"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_source_yields_all_but_its_last_byte_one_by_one() {
        let chunks = stream::iter([Ok("ab".into()), Ok("cd".into())]).chain(stream::pending());
        let mut body = with_trickle(Delivery::from_stream(chunks, Some(4)), RESERVE_BYTES);
        for byte in ["a", "b", "c"] {
            assert_eq!(
                timeout(2 * TRICKLE_INTERVAL, body.next()).await.unwrap().unwrap().unwrap(),
                byte
            );
        }
        assert!(timeout(100 * TRICKLE_INTERVAL, body.next()).await.is_err());
    }
}
