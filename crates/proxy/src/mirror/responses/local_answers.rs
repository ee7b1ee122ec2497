//! The answers that a mirror gives by itself, above all the refusals of its rules.
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Method, Response};
use hyper::ext::ReasonPhrase;
use straightway_mirrors::{Client, WrittenDocument};

use super::assembly::{as_client, local_response};
use crate::cache::response::ProxyResponse;
use crate::error::ProxyError;
use crate::mirror::entries::MirrorResult;
use crate::mirror::entries::fields::forbid_storing;
use crate::reason::Reason;
use crate::request::ProxyRequest;
use crate::request::mirrored::set_header;
use crate::route::{CENTRE_PROBE_PATH, MIRROR_URL_HEADER, spelling};
use crate::upstream::refusal::set_refusal;

/// Reverse proxies limit the size of a response's head.
const MAX_REASON_PHRASE_CHARS: usize = 512;

/// Returns the response if the mirror handles `request` by itself, for example because its `allow` or `deny` rules reject it. Every mirror
/// request goes through this check.
pub(crate) fn answer_without_origin(
    request: &ProxyRequest,
    is_forwarded: bool,
) -> Option<ProxyResponse> {
    let preset = request.preset()?;
    let node_url = request.node_url();
    let client = as_client(request, &node_url);
    if client.path == CENTRE_PROBE_PATH {
        let mut response = Response::new(String::new());
        let url = format!("{}{}", request.public_url(), request.route.settings.path);
        set_header(response.headers_mut(), MIRROR_URL_HEADER, url);
        forbid_storing(response.headers_mut());
        return Some(local_response(request, preset, response, Reason::OwnAnswer));
    }
    if let Some(response) = preset.answer(&Client { path: &spelling::path(client.path), ..client })
    {
        return Some(local_response(request, preset, response, Reason::OwnAnswer));
    }
    if let Some(response) = public_key(request, client.path) {
        return Some(local_response(request, preset, response, Reason::OwnAnswer));
    }
    let message = request.route.refusal(&request.original.path_and_query, is_forwarded)?;
    refuse(request, &message).ok()
}

/// Returns the public half of the route's signing key, if that is what the client asks for. A connected node has it too, so that machines
/// can be set up before it goes offline.
fn public_key(request: &ProxyRequest, path: &str) -> Option<Response<Vec<u8>>> {
    let key = request.route.signing_key()?;
    if !matches!(request.method, Method::GET | Method::HEAD) {
        return None;
    }
    let document = request.preset()?.family().plain_files()?.public_key(path, key)?;
    let WrittenDocument::Bytes { content_type, body } = document else { return None };
    let mut response = Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    forbid_storing(response.headers_mut());
    Some(response)
}

/// Returns the answer that the kind of mirror has for `path` while its service cannot be reached.
pub(crate) fn stand_in(request: &ProxyRequest, path: &str) -> Option<ProxyResponse> {
    let preset = request.preset()?;
    let response = preset.stand_in(path, &(request.node_url() + request.route_path()))?;
    Some(local_response(request, preset, response, Reason::OwnAnswer))
}

/// Answers 403 in the form that the mirror's clients show.
pub(crate) fn refuse(request: &ProxyRequest, message: &str) -> MirrorResult {
    let preset = request.preset().ok_or(ProxyError::NotStored)?;
    let mut refusal = preset.refusal(as_client(request, "").path, message);
    set_refusal(refusal.headers_mut(), message);
    // pip and pnpm print nothing but the status line.
    let printable = |char: char| if matches!(char, ' '..='~') { char } else { '?' };
    let phrase =
        "Forbidden: ".chars().chain(message.chars().take(MAX_REASON_PHRASE_CHARS).map(printable));
    if preset.family().is_package()
        && let Ok(phrase) = ReasonPhrase::try_from(phrase.collect::<String>())
    {
        refusal.extensions_mut().insert(phrase);
    }
    Ok(local_response(request, preset, refusal, Reason::Denied))
}
