//! Answers the questions of members (`questions.rs`) from this node's cache.
use std::sync::Arc;

use bytes::Bytes;
use serde::Serialize;
use straightway_proxy::Proxy;

use super::questions::Question;
use crate::storage::Storage;

/// The answer in JSON, or the reason why there is none. `origins` is `None` on a node without routes.
pub(super) async fn answer(
    question: Question,
    storage: Storage,
    origins: Option<Arc<Proxy>>,
) -> Result<Bytes, String> {
    match question {}
}

fn encode(answer: &impl Serialize) -> Result<Bytes, String> {
    serde_json::to_vec(answer).map(Bytes::from).map_err(|error| error.to_string())
}
