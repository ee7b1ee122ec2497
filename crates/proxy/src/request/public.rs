//! Support for clients that reach the node through a different public address, such as a reverse proxy.
use http::header::{ACCEPT, IF_MODIFIED_SINCE, IF_NONE_MATCH};
use http::{HeaderMap, HeaderValue, Method};
use straightway_mirrors::{Resource, Rewrite};

use super::ProxyRequest;
use crate::route::MirrorRouting;

impl ProxyRequest {
    /// The node's base URL as this client sees it. Use it only in responses that are generated for this client and never cached.
    pub(crate) fn public_url(&self) -> String {
        self.client.public_url.as_ref().map_or_else(|| self.node_url(), ToString::to_string)
    }

    /// The resource that a client's `GET` or `HEAD` asks for, if a mirror caches it.
    pub(crate) fn cached_resource(&self) -> Option<Resource> {
        if !matches!(self.method, Method::GET | Method::HEAD) {
            return None;
        }
        let accept = self.headers.get(ACCEPT).and_then(|accept| accept.to_str().ok());
        match self.route.locate(&self.uri, accept.unwrap_or_default()) {
            MirrorRouting::Cached(located) => Some(located.resource),
            _ => None,
        }
    }

    /// Returns the rule for rewriting the requested document's links to the client's public address. Returns `None` if the cached links
    /// already work for this client.
    pub(crate) fn public_rewrite(&self) -> Option<Rewrite> {
        let public_url = self.client.public_url.as_ref()?;
        self.cached_resource()?.rewrite().filter(|rewrite| match rewrite {
            Rewrite::Paths(_) => !public_url.prefix().is_empty(),
            other => other.emits_absolute_urls(),
        })
    }

    /// Adapts the conditional headers in `headers` for a document whose links are rewritten to the client's public address. An `ETag`
    /// issued for that address is mapped back to the cached `ETag`. Other `ETag`s and `If-Modified-Since` are removed, because a 304 could
    /// make the client reuse a copy with the wrong links. The tag of a compressed copy is mapped back first.
    pub(crate) fn map_public_conditions(&self, headers: &mut HeaderMap) {
        self.map_gzip_conditions(headers);
        let Some(public_url) = &self.client.public_url else { return };
        let is_conditional =
            headers.contains_key(IF_NONE_MATCH) || headers.contains_key(IF_MODIFIED_SINCE);
        if !is_conditional || self.public_rewrite().is_none() {
            return;
        }
        headers.remove(IF_MODIFIED_SINCE);
        if let Some(if_none_match) = headers.remove(IF_NONE_MATCH)
            && let Some(etags) =
                if_none_match.to_str().ok().and_then(|etags| public_url.stored_etags(etags))
            && let Ok(etags) = HeaderValue::try_from(etags)
        {
            headers.insert(IF_NONE_MATCH, etags);
        }
    }
}
