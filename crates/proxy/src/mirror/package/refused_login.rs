//! Revokes a login's access to the files of a package that the service has refused it.
//!
//! All files of a model or an image lie in its folder. Those of a package may lie anywhere, so its page and its records name them too.
use std::collections::BTreeSet;

use http::StatusCode;
use straightway_mirrors::record::ArtifactRecord;
use straightway_mirrors::{Preset, ReleaseRow, Resource, StorageForm};

use super::made_pages::PageSource;
use crate::mirror::entries::{MirrorReader, NodePath, RecordReader};
use crate::records::Revocation;
use crate::request::mirrored::{MirrorRequest, MirrorStep};
use crate::route::place_of;

/// A request about a package, as seen by the refused login.
struct RefusedPackage<'a> {
    reader: MirrorReader<'a>,
    preset: &'static dyn Preset,
    path: NodePath,
    name: Option<String>,
}

/// Ends a login's access to the package, if a refusal is about all of it. `status` is `None` if the service has redirected to a login page. Call this
/// while the login's page is still stored.
pub(crate) async fn revoke_package_access(
    reader: MirrorReader<'_>,
    mirror_request: &MirrorRequest,
    status: Option<StatusCode>,
) {
    let request = reader.client_request;
    let located = &mirror_request.located;
    let Some(preset) = request.preset() else { return };
    let Some(folder) = preset.package_folder(&located.place) else { return };
    let package = RefusedPackage {
        reader,
        preset,
        path: NodePath {
            path_and_query: request.original.path_and_query.clone(),
            located: located.clone(),
        },
        name: preset.subject(&located.place).map(|subject| subject.repository),
    };
    if package.is_refused(status, reader.entries.store.may_contain(request.key())) {
        package.revoke(&folder).await;
    }
}

impl RefusedPackage<'_> {
    /// Whether a refusal is about the whole package. Services also answer 403 for a path that they lack, a blocked version or an expired
    /// link, and the login's entries may be the only way to its kept files.
    fn is_refused(&self, status: Option<StatusCode>, was_served: bool) -> bool {
        let located = &self.path.located;
        let subject = self.preset.subject(&located.place);
        let is_about_version = subject.is_some_and(|subject| subject.version.is_some());
        if matches!(located.resource.form, StorageForm::Document(_)) && !is_about_version {
            return was_served
                || self
                    .usual_page()
                    .is_some_and(|page| page.located.target.key == located.target.key);
        }
        located.external_url.is_none()
            && located.place.query.is_none()
            && status == Some(StatusCode::UNAUTHORIZED)
    }

    async fn revoke(&self, folder: &str) {
        let Self { reader, path, .. } = self;
        let cache = &reader.entries.cache;
        let root = &path.located.root;
        let file = path.in_form(StorageForm::File, Resource::ACCEPT_ANY);
        let mut ends = reader.key_suffixes(&file, MirrorStep::Name);
        ends.extend(reader.key_suffixes(&file, MirrorStep::Whole));
        let pages = self.pages();
        let mut prefixes = self.listed_files(&pages).await;
        if folder.is_empty() {
            for key in cache.keys_between(root, &ends).await {
                let url = without_suffix(&key);
                let subject = self.preset.subject(&place_of(url, root.len(), false));
                if subject.map(|subject| subject.repository) == self.name {
                    prefixes.insert(url.to_owned());
                }
            }
        } else {
            let folder = format!("{root}{folder}");
            prefixes.retain(|prefix| !prefix.starts_with(&folder));
            prefixes.insert(folder);
        }
        // An absent member may have the pages. Their ends are also those of the documents of single versions in the folder.
        for page in &pages {
            prefixes.insert(format!("{}#", page.located.target.key));
            ends.extend(reader.key_suffixes(page, MirrorStep::Whole));
        }
        if !prefixes.is_empty() {
            cache
                .revoke(Revocation { prefixes: Vec::from_iter(prefixes), ends, hub_root: None })
                .await;
        }
    }

    fn usual_page(&self) -> Option<NodePath> {
        let kind = self.preset.record_kind()?;
        let record = ArtifactRecord::new(kind, self.name.clone()?, String::new());
        self.reader.locate(&kind.rules().list_path(&record)?)
    }

    /// The refused page, or else the usual one, in each format.
    fn pages(&self) -> Vec<NodePath> {
        let is_page = self.path.located.resource.rewrite().is_some();
        let page = if is_page { Some(self.path.clone()) } else { self.usual_page() };
        let Some(page) = page else { return Vec::new() };
        let Resource { form, accept, .. } = page.located.resource;
        let formats = [accept].into_iter().chain(self.preset.other_form(accept));
        formats.map(|accept| page.in_form(form, accept)).collect()
    }

    /// Returns the keys of the recorded files, and of the stored files on the login's `pages`. Other members may have them.
    async fn listed_files(&self, pages: &[NodePath]) -> BTreeSet<String> {
        let Some(records) = RecordReader::load(self.reader, &self.path.located.place).await else {
            return BTreeSet::new();
        };
        let key_of =
            |path: &str| Some(without_suffix(&records.locate(path)?.located.target.key).to_owned());
        let client = self.reader.client_request;
        let node_url = client.node_url();
        let mut linked = BTreeSet::new();
        for page in pages {
            for link in self.links_on(page).await.unwrap_or_default() {
                let path = link.strip_prefix(&node_url).unwrap_or(&link);
                linked.extend(path.strip_prefix(client.route_path()).and_then(key_of));
                tokio::task::consume_budget().await;
            }
        }
        let linked = Vec::from_iter(linked);
        let mut keys = BTreeSet::new();
        if !linked.is_empty() {
            let are_stored = records.source.are_stored(&linked).await;
            let stored = linked.into_iter().zip(are_stored).filter(|(_, is_stored)| *is_stored);
            keys.extend(stored.map(|(key, _)| key));
        }
        for record in records.all() {
            let artifact = &record.artifact;
            let paths = artifact.files.iter().flat_map(|file| artifact.candidate_paths(file));
            keys.extend(paths.filter_map(|path| key_of(&path)));
        }
        keys
    }

    async fn links_on(&self, page: &NodePath) -> Option<Vec<String>> {
        let source = PageSource::stored(self.reader.get_stored(page, MirrorStep::Whole).await?)?;
        let table = source.into_table(self.preset.family(), &page.located.place.path).await?;
        Some(
            table
                .entries()
                .filter_map(ReleaseRow::link)
                .map(|link| without_suffix(&link).to_owned())
                .collect(),
        )
    }
}

/// The part of a key or a link that all signatures and entries of a file share.
fn without_suffix(url: &str) -> &str {
    url.split(['?', '#']).next().unwrap_or(url)
}
