//! Builds a mirror's cache keys and cache requests. [`ResponseKey`](crate::key::ResponseKey) parses the keys.
//!
//! If a response is the same for all clients, its key is the normalized URL. If it depends on credentials, `Accept`, link rewriting or
//! another host, a keyed hash of those inputs is appended.
use std::sync::Arc;

use data_encoding::HEXLOWER;
use http::header::{ACCEPT, USER_AGENT};
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderValue, Method};
use straightway_mirrors::{Resource, Rewrite, Sha256};

use super::cache::MirrorEntries;
use crate::key::BESIDE_KEPT_MARK;
use crate::origin::accounts::BACKGROUND_HEADER;
use crate::request::mirrored::{MirrorRequest, MirrorStep};
use crate::request::{ProxyRequest, WARM_HEADER};
use crate::route::Target;
use crate::upstream::NODE_USER_AGENT;

/// Selects one of the two sets of keys that a route can have. See [`Route::key_scope`](crate::Route::key_scope).
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeyScope {
    Current,
    /// The keys that the route had before it got or lost its credentials.
    Former,
}

/// Builds a cache request on behalf of `client_request`. `path` is the resource's path on this node. `headers` holds the range, conditional
/// and `Cache-Control` headers.
pub(crate) fn build_request(
    entries: &Arc<MirrorEntries>,
    client_request: &ProxyRequest,
    path: PathAndQuery,
    mirror_request: MirrorRequest,
    method: Method,
    mut headers: HeaderMap,
) -> ProxyRequest {
    headers
        .extend(select_headers(&client_request.headers, &["via", WARM_HEADER, BACKGROUND_HEADER]));
    // Send the node's user agent, not the client's. If the origin refused a client's agent, the refusal would remove responses that other
    // clients share.
    headers.insert(USER_AGENT, NODE_USER_AGENT);
    headers.insert(ACCEPT, HeaderValue::from_static(mirror_request.located.resource.accept));
    let target = Target {
        key: key(entries, client_request, &mirror_request),
        ..mirror_request.located.target.clone()
    };
    client_request.for_mirror(path, target, (mirror_request, entries.clone()), method, headers)
}

/// Returns a copy of `headers` with only the headers listed in `names`.
pub(crate) fn select_headers(headers: &HeaderMap, names: &[&str]) -> HeaderMap {
    let selected = headers.iter().filter(|(name, _)| names.contains(&name.as_str()));
    selected.map(|(name, value)| (name.clone(), value.clone())).collect()
}

/// Returns the cache key for `mirror_request`, based on the normalized URL. Earlier releases did not normalize the URL. If a response is
/// stored only under such an old key, returns the old key.
pub(crate) fn key(
    entries: &MirrorEntries,
    client_request: &ProxyRequest,
    mirror_request: &MirrorRequest,
) -> String {
    key_in(KeyScope::Current, entries, client_request, mirror_request)
}

/// Like [`key`], in either scope.
pub(super) fn key_in(
    scope: KeyScope,
    entries: &MirrorEntries,
    client_request: &ProxyRequest,
    mirror_request: &MirrorRequest,
) -> String {
    let key_for = |url| key_for_url(scope, entries, client_request, mirror_request, url, None);
    let normalized_key = key_for(mirror_request.key());
    let store = &entries.store;
    match &mirror_request.located.client_spelling {
        Some(raw_target) if !store.may_contain(&normalized_key) => {
            let legacy_key = key_for(raw_target.key.as_str());
            if store.may_contain(&legacy_key) { legacy_key } else { normalized_key }
        }
        _ => normalized_key,
    }
}

/// Returns the possible cache key suffixes for `mirror_request`, such as `#name-HASH`. The hash is keyed with a secret and the node may
/// know several secrets, so there is one suffix per secret.
pub(crate) fn key_suffixes(
    scope: KeyScope,
    entries: &MirrorEntries,
    client_request: &ProxyRequest,
    mirror_request: &MirrorRequest,
) -> Vec<String> {
    let secrets = entries.store.all_secrets().into_iter();
    secrets
        .map(|secret| key_for_url(scope, entries, client_request, mirror_request, "", Some(secret)))
        .filter(|suffix| !suffix.is_empty())
        .collect()
}

