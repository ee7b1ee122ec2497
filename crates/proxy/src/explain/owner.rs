//! Forwards an `explain` or `warm` check request to the cluster member that owns the response.
use std::time::Duration;

use http::{HeaderValue, Method, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use crate::logged::LoggedResult as _;
use crate::origin::peers::Peers;
use crate::origin::service::OriginService;
use crate::request::ProxyRequest;
use crate::upstream::no_body;

/// The header name and value with which a member requests a [`RequestFinding`](super::RequestFinding) from another member.
///
/// The method is `OPTIONS`, so that a member without support for this value returns 204. It would forward a `GET` to the origin.
pub const QUESTION: (&str, &str) = ("straightway-command", "explain");
pub(super) const EXPLAIN: (&str, Duration) = (QUESTION.1, Duration::from_secs(3));
const MAX_ANSWER_BYTES: usize = 256 * 1024;

/// Asks the member that owns the response to explain or check `request`, and parses the JSON reply.
///
/// Returns `None` if the owner does not respond within `limit` or requires a token. If the owner does not support the command `kind`, the
/// reply is parsed as `null`.
pub(super) async fn ask<T: DeserializeOwned>(
    origins: &OriginService,
    members: &Peers,
    request: &ProxyRequest,
    (kind, limit): (&'static str, Duration),
) -> Option<T> {
    let (owner, way) = members.owner(request.placement_key(), &request.route.settings)?;
    let mut question = request.to_member(&request.to_origin(
        Method::OPTIONS,
        request.forwarded_headers(),
        no_body(),
    ));
    question.headers_mut().insert(QUESTION.0, HeaderValue::from_static(kind));
    // Connections live on the event loop that opened them, and this is no network thread.
    let client = origins.client_for(request).another();
    let client = members.authenticate_to(&client, owner, question.headers_mut());
    let answer = async {
        let response = client.send(&way, question).await.ok_or_log("the owner cannot be asked")?;
        if response.status() == StatusCode::NO_CONTENT {
            return serde_json::from_str("null").ok();
        }
        let body = (response.status() == StatusCode::OK).then(|| response.into_body())?;
        let bytes = Limited::new(body, MAX_ANSWER_BYTES)
            .collect()
            .await
            .ok_or_log("the owner's answer cannot be read")?
            .to_bytes();
        serde_json::from_slice(&bytes).ok_or_log("the owner's answer is malformed")
    };
    timeout(limit, answer).await.ok_or_log("the owner does not answer")?
}
