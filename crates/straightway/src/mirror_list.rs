//! Lists a node's mirrors with their client configuration, for the startup output, `GET /`, `/api/mirrors` and `env`.
use serde::{Deserialize, Serialize};
use straightway_mirrors::{ClientSetting, ClientToken};
use straightway_proxy::{PublicUrl, redacted};

use crate::auth::Tokens;
use crate::config::settings::{HostPattern, OriginAddress, RouteSettings};

/// A mirror's URL and client configuration, as shown to users.
#[derive(Debug, Serialize)]
pub(crate) struct ListedMirror {
    pub(crate) kind: &'static str,
    pub(crate) path: String,
    /// The mirror's origins, with commas between them.
    pub(crate) origin: String,
    /// The mirror's URL, without a slash at its end.
    pub(crate) url: String,
    /// The configuration line that points a client at the mirror.
    pub(crate) setting: String,
    /// Instructions for giving the client a token, or `None` if the mirror is public.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) login: Option<String>,
}

/// The node's answer to the command `env`, which derives the settings itself, so that only the token's owner puts the token into them.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ReadableMirrors {
    pub(crate) mirrors: Vec<ReadableMirror>,
    /// Whether the client may read all mirrors of the node.
    pub(crate) is_complete: bool,
}

/// A mirror of which the client may read all or a part.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReadableMirror {
    pub(crate) kind: String,
    pub(crate) path: String,
    /// The mirror's URL, without a slash at its end.
    pub(crate) url: String,
    /// Whether the client may read more of the mirror with its token than without.
    pub(crate) needs_token: bool,
}

impl ListedMirror {
    /// Builds the listing entry for `route`, or returns `None` if the route is not a mirror. `node_url` is the node's URL as seen by the
    /// client.
    pub(crate) fn from_route(
        route: &RouteSettings,
        tokens: &Tokens,
        node_url: &PublicUrl,
    ) -> Option<Self> {
        let preset = route.mirror.as_ref()?.preset;
        let (host, port) = split_port(node_url.authority());
        let has_other_host = route.host.as_ref().is_some_and(|pattern| !pattern.fits(host));
        let base = if has_other_host || needs_root(route) {
            node_url.without_prefix()
        } else {
            node_url.base_for(&route.path)
        };
        let host = match &route.host {
            Some(pattern) if pattern.fits(host) => host.to_owned(),
            Some(HostPattern::Exact(name)) => name.clone(),
            Some(HostPattern::Below(suffix)) => format!("mirror{suffix}"),
            None => host.to_owned(),
        };
        let path = route.path.trim_end_matches('/');
        let url = format!("{}://{host}{port}{}{path}", base.scheme(), base.prefix());
        let setup = preset.client_setup(&url, ClientToken::Placeholder);
        let first_line = |settings: &[ClientSetting]| settings.first().map(ToString::to_string);
        Some(Self {
            kind: preset.about().name,
            path: route.path.clone(),
            origin: format_origins(route, true),
            setting: first_line(&setup.address)?,
            login: first_line(&setup.login).filter(|_| tokens.is_private(&route.path)),
            url,
        })
    }

    /// Formats the mirror for display: one line for its origins, one for the client configuration and, if it is private, one for the login
    /// instructions.
    pub(crate) fn lines(&self) -> Vec<String> {
        let login = self.login.iter().map(|login| format!("  with a token: {login}"));
        // An offline mirror needs no origin, and then has a placeholder.
        let heading = if self.origin.ends_with(".invalid/") {
            format!("mirror {} without an origin", self.kind)
        } else {
            format!("mirror {} of {}", self.kind, self.origin)
        };
        [heading, format!("  {}", self.setting)].into_iter().chain(login).collect()
    }
}

/// Whether the route must be served at a fixed path, because its clients cannot add a path prefix. For example, a container registry must
/// be at `/v2/`.
pub(crate) fn needs_root(route: &RouteSettings) -> bool {
    route.mirror.as_ref().is_some_and(|mirror| mirror.preset.about().has_fixed_path)
}

/// Returns the routes that are not completely shadowed by an earlier route.
pub(crate) fn reachable_routes<'a>(
    routes: impl IntoIterator<Item = &'a RouteSettings>,
) -> Vec<&'a RouteSettings> {
    let mut reachable: Vec<&RouteSettings> = Vec::new();
    for route in routes {
        if !reachable.iter().any(|earlier| earlier.takes_all_of(route)) {
            reachable.push(route);
        }
    }
    reachable
}

/// Formats the route's origins as a comma-separated list. URL paths are included only if `with_paths` is set, because some services put a
/// secret there. The URLs never contain a user name or password.
pub(crate) fn format_origins(route: &RouteSettings, with_paths: bool) -> String {
    let format_origin = |origin: &OriginAddress| match origin {
        OriginAddress::Server { scheme, authority, path } => {
            let path = path.as_deref().filter(|_| with_paths).unwrap_or_default();
            redacted(&format!("{scheme}://{authority}{path}")).into_owned()
        }
        OriginAddress::Folder(folder) => folder.display().to_string(),
    };
    route.origins.iter().map(format_origin).collect::<Vec<_>>().join(", ")
}

/// Splits an authority into its host and its `:PORT`, which may be empty.
pub(crate) fn split_port(authority: &str) -> (&str, &str) {
    let colon = authority.rfind(':').filter(|_| !authority.ends_with(']'));
    authority.split_at(colon.unwrap_or(authority.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_placeholder_of_an_origin_is_not_shown() {
        let preset = straightway_mirrors::find_preset("conda").expect("a preset");
        let route = RouteSettings::for_mirror(preset, Vec::new()).expect("a route");
        let tokens = Tokens::new(&crate::config::groups::AccessSettings::default());
        let node = PublicUrl::from_authority(false, "node").expect("a host");
        let listed = ListedMirror::from_route(&route, &tokens, &node).expect("a mirror");
        assert_eq!(listed.lines()[0], "mirror conda without an origin");
    }

    #[test]
    fn clients_are_given_a_host_that_the_route_takes() {
        let preset = straightway_mirrors::find_preset("github").expect("a preset");
        let mut route = RouteSettings::for_mirror(preset, Vec::new()).expect("a route");
        let tokens = Tokens::new(&crate::config::groups::AccessSettings::default());
        for (host, authority, expected) in [
            ("", "[::1]:80", "[::1]:80"),
            ("", "[::1]", "[::1]"),
            ("hub.example", "[::1]:80", "hub.example:80"),
            ("*.cache.example", "node", "mirror.cache.example"),
            ("*.cache.example", "a.cache.example:80", "a.cache.example:80"),
        ] {
            route.host = host.parse().ok();
            let node = PublicUrl::from_authority(false, authority).expect("a host");
            let listed = ListedMirror::from_route(&route, &tokens, &node).expect("a mirror");
            assert_eq!(listed.url, format!("http://{expected}/github"));
        }
    }
}
