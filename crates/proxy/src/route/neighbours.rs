//! [`Neighbours`]: routes to one origin share their keys and records, but own versions must not reach other clients through that.
use straightway_mirrors::record::ArtifactRecord;

use super::{Route, RouteSettings};

/// The mirrors that share keys with a route.
#[derive(Debug, Default)]
pub(crate) struct Neighbours {
    /// Copies of those that some of its clients may not read.
    pub(crate) stricter: Vec<Route>,
    /// The [key paths](Route::key_path) of the others, and of the route itself.
    open_paths: Vec<String>,
}

impl Neighbours {
    pub(super) fn of(route: &Route, all: &[Route]) -> Self {
        let mut neighbours = Self::default();
        for (position, other) in all.iter().enumerate() {
            if other.preset().is_none() || !are_nested(route.root(), other.root()) {
                continue;
            }
            if route.settings.stricter_mirrors.contains(&position) {
                let inherited_keys = other.inherited_keys.clone();
                neighbours
                    .stricter
                    .push(Route { inherited_keys, ..Route::new(other.settings.clone()) });
            } else {
                neighbours.open_paths.push(other.key_path());
            }
        }
        neighbours
    }
}

impl Route {
    /// Whether this mirror may serve `version`, which is an own one or one of the service.
    pub(crate) fn shows(&self, version: &ArtifactRecord) -> bool {
        !version.is_own || self.shows_own(version)
    }

    /// Whether this mirror may serve the own `version`. Beside a stricter mirror, it must know that the version was published elsewhere.
    pub fn shows_own(&self, version: &ArtifactRecord) -> bool {
        let is_place_of_import = |key_path: &String| {
            if version.import_routes.is_empty() {
                // Earlier releases noted only a path that was not the usual one.
                let usual_path = self.preset().map(|preset| preset.about().path);
                version.mirror.as_deref().or(usual_path) == Some(key_path)
            } else {
                version.import_routes.contains(key_path)
            }
        };
        // A path may have led to the stricter mirror when the version was published, so a reservation counts first.
        let name = &version.repository;
        let mut stricter =
            self.neighbours.stricter.iter().filter(|other| self.shares_records_with(other));
        stricter.all(|other| {
            (self.reserves(name) || !other.reserves(name))
                && self.neighbours.open_paths.iter().any(is_place_of_import)
        })
    }

    /// Whether both routes are one mirror to the ledger.
    pub fn shares_records_with(&self, other: &Self) -> bool {
        self.preset() == other.preset() && self.root() == other.root()
    }

    /// Returns the packages that the cache key `key` may belong to at this mirror.
    pub(crate) fn repositories_of_key(&self, key: &str) -> Vec<String> {
        let target = self.split_key(key).map(|(_, rest)| format!("{}{rest}", self.settings.path));
        let target = target.and_then(|target| target.parse().ok());
        target.map_or_default(|target| self.repositories_in(&http::Method::GET, &target))
    }
}

impl RouteSettings {
    /// Whether the two routes lead to the same URLs of an origin, at least in part.
    #[doc(hidden)]
    pub fn shares_origin_with(&self, other: &Self) -> bool {
        are_nested(Route::new(self.clone()).root(), Route::new(other.clone()).root())
    }
}

fn are_nested(root: Option<String>, other: Option<String>) -> bool {
    let folder = |root: String| format!("{}/", root.trim_end_matches('/'));
    let both = root.map(folder).zip(other.map(folder));
    both.is_some_and(|(root, other)| root.starts_with(&other) || other.starts_with(&root))
}
