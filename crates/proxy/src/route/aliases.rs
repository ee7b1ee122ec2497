//! Lists the equivalent paths of a mirror resource, so that access rules apply whichever path a client uses.
use http::Uri;
use straightway_mirrors::Origin;

use super::{MirrorRouting, Route, without_default_port};

impl Route {
    /// Returns all paths on this node that refer to the same resource as a `GET` of `uri`, with the canonical path first. Empty unless the
    /// route is a mirror.
    pub fn aliases(&self, uri: &Uri) -> Vec<String> {
        let (Some(mirror), MirrorRouting::Cached(located)) =
            (&self.settings.mirror, self.locate(uri, ""))
        else {
            return self.aliases_as_forwarded(uri);
        };
        let preset = mirror.preset;
        let path = located.place.path.as_str();
        let mut aliases = match &located.external_url {
            None => self.aliases_at_origin(path),
            Some(url) => match self.relative_to_origin(url) {
                Some(rest) => self.aliases_at_origin(rest.split('?').next().unwrap_or_default()),
                None => vec![preset.path_on(&normalize_host(url), path)],
            },
        };
        // This file is fetched only if the origin's index links to it. It therefore belongs to the package named in its path, so list the
        // path without the host too.
        if located.needs_link {
            aliases.push(path.to_owned());
        }
        let route_path = &self.settings.path;
        let requested_path = uri.path().strip_prefix(route_path).unwrap_or_default();
        // Add the path as the client wrote it, unless it names another resource without its query. A query can select the upstream host.
        if self.split_host_and_path(requested_path)
            == Some((located.place.host.clone(), path.to_owned()))
        {
            aliases.push(requested_path.to_owned());
        }
        aliases.iter().map(|alias| format!("{route_path}{alias}")).collect()
    }

    /// Returns all paths on this node that are equivalent to the path of `uri`. Use this for requests that are forwarded unchanged, such as
    /// uploads. Those always go to the origin, so the path cannot select another host. Empty unless the route is a mirror.
    pub fn aliases_as_forwarded(&self, uri: &Uri) -> Vec<String> {
        let route_path = &self.settings.path;
        let aliases =
            self.aliases_at_origin(uri.path().strip_prefix(route_path).unwrap_or_default());
        aliases.iter().map(|alias| format!("{route_path}{alias}")).collect()
    }

    /// Returns the equivalent forms of `path`, which refers to a resource on the origin. All paths are relative to the route.
    fn aliases_at_origin(&self, path: &str) -> Vec<String> {
        let Some(mirror) = &self.settings.mirror else { return Vec::new() };
        let preset = mirror.preset;
        let mut aliases = vec![path.to_owned()];
        aliases.extend(preset.described_path(path));
        // Find the other spellings that resolve to `path`. A preset may add or rename the first folder (`library/`, `simple/`), or accept
        // the default registry's name as a prefix.
        if let Some((_, rest)) = path.split_once('/') {
            let candidates = [
                rest.to_owned(),
                format!("simple/{rest}"),
                format!("docker.io/{path}"),
                format!("docker.io/{rest}"),
            ];
            let place = Some((None, path.to_owned()));
            aliases.extend(
                candidates
                    .into_iter()
                    .filter(|candidate| self.split_host_and_path(candidate) == place),
            );
        }
        aliases.extend(self.origin_bases.iter().filter_map(|place| {
            let base = place.base.strip_prefix(preset.base_of_others())?;
            Some(preset.path_on(place.host.to_str().ok()?, &format!("{base}{path}")))
        }));
        aliases
    }

    /// Splits a route-relative `path` into the upstream host and path, as the preset interprets it. The host is `None` for the origin.
    fn split_host_and_path(&self, path: &str) -> Option<(Option<String>, String)> {
        let mirror = self.settings.mirror.as_ref()?;
        let host = self.origin_bases.first()?.host.to_str().ok()?;
        let place = mirror.preset.locate(path, None, Origin { host, path: &mirror.origin_path });
        Some((place.host, place.path))
    }
}

/// Returns the normalized `host[:port]` of `url`, without a trailing dot, a default port or leading zeros in the port.
pub(super) fn normalize_host(url: &Uri) -> String {
    let name = url.host().unwrap_or_default().trim_end_matches('.');
    let host = url.port_u16().map_or_else(|| name.to_owned(), |port| format!("{name}:{port}"));
    without_default_port(&host, url.scheme_str().unwrap_or_default()).to_owned()
}
