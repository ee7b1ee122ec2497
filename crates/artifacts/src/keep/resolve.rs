//! Resolves a command's URL paths into ledger file entries, which record what is stored. Also adds related paths, such as the further pages
//! of a file list.
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use straightway_ledger::{File, FileRole, Text};
use straightway_mirrors::Digest;
use straightway_proxy::keep::{Completeness, KeepablePath, StemSummary};
use straightway_proxy::{Route, Routes};

use super::files::StoredFiles;
use super::messages::WantedFile;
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
    pub(crate) keys_with_bodies: BTreeSet<Text>,
    /// The requested paths, each resolved to its route. Excludes related paths that were added automatically.
    pub(crate) requested_paths: Vec<KeepablePath>,
}

/// Memoizes what the members store under each stem (key prefix), so that each stem is queried only once.
struct StemContentCache<'a> {
    /// The handle for querying the members. If `None`, every file is treated as not stored.
    stored_files: Option<&'a StoredFiles>,
    by_stem: HashMap<String, StemSummary>,
}

/// Resolves the URL paths in `wanted_paths` into ledger file entries, and skips paths that no route caches. If `stored_files` is given,
/// also looks up which files are stored.
pub(crate) async fn resolve(
    stored_files: Option<&StoredFiles>,
    routes: &Routes,
    wanted_paths: &[WantedPaths],
) -> Vec<ResolvedPaths> {
    let mut contents = StemContentCache { stored_files, by_stem: HashMap::new() };
    let mut resolved_paths: Vec<_> =
        wanted_paths.iter().map(|_| ResolvedPaths::default()).collect();
    let mut pending_files: Vec<_> = wanted_paths
        .iter()
        .enumerate()
        .flat_map(|(index, paths)| paths.files.iter().map(move |file| (index, file.clone())))
        .collect();
    // All files of a version have the same few companions.
    let mut seen_companions = HashSet::new();
    for depth in 0..MAX_DEPTH {
        let mut new_files = BTreeMap::new();
        for (index, file) in pending_files.drain(..) {
            let Some(keepable_path) = wanted_paths[index].locate(routes, &file.path) else {
                continue;
            };
            let stem = keepable_path.stem();
            if !resolved_paths[index].files.contains_key(&*stem) {
                new_files.insert((index, stem), (keepable_path, file));
            }
            tokio::task::consume_budget().await;
        }
        if new_files.is_empty() {
            break;
        }
        contents.load(new_files.keys().map(|(_, stem)| stem.as_str()).collect()).await;
        for ((index, stem), (keepable_path, wanted_file)) in new_files {
            let content =
                if wanted_file.is_tag { StemSummary::default() } else { contents.get(&stem) };
            // Add related paths for each requested path. For a path that was itself added, do so only if it links to the next page of a
            // file list.
            if depth == 0 || content.link.is_some() {
                pending_files.extend(
                    keepable_path
                        .companions(&content)
                        .into_iter()
                        .filter(|path| seen_companions.insert((index, path.clone())))
                        .map(|path| (index, WantedFile { path, ..WantedFile::default() })),
                );
            }
            let mut file =
                wanted_paths[index].ledger_file(&stem, &keepable_path, &wanted_file, &content);
            if has_body_at_commit(&keepable_path, &wanted_file, &content) {
                file.bytes = 0;
            } else if wanted_file.bytes.is_some() {
                resolved_paths[index].keys_with_bodies.insert(file.key.clone());
            }
            resolved_paths[index].requested_paths.extend((depth == 0).then_some(keepable_path));
            resolved_paths[index].files.insert(file.key.clone(), file);
            tokio::task::consume_budget().await;
        }
    }
    contents
        .load(
            resolved_paths
                .iter()
                .flat_map(|paths| paths.files.values())
                .filter_map(|file| file.blob.as_deref())
                .collect(),
        )
        .await;
    for file in resolved_paths.iter_mut().flat_map(|paths| paths.files.values_mut()) {
        let Some(content) = file.blob.as_ref().map(|blob| contents.get(blob)) else { continue };
        file.is_indivisible |= is_indivisible(&content);
        file.stored.blob = content.part == Completeness::Body;
        file.bytes = file.bytes.max(content.bytes);
    }
    resolved_paths
}

impl WantedPaths {
    fn locate(&self, routes: &Routes, path: &str) -> Option<KeepablePath> {
        match &self.route {
            Some(route) => {
                KeepablePath::relative_to(route, path.strip_prefix(&route.settings.path)?)
            }
            None => KeepablePath::new(routes, &self.host, path),
        }
    }

    fn ledger_file(
        &self,
        stem: &str,
        path: &KeepablePath,
        wanted_file: &WantedFile,
        content: &StemSummary,
    ) -> File {
        let digest = wanted_file
            .digest
            .as_deref()
            .filter(|digest| digest.starts_with("sha256:"))
            .or(content.digest.as_deref());
        File {
            key: stem.into(),
            blob: path.blob_key(digest).map(Text::from),
            bytes: wanted_file.bytes.unwrap_or_default().max(content.bytes),
            url: format!("{}{}", self.host, wanted_file.path).into(),
            role: role_of(&self.name, stem, &wanted_file.path, path.is_document()),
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
            self.keys_with_bodies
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

impl StemContentCache<'_> {
    async fn load(&mut self, stems: BTreeSet<&str>) {
        let Some(stored_files) = self.stored_files else { return };
        let uncached_stems: Vec<_> = stems
            .into_iter()
            .filter(|stem| !self.by_stem.contains_key(*stem))
            .map(str::to_owned)
            .collect();
        let contents = stored_files.contents(&uncached_stems).await;
        self.by_stem.extend(uncached_stems.into_iter().zip(contents));
    }

    fn get(&self, stem: &str) -> StemSummary {
        self.by_stem.get(stem).cloned().unwrap_or_default()
    }
}

/// Whether `path` names a file with only a Xet hash by its branch. The path at its commit then has the body, and counts its bytes.
fn has_body_at_commit(
    path: &KeepablePath,
    wanted_file: &WantedFile,
    content: &StemSummary,
) -> bool {
    let digest = wanted_file.digest.as_ref().or(content.digest.as_ref());
    let digest = digest.and_then(|digest| digest.parse::<Digest>().ok());
    path.is_by_branch_or_tag() && digest.is_some_and(|digest| !digest.is_verifiable())
}

fn is_indivisible(content: &StemSummary) -> bool {
    content.is_indivisible && content.bytes > MAX_UNSPLIT_BYTES
}
