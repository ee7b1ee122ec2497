//! Warns about links and redirects that make a mirror's clients bypass the node.
use http::Uri;

use super::{Route, ServerTrust};

/// A route logs one warning for each server that its clients are sent to directly, bypassing the node. This is the maximum number of such
/// warnings per route.
const MAX_WARNINGS: usize = 32;

impl Route {
    /// Maps an upstream link or redirect `url` to a path on this node. Returns `None` if the mirror would not serve the URL, so clients
    /// will bypass the node. If the server is missing from `allow_hosts`, that case logs a warning once per server.
    pub(crate) fn path_for_client(&self, url: &Uri) -> Option<String> {
        let path = self.path_for(url);
        if path.is_none()
            && let Some((scheme @ ("http" | "https"), authority)) =
                url.scheme_str().zip(url.authority())
            && matches!(self.settings.trust_for(url), None | Some(ServerTrust::Public))
        {
            let host = authority.as_str().rsplit('@').next().unwrap_or_default();
            let server = format!("{scheme}://{host}");
            let mut named = self.bypassed.lock();
            if named.len() < MAX_WARNINGS && !named.contains(&server) {
                tracing::warn!(
                    route = &**self.name(),
                    "the origin sends clients past the node to {server}; add it to allow_hosts in the mirror's [[route]] if the node should serve its files"
                );
                named.push(server);
            }
        }
        path
    }
}
