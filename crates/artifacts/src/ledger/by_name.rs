//! Finds the cached responses to delete when an artifact is removed by name ([`NamedDiscard`]). Works without routes, because a restarting
//! member applies the Raft log before its routes are set up.
use std::collections::{BTreeMap, BTreeSet};
use std::io;

use parking_lot::Mutex;
use straightway_ledger::NamedDiscard;
use straightway_mirrors::{ArtifactName, Family, RequestedArtifact};
use straightway_proxy::ResponseStore;
use straightway_proxy::keep::StemSummary;
use straightway_proxy::key::{KeyForm, ResponseKey};
use straightway_proxy::route::place_of;

/// Maximum number of blobs queued for removal. Blobs beyond this limit are left to normal eviction.
const MAX_UNNAMED_BLOBS: usize = 200_000;

/// The keys of blobs that await deletion because their artifact was removed. Clients cannot read these blobs, but an unreachable member may
/// still refer to them, so deletion is deferred. A restart clears the set and leaves the blobs to normal eviction.
#[derive(Debug, Default)]
pub(crate) struct UnnamedBlobs(Mutex<BTreeSet<String>>);

impl UnnamedBlobs {
    pub(crate) fn add(&self, keys: impl IntoIterator<Item = String>) {
        let mut blobs = self.0.lock();
        let remaining_capacity = MAX_UNNAMED_BLOBS.saturating_sub(blobs.len());
        blobs.extend(keys.into_iter().take(remaining_capacity));
    }

    pub(crate) fn take(&self) -> BTreeSet<String> {
        std::mem::take(&mut *self.0.lock())
    }
}

/// A cached response that belongs to an artifact being removed by name.
pub(super) struct CoveredResponse {
    pub(super) key: String,
    /// The key of the blob that the response refers to, if any.
    pub(super) blob: Option<String>,
    /// Whether the response maps a branch or tag to a removed version. If so, the response is deleted even if another kept version lists it
    /// among its files.
    pub(super) is_pointer: bool,
}

/// Finds the stored responses of the artifact that `discard` removes. Fails if its kind is unknown, or the cache cannot list its keys now.
pub(super) async fn covered_responses(
    responses: &ResponseStore,
    discard: &NamedDiscard,
) -> io::Result<Vec<CoveredResponse>> {
    let kind = straightway_mirrors::find_preset(&discard.kind)
        .ok_or_else(|| io::Error::other("the kind of artifact is unknown"))?;
    let name = ArtifactName {
        kind,
        repository: discard.repository.clone(),
        version: None,
        is_beginning: discard.is_beginning,
    };
    let store = responses.clone();
    let roots = discard.roots.clone();
    let mirror_roots =
        roots.iter().filter(|(_, is_of_kind)| *is_of_kind).map(|(root, _)| root.clone());
    // A model hub's keys all begin with the URL of its origin. Image layers and packages may come from any server, so finding them takes a
    // scan of all keys.
    let prefixes =
        if kind.family() == Family::Hub { mirror_roots.collect() } else { vec![String::new()] };
    // When only some commits of a model are removed, leave the file bodies, because other commits may share an unchanged file. Clients
    // cannot reach a body unless a stored URL still maps to it.
    let spares_bodies = kind.family() == Family::Hub && discard.references.is_some();
    let listing = tokio::task::spawn_blocking(move || {
        let mut matches = BTreeMap::new();
        let is_complete = store.for_each_key(&prefixes, |key| {
            if let Some(key) = ResponseKey::parse_if_response(key)
                && !(spares_bodies && key.form == KeyForm::Body)
                && let Some((root, subject)) = subject_of(&key, &name, &roots)
            {
                matches.insert(key.head.to_owned(), (root.to_owned(), subject.version));
            }
        });
        if is_complete { Ok(matches) } else { Err(io::Error::other("the keys cannot be listed")) }
    });
    let mut matched_responses = Vec::new();
    let is_removed = |reference: Option<&String>| {
        reference
            .zip(discard.references.as_ref())
            .is_some_and(|(reference, removed_references)| removed_references.contains(reference))
    };
    for (key, (root, version)) in listing.await?? {
        let mut content = StemSummary::default();
        if kind.family().shares_blobs() {
            // A member that has just started is still sorting its keys, so it cannot list those below a stem.
            let summary = responses.summarize_key(&key).await;
            content = summary.map_or_else(|_| StemSummary::unknown(), Option::unwrap_or_default);
        }
        let target = if kind.family() == Family::Hub { &content.commit } else { &content.digest };
        let is_pointer = is_removed(target.as_ref()) && version.is_some() && version != *target;
        if discard.references.is_none()
            || content.is_unknown
            || is_removed(version.as_ref())
            || is_removed(target.as_ref())
        {
            let digest = content.digest.filter(|digest| digest.starts_with("sha256:"));
            matched_responses.push(CoveredResponse {
                key,
                blob: digest.map(|digest| format!("{root}#{digest}")),
                is_pointer,
            });
        }
    }
    Ok(matched_responses)
}

