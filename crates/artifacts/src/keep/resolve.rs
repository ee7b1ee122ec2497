//! Resolves a command's URL paths into ledger file entries, which record what is stored. Also adds related paths, such as the further pages
//! of a file list.
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use straightway_ledger::{File, FileRole, Text};
use straightway_proxy::keep::{KeepablePath, StemContent, StoredPart};
use straightway_proxy::{Route, Routes};

use super::messages::WantedFile;
use super::service::Keeps;
use super::stored::parts_under_key;
use crate::ledger::role_of;
use crate::placement::MAX_UNSPLIT_BYTES;

/// Maximum recursion depth when discovering additional URL paths to keep, such as the next page of a file list. Each page adds one level.
const MAX_DEPTH: usize = 1024;

/// The URL paths that a command wants to keep under one name.
#[derive(Debug)]
pub(crate) struct WantedPaths {
    pub(crate) name: String,
    /// The `Host` header with which clients request the paths.
    pub(crate) host: String,
    /// The mirror that has the paths, if the command has chosen one.
    pub(crate) route: Option<Arc<Route>>,
    pub(crate) files: Vec<WantedFile>,
}

/// The ledger file entries resolved from one [`WantedPaths`].
#[derive(Debug, Default)]
pub(crate) struct ResolvedPaths {
    /// The files, by key.
    pub(crate) files: BTreeMap<Text, File>,
    /// The keys of the files whose bodies must be in the cache. These are the files for which the request gave a length.
    pub(crate) with_bodies: BTreeSet<Text>,
    /// The requested paths, each resolved to its route. Excludes related paths that were added automatically.
    pub(crate) places: Vec<KeepablePath>,
}

/// Memoizes what the members store under each stem (key prefix), so that each stem is queried only once.
struct Contents<'a> {
    /// The handle for querying the members. If `None`, every file is treated as not stored.
    keeps: Option<&'a Keeps>,
    known: HashMap<String, StemContent>,
}

/// Resolves the URL paths in `wanted` into ledger file entries, and skips paths that no route caches. If `keeps` is given, also looks up
/// which files are stored.
pub(crate) async fn resolve(
    keeps: Option<&Keeps>,
    routes: &Routes,
    wanted: &[WantedPaths],
) -> Vec<ResolvedPaths> {
    let mut contents = Contents { keeps, known: HashMap::new() };
    let mut resolved: Vec<_> = wanted.iter().map(|_| ResolvedPaths::default()).collect();
    let mut pending: Vec<_> = wanted
        .iter()
        .enumerate()
        .flat_map(|(at, paths)| paths.files.iter().map(move |file| (at, file.clone())))
        .collect();
    for step in 0..MAX_DEPTH {
        let mut found = BTreeMap::new();
        for (at, file) in pending.drain(..) {
            let Some(place) = wanted[at].locate(routes, &file.path) else { continue };
            let stem = place.stem();
            if !resolved[at].files.contains_key(&*stem) {
                found.insert((at, stem), (place, file));
            }
            tokio::task::consume_budget().await;
        }
        if found.is_empty() {
            break;
        }
        contents.load(found.keys().map(|(_, stem)| stem.as_str()).collect()).await;
        for ((at, stem), (place, given)) in found {
            let content = if given.is_tag { StemContent::default() } else { contents.get(&stem) };
            // Add related paths for each requested path. For a path that was itself added, do so only if it links to the next page of a
            // file list.
            if step == 0 || content.link.is_some() {
                pending.extend(
                    place
                        .companions(&content)
                        .into_iter()
                        .map(|path| (at, WantedFile { path, ..WantedFile::default() })),
                );
            }
            let file = wanted[at].ledger_file(&stem, &place, &given, &content);
            resolved[at].with_bodies.extend(given.bytes.map(|_| file.key.clone()));
            resolved[at].places.extend((step == 0).then_some(place));
            resolved[at].files.insert(file.key.clone(), file);
            tokio::task::consume_budget().await;
        }
    }
    contents
        .load(
            resolved
                .iter()
                .flat_map(|paths| paths.files.values())
                .filter_map(|file| file.blob.as_deref())
                .collect(),
        )
        .await;
    for file in resolved.iter_mut().flat_map(|paths| paths.files.values_mut()) {
        let Some(content) = file.blob.as_ref().map(|blob| contents.get(blob)) else { continue };
        file.is_indivisible |= is_indivisible(&content);
        file.stored.blob = content.part == StoredPart::Body;
        file.bytes = file.bytes.max(content.bytes);
    }
    resolved
}

impl WantedPaths {
    fn locate(&self, routes: &Routes, path: &str) -> Option<KeepablePath> {
        match &self.route {
            Some(route) => KeepablePath::below(route, path.strip_prefix(&route.settings.path)?),
            None => KeepablePath::new(routes, &self.host, path),
        }
    }

    fn ledger_file(
        &self,
        stem: &str,
        place: &KeepablePath,
        given: &WantedFile,
        content: &StemContent,
    ) -> File {
        let digest = given
            .digest
            .as_deref()
            .filter(|digest| digest.starts_with("sha256:"))
            .or(content.digest.as_deref());
        File {
            key: stem.into(),
            blob: place.blob(digest).map(Text::from),
            bytes: given.bytes.unwrap_or_default().max(content.bytes),
            url: format!("{}{}", self.host, given.path).into(),
            role: role_of(&self.name, stem, &given.path, place.is_document()),
            stored: parts_under_key(content),
            is_indivisible: is_indivisible(content),
            purge_tags: content.tags.iter().map(|tag| tag.as_str().into()).collect(),
            generation: None,
        }
    }
}

impl ResolvedPaths {
    /// Finds a file that the command has stored, but that the cache can no longer serve. Ignores metadata documents, because they can be
    /// generated from the version's record.
    pub(crate) fn first_missing(&self) -> Option<&File> {
        let files = || {
            self.with_bodies
                .iter()
                .filter_map(|key| self.files.get(key))
                .filter(|file| file.role != FileRole::Document)
        };
        // Match bodies by file name and length, because a file's branch URL and commit URL share one stored body.
        let identity = |file: &'_ File| (file.key.rsplit('/').next().map(Text::from), file.bytes);
        let bodies: BTreeSet<_> =
            files().filter(|file| file.stored.body || file.stored.blob).map(identity).collect();
        files().find(|file| !file.stored.name || !bodies.contains(&identity(file)))
    }
}

impl Contents<'_> {
    async fn load(&mut self, stems: BTreeSet<&str>) {
        let Some(keeps) = self.keeps else { return };
        let unknown: Vec<_> = stems
            .into_iter()
            .filter(|stem| !self.known.contains_key(*stem))
            .map(str::to_owned)
            .collect();
        let contents = keeps.contents(&unknown).await;
        self.known.extend(unknown.into_iter().zip(contents));
    }

    fn get(&self, stem: &str) -> StemContent {
        self.known.get(stem).cloned().unwrap_or_default()
    }
}

fn is_indivisible(content: &StemContent) -> bool {
    content.is_indivisible && content.bytes > MAX_UNSPLIT_BYTES
}