fn key_for_url(
    scope: KeyScope,
    entries: &MirrorEntries,
    client_request: &ProxyRequest,
    mirror_request: &MirrorRequest,
    url: &str,
    secret: Option<[u8; 16]>,
) -> String {
    let with_secret = |make_key: &dyn Fn([u8; 16]) -> String| {
        secret.map_or_else(|| entries.store.hashed_key(make_key), make_key)
    };
    let resource = &mirror_request.located.resource;
    match &mirror_request.step {
        MirrorStep::Body(name) if name.is_beside_kept => {
            body_key(entries, &format!("{url}{BESIDE_KEPT_MARK}"), name.etag.as_bytes())
        }
        MirrorStep::Body(name) => mirror_request
            .blob_key(name.digest.as_ref())
            .unwrap_or_else(|| body_key(entries, url, name.etag.as_bytes())),
        MirrorStep::Name => match requester_identity(scope, client_request, mirror_request) {
            Some(identity) => {
                with_secret(&|secret| format!("{url}#name-{}", hash(secret, &[&identity])))
            }
            None => format!("{url}#name"),
        },
        MirrorStep::Whole => match requester_identity(scope, client_request, mirror_request) {
            None if has_one_form(resource) => url.to_owned(),
            identity => {
                let link_settings = resource
                    .rewrite()
                    .map_or_default(|rewrite| link_settings_key(client_request, rewrite));
                let parts = [
                    &identity.unwrap_or_default()[..],
                    resource.accept.as_bytes(),
                    link_settings.as_bytes(),
                ];
                with_secret(&|secret| format!("{url}#{}", hash(secret, &parts)))
            }
        },
    }
}

/// Returns the cache key `URL#body-HASH` of the shared body with this `ETag`. Not for blobs, whose key is their digest.
pub(crate) fn body_key(entries: &MirrorEntries, url: &str, etag: &[u8]) -> String {
    entries.store.hashed_key(|secret| format!("{url}#body-{}", hash(secret, &[etag])))
}

/// Returns the requester's identity, to be hashed into the cache key. `None` for an anonymous request.
///
/// If the route has its own credentials, the identity contains the route's path instead of them, so a password change keeps the cache
/// valid. If the request is for a host other than the origin, the identity also contains the route's path. A second route may cache that
/// host's URLs for different clients.
fn requester_identity(
    scope: KeyScope,
    client_request: &ProxyRequest,
    mirror_request: &MirrorRequest,
) -> Option<Vec<u8>> {
    let settings = &client_request.route.settings;
    let is_route_scoped = match scope {
        KeyScope::Current => settings.has_route_scoped_keys(),
        KeyScope::Former => !settings.has_route_scoped_keys(),
    };
    let includes_route = mirror_request.located.external_url.is_some() || is_route_scoped;
    let route_path = includes_route.then(|| client_request.route.key_path().into_bytes());
    match &mirror_request.credentials {
        Some(credentials) => {
            Some([&route_path.unwrap_or_default(), credentials.as_bytes()].join(&b'\n'))
        }
        None => route_path,
    }
}

/// Joins the node address and the settings that affect a document's rewritten links into one string, to be hashed into the cache key.
fn link_settings_key(client_request: &ProxyRequest, rewrite: Rewrite) -> String {
    let settings = &client_request.route.settings;
    let node_url =
        if rewrite.emits_absolute_urls() { client_request.node_url() } else { String::new() };
    let hosts = settings.allow_hosts.iter().map(ToString::to_string);
    let xet_from = settings.mirror.as_ref().and_then(|mirror| Some(mirror.xet_from?.to_string()));
    let former_path = client_request
        .client
        .former_links
        .and_then(|index| client_request.route.former_link_paths().nth(index.into()));
    [node_url, former_path.unwrap_or(&settings.path).to_owned()]
        .into_iter()
        .chain(hosts)
        .chain(xet_from)
        .collect::<Vec<_>>()
        .join(" ")
}

fn has_one_form(resource: &Resource) -> bool {
    resource.rewrite().is_none() && resource.accept == Resource::ACCEPT_ANY
}

/// Hashes parts of a cache key. The hash is keyed, so that a list of keys does not help to guess a password.
pub(crate) fn hash(secret: [u8; 16], parts: &[&[u8]]) -> String {
    let mut hasher = Sha256::new().chain_update(secret);
    for part in parts {
        hasher.update((part.len() as u64).to_le_bytes());
        hasher.update(part);
    }
    HEXLOWER.encode(&hasher.finalize()[..16])
}
