//! Maps the links in a document to the node.
use std::sync::{Arc, OnceLock};

use http::Uri;
use straightway_caching::resolve_reference;
use straightway_mirrors::{LinkMap, Rewrite};

use crate::request::ProxyRequest;
use crate::route::{LinkFolder, Route};

/// Creates the map for the document at `url`. Its first link that the mirror serves determines the [`LinkFolder`] for the others.
pub(crate) fn link_map(request: &ProxyRequest, rewrite: Rewrite, url: Uri) -> LinkMap {
    let route: Arc<Route> = request.route.clone();
    let node_url = if rewrite.emits_absolute_urls() { request.node_url() } else { String::new() };
    if let Rewrite::Fixed(_, path) = rewrite {
        return Box::new(move |_| Some(format!("{node_url}{}{path}", route.settings.path)));
    }
    let folder = OnceLock::<Option<LinkFolder>>::new();
    Box::new(move |reference| {
        let (link, fragment) = reference.split_at(reference.find('#').unwrap_or(reference.len()));
        if let Some(Some(folder)) = folder.get()
            && let Some([prefix, rest]) = folder.map(&route, link)
        {
            return Some([node_url.as_str(), prefix, rest, fragment].concat());
        }
        let target = resolve_reference(&url, reference.as_bytes())?;
        let path = route.path_for_client(&target)?;
        folder.get_or_init(|| LinkFolder::of(&route, link, &target, &path));
        Some(format!("{node_url}{path}{fragment}"))
    })
}
