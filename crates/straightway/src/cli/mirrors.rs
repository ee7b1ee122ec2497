//! What the start of a node says about its mirrors.
use std::net::SocketAddr;

use straightway_mirrors::Preset;

use super::routes;
use crate::config::settings::{HostPattern, RouteSettings};
use crate::config::units::human_bytes;
use crate::node::host_name;

/// A mirror of models or images should store files of this size.
const LARGE_FILE_BYTES: u64 = 8 << 30;
/// A cache whose largest object is at least that by default.
const LARGE_CACHE: &str = "12GiB";

/// The mirrors that requests can reach.
fn reachable(routes: &[RouteSettings]) -> impl Iterator<Item = (&RouteSettings, &dyn Preset)> {
    routes::reachable(routes).filter_map(|route| Some((route, route.mirror.as_ref()?.preset)))
}

/// Two lines for each mirror: its origins, and the setting of a client that reaches the node at `listener`.
pub(super) fn lines(routes: &[RouteSettings], scheme: &str, listener: SocketAddr) -> Vec<String> {
    let lines = reachable(routes).flat_map(|(route, preset)| {
        let path = route.path.trim_end_matches('/');
        let url = format!("{scheme}://{}{path}", authority(route, listener));
        [
            format!("mirror {} of {}", preset.about().name, routes::origins(route)),
            format!("  {}", preset.client_setting(&url)),
        ]
    });
    lines.collect()
}

/// Warns of mirrors whose usual files are larger than `max_object`. `is_set`: a setting gives that limit, and not the cache's size.
pub(super) fn warn_of_small_cache(routes: &[RouteSettings], max_object: u64, is_set: bool) {
    for (route, preset) in reachable(routes).filter(|(_, preset)| preset.about().has_large_files) {
        let limit = route.max_object.map_or(max_object, |own| own.min(max_object));
        if limit >= LARGE_FILE_BYTES {
            continue;
        }
        let advice = if limit < max_object {
            "a larger max_object in its route".to_owned()
        } else if is_set {
            format!("--size {LARGE_CACHE} without --max-object")
        } else {
            format!("--size {LARGE_CACHE}")
        };
        tracing::warn!(
            "the mirror {} stores files of up to {}, and delivers larger ones without storing them; files of {} are usual, and need {advice}",
            preset.about().name,
            human_bytes(limit),
            human_bytes(LARGE_FILE_BYTES),
        );
    }
}

/// The host and port that a client has to name.
fn authority(route: &RouteSettings, listener: SocketAddr) -> String {
    let host = match &route.host {
        Some(HostPattern::Exact(host)) => host.clone(),
        Some(HostPattern::Below(end)) => format!("mirror{end}"),
        None if listener.ip().is_unspecified() => host_name(),
        None => return listener.to_string(),
    };
    format!("{host}:{}", listener.port())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_are_given_a_host_that_they_can_use() {
        let mut route = RouteSettings::new(Vec::new());
        let named =
            |route: &RouteSettings, address: &str| authority(route, address.parse().expect("good"));
        assert_eq!(named(&route, "[::1]:80"), "[::1]:80");
        for all in ["0.0.0.0:80", "[::]:80"] {
            assert_eq!(named(&route, all), format!("{}:80", host_name()));
        }
        route.host = "*.cache.example".parse().ok();
        assert_eq!(named(&route, "0.0.0.0:80"), "mirror.cache.example:80");
    }
}
