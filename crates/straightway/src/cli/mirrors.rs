//! What the start of a node says about its mirrors.
use std::net::SocketAddr;

use straightway_mirrors::Preset;

use crate::auth::Tokens;
use crate::config::settings::RouteSettings;
use crate::config::units::human_bytes;
use crate::mirror_list::{self, ListedMirror};
use crate::node::host_name;

/// A mirror of models or images should store files of this size.
const LARGE_FILE_BYTES: u64 = 8 << 30;
/// A cache whose largest object is at least that by default.
const LARGE_CACHE: &str = "12GiB";

/// The mirrors that requests can reach.
fn reachable(routes: &[RouteSettings]) -> impl Iterator<Item = (&RouteSettings, &dyn Preset)> {
    mirror_list::reachable(routes)
        .into_iter()
        .filter_map(|route| Some((route, route.mirror.as_ref()?.preset)))
}

/// The lines for each mirror: its origins, and the setting of a client that reaches the node at `listener`.
pub(super) fn lines(
    routes: &[RouteSettings],
    tokens: &Tokens,
    scheme: &str,
    listener: SocketAddr,
) -> Vec<String> {
    let authority = authority(listener);
    let listed = reachable(routes)
        .filter_map(|(route, _)| ListedMirror::of(route, tokens, scheme, &authority));
    listed.flat_map(|mirror| mirror.lines()).collect()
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
fn authority(listener: SocketAddr) -> String {
    if listener.ip().is_unspecified() {
        format!("{}:{}", host_name(), listener.port())
    } else {
        listener.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_are_given_a_host_that_they_can_use() {
        let named = |address: &str| authority(address.parse().expect("good"));
        assert_eq!(named("[::1]:80"), "[::1]:80");
        for all in ["0.0.0.0:80", "[::]:80"] {
            assert_eq!(named(all), format!("{}:80", host_name()));
        }
    }
}
