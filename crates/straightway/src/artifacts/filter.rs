//! [`NameFilter`]: whether a key or a request belongs to a name, for `watch` and `top`.
use serde::{Deserialize, Serialize};
use straightway_mirrors::{ArtifactName, Family, Origin, Preset, UpstreamLocation};
use straightway_proxy::Routes;

/// The URL paths and cache key prefixes of all mirrors of one kind, as returned by `/api/resolve?kind=`.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct MirrorPrefixes {
    /// The paths under which the node serves the mirrors.
    pub(crate) paths: Vec<String>,
    /// The prefixes of the cache keys for the mirrors' origins.
    pub(crate) keys: Vec<String>,
}

/// Decides whether a request or a cache key belongs to the artifact `name`. `mirrors` has the URL paths and key prefixes under which
/// artifacts of that kind are found.
#[derive(Debug)]
pub(crate) struct NameFilter {
    pub(crate) name: ArtifactName,
    pub(crate) mirrors: MirrorPrefixes,
}

impl MirrorPrefixes {
    pub(crate) fn from_routes(routes: &Routes, kind: &'static dyn Preset) -> Self {
        let (paths, keys) = routes.mirrors_of(kind).into_iter().unzip();
        Self { paths, keys }
    }
}

impl NameFilter {
    /// Whether `target`, a request's path and query, refers to any version of the named artifact.
    pub(crate) fn matches_target(&self, target: &str) -> bool {
        let (path, query) =
            target.split_once('?').map_or((target, None), |(path, query)| (path, Some(query)));
        let mut relative_paths =
            self.mirrors.paths.iter().filter_map(|prefix| path.strip_prefix(prefix));
        relative_paths.any(|path| {
            self.matches_place(&self.name.kind.locate(path, query, Origin { host: "", path: "" }))
        })
    }

    /// Whether the cache key `key` belongs to the named artifact. Always false for the key of a content-addressed blob.
    pub(crate) fn matches_key(&self, key: &str) -> bool {
        let url = key.split(['#', '?']).next().unwrap_or_default();
        let place = |host: Option<&str>, path: &str| UpstreamLocation {
            host: host.map(str::to_owned),
            path: path.to_owned(),
            query: None,
        };
        if let Some(path) = self.mirrors.keys.iter().find_map(|root| url.strip_prefix(root)) {
            return self.matches_place(&place(None, path));
        }
        let external_place = url.split_once("://").and_then(|(_, rest)| {
            let (host, path) = rest.split_at(rest.find('/')?);
            Some(place(Some(host), path.strip_prefix(self.name.kind.base_of_others())?))
        });
        // The URL is not under a mirror's origin, so only the file's name can identify the artifact that it belongs to.
        let subject = external_place
            .filter(|_| self.name.kind.family() != Family::Hub)
            .and_then(|place| self.name.kind.subject(&place));
        subject.is_some_and(|subject| {
            (subject.version.is_some() || subject.file.is_some())
                && self.name.selects(&subject.repository)
        })
    }

    fn matches_place(&self, place: &UpstreamLocation) -> bool {
        self.name.kind.subject(place).is_some_and(|subject| self.name.selects(&subject.repository))
    }
}
