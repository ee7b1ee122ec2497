//! Dispatches each client request to the handler for its method, then counts and logs the response.
use std::convert::Infallible;
use std::future::{Future, poll_fn};
use std::mem::{replace, take};
use std::pin::{Pin, pin};
use std::sync::Arc;

use futures_util::FutureExt as _;
use http::header::CONNECTION;
use http::request::Parts;
use http::{HeaderValue, Method, Request, Response, StatusCode};
use http_body::Body as _;
use straightway_mirrors::{Family, Preset};
use tracing::Span;

use super::body::Body;
use super::cors::CorsContext;
use super::exchange::{Exchange, ExchangePhase};
use super::problem::Problem;
use super::request_body::RequestBody;
use super::{
    admission, command, date, delete, get, host, protocols, proxied, public, purge, put,
    route_choice, s3, welcome,
};
use crate::access_log::RequestRecord;
use crate::boxed;

/// Handles one request. Never fails, because errors are converted into HTTP responses.
///
/// This is not an `async fn`, which would copy the request once more inside the future. The handlers for cache hits borrow the request to
/// avoid such copies too.
#[expect(clippy::manual_async_fn, reason = "see above")]
pub(crate) fn handle(
    exchange: &Arc<Exchange>,
    mut parts: Parts,
    mut body: RequestBody,
) -> impl Future<Output = Result<Response<Body>, Infallible>> {
    async move {
        // Only with debug logging (`STRAIGHTWAY_LOG=straightway=debug`). Without a subscriber, even a disabled span computes its fields.
        let span = tracing::span_enabled!(tracing::Level::DEBUG).then(|| {
            tracing::debug_span!(
                "request",
                method = %parts.method,
                target = %straightway_proxy::redacted(&parts.uri.to_string()),
                status = tracing::field::Empty,
            )
        });
        exchange.start_request();
        let log_record = exchange.begin_record(&parts);
        let method = parts.method.clone();
        let is_http10 = parts.version == http::Version::HTTP_10;
        let misreads_not_found = protocols::misreads_not_found(&parts.headers);
        let cors = CorsContext::for_request(exchange.node(), &parts);
        let may_skip_public_url = public::may_skip_public_url(exchange.node(), &parts.headers);
        let mut response_future = pin!(respond(exchange, &mut parts, &mut body));
        let result = poll_fn(|cx| {
            let _entered = span.as_ref().map(Span::enter);
            response_future.as_mut().poll(cx)
        });
        let mut response = result.await.unwrap_or_else(Problem::into_response);
        if misreads_not_found {
            protocols::relabel_not_found(&mut response);
        }
        if let Some(cors) = cors {
            cors.add_to(&mut response);
        }
        if may_skip_public_url && !exchange.client.is_member() {
            public::vary_by_sender(response.headers_mut());
        }
        finish(exchange, &method, log_record, &mut response);
        if is_http10 {
            let ends_with_close =
                method != Method::HEAD && response.body().size_hint().exact().is_none();
            exchange.ends_with_close.store(ends_with_close, std::sync::atomic::Ordering::Relaxed);
        }
        if let Some(span) = span {
            span.record("status", response.status().as_u16());
        }
        Ok(response)
    }
}

async fn respond(
    exchange: &Arc<Exchange>,
    parts: &mut Parts,
    body: &mut RequestBody,
) -> Result<Response<Body>, Problem> {
    if exchange.is_s3() {
        if !body.is_end_stream() {
            exchange.linger();
        }
        return Ok(s3::respond(exchange, parts).await);
    }
    let had_prefix = public::strip_prefix(exchange.node(), parts);
    if parts.method == Method::POST {
        proxied::publish::complete_path(exchange.node(), parts);
    }
    let refusal = admission::check_request(exchange, parts);
    public::attach_url(exchange, parts, had_prefix);
    if parts.method == Method::OPTIONS && welcome::asks_for_mirrors(parts) {
        return welcome::mirrors_response(exchange, parts, refusal);
    }
    if let Some(request) = proxied::account::classify(exchange.node(), parts, refusal.as_ref())
        && let Some(response) =
            Box::pin(proxied::account::answer(exchange, request, parts, body)).await?
    {
        return Ok(response);
    }
    let refusal = match (refusal, exchange.node().proxy()) {
        (Some(problem), _) => Some(problem),
        (None, None) => check_host(exchange, parts),
        (None, Some(proxy)) => {
            if body.is_end_stream()
                && !proxied::push::needs_fresh_answer(exchange.node(), parts)
                && let Ok(Some(response)) = proxied::plain::try_serve(exchange, proxy, parts)
                    .await
                    .inspect_err(|error| tracing::debug!(%error, "a hot response cannot be read"))
            {
                return Ok(response);
            }
            if parts.headers.contains_key(command::COMMAND_HEADER) {
                if !body.is_end_stream() {
                    exchange.linger();
                }
                if let Some(response) = command::handle(exchange, proxy, parts).boxed().await? {
                    return Ok(response);
                }
            }
            match route_choice::find_route(exchange.node(), proxy, parts) {
                Ok(Some(route)) => {
                    admission::identify_member(exchange, parts);
                    exchange.note_sender(&parts.headers);
                    if body.may_be_empty() && matches!(parts.method, Method::GET | Method::HEAD) {
                        Box::pin(peek_body(exchange, body)).await?;
                    }
                    let preset = route.preset();
                    // Box the proxy's future, so that its size does not add to the memory of connections that never use an origin.
                    let answer =
                        || proxied::handle(exchange, proxy, route, take_head(parts), take(body));
                    return boxed::in_place(answer)
                        .await
                        .map_err(|problem| add_hub_error_header(problem, preset));
                }
                Ok(None) => check_host(exchange, parts),
                Err(problem) => Some(problem),
            }
        }
    };
    if (parts.method != Method::PUT || refusal.is_some()) && !body.is_end_stream() {
        // The request body may stay unread, and a long one then closes the connection. Drain it first, so that the client gets the
        // response.
        exchange.linger();
    }
    if parts.uri.path() == "/"
        && let Some(welcome_page) = welcome::page_response(exchange, parts, refusal.as_ref())
    {
        return Ok(welcome_page);
    }
    match (refusal, &parts.method) {
        (Some(problem), _) => {
            let preset =
                admission::route_of(exchange.node(), parts).and_then(|route| route.preset());
            protocols::map_auth_error(exchange.node(), parts, add_hub_error_header(problem, preset))
        }
        (None, &Method::GET | &Method::HEAD) => {
            let answer = get::handle(exchange, parts).await;
            get::count_url(exchange, &parts.uri, &answer);
            answer.map_err(|problem| welcome::with_mirror_hint(exchange, parts, problem))
        }
        _ => handle_other_methods(exchange, take_head(parts), take(body)).await,
    }
}

