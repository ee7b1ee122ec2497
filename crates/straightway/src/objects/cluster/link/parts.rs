//! Splits responses that do not fit into one cluster message. The responding member buffers the response until the caller has fetched all
//! parts.
//!
//! Each part starts with two eight-byte integers: the response's ID (`response_id`) and its total length.
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use straightway_artifacts::cluster::CallError;
use straightway_cluster::net::MAX_CALL_BYTES;
use tokio::time::Instant;

use crate::boxed;

const PART_BYTES: usize = MAX_CALL_BYTES - 16;
/// Maximum total size of a multi-part response.
const MAX_RESPONSE_BYTES: u64 = 1 << 30;
/// Maximum number of multi-part responses buffered at a time. Beyond that, the oldest is dropped.
const MAX_BUFFERED_RESPONSES: usize = 64;
/// Maximum total size of the buffered responses. Beyond that, the oldest are dropped.
const MAX_BUFFERED_BYTES: usize = 2 << 30;
/// How long a buffered multi-part response is retained after the last fetch of a part. Frees the memory if the caller has disappeared.
const LIFETIME: Duration = Duration::from_mins(1);

/// A request for a further part of a response that does not fit into one message.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum PartRequest {
    Part { number: u64, offset: usize },
}

/// Multi-part responses, buffered until their callers have fetched every part. Ordered oldest first.
#[derive(Debug, Default)]
pub(super) struct BufferedResponses(Arc<Mutex<VecDeque<BufferedResponse>>>);

#[derive(Debug)]
struct BufferedResponse {
    response_id: u64,
    bytes: Bytes,
    expires_at: Instant,
}

impl BufferedResponses {
    /// Returns the first message-sized part of `response`. If more parts follow, buffers `response` so that the caller can fetch them.
    pub(super) fn first_part(&self, response: Bytes) -> Result<Bytes, CallError> {
        if response.len() <= PART_BYTES {
            return Ok(encode_part(0, &response, 0));
        }
        let response_id = getrandom::u64().map_err(|error| CallError(error.to_string()))?;
        let first_part = encode_part(response_id, &response, 0);
        let mut responses = self.0.lock();
        responses.push_back(BufferedResponse {
            response_id,
            bytes: response,
            expires_at: Instant::now() + LIFETIME,
        });
        while responses.len() > MAX_BUFFERED_RESPONSES
            || responses.iter().map(|response| response.bytes.len()).sum::<usize>()
                > MAX_BUFFERED_BYTES
        {
            responses.pop_front();
        }
        let shared_responses = self.0.clone();
        boxed::spawn(async move {
            let expiry = || {
                Some(
                    shared_responses
                        .lock()
                        .iter()
                        .find(|response| response.response_id == response_id)?
                        .expires_at,
                )
            };
            while let Some(expires_at) = expiry() {
                tokio::time::sleep_until(expires_at).await;
                shared_responses.lock().retain(|response| response.expires_at > Instant::now());
            }
        });
        Ok(first_part)
    }

    pub(super) fn later_part(&self, request: &PartRequest) -> Result<Bytes, CallError> {
        let PartRequest::Part { number: response_id, offset } = *request;
        let mut responses = self.0.lock();
        let found = responses.iter_mut().find(|response| response.response_id == response_id);
        let response =
            found.ok_or("it has dropped its answer, because it is busy or has waited too long")?;
        response.expires_at = Instant::now() + LIFETIME;
        let bytes = response.bytes.clone();
        if bytes.len().saturating_sub(offset) <= PART_BYTES {
            responses.retain(|response| response.response_id != response_id);
        }
        Ok(encode_part(response_id, &bytes, offset))
    }
}

fn encode_part(response_id: u64, response: &[u8], offset: usize) -> Bytes {
    let remaining = response.get(offset..).unwrap_or_default();
    let len = response.len() as u64;
    [&response_id.to_le_bytes(), &len.to_le_bytes(), &remaining[..remaining.len().min(PART_BYTES)]]
        .concat()
        .into()
}

/// Reassembles a multi-part response by fetching the parts after `first_part`. `send` delivers one message to the responding member and
/// returns the reply.
pub(super) async fn reassemble<F>(
    first_part: Bytes,
    send: impl Fn(Bytes) -> F,
) -> Result<Vec<u8>, CallError>
where
    F: Future<Output = Result<Bytes, CallError>>,
{
    let mut response = Vec::new();
    let mut part = first_part;
    loop {
        let header = part.try_get_u64_le().ok().zip(part.try_get_u64_le().ok());
        let header =
            header.filter(|(_, total_len)| *total_len <= MAX_RESPONSE_BYTES && !part.is_empty());
        let (response_id, total_len) = header.ok_or("its answer is too long, or cut off")?;
        response.extend_from_slice(&part);
        if response.len() as u64 >= total_len {
            return Ok(response);
        }
        let request = PartRequest::Part { number: response_id, offset: response.len() };
        part = send(serde_json::to_vec(&request).unwrap_or_default().into()).await?;
    }
}

/// Serializes a possibly large response to JSON on a blocking thread, so that the cluster's threads stay free for heartbeats.
pub(super) async fn encode_long(
    response: impl Serialize + Send + 'static,
) -> Result<Vec<u8>, CallError> {
    let encode_task = tokio::task::spawn_blocking(move || serde_json::to_vec(&response));
    let json = encode_task.await.map_err(|error| CallError(error.to_string()))?;
    json.map_err(|error| CallError(error.to_string()))
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use straightway_testing::random_bytes;

    use super::*;

    async fn fetch(answers: &BufferedResponses, first: Bytes) -> Result<Vec<u8>, CallError> {
        let send = |request: Bytes| {
            ready(answers.later_part(&serde_json::from_slice(&request).expect("a request")))
        };
        reassemble(first, send).await
    }

    #[tokio::test]
    async fn an_answer_of_any_length_arrives_and_is_then_released() {
        let answers = BufferedResponses::default();
        for len in [1, PART_BYTES, PART_BYTES + 1, 2 * PART_BYTES, 5 * PART_BYTES + 7] {
            let answer = random_bytes(1, len);
            let first = answers.first_part(answer.clone().into()).expect("a part");
            assert!(first.len() <= MAX_CALL_BYTES);
            assert!(fetch(&answers, first).await.expect("whole") == answer, "{len}");
            assert!(answers.0.lock().is_empty(), "{len}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_answer_is_held_for_as_long_as_its_parts_are_fetched() {
        let answers = BufferedResponses::default();
        let long = Bytes::from(vec![7; 4 * PART_BYTES]);
        let fetched = answers.first_part(long.clone()).expect("a part");
        answers.first_part(long).expect("a part");
        let send_slowly = async |request: Bytes| {
            tokio::time::sleep(LIFETIME / 2).await;
            answers.later_part(&serde_json::from_slice(&request).expect("a request"))
        };
        assert!(reassemble(fetched, send_slowly).await.is_ok());
        assert!(answers.0.lock().is_empty(), "the other answer has expired");
    }

    #[tokio::test]
    async fn answers_that_are_not_fetched_make_room_for_newer_ones() {
        let answers = BufferedResponses::default();
        let long = Bytes::from(vec![7; PART_BYTES + 1]);
        let mut firsts: Vec<_> = (0..=MAX_BUFFERED_RESPONSES)
            .map(|_| answers.first_part(long.clone()).expect("a part"))
            .collect();
        assert!(fetch(&answers, firsts.remove(0)).await.is_err());
        assert!(fetch(&answers, firsts.remove(0)).await.is_ok());
    }
}
