//! What the start of a node says about its routes.
use straightway_proxy::Route;

use crate::config::settings::{OriginAddress, RouteSettings};

/// The routes that requests can reach.
pub(super) fn reachable(routes: &[RouteSettings]) -> impl Iterator<Item = &RouteSettings> {
    routes.iter().enumerate().filter_map(|(index, route)| {
        routes[..index].iter().all(|earlier| !earlier.takes_all_of(route)).then_some(route)
    })
}

/// A line for each route that is no mirror.
pub(super) fn lines(routes: &[RouteSettings]) -> impl Iterator<Item = String> {
    reachable(routes).filter(|route| route.mirror.is_none()).map(|route| {
        let to =
            if route.origins.is_empty() { "the node's own objects".into() } else { origins(route) };
        format!("route {} to {to}", Route::new(route.clone()).name())
    })
}

/// The origins of a route. Their addresses never hold credentials.
pub(super) fn origins(route: &RouteSettings) -> String {
    let shown = |origin: &OriginAddress| match origin {
        OriginAddress::Server { scheme, authority, path } => {
            format!("{scheme}://{authority}{}", path.as_deref().unwrap_or_default())
        }
        OriginAddress::Folder(folder) => folder.display().to_string(),
    };
    route.origins.iter().map(shown).collect::<Vec<_>>().join(", ")
}
