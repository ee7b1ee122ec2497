//! Asks the member that owns a response for its finding or its check.
use std::time::Duration;

use http::{HeaderValue, Method, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use crate::origin::peers::Peers;
use crate::origin::service::OriginService;
use crate::request::ProxyRequest;
use crate::upstream::no_body;

/// The field and the value with which an `OPTIONS` of a member asks for a [`RequestFinding`](super::RequestFinding). A member that does not know the value answers
/// 204, whereas it would take a `GET` to the origin.
pub const QUESTION: (&str, &str) = ("straightway-command", "explain");
pub(super) const EXPLAIN: (&str, Duration) = (QUESTION.1, Duration::from_secs(3));
const MAX_ANSWER_BYTES: usize = 256 * 1024;

/// Sends a question about a request to the member that owns its response. `None`: the owner does not answer, or wants a
/// token. One that does not know the question counts as answering `null`.
pub(super) async fn ask<T: DeserializeOwned>(
    origins: &OriginService,
    members: &Peers,
    request: &ProxyRequest,
    (kind, limit): (&'static str, Duration),
) -> Option<T> {
    let (owner, way) = members.owner(request.placement(), &request.route.settings)?;
    let mut question =
        request.to_member(&request.to_origin(Method::OPTIONS, request.forwarded(), no_body()));
    question.headers_mut().insert(QUESTION.0, HeaderValue::from_static(kind));
    // Connections live on the event loop that opened them, and this is no network thread.
    let client = origins.client_for(request).another();
    let client = members.mark(&client, owner, question.headers_mut());
    let answer = async {
        let response = client.send(&way, question).await.ok()?;
        if response.status() == StatusCode::NO_CONTENT {
            return serde_json::from_str("null").ok();
        }
        let body = (response.status() == StatusCode::OK).then(|| response.into_body())?;
        let bytes = Limited::new(body, MAX_ANSWER_BYTES).collect().await.ok()?.to_bytes();
        serde_json::from_slice(&bytes).ok()
    };
    timeout(limit, answer).await.ok()?
}