/// Parses a cache key into its origin's URL prefix and the repository, version and file that it refers to. Returns `None` unless the
/// repository matches `name`. `roots` lists the known URL prefixes, each with `true` if its mirror is of the same kind as `name`.
fn subject_of<'a>(
    key: &ResponseKey<'a>,
    name: &ArtifactName,
    roots: &BTreeSet<(String, bool)>,
) -> Option<(&'a str, RequestedArtifact)> {
    let url = key.url;
    // The roots are sorted, so the last one that matches the URL is the longest match.
    let (root_len, is_other_server) = match roots.iter().rfind(|(root, _)| url.starts_with(root)) {
        _ if key.form == KeyForm::Blob => return None,
        Some((root, true)) => (root.len(), false),
        // The URL is under no known origin. If a mirror fetched it from another server, the key always has a suffix after the URL.
        None if name.kind.family() != Family::Hub && key.head != url => {
            let (path_start, _) = url.match_indices('/').nth(2)?;
            let rest = url[path_start..].strip_prefix(name.kind.base_of_others())?;
            (url.len() - rest.len(), true)
        }
        _ => return None,
    };
    let subject = name.kind.subject(&place_of(url, root_len, is_other_server))?;
    // On a server other than the origin, accept a package's path only if it names a version, because almost any path would parse as a
    // package's index page.
    let is_certain =
        !is_other_server || !name.kind.family().is_package() || subject.version.is_some();
    (is_certain && name.selects(&subject.repository)).then(|| (&url[..root_len], subject))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_covers_only_the_keys_of_its_own_repository_and_kind() {
        let roots = [("http://a/".to_owned(), true), ("http://a/other/".to_owned(), false)].into();
        for (name, key, root) in [
            ("huggingface:Org/M", "http://a/org/m/resolve/main/w#name", Some("http://a/")),
            ("huggingface:org/m", "http://a/api/models/ORG/m/tree/main", Some("http://a/")),
            ("huggingface:org/m", "http://a/org/m2/resolve/main/w#name", None),
            ("huggingface:org/m", "http://b/org/m/resolve/main/w#name", None),
            ("huggingface:other/m", "http://a/other/m/resolve/main/w#name", None),
            ("docker:app", "http://a/app/blobs/manifests/1#name", None),
            (
                "docker:b.example/app",
                "https://b.example/v2/app/manifests/1#name",
                Some("https://b.example/v2/"),
            ),
            ("pypi:demo", "https://b/1f/demo-1.0-py3-none-any.whl#name", Some("https://b/")),
            ("pypi:demo", "https://b/1f/demo-1.0-py3-none-any.whl", None),
            ("npm:v2", "https://b/v2/app/manifests/1#name", None),
        ] {
            let found = subject_of(&ResponseKey::parse(key), &name.parse().unwrap(), &roots);
            assert_eq!(found.map(|(root, _)| root), root, "{name} {key}");
        }
    }

    #[tokio::test]
    async fn the_bodies_of_a_model_go_only_with_all_of_its_commits() {
        let folder = tempfile::tempdir().expect("a folder");
        let builder = straightway_cache::RawDiskCache::builder(folder.path().join("cache"));
        let cache = builder.size(8 << 20).open().await.expect("a cache");
        let commit = "c".repeat(40);
        let name = format!("http://a/org/m/resolve/{commit}/config.json#name");
        let body = name.replace("#name", &format!("#body-{}", "0".repeat(32)));
        for (references, expected) in
            [(Some([commit].into()), vec![&name]), (None, vec![&body, &name])]
        {
            for key in [&name, &body] {
                cache.store(key, Vec::new().into()).await.expect("room");
            }
            let discard = NamedDiscard {
                members: Vec::new(),
                kind: "huggingface".to_owned(),
                repository: "org/m".to_owned(),
                is_beginning: false,
                references,
                roots: [("http://a/".to_owned(), true)].into(),
            };
            let covered = covered_responses(&ResponseStore::new(cache.clone()), &discard).await;
            let keys: Vec<_> = covered.iter().flatten().map(|response| &response.key).collect();
            assert_eq!(keys, expected);
        }
    }
}
