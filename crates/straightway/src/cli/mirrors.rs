//! The lines and warnings about mirrors that a node prints at its start.
use straightway_mirrors::Preset;
use straightway_proxy::PublicUrl;

use crate::auth::Tokens;
use crate::config::settings::RouteSettings;
use crate::config::units::human_bytes;
use crate::mirror_list::{self, ListedMirror};

/// The file size that a model or image mirror should be able to cache. The node warns at startup if the mirror's maximum object size is
/// smaller.
const LARGE_FILE_BYTES: u64 = 8 << 30;
/// The `--size` to suggest for large files. With this cache size, the default maximum object size is at least [`LARGE_FILE_BYTES`].
const SUGGESTED_CACHE_SIZE: &str = "12GiB";

/// Returns the mirror routes that no earlier route shadows.
fn reachable_mirrors(
    routes: &[RouteSettings],
) -> impl Iterator<Item = (&RouteSettings, &dyn Preset)> {
    mirror_list::reachable_routes(routes)
        .into_iter()
        .filter_map(|route| Some((route, route.mirror.as_ref()?.preset)))
}

/// Formats the output lines for each mirror: its origins, and how to configure a client to use the node at `url`.
pub(super) fn format_lines(
    routes: &[RouteSettings],
    tokens: &Tokens,
    url: &PublicUrl,
) -> Vec<String> {
    let mirrors = reachable_mirrors(routes)
        .filter_map(|(route, _)| ListedMirror::from_route(route, tokens, url));
    mirrors.flat_map(|mirror| mirror.lines()).collect()
}

/// Warns about mirrors whose typical files exceed `max_object`. `is_explicit` is true if that limit was configured explicitly, and false if
/// it was derived from the cache size.
pub(super) fn warn_of_small_cache(routes: &[RouteSettings], max_object: u64, is_explicit: bool) {
    for (route, preset) in
        reachable_mirrors(routes).filter(|(_, preset)| preset.about().has_large_files)
    {
        let limit = route.max_object.map_or(max_object, |route_limit| route_limit.min(max_object));
        if limit >= LARGE_FILE_BYTES {
            continue;
        }
        let advice = if limit < max_object {
            "a larger max_object in its route".to_owned()
        } else if is_explicit {
            format!("--size {SUGGESTED_CACHE_SIZE} without --max-object")
        } else {
            format!("--size {SUGGESTED_CACHE_SIZE}")
        };
        tracing::warn!(
            "the mirror {} stores files of up to {}, and delivers larger ones without storing them; files of {} are usual, and need {advice}",
            preset.about().name,
            human_bytes(limit),
            human_bytes(LARGE_FILE_BYTES),
        );
    }
}
