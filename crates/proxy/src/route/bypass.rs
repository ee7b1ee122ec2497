//! Warns about links and redirects that make a mirror's clients bypass the node.
use http::Uri;

use super::{Route, ServerTrust};

/// Maximum number of bypass warnings per route. A route warns when its origin sends clients directly to another server, once for each such
/// server.
const MAX_WARNINGS: usize = 32;

impl Route {
    /// Maps an upstream link or redirect `url` to a path on this node. Returns `None` if the mirror would not serve the URL, in which case
    /// clients bypass the node. If the URL's server is then missing from `allow_hosts`, logs a warning, once per server.
    pub(crate) fn path_for_client(&self, url: &Uri) -> Option<String> {
        let path = self.path_for(url);
        if path.is_none()
            && let Some((scheme @ ("http" | "https"), authority)) =
                url.scheme_str().zip(url.authority())
            && matches!(self.settings.trust_for(url), None | Some(ServerTrust::Public))
        {
            let host = authority.as_str().rsplit('@').next().unwrap_or_default();
            let server = format!("{scheme}://{host}");
            let mut warned_servers = self.warned_servers.lock();
            if warned_servers.len() < MAX_WARNINGS && !warned_servers.contains(&server) {
                tracing::warn!(
                    route = &**self.name(),
                    "the origin sends clients past the node to {server}; add it to allow_hosts in the mirror's [[route]] if the node should serve its files"
                );
                warned_servers.push(server);
            }
        }
        path
    }
}