/// Adds an `X-Error-Message` header to `problem` if the route mirrors a model hub, whose clients display that header.
fn add_hub_error_header(problem: Problem, preset: Option<&dyn Preset>) -> Problem {
    if preset.map(Preset::family) == Some(Family::Hub) {
        problem.with_message_header()
    } else {
        problem
    }
}

fn take_head(parts: &mut Parts) -> Parts {
    replace(parts, Request::new(()).into_parts().0)
}

/// Waits for the first byte or the end of the request body, subject to the upload timeout. Needed because only requests with an empty body
/// can be served from the cache.
async fn peek_body(exchange: &Exchange, body: &mut RequestBody) -> Result<(), Problem> {
    exchange.set_phase(ExchangePhase::Receiving);
    let result = body.peek().await;
    exchange.set_phase(ExchangePhase::Handling);
    result
        .map_err(|_| Problem::new(StatusCode::BAD_REQUEST, "the request broke off; send it again"))
}

/// Adds the final headers to `response`, counts it and stores its log record. Marks the response as complete unless its body is streamed.
fn finish(
    exchange: &Exchange,
    method: &Method,
    log_record: Option<Box<RequestRecord>>,
    response: &mut Response<Body>,
) {
    // Close the connection while the node is draining, so that the client sends its next request to another node.
    if exchange.node().is_draining() && response.status() != StatusCode::SWITCHING_PROTOCOLS {
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    }
    date::insert_if_missing(response.headers_mut());
    exchange.counters().count_request(method, response.status());
    if let Some(log_record) = log_record {
        exchange.store_record(log_record, response.status());
    }
    // Streamed bodies enter `ExchangePhase::Flushing` themselves when they end.
    if !matches!(response.body(), Body::Object(_) | Body::Arriving(_)) {
        exchange.set_phase(ExchangePhase::Flushing);
    }
}

/// Returns an error if the request's host is missing, repeated or not served by this node.
fn check_host(exchange: &Exchange, parts: &Parts) -> Option<Problem> {
    if !host::has_single_host(parts) {
        return Some(Problem::new(StatusCode::BAD_REQUEST, "send one Host header"));
    }
    let is_served = host::is_served(&parts.uri, &exchange.node().request_settings.hosts);
    (!is_served).then(host::misdirected)
}

/// Handles all methods other than `GET` and `HEAD`. The future is boxed, so that its size does not add to the memory of read-only
/// connections.
fn handle_other_methods<'a>(
    exchange: &'a Arc<Exchange>,
    parts: Parts,
    body: RequestBody,
) -> Pin<Box<dyn Future<Output = Result<Response<Body>, Problem>> + Send + 'a>> {
    Box::pin(async move {
        match parts.method {
            Method::PUT => put::handle(exchange, parts, body).await,
            Method::DELETE => delete::handle(exchange, parts).await,
            Method::OPTIONS if parts.headers.contains_key(command::COMMAND_HEADER) => {
                Ok(command::options_response(command::TO_CACHE))
            }
            // No RFC defines PURGE, but other caches use the same method name.
            ref method if method.as_str() == "PURGE" => purge::handle(exchange, parts).await,
            _ => protocols::handle(exchange, parts, body).await,
        }
    })
}
