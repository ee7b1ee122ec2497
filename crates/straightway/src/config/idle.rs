//! Warns about valid settings that do not have the effect that their author expects.
use super::groups::Settings;
use super::settings::{PathPrefix, RouteSettings};

/// Advice for users who expect the node-wide `ttl` to apply to origin responses. Routes do not inherit it, because setting `ttl` on a route
/// makes the cache share responses among all users, even responses fetched with one user's cookie or API key.
pub(crate) const ROUTE_TTL_HINT: &str = "for responses of an origin, set ttl in a [[route]]; all clients then get them, also those that \
                                        were fetched with a cookie or an API key";

/// Returns `(setting name, warning)` for each such setting.
pub(crate) fn warnings(settings: &Settings) -> Vec<(&'static str, String)> {
    let private_paths = &settings.live.access.private_paths;
    let slips = private_paths.iter().filter_map(|prefix| {
        let path = intended_route(prefix.as_str(), private_paths, &settings.live.routing.routes)?;
        let prefix = prefix.as_str();
        Some(("private", format!("private has {prefix:?}, which is no route, and leaves {path:?} open; add that path if you mean it")))
    });
    own_object_warnings(settings).into_iter().chain(slips).collect()
}

/// Returns the path of an open route that the private `prefix` misspells, or whose kind of mirror it names. Any other prefix outside the
/// routes is for the node's own objects.
fn intended_route<'a>(
    prefix: &str,
    private_paths: &[PathPrefix],
    routes: &'a [RouteSettings],
) -> Option<&'a str> {
    let first_segment = |path: &str| path.split('/').nth(1).unwrap_or_default().to_owned();
    let typed = first_segment(prefix);
    let routes = || routes.iter().filter(|route| !first_segment(&route.path).is_empty());
    if routes().any(|route| route.path.starts_with(prefix) || first_segment(&route.path) == typed) {
        return None;
    }
    let is_similar = |name: &str| {
        strsim::osa_distance(&typed.to_lowercase(), &name.to_lowercase()) <= name.len().div_ceil(5)
    };
    routes()
        .filter(|route| !private_paths.iter().any(|other| route.path.starts_with(other.as_str())))
        .find(|route| {
            is_similar(&first_segment(&route.path))
                || route
                    .mirror
                    .as_ref()
                    .is_some_and(|mirror| is_similar(mirror.preset.about().name))
        })
        .map(|route| route.path.as_str())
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
