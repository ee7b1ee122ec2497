//! The lines about routes that a node prints at its start.
use straightway_proxy::Route;

use crate::config::settings::RouteSettings;
use crate::mirror_list::{format_origins, reachable_routes};

/// Formats one output line for each route that is not a mirror.
pub(super) fn format_lines(routes: &[RouteSettings]) -> impl Iterator<Item = String> {
    reachable_routes(routes).into_iter().filter(|route| route.mirror.is_none()).map(|route| {
        let destination = if route.origins.is_empty() {
            "the node's own objects".into()
        } else {
            format_origins(route, true)
        };
        format!("route {} to {destination}", Route::new(route.clone()).name())
    })
}
