//! Looks up mirrors by service type, such as `pypi` in the artifact name `pypi:PROJECT`.
use straightway_mirrors::{Family, Preset};

use super::{Route, Routes};

impl Routes {
    /// Returns the distinct service types of the configured mirrors, sorted by name.
    pub fn kinds(&self) -> Vec<&'static dyn Preset> {
        let mut kinds: Vec<_> = self.all.iter().filter_map(|route| route.preset()).collect();
        kinds.sort_by_key(|kind| kind.about().name);
        kinds.dedup();
        kinds
    }

    /// Returns `(route path, cache key prefix)` for each mirror of this kind.
    pub fn mirrors_of(&self, kind: &'static dyn Preset) -> Vec<(String, String)> {
        let mirrors = self.all.iter().filter(|route| route.preset() == Some(kind));
        mirrors.filter_map(|route| Some((route.settings.path.clone(), route.root()?))).collect()
    }

    /// Returns non-overlapping key prefixes that cover all responses of the mirrors of `kind`. For a model hub, these are the mirrors' own
    /// prefixes. For other kinds, they are `http://` and `https://`, because files may come from any server.
    pub fn key_prefixes_of(&self, kind: &'static dyn Preset) -> Vec<String> {
        // Image layers and packages may come from any server, so match every URL.
        if kind.family() != Family::Hub {
            return ["http://", "https://"].map(str::to_owned).into();
        }
        let mut roots: Vec<_> = self.mirrors_of(kind).into_iter().map(|(_, root)| root).collect();
        roots.sort();
        roots.dedup_by(|later, earlier| later.starts_with(earlier.as_str()));
        roots
    }
}

impl Route {
    /// The kind of service, if the route is a mirror.
    pub fn preset(&self) -> Option<&'static dyn Preset> {
        self.settings.mirror.as_ref().map(|mirror| mirror.preset)
    }

    /// The family of [`Self::preset`].
    pub fn family(&self) -> Option<Family> {
        self.preset().map(Preset::family)
    }
}
