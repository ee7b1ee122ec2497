//! Supports a mirror whose origin is another node's mirror, called its *centre*. This only changes where requests are sent. Keys, paths and
//! allowed hosts are the same as with any other origin.
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use http::{HeaderName, Uri};

use super::{Route, Target, without_default_port};

/// The route-relative path that a node requests to detect whether its origin is another Straightway mirror. Such a mirror responds with the
/// [`MIRROR_URL_HEADER`] header.
pub(crate) const CENTRE_PROBE_PATH: &str = "-/straightway";
/// The response header in which a mirror reports the base URL of its links.
pub(crate) const MIRROR_URL_HEADER: HeaderName = HeaderName::from_static("straightway-mirror");
/// Minimum interval between checks of whether the origin is another Straightway mirror.
const PROBE_INTERVAL: Duration = Duration::from_mins(1);

/// The two addresses of a *centre*: another node's mirror that is this mirror's origin. Both end with a slash.
#[derive(Debug)]
pub(crate) struct CentreUrls {
    /// The configured origin URL at which the upstream mirror was detected.
    pub(crate) origin: Uri,
    /// The base URL that the upstream mirror uses in its links. This node never connects to that address.
    pub(crate) public_url: Uri,
}

/// What a route has learned about whether its origin is another Straightway mirror.
#[derive(Debug, Default)]
pub(super) struct CentreProbeState {
    centre: Option<CentreUrls>,
    /// When a response last showed whether the origin is another Straightway mirror.
    checked_at: Option<Instant>,
    /// When the node last probed whether the origin is another Straightway mirror. Used to rate-limit probes. Set when a slow probe ends or
    /// a background probe starts.
    probed_at: Option<Instant>,
}

impl CentreUrls {
    /// Rewrites a link from the upstream mirror's public address (`self.public_url`) to its configured address (`self.origin`). Returns
    /// `None` if the link is not under the public address. The public path is also recognized on the configured host, because relative
    /// links resolve to that host.
    fn rewrite_to_origin(&self, link: &Uri) -> Option<Uri> {
        let target = link.path_and_query()?.as_str();
        let rest = target.strip_prefix(self.public_url.path())?;
        let is_public = if host_of(link) == host_of(&self.origin) {
            // The link may start with both the public path and the origin's path. The longer match wins.
            target
                .strip_prefix(self.origin.path())
                .is_none_or(|after_origin_path| after_origin_path.len() >= rest.len())
        } else {
            host_of(link) == host_of(&self.public_url)
        };
        if !is_public {
            return None;
        }
        format!("{}{rest}", self.origin).parse().ok()
    }
}

impl Route {
    /// Whether the origin is known to be a centre (an upstream Straightway mirror).
    pub(crate) fn has_centre(&self) -> bool {
        self.probe_state.lock().centre.is_some()
    }

    /// Whether it is time to check if the origin is a centre (an upstream Straightway mirror). Always false if the mirror uses its built-in
    /// origin, such as `pypi.org`.
    pub(crate) fn needs_centre_probe(&self) -> bool {
        self.settings.mirror.as_ref().is_some_and(|mirror| !mirror.has_default_origin)
            && self
                .probe_state
                .lock()
                .checked_at
                .is_none_or(|checked_at| checked_at.elapsed() >= PROBE_INTERVAL)
    }

    /// Records whether the origin is itself a Straightway mirror. `centre` holds that mirror's addresses, or `None` if none was detected.
    ///
    /// Passing `None` does not clear a mirror that was detected earlier. That mirror may just be down, with its reverse proxy responding
    /// instead.
    pub(crate) fn note_centre(&self, centre: Option<CentreUrls>) {
        let mut probe_state = self.probe_state.lock();
        probe_state.checked_at = Some(Instant::now());
        if centre.is_some() {
            probe_state.centre = centre;
        }
    }

    /// Restores the route's centre (an upstream Straightway mirror) from `addresses`, a saved map from origin URL to public URL.
    pub(crate) fn restore_centre(&self, addresses: &BTreeMap<String, String>) {
        let mut centres = addresses.iter().filter_map(|(origin, public_url)| {
            Some(CentreUrls { origin: origin.parse().ok()?, public_url: public_url.parse().ok()? })
        });
        let centre = centres.find(|CentreUrls { origin, .. }| {
            self.needs_centre_probe()
                && self.is_origin(origin)
                && self.relative_to_origin(origin) == Some("")
        });
        self.probe_state.lock().centre = centre;
    }

    /// Forgets that the origin is a Straightway mirror, and returns that mirror's addresses. Call this when the origin turns out to be an
    /// ordinary service again.
    pub(crate) fn take_centre(&self) -> Option<CentreUrls> {
        self.probe_state.lock().centre.take()
    }

    /// Whether requests for other hosts should wait until the origin has been probed. The probe shows whether the origin is another
    /// Straightway mirror, in which case those requests go through it. After a probe has given an answer or has been slow, returns `false`.
    pub(crate) fn waits_for_probe(&self) -> bool {
        let probe_state = self.probe_state.lock();
        probe_state.checked_at.is_none() && probe_state.probed_at.is_none()
    }

    /// Records an attempt to probe the origin. Returns `false`, and records nothing, if the previous attempt was within `PROBE_INTERVAL`.
    pub(crate) fn try_begin_probe(&self) -> bool {
        let mut probe_state = self.probe_state.lock();
        let is_due =
            probe_state.probed_at.is_none_or(|probed_at| probed_at.elapsed() >= PROBE_INTERVAL);
        if is_due {
            probe_state.probed_at = Some(Instant::now());
        }
        is_due
    }

