//! Warns about valid settings that do not have the effect that their author expects.
use percent_encoding::percent_decode_str;

use super::groups::Settings;
use super::readers::stricter_mirrors;
use super::settings::RouteSettings;

/// Advice for users who expect the node-wide `ttl` to apply to origin responses. Routes do not inherit it, because setting `ttl` on a route
/// makes the cache share responses among all users, even responses fetched with one user's cookie or API key.
pub(crate) const ROUTE_TTL_HINT: &str = "for responses of an origin, set ttl in a [[route]]; all clients then get them, also those that \
                                        were fetched with a cookie or an API key";

/// Returns `(setting name, warning)` for each such setting.
pub(crate) fn warnings(settings: &Settings) -> Vec<(&'static str, String)> {
    let private_paths = &settings.live.access.private_paths;
    let is_private =
        |path: &str| private_paths.iter().any(|prefix| path.starts_with(prefix.as_str()));
    let slips = private_paths.iter().filter_map(|prefix| {
        let prefix = prefix.as_str();
        let intended = intended_prefix(prefix, &settings.live.routing.routes).filter(|path| !is_private(path))?;
        Some(("private", format!("private has {prefix:?}, which is in no mirror, and leaves {intended:?} open; add that path if you mean it")))
    });
    own_object_warnings(settings)
        .into_iter()
        .chain(slips)
        .chain(shared_origin_warnings(settings))
        .chain(settings.live.routing.routes.iter().find_map(retention_warning))
        .collect()
}

fn retention_warning(route: &RouteSettings) -> Option<(&'static str, String)> {
    let mirror = route.mirror.as_ref()?;
    let takes_pushes = mirror.rules.as_ref().is_some_and(|rules| !rules.own.is_empty());
    let text = "keep_last has no effect without own_names, because only pushes apply it; for mirrored images, run straightway prune";
    (mirror.retention.keep_last.is_some() && !takes_pushes).then(|| ("keep_last", text.to_owned()))
}

/// Warns about each route that reads the cache of a mirror with fewer readers.
fn shared_origin_warnings(settings: &Settings) -> Vec<(&'static str, String)> {
    let routes = &settings.live.routing.routes;
    let name_of = |route: &RouteSettings| {
        route.host.as_ref().map_or_default(ToString::to_string) + route.path.as_str().max("/")
    };
    let mut warnings = Vec::new();
    for route in routes.iter().filter(|route| route.cache) {
        for position in stricter_mirrors(route, routes, &settings.live.access) {
            let stricter = &routes[position];
            let Some(mirror) = &stricter.mirror else { continue };
            let has_own_names = mirror.rules.as_ref().is_some_and(|rules| !rules.own.is_empty());
            if mirror.preset.family().takes_own_names()
                && (has_own_names || stricter.credentials.is_none())
                && route.shares_origin_with(stricter)
            {
                let [open, stricter] = [route, stricter].map(name_of);
                warnings.push(("private", format!("the route {open:?} has the origin of {stricter:?}, which not all of its clients may read, so it serves no own version that was published there. It still shares the other stored files; to avoid that, give both routes the same readers")));
            }
        }
    }
    warnings
}

/// Corrects a decoded `prefix` that misspells a mirror's path, or has the mirror's kind in its place. Only near misses count, because a
/// prefix outside the routes is valid for the node's own objects and for a route that takes all paths.
fn intended_prefix(prefix: &str, routes: &[RouteSettings]) -> Option<String> {
    let routes = routes
        .iter()
        .filter(|route| route.path.len() > 1)
        .map(|route| (percent_decode_str(&route.path).decode_utf8_lossy(), route));
    let overlaps = |path: &str, prefix: &str| path.starts_with(prefix) || prefix.starts_with(path);
    let is_routed = routes.clone().any(|(path, route)| {
        let ignores_case = route.mirror.as_ref().is_some_and(|mirror| mirror.preset.ignores_case());
        overlaps(&path, prefix)
            || ignores_case && overlaps(&path.to_ascii_lowercase(), &prefix.to_ascii_lowercase())
    });
    if is_routed {
        return None;
    }
    routes.filter(|(_, route)| route.allow_clients.is_none()).find_map(|(path, route)| {
        let kind = route.mirror.as_ref()?.preset.about().name;
        let rest = strip_similar(prefix, &path).or_else(|| strip_similar(prefix, kind))?;
        Some(format!("{path}{rest}"))
    })
}

/// Returns the rest of `prefix` if its first segments resemble those of `path`. A segment may have one typo in four letters.
fn strip_similar<'a>(prefix: &'a str, path: &str) -> Option<&'a str> {
    path.trim_matches('/').split('/').try_fold(prefix.trim_start_matches('/'), |rest, segment| {
        let (typed, rest) = rest.split_once('/').unwrap_or((rest, ""));
        let typos = strsim::osa_distance(&typed.to_lowercase(), &segment.to_lowercase());
        (typos <= segment.len() / 4).then_some(rest)
    })
}

/// Warns about the settings for uploaded objects if all requests go to origins.
fn own_object_warnings(settings: &Settings) -> Vec<(&'static str, String)> {
    let routing = &settings.live.routing;
    let catch_all = RouteSettings::new(Vec::new());
    let has_only_origins = routing.routes.iter().all(|route| !route.origins.is_empty())
        && routing.routes.iter().any(|route| route.takes_all_of(&catch_all));
    let reason =
        "is for objects of the node itself and has no effect, because all requests go to origins";
    [
        ("ttl", !settings.storage.ttl.is_zero(), ROUTE_TTL_HINT),
        ("web", routing.web, "leave it out"),
        ("protocol", routing.protocol.is_some(), "leave it out"),
    ]
    .into_iter()
    .filter(|(_, is_set, _)| has_only_origins && *is_set)
    .map(|(key, _, advice)| (key, format!("{key} {reason}; {advice}")))
    .collect()
}
