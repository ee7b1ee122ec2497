//! Warns about settings that only apply to uploaded objects when the node forwards all requests to origins.
use super::groups::Settings;
use super::settings::RouteSettings;

/// Advice for users who expect the node-wide `ttl` to apply to origin responses. Routes do not inherit it, because setting `ttl` on a route
/// makes the cache share responses among all users, even responses fetched with one user's cookie or API key.
pub(crate) const ROUTE_TTL_HINT: &str = "for responses of an origin, set ttl in a [[route]]; all clients then get them, also those that \
                                        were fetched with a cookie or an API key";

/// Returns `(setting name, warning)` for each setting that has no effect because all requests go to origins.
pub(crate) fn warnings(settings: &Settings) -> Vec<(&'static str, String)> {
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
