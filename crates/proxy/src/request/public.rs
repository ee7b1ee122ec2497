//! Support for clients that reach the node through a different public address, such as a reverse proxy.
use http::Method;
use http::header::{ACCEPT, RANGE};
use straightway_mirrors::Rewrite;

use super::ProxyRequest;
use crate::route::MirrorRouting;

impl ProxyRequest {
    /// The node's base URL as this client sees it. Use it only in responses that are generated for this client and never cached.
    pub(crate) fn public_url(&self) -> String {
        self.client.public_url.as_ref().map_or_else(|| self.node_url(), ToString::to_string)
    }

    /// Returns the rule for rewriting the requested document's links to the client's public address. Returns `None` if the cached links
    /// already work for this client.
    pub(crate) fn public_rewrite(&self) -> Option<Rewrite> {
        let public = self.client.public_url.as_ref()?;
        if !matches!(self.method, Method::GET | Method::HEAD) {
            return None;
        }
        let accept = self.headers.get(ACCEPT).and_then(|accept| accept.to_str().ok());
        let MirrorRouting::Cached(located) =
            self.route.locate(&self.uri, accept.unwrap_or_default())
        else {
            return None;
        };
        located.resource.rewrite().filter(|rewrite| match rewrite {
            Rewrite::Paths(_) => !public.prefix().is_empty(),
            other => other.names_node(),
        })
    }

    /// Removes the range and turns off memory mapping if the document's links must be rewritten, because this thread
    /// then reads all its bytes.
    pub(super) fn prepare_public_rewrite(&mut self) {
        if self.public_rewrite().is_some() {
            self.headers.remove(RANGE);
            self.client.takes_mapped = false;
        }
    }
}
