//! Keeps the node's tokens from a registry when a client sends one as a password, as `npm login` does.
use std::mem::take;

use bytes::Bytes;
use http::header::{CACHE_CONTROL, CONTENT_ENCODING, CONTENT_TYPE};
use http::request::Parts;
use http::{HeaderValue, Response, StatusCode};
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use straightway_mirrors::package::{AccountRequest, MAX_ACCOUNT_BYTES, unpack_account_body};

use crate::http::body::Body;
use crate::http::exchange::{Exchange, ExchangePhase};
use crate::http::problem::Problem;
use crate::http::request_body::RequestBody;
use crate::http::route_choice::find_route;
use crate::state::NodeState;

/// Classifies a request that has to be searched for tokens. `refusal` is the result of its admission.
pub(in crate::http) fn classify(
    node: &NodeState,
    parts: &Parts,
    refusal: Option<&Problem>,
) -> Option<Box<dyn AccountRequest>> {
    if parts.method.is_safe() || !node.tokens.has_any() {
        return None;
    }
    let path = parts.uri.path();
    // A client that logs in has no token in its headers yet, or an old one.
    let lacks_only_token = |refusal: &Problem| {
        refusal.status() != StatusCode::TOO_MANY_REQUESTS && node.tokens.is_private(path)
    };
    if !refusal.is_none_or(lacks_only_token) {
        return None;
    }
    let route = find_route(node, node.proxy()?, parts).ok()??;
    route.family()?.uploads()?.account_request(path.strip_prefix(&route.settings.path)?)
}

/// Answers `request` if it has a token of the node. Otherwise leaves the same bytes in `body`.
pub(in crate::http) async fn answer(
    exchange: &Exchange,
    request: Box<dyn AccountRequest>,
    parts: &Parts,
    body: &mut RequestBody,
) -> Result<Option<Response<Body>>, Problem> {
    exchange.set_phase(ExchangePhase::Receiving);
    let received = Limited::new(take(body), MAX_ACCOUNT_BYTES).collect().await;
    exchange.set_phase(ExchangePhase::Handling);
    let unreadable = |status| {
        exchange.linger();
        let detail = format!(
            "the node cannot search this login for its tokens; send at most {} KiB, plain or in gzip",
            MAX_ACCOUNT_BYTES >> 10
        );
        Problem::new(status, detail)
    };
    let sent = match received {
        Ok(received) => received.to_bytes(),
        Err(error) if error.is::<LengthLimitError>() => {
            return Err(unreadable(StatusCode::PAYLOAD_TOO_LARGE));
        }
        Err(_) => return Err(unreadable(StatusCode::BAD_REQUEST)),
    };
    let text = if parts.headers.get(CONTENT_ENCODING).is_some_and(|coding| coding != "identity") {
        unpack_account_body(&sent).ok_or_else(|| unreadable(StatusCode::BAD_REQUEST))?.into()
    } else {
        sent.clone()
    };
    *body = RequestBody::Received(sent.into());
    let answer = request.answer(&text, &|secret| exchange.node().tokens.has(secret.as_bytes()));
    Ok(answer.map(|(status, document)| {
        let mut response = Response::new(Body::from(Bytes::from(document.to_string())));
        *response.status_mut() = status;
        let headers = [(CONTENT_TYPE, "application/json"), (CACHE_CONTROL, "no-store")];
        response
            .headers_mut()
            .extend(headers.map(|(name, text)| (name, HeaderValue::from_static(text))));
        response
    }))
}
