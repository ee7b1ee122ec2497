//! Builds a mirror's cache keys and cache requests. [`ResponseKey`](crate::key::ResponseKey) parses the keys.
//!
//! If a response is the same for all clients, its key is the normalized URL. If it depends on credentials, `Accept`, link rewriting or
//! another host, a keyed hash of those inputs is appended.
use std::sync::Arc;

use data_encoding::HEXLOWER;
use http::header::{ACCEPT, USER_AGENT};
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderValue, Method};
use sha2::{Digest as _, Sha256};
use straightway_mirrors::{Algorithm, Form, Resource, Rewrite};

use crate::mirror::service::MirrorService;
use crate::request::mirrored::{MirrorRequest, MirrorStep};
use crate::request::{ProxyRequest, WARMING};
use crate::route::Target;
use crate::upstream::NODE_USER_AGENT;

/// Builds a cache request on behalf of `client`. `at` is the resource's path on this node. `fields` holds the range, conditional and
/// `Cache-Control` headers.
pub(super) fn build_request(
    mirrors: &Arc<MirrorService>,
    client: &ProxyRequest,
    at: PathAndQuery,
    mirrored: MirrorRequest,
    method: Method,
    mut fields: HeaderMap,
) -> ProxyRequest {
    fields.extend(select_headers(&client.headers, &["via", WARMING]));
    // Send the node's user agent, not the client's. If the origin refused a client's agent, the refusal would remove responses that other
    // clients share.
    fields.insert(USER_AGENT, NODE_USER_AGENT);
    fields.insert(ACCEPT, HeaderValue::from_static(mirrored.located.resource.accept));
    let target = Target { key: key(mirrors, client, &mirrored), ..mirrored.located.target.clone() };
    client.for_mirror(at, target, (mirrored, mirrors.clone()), method, fields)
}

/// Returns a copy of `fields` with only the headers listed in `names`.
pub(super) fn select_headers(fields: &HeaderMap, names: &[&str]) -> HeaderMap {
    let named = fields.iter().filter(|(name, _)| names.contains(&name.as_str()));
    named.map(|(name, value)| (name.clone(), value.clone())).collect()
}

/// Returns the cache key for `mirrored`, based on the normalized URL. Earlier releases did not normalize the URL. If a response is stored
/// only under such an old key, returns the old key.
pub(super) fn key(
    mirrors: &MirrorService,
    client: &ProxyRequest,
    mirrored: &MirrorRequest,
) -> String {
    let current = key_for_url(mirrors, client, mirrored, &mirrored.located.target.key, None);
    let store = &mirrors.store;
    match &mirrored.located.spelled {
        Some(spelled) if !store.may_hold(&current) => {
            let former = key_for_url(mirrors, client, mirrored, &spelled.key, None);
            if store.may_hold(&former) { former } else { current }
        }
        _ => current,
    }
}

/// Returns the possible cache key suffixes for `mirrored`, such as `#name-HASH`. The hash is keyed with a secret and the node may know
/// several secrets, so there is one suffix per secret.
pub(super) fn key_suffixes(
    mirrors: &MirrorService,
    client: &ProxyRequest,
    mirrored: &MirrorRequest,
) -> Vec<String> {
    let secrets = mirrors.store.all_secrets().into_iter();
    secrets
        .map(|secret| key_for_url(mirrors, client, mirrored, "", Some(secret)))
        .filter(|end| !end.is_empty())
        .collect()
}

fn key_for_url(
    mirrors: &MirrorService,
    client: &ProxyRequest,
    mirrored: &MirrorRequest,
    url: &str,
    secret: Option<[u8; 16]>,
) -> String {
    let hashed = |make: &dyn Fn([u8; 16]) -> String| {
        secret.map_or_else(|| mirrors.store.hashed_key(make), make)
    };
    let resource = &mirrored.located.resource;
    match &mirrored.step {
        MirrorStep::Body(name) => match &name.digest {
            Some(digest)
                if resource.form == Form::Blob && digest.algorithm() == Algorithm::Sha256 =>
            {
                format!("{}#{digest}", mirrored.located.root)
            }
            _ => body_key(mirrors, url, name.etag.as_bytes()),
        },
        MirrorStep::Name => match requester_identity(client, mirrored) {
            Some(reader) => hashed(&|secret| format!("{url}#name-{}", hash(secret, &[&reader]))),
            None => format!("{url}#name"),
        },
        MirrorStep::Whole => match requester_identity(client, mirrored) {
            None if has_one_form(resource) => url.to_owned(),
            reader => {
                let links = resource
                    .rewrite()
                    .map(|rewrite| link_settings_key(client, rewrite))
                    .unwrap_or_default();
                let parts =
                    [&reader.unwrap_or_default()[..], resource.accept.as_bytes(), links.as_bytes()];
                hashed(&|secret| format!("{url}#{}", hash(secret, &parts)))
            }
        },
    }
}

/// Returns the cache key `URL#body-HASH` of the shared body with this `ETag`. Not for blobs, whose key is their digest.
pub(crate) fn body_key(mirrors: &MirrorService, url: &str, etag: &[u8]) -> String {
    mirrors.store.hashed_key(|secret| format!("{url}#body-{}", hash(secret, &[etag])))
}

/// Returns the requester's identity, to be hashed into the cache key. `None` for an anonymous request.
///
/// If the route has its own credentials, the identity contains the route's path instead of them, so a password change keeps the cache
/// valid. If the request is for a host other than the origin, the identity also contains the route's path. A second route may cache that
/// host's URLs for different clients.
fn requester_identity(client: &ProxyRequest, mirrored: &MirrorRequest) -> Option<Vec<u8>> {
    let settings = &client.route.settings;
    let route_counts = mirrored.located.elsewhere.is_some() || settings.has_route_scoped_keys();
    let route = route_counts.then(|| client.route.key_path().into_bytes());
    match &mirrored.credentials {
        Some(login) => Some([&route.unwrap_or_default(), login.as_bytes()].join(&b'\n')),
        None => route,
    }
}

/// Joins the node address and the settings that affect a document's rewritten links into one string, to be hashed into the cache key.
fn link_settings_key(client: &ProxyRequest, rewrite: Rewrite) -> String {
    let settings = &client.route.settings;
    let node = if rewrite.names_node() { client.node_url() } else { String::new() };
    let hosts = settings.allow_hosts.iter().map(ToString::to_string);
    let xet_from = settings.mirror.as_ref().and_then(|mirror| Some(mirror.xet_from?.to_string()));
    let former_path = client
        .client
        .former_links
        .and_then(|place| client.route.former_link_paths().nth(place.into()));
    [node, former_path.unwrap_or(&settings.path).to_owned()]
        .into_iter()
        .chain(hosts)
        .chain(xet_from)
        .collect::<Vec<_>>()
        .join(" ")
}

fn has_one_form(resource: &Resource) -> bool {
    resource.rewrite().is_none() && resource.accept == Resource::ANY
}

/// Hashes parts of a cache key. The hash is keyed, so that a list of keys does not help to guess a password.
pub(super) fn hash(secret: [u8; 16], parts: &[&[u8]]) -> String {
    let mut hasher = Sha256::new_with_prefix(secret);
    for part in parts {
        hasher.update((part.len() as u64).to_le_bytes());
        hasher.update(part);
    }
    HEXLOWER.encode(&hasher.finalize()[..16])
}
