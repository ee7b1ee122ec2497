//! Maps key prefixes to the protocols enabled for uploaded objects.
use percent_encoding::percent_decode_str;
use straightway_proxy::route::PathPattern;

use crate::config::groups::RoutingSettings;
use crate::config::settings::Protocol;

/// Maps key prefixes to the protocols (such as Bazel or `--web`) enabled for uploaded objects.
#[derive(Debug)]
pub(crate) struct ProtocolTable {
    /// Entries of (key prefix, optional pattern for the rest of the key, protocols). The first match wins, and the last entry matches every
    /// key.
    entries: Vec<(String, Option<PathPattern>, EnabledProtocols)>,
}

/// The protocols (such as Bazel or `--web`) enabled for one object key.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct EnabledProtocols {
    pub(crate) web: bool,
    pub(crate) protocol: Option<Protocol>,
}

impl ProtocolTable {
    /// Builds the table from `settings`, or returns `None` if no protocol is enabled for any key.
    pub(crate) fn new(settings: &RoutingSettings) -> Option<Self> {
        let RoutingSettings { routes, web, protocol, allow_clients: _ } = settings;
        let node_defaults = EnabledProtocols { web: *web, protocol: *protocol };
        let route_entries = routes.iter().filter(|route| route.origins.is_empty()).map(|route| {
            let path = route.path.strip_prefix('/').unwrap_or(&route.path);
            let protocols = EnabledProtocols {
                web: route.web.unwrap_or(node_defaults.web),
                protocol: route.protocol.or(node_defaults.protocol),
            };
            (
                percent_decode_str(path).decode_utf8_lossy().into_owned(),
                route.pattern.clone(),
                protocols,
            )
        });
        let entries: Vec<_> = route_entries.chain([(String::new(), None, node_defaults)]).collect();
        entries
            .iter()
            .any(|(.., protocols)| *protocols != EnabledProtocols::default())
            .then_some(Self { entries })
    }

    /// The protocols that are enabled for a key.
    pub(crate) fn for_key(&self, key: &str) -> EnabledProtocols {
        let matching_entry = self.entries.iter().find(|(prefix, pattern, _)| {
            key.strip_prefix(prefix).is_some_and(|rest| {
                pattern.as_ref().is_none_or(|pattern| pattern.fits(rest.as_bytes()))
            })
        });
        matching_entry.map_or_default(|(.., protocols)| *protocols)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::settings::RouteSettings;

    #[test]
    fn the_first_matching_prefix_selects_the_protocols() {
        let mut settings = RoutingSettings::default();
        assert!(ProtocolTable::new(&settings).is_none());
        let mut route = RouteSettings::new(Vec::new());
        route.path = "/n%20x/".into();
        route.protocol = Some(Protocol::Nx);
        settings.routes.push(route);
        let of = |settings: &RoutingSettings, key| {
            ProtocolTable::new(settings).expect("some").for_key(key)
        };
        let nx = EnabledProtocols { web: false, protocol: Some(Protocol::Nx) };
        assert_eq!(of(&settings, "n x/1"), nx);
        assert_eq!(of(&settings, "n"), EnabledProtocols::default());
        settings.web = true;
        assert_eq!(
            of(&settings, "n x/1"),
            EnabledProtocols { web: true, ..nx },
            "the rest is inherited"
        );
        assert_eq!(of(&settings, ""), EnabledProtocols { web: true, protocol: None });
        let route = &mut settings.routes[0];
        (route.path, route.pattern) = PathPattern::split("/a/*.tar").expect("a pattern");
        assert_eq!(of(&settings, "a/1.tar").protocol, Some(Protocol::Nx));
        assert_eq!(of(&settings, "a/1.zip").protocol, None);
    }
}