    /// If `url` is under an upstream Straightway mirror's public address, replaces that address with the configured origin. Returns other
    /// URLs unchanged.
    pub(crate) fn with_configured_address(&self, url: Uri) -> Uri {
        self.probe_state
            .lock()
            .centre
            .as_ref()
            .and_then(|centre| centre.rewrite_to_origin(&url))
            .unwrap_or(url)
    }

    /// Returns the request target for fetching `url` through the centre (an upstream Straightway mirror). `url` may be on another host, or
    /// under the centre's public address.
    pub(crate) fn target_at_centre(&self, url: &Uri) -> Option<Target> {
        let url = self.with_configured_address(url.clone());
        if let Some(rest) = self.relative_to_origin(&url) {
            return self.target_below(rest);
        }
        let preset = self.settings.mirror.as_ref()?.preset;
        let rest = url.path_and_query()?.as_str().strip_prefix(preset.base_of_others())?;
        self.target_below(&preset.target_on(&host_of(&url)?, rest))
    }

    /// Returns the origin request target for `relative_target`, a path and query relative to the mirror's route.
    pub(crate) fn target_below(&self, relative_target: &str) -> Option<Target> {
        let uri: Uri = format!("{}{relative_target}", self.settings.path).parse().ok()?;
        Some(self.target("", &uri))
    }
}

fn host_of(url: &Uri) -> Option<String> {
    Some(without_default_port(url.authority()?.as_str(), url.scheme_str()?).to_ascii_lowercase())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::route::RouteSettings;

    fn office(kind: &str, origin: &str, public: &str) -> Route {
        let preset = straightway_mirrors::find_preset(kind).unwrap();
        let settings = RouteSettings::for_mirror(preset, vec![origin.parse().unwrap()]).unwrap();
        let route = Route::new(settings);
        let centre =
            CentreUrls { origin: origin.parse().unwrap(), public_url: public.parse().unwrap() };
        route.note_centre(Some(centre));
        route
    }

    #[test]
    fn only_links_below_the_public_address_move_to_the_origin() {
        for (origin, public, link, expected) in [
            ("http://c/npm/", "https://p/x/npm/", "https://P:443/x/npm/a?b", "http://c/npm/a?b"),
            ("http://c/npm/", "https://p/x/npm/", "http://c/x/npm/a", "http://c/npm/a"),
            ("http://c/npm/", "https://p/x/npm/", "https://p/x/a", "https://p/x/a"),
            ("http://c/npm/", "https://p/x/npm/", "https://q/x/npm/a", "https://q/x/npm/a"),
            ("https://c/npm/", "http://c/npm/", "http://c/npm/a", "https://c/npm/a"),
            ("http://c/x/npm/", "http://c/npm/", "http://c/npm/a", "http://c/x/npm/a"),
            ("http://c/x/", "http://c/", "http://c/x/a", "http://c/x/a"),
        ] {
            let moved =
                office("npm", origin, public).with_configured_address(link.parse().unwrap());
            assert_eq!(moved.to_string(), expected, "{link} of {public}");
        }
    }

    #[test]
    fn a_centre_is_asked_for_other_hosts_below_its_path() {
        for (kind, origin, url, expected) in [
            (
                "pypi",
                "http://c/x/",
                "https://f.example/a%2B.whl?s=1",
                "/x/-/f.example/a%2B.whl?s=1",
            ),
            ("crates", "http://c/x/", "https://p/y/-/crates/a", "/x/-/crates/a"),
            ("docker", "http://c/v2/", "http://r:81/v2/a/tags/list", "/v2/a/tags/list?ns=r:81"),
            ("docker", "http://c/v2/", "https://r/v2/a/tags/list?n=1", "/v2/a/tags/list?n=1&ns=r"),
        ] {
            let target =
                office(kind, origin, "https://p/y/").target_at_centre(&url.parse().unwrap());
            assert_eq!(target.unwrap().path_and_query.as_str(), expected);
        }
    }

    #[test]
    fn a_centre_stays_one_when_another_server_answers_for_it() {
        let route = office("npm", "http://c/npm/", "http://c/npm/");
        route.note_centre(None);
        assert!(route.has_centre());
    }

    fn unprobed(origin: &str) -> Route {
        let preset = straightway_mirrors::find_preset("npm").unwrap();
        Route::new(RouteSettings::for_mirror(preset, vec![origin.parse().unwrap()]).unwrap())
    }

    #[test]
    fn a_centre_is_restored_only_for_its_origin() {
        let addresses = BTreeMap::from([("http://c/npm/".into(), "https://p/".into())]);
        for (origin, expected) in [
            ("http://c/npm", "http://c/npm/a"),
            ("http://c/", "https://p/a"),
            ("https://c/npm", "https://p/a"),
            ("http://d/npm", "https://p/a"),
        ] {
            let route = unprobed(origin);
            route.restore_centre(&addresses);
            let link = route.with_configured_address(Uri::from_static("https://p/a"));
            assert_eq!(link.to_string(), expected, "{origin}");
        }
    }

    #[test]
    fn a_silent_origin_is_awaited_once_and_may_still_be_a_centre() {
        let route = unprobed("http://c/npm");
        assert!(route.waits_for_probe());
        assert!(route.try_begin_probe());
        assert!(!route.waits_for_probe());
        assert!(route.needs_centre_probe());
    }

    #[test]
    fn a_public_service_is_never_probed() {
        let preset = straightway_mirrors::find_preset("docker").unwrap();
        let route = Route::new(RouteSettings::for_mirror(preset, Vec::new()).unwrap());
        assert!(!route.needs_centre_probe());
    }
}
