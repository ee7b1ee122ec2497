//! [`KeptVersion`]: the ledger's view of a kept artifact. It is available even while the artifact's responses are on an unreachable disk or
//! member.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use straightway_mirrors::record::image::subject_of_tag;
use straightway_mirrors::{ArtifactName, Family, Preset, RequestedArtifact, is_commit};
use straightway_proxy::RepositoryRecords;
use straightway_proxy::key::ResponseKey;
use straightway_proxy::probe::StoredKey;
use straightway_proxy::route::{KeyRouteResolver, Route, Routes, place_of};

use super::artifact::Artifact;
use crate::fault::KeepFault;

/// Access to the artifact data that a node has besides its cached responses: the versions protected from eviction, and their recorded file
/// lists. All methods may block.
pub trait Holdings {
    /// Returns the kept versions of the repositories that match `name`. May also return versions of other repositories.
    fn keeps(&self, name: &ArtifactName) -> Vec<KeptVersion>;

    /// Returns the names of the repositories that match `name` and have records in the ledger.
    fn recorded(&self, name: &ArtifactName) -> Vec<String>;

    /// Returns the records (file lists and metadata) of one repository's versions.
    fn records(&self, name: &ArtifactName) -> Option<Arc<RepositoryRecords>>;

    /// Whether health names a keep of `artifact`.
    fn is_reported(&self, artifact: &Artifact) -> bool;

    /// Requests a kept artifact as a client would, and returns why that fails. `absent_keys` are its kept keys that no cache has.
    fn fault_of(&self, artifact: &Artifact, absent_keys: &[String]) -> Option<KeepFault>;

    /// Returns the keys of the page at `path` for clients without a login. `link` is one of its links, and tells the clients' host name.
    fn anonymous_keys(&self, artifact: &Artifact, path: &str, link: Option<&str>) -> Vec<String>;
}

/// A version that is protected from eviction, with the responses that belong to it.
#[derive(Debug)]
pub struct KeptVersion {
    /// The name, with its commit, digest or version.
    pub name: ArtifactName,
    /// The version's kept files and metadata documents.
    pub responses: Vec<KeptResponse>,
}

/// One URL of a version that is protected from eviction.
#[derive(Debug)]
pub struct KeptResponse {
    /// The origin URL, which is the prefix of the response's cache keys.
    pub stem: String,
    /// The path that clients request from the node.
    pub path: String,
    /// The cache key of the body, if the body is stored by digest.
    pub blob: Option<String>,
    /// The length of the response body in bytes.
    pub bytes: u64,
    /// Whether the response was in the cache when its version was protected from eviction. A response that was never stored is not reported
    /// as lost.
    pub was_stored: bool,
}

/// The paths of a kept version that belong to one repository at one mirror.
pub(crate) struct RepositoryKeep {
    pub(crate) route: Arc<Route>,
    /// The repository's name, as parsed from request paths into [`RequestedArtifact::repository`].
    pub(crate) repository: String,
    /// The name of the repository as it was typed.
    pub(crate) typed_name: String,
    pub(crate) version: String,
    pub(crate) paths: Vec<KeptRepositoryPath>,
}

/// A kept path, with the repository, version and file that it refers to.
pub(crate) struct KeptRepositoryPath {
    pub(crate) response: KeptResponse,
    pub(crate) subject: RequestedArtifact,
    /// The path's cache key prefix. It starts with the origin's root URL, whose length is `key.base`. If no configured route serves that
    /// origin any more, `key.base` is 0.
    pub(crate) key: StoredKey,
}

impl KeptVersion {
    /// Groups the version's kept paths by mirror and repository.
    pub(crate) fn split_by_repository(
        self,
        routes: &Routes,
        owners: &mut KeyRouteResolver<'_>,
    ) -> Vec<RepositoryKeep> {
        let name = self.name;
        let mut paths_by_repository = BTreeMap::<_, Vec<_>>::new();
        let mirrors =
            || routes.iter().enumerate().filter(|(_, route)| route.preset() == Some(name.kind));
        for response in self.responses {
            let KeptResponse { stem, path, .. } = &response;
            let mut key = StoredKey { key: stem.clone(), base: 0, is_elsewhere: false };
            let owner = owners.of(&ResponseKey::parse(&format!("{stem}#name")));
            let (route_index, place) = if let Some(owner) = owner {
                key.base = owner.base;
                key.is_elsewhere = owner.is_elsewhere;
                (owner.place, place_of(stem, owner.base, owner.is_elsewhere))
            } else if let Some((route_index, route)) =
                mirrors().find(|(_, route)| path.starts_with(&route.settings.path))
            {
                (route_index, place_of(path, route.settings.path.len(), false))
            } else {
                continue;
            };
            if let Some(subject) =
                name.kind.subject(&place).filter(|subject| name.selects(&subject.repository))
            {
                let paths = paths_by_repository
                    .entry((route_index, subject.repository.clone()))
                    .or_default();
                paths.push(KeptRepositoryPath { response, subject, key });
            }
        }
        let to_keep = |((route_index, repository), paths)| {
            let route = mirrors().find(|(index, _)| *index == route_index)?.1.clone();
            let version = name.version.as_deref().or(name.kind.default_version())?.to_owned();
            Some(RepositoryKeep {
                route,
                repository,
                typed_name: name.repository.clone(),
                version,
                paths,
            })
        };
        paths_by_repository.into_iter().filter_map(to_keep).collect()
    }
}

impl RepositoryKeep {
    /// Returns the paths that were stored when the version was kept. Only these can count as lost.
    pub(crate) fn stored_paths(&self) -> impl Iterator<Item = &KeptRepositoryPath> {
        self.paths.iter().filter(|path| path.response.was_stored)
    }

    /// Returns the branches and tags under which the version was kept. They may point to another version by now.
    pub(crate) fn pointers(&self, preset: &dyn Preset) -> BTreeSet<&str> {
        let versioned_paths = self.stored_paths().filter(|path| path.subject.version.is_some());
        versioned_paths.filter_map(|path| pointer_in(preset, &path.subject)).collect()
    }
}

/// Returns the branch or tag that a request path refers to. A model path without a revision refers to the default branch. Returns `None`
/// for commits, digests, signature tags and packages.
pub(crate) fn pointer_in<'a>(
    preset: &dyn Preset,
    subject: &'a RequestedArtifact,
) -> Option<&'a str> {
    let version = subject.version.as_deref();
    if preset.family() == Family::Hub {
        version.or(preset.default_version()).filter(|version| !is_commit(version))
    } else {
        version.filter(|version| {
            preset.family().has_movable_tags()
                && !version.contains(':')
                && subject_of_tag(version).is_none()
        })
    }
}
