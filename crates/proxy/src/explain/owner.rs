//! Forwards an `explain` or `warm` check request to the cluster member that owns the response.
use std::time::Duration;

use http::{HeaderValue, Method, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use crate::origin::error::MemberError;
use crate::origin::peers::Peers;
use crate::origin::service::OriginService;
use crate::request::ProxyRequest;
use crate::upstream::{OriginError, no_body};

/// The header name and value with which a member requests a [`RequestPrediction`](super::RequestPrediction) from another member.
///
/// The request uses `OPTIONS` rather than `GET`, in case the other member does not know the command. Such a member answers `OPTIONS` with
/// 204, but would forward a `GET` to the origin.
pub const EXPLAIN_HEADER: (&str, &str) = ("straightway-command", "explain");
pub(super) const EXPLAIN_COMMAND: (&str, Duration) = (EXPLAIN_HEADER.1, Duration::from_secs(3));
const MAX_REPLY_BYTES: usize = 256 * 1024;

/// Asks the member that owns the response to explain or check `request`, and parses the JSON reply.
///
/// Fails if the owner does not respond within `reply_timeout` or requires a token. If the owner does not support `command`, the reply is
/// parsed as `null`.
pub(super) async fn ask<T: DeserializeOwned>(
    origins: &OriginService,
    members: &Peers,
    request: &ProxyRequest,
    (command, reply_timeout): (&'static str, Duration),
) -> Result<T, MemberError> {
    let (owner, owner_route) = members
        .owner(request.placement_key(), &request.route.settings)
        .ok_or(MemberError::NoMember)?;
    let mut outgoing = request.to_member(&request.to_origin(
        Method::OPTIONS,
        request.forwarded_headers(),
        no_body(),
    ));
    outgoing.headers_mut().insert(EXPLAIN_HEADER.0, HeaderValue::from_static(command));
    // Use a separate connection pool. A connection is tied to the event loop that opened it, and this code runs outside the network
    // threads.
    let client = origins.client_for(request).for_another_thread();
    let client = members.authenticate_to(&client, owner, outgoing.headers_mut());
    let reply = async {
        let response = client.send(&owner_route, outgoing).await?;
        if response.status() == StatusCode::NO_CONTENT {
            return Ok(serde_json::from_str("null")?);
        }
        if response.status() != StatusCode::OK {
            return Err(MemberError::Status(response.status()));
        }
        let bytes = Limited::new(response.into_body(), MAX_REPLY_BYTES)
            .collect()
            .await
            .map_err(OriginError::Broken)?
            .to_bytes();
        Ok(serde_json::from_slice(&bytes)?)
    };
    timeout(reply_timeout, reply).await.map_err(|_| MemberError::Unanswered)?
}
