//! [`ClientTrials`]: decides for health, `ls` and `verify` whether clients get a kept version, by making their requests.
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use futures_util::future::BoxFuture;
use straightway_ledger::{File, FileRole, ItemId, Text};
use straightway_mirrors::record::{RecordReason, StoredRecord};
use straightway_mirrors::{ArtifactName, Family, HubRepository};
use straightway_proxy::keep::{Completeness, KeepablePath, StemSummary, TrialOutcome};
use straightway_proxy::{RepositoryRecords, Route};

use super::files::StoredFiles;
use super::records::RecordCache;
use super::stored::locate_file;
use crate::fault::KeepFault;
use crate::ledger::SiteLedger;
use crate::proxy_slot::ProxySlot;

/// Maximum number of recorded commits that are searched for a lost proof. A mirror searches as many.
const MAX_OTHER_COMMITS: usize = 32;
/// How often a failing trial is made while commands change the ledger.
const MAX_ATTEMPTS: usize = 3;

/// Reads kept versions: their entries in the ledger, their parsed records and their stored files.
#[derive(Debug)]
pub(crate) struct KeptView {
    pub(crate) ledger: Arc<SiteLedger>,
    pub(crate) proxy: ProxySlot,
    pub(crate) records: RecordCache,
    pub(crate) files: Arc<StoredFiles>,
}

/// The trials of one scan or command.
#[derive(Default)]
pub(crate) struct ClientTrials {
    /// The stem of the last document that was served, because all versions of a package share their page.
    served_stem: String,
}

/// Why a trial has not passed.
pub(crate) enum TrialFailure {
    Fault(KeepFault),
    /// The node cannot tell now.
    Unknown,
}

struct ItemTrial<'a> {
    view: &'a KeptView,
    id: &'a ItemId,
    files: &'a [File],
    /// The [`file_name`] of each response that the caller has not found, with all files of that name.
    absent_names: HashMap<&'a str, Vec<&'a File>>,
    /// The revisions at which a mirror looks for a lost name entry.
    other_revisions: Vec<Text>,
    served_stem: &'a mut String,
    is_recorded: bool,
    is_own: bool,
    /// Whether a file has passed only because a login or another member has it.
    relies_on_proof: bool,
    /// The [`file_name`] of each file that was kept for clients without a login. Read from the records on first use.
    open_names: Option<HashSet<String>>,
}

impl From<KeepFault> for TrialFailure {
    fn from(fault: KeepFault) -> Self {
        Self::Fault(fault)
    }
}

impl ClientTrials {
    /// Requests the files, the list and the tags of a kept item as a client would while the service is down. `absent_keys` are the keys of
    /// its files of which a part is in no cache.
    pub(crate) fn run<'a>(
        &'a mut self,
        view: &'a KeptView,
        id: &'a ItemId,
        absent_keys: &'a [String],
    ) -> BoxFuture<'a, Result<(), TrialFailure>> {
        Box::pin(async move {
            let mut result = Ok(());
            for _ in 0..MAX_ATTEMPTS {
                let revision = view.ledger.revision.count();
                result = self.run_once(view, id, absent_keys).await;
                if result.is_ok() || view.ledger.revision.count() == revision {
                    break;
                }
            }
            if view.ledger.is_behind() { Err(TrialFailure::Unknown) } else { result }
        })
    }

    async fn run_once(
        &mut self,
        view: &KeptView,
        id: &ItemId,
        absent_keys: &[String],
    ) -> Result<(), TrialFailure> {
        let files: Vec<_>;
        let documents: Vec<_>;
        let mut trial = {
            let ledger = view.ledger.read();
            let Some(item) = ledger.item(id).filter(|item| item.is_held()) else { return Ok(()) };
            if let Some(name) =
                id.repository().filter(|name| !item.is_own() && ledger.is_own_name(name))
            {
                let noun = match name.mirror.family() {
                    Some(Family::Hub) => "model",
                    Some(Family::Image) => "image",
                    Some(Family::Package(_)) | None => "package",
                };
                return Err(KeepFault::OwnName(noun).into());
            }
            files = item.files().filter(|file| !file.stored.is_empty()).cloned().collect();
            documents =
                item.files().filter(|file| file.role == FileRole::Document).cloned().collect();
            ItemTrial {
                view,
                id,
                files: &files,
                absent_names: group_by_name(&files, absent_keys),
                other_revisions: vec![Text::from("main")],
                served_stem: &mut self.served_stem,
                is_recorded: item.is_recorded(),
                is_own: item.is_own(),
                relies_on_proof: false,
                open_names: None,
            }
        };
        let route = trial.try_files().await?;
        // Lists and tags are requested at the route of the files, but another route may have taken their paths.
        let routes = view.proxy.routes();
        if documents.iter().any(|file| !file.url.is_empty() && locate_file(&routes, file).is_none())
        {
            return Err(KeepFault::Unrouted.into());
        }
        trial.try_records(route).await
    }
}

impl<'a> ItemTrial<'a> {
    /// Returns the route of the files, if any is stored.
    async fn try_files(&mut self) -> Result<Option<Arc<Route>>, TrialFailure> {
        let routes = self.view.proxy.routes();
        // A branch or tag may have moved on, so a recorded version is judged by the paths that name it.
        let skips_pointers =
            self.is_recorded && self.files.iter().any(|file| file.role == FileRole::Distinct);
        let is_later_page = |url: &str| url.contains("cursor=");
        let lacks_first_page =
            self.absent_names.keys().any(|key| key.contains("/tree/") && !is_later_page(key));
        let (stored, absent) = self.stored_and_absent_files();
        // Only the version's list tells that another commit has the same file, and a record lists it only while a file is left.
        let has_list = !lacks_first_page
            && (!stored.is_empty() || self.files.iter().any(|file| file.key.contains("/tree/")));
        if has_list && !absent.is_empty() {
            self.add_other_commits();
        }
        let lacks_file = absent.iter().any(|file| file.role != FileRole::Document);
        let mut route = None;
        for file in stored.into_iter().chain(absent) {
            tokio::task::consume_budget().await;
            let (host, url_path) = file.host_and_path();
            let Some(path) = locate_file(&routes, file) else {
                return Err(TrialFailure::Fault(match routes.choose(host, url_path) {
                    _ if file.url.is_empty() => KeepFault::Path("a file".to_owned()),
                    Ok(Some(route)) if !route.settings.cache => KeepFault::Uncached,
                    _ => KeepFault::Unrouted,
                }));
            };
            if !self.is_own
                && self.id.repository().is_some_and(|name| path.route().reserves(&name.name))
            {
                return Err(KeepFault::Reserved.into());
            }
            route.get_or_insert_with(|| path.route().clone());
            let is_absent = self.absent_names.contains_key(file_name(&file.key));
            let is_needless = if file.role == FileRole::Document {
                // A record stands in for documents, but a stored first page of a list still links to the next one. The record
                // answers for that page too, for clients who have its files.
                let is_proved = self.relies_on_proof && !lacks_file;
                self.is_recorded && (is_proved || lacks_first_page || !is_later_page(url_path))
            } else {
                path.is_by_branch_or_tag()
                    && self.id.repository().is_some()
                    && (skips_pointers || !is_absent)
            };
            if is_needless {
                continue;
            }
            let may_be_proved = match self.request(&path).await? {
                TrialOutcome::Served => continue,
                TrialOutcome::MayNeedLogin => {
                    !self.is_own && !self.needed_no_login(path.route(), file).await
                }
                TrialOutcome::Elsewhere => true,
                _ => is_absent && self.has_login_at_branch(file).await?,
            };
            if !may_be_proved || is_absent && !self.has_proof(file).await {
                return Err(path_fault(url_path).into());
            }
            self.relies_on_proof = true;
        }
        Ok(route)
    }

    /// Returns the files that were stored with their bodies and are still there, and the absent files and documents.
    fn stored_and_absent_files(&self) -> (Vec<&'a File>, Vec<&'a File>) {
        let stored_names = names_with_bodies(self.files);
        let (absent, mut stored): (Vec<_>, Vec<_>) = self
            .files
            .iter()
            .partition(|file| self.absent_names.contains_key(file_name(&file.key)));
        stored.retain(|file| {
            file.role != FileRole::Document
                && file.stored.name
                && !file.url.is_empty()
                && stored_names.contains(file_name(&file.key))
        });
        (stored, absent)
    }

    /// The entries of an absent `file` by its commit and by its branches. A mirror also looks at other revisions, where only a digest
    /// tells that the file is the same.
    fn spellings(&self, file: &File) -> Vec<File> {
        let name = file_name(&file.key);
        let others = self.other_revisions.iter().filter_map(|revision| {
            let respell = |url: &str| {
                let (repository, _) = url.split_once("/resolve/")?;
                Some(Text::from(format!("{repository}/resolve/{revision}/{name}")))
            };
            Some(File { key: respell(&file.key)?, url: respell(&file.url)?, ..File::default() })
        });
        let namesakes = self.absent_names.get(name).into_iter().flatten().copied();
        let kept = namesakes.filter(|other| other.bytes == file.bytes);
        kept.cloned().chain(others.filter(|_| file.blob.is_some())).collect()
    }

    fn add_other_commits(&mut self) {
        // An own model is read only at its own paths.
        let Some(repository) = self.id.repository().filter(|_| !self.is_own) else { return };
        let ledger = self.view.ledger.read();
        let recorded = ledger.versions(repository).filter(|(_, item)| item.is_recorded());
        self.other_revisions.extend(recorded.take(MAX_OTHER_COMMITS).filter_map(
            |(id, _)| match id {
                ItemId::Version(_, commit) if id != self.id => Some(commit.clone()),
                _ => None,
            },
        ));
    }

    /// Whether clients could read `file` without a login when it was kept, so that a login's proof is not enough.
    async fn needed_no_login(&mut self, route: &Arc<Route>, file: &File) -> bool {
        if self.open_names.is_none() {
            let records = self.load_records(route).await.unwrap_or_default();
            let mut names = HashSet::new();
            for record in self.records_of_item(&records) {
                for file in &record.artifact.files {
                    tokio::task::consume_budget().await;
                    if file.readers.needed_no_login() {
                        let paths = record.artifact.candidate_paths(file);
                        let paths =
                            paths.iter().filter_map(|path| KeepablePath::relative_to(route, path));
                        names.extend(paths.map(|path| file_name(&path.stem()).to_owned()));
                    }
                }
            }
            self.open_names = Some(names);
        }
        self.open_names.as_ref().is_some_and(|names| names.contains(file_name(&file.key)))
    }

    /// Loads the records of all versions of the item's repository.
    async fn load_records(&self, route: &Route) -> Option<Arc<RepositoryRecords>> {
        let name = ArtifactName {
            kind: route.preset()?,
            repository: self.id.repository()?.name.to_string(),
            version: None,
            is_beginning: false,
        };
        self.view.records.get(&name).await
    }

    fn records_of_item<'r>(&self, records: &'r RepositoryRecords) -> Vec<&'r StoredRecord> {
        let ItemId::Version(repository, version) = self.id else { return Vec::new() };
        records.of_version(&repository.mirror.root, version)
    }

    /// Whether a login has a proof for another spelling of `file`, which stands in for a lost one.
    async fn has_login_at_branch(&self, file: &File) -> Result<bool, TrialFailure> {
        for other in self.spellings(file) {
            if let Some(path) = locate_file(&self.view.proxy.routes(), &other)
                && self.request(&path).await? == TrialOutcome::MayNeedLogin
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether some cache has a name entry of `file`, and some cache its body, under any revision.
    async fn has_proof(&self, file: &File) -> bool {
        let mut stems: Vec<_> =
            self.spellings(file).iter().map(|other| other.key.to_string()).collect();
        let name_count = stems.len();
        stems.extend(file.blob.as_ref().map(ToString::to_string));
        let contents = self.view.files.contents(&stems).await;
        // A branch may have moved on to other bytes.
        let names_file = |name: &StemSummary| {
            name.is_reachable_by_url()
                && file
                    .blob
                    .as_ref()
                    .zip(name.digest.as_ref())
                    .is_none_or(|(blob, digest)| blob.ends_with(digest))
        };
        contents.iter().take(name_count).any(names_file)
            && contents.iter().any(|content| content.part == Completeness::Body)
    }

    async fn try_records(&mut self, route: Option<Arc<Route>>) -> Result<(), TrialFailure> {
        let (ItemId::Version(..), Some(route)) = (self.id, route) else {
            return Ok(());
        };
        let Some(kind) = route.preset() else { return Ok(()) };
        let records = self.load_records(&route).await.unwrap_or_default();
        let tags: Vec<_> = self.view.ledger.read().tags_at(self.id).cloned().collect();
        for record in self.records_of_item(&records) {
            let artifact = &record.artifact;
            if !kind.family().is_package() {
                self.try_unkept_files(&route, record).await?;
            }
            if kind.family() == Family::Hub
                && self.lists_by_tags(&route, &artifact.repository, &tags).await?
            {
                continue;
            }
            let rules = artifact.kind.rules();
            if let Some(path) = rules.list_path(artifact)
                && !self.passes_document(&route, &path, record).await?
            {
                return Err(path_fault(&format!("{}{path}", route.settings.path)).into());
            }
            for tag in &tags {
                if let Some(path) = rules.pointer_paths(&artifact.repository, tag).first()
                    && !self.passes_document(&route, path, record).await?
                {
                    return Err(KeepFault::Tag(tag.to_string()).into());
                }
            }
        }
        Ok(())
    }

    /// Whether an undamaged model is listed under each of its tags. One request proves both the tag and the list, and takes a quarter of
    /// the lookups of a description, which would also name all files.
    async fn lists_by_tags(
        &self,
        route: &Arc<Route>,
        name: &str,
        tags: &[Text],
    ) -> Result<bool, TrialFailure> {
        if tags.is_empty() || !self.absent_names.is_empty() || self.relies_on_proof {
            return Ok(false);
        }
        for tag in tags {
            let path = HubRepository::from_name(name).list_path(&tag.replace('/', "%2F"));
            let Some(path) = KeepablePath::relative_to(route, &path) else { return Ok(false) };
            if self.request(&path).await? != TrialOutcome::Served {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Tries the files that the version needs, but that no command has stored, or that a purge has taken.
    async fn try_unkept_files(
        &self,
        route: &Arc<Route>,
        record: &StoredRecord,
    ) -> Result<(), TrialFailure> {
        let stored_names = names_with_bodies(self.files);
        let mut unkept_files = Vec::new();
        for file in &record.artifact.files {
            tokio::task::consume_budget().await;
            if file.is_omitted || stored_names.contains(file.name.as_str()) {
                continue;
            }
            let Some(path) = KeepablePath::relative_to(route, &record.artifact.path_of(file))
            else {
                continue;
            };
            if !stored_names.contains(file_name(&path.stem())) {
                unkept_files.push((file, path));
            }
        }
        // The record of a warmed image also lists the platforms that only clients have pulled, and does not tell their layers apart.
        if record.reason != RecordReason::Imported
            && record.artifact.kind.family() == Family::Image
            && unkept_files.iter().any(|(file, _)| file.name.starts_with("manifests/"))
        {
            return Ok(());
        }
        for (file, path) in unkept_files {
            if self.request(&path).await? == TrialOutcome::Served {
                continue;
            }
            let stem = path.stem();
            let body_stem = path.blob_key(Some(&file.digest.to_string())).unwrap_or(stem.clone());
            let contents = self.view.files.contents(&[stem, body_stem]).await;
            if !matches!(&contents[..], [name, body] if name.is_reachable_by_url() && body.part == Completeness::Body)
            {
                return Err(KeepFault::LacksFile(file.name.clone()).into());
            }
        }
        Ok(())
    }

    /// Whether the readers of the version's files get its list or tag at `path`.
    async fn passes_document(
        &mut self,
        route: &Arc<Route>,
        path: &str,
        record: &StoredRecord,
    ) -> Result<bool, TrialFailure> {
        let Some(path) = KeepablePath::relative_to(route, path) else { return Ok(true) };
        let stem = path.stem();
        let StoredRecord { artifact, reason, .. } = record;
        let is_imported = *reason == RecordReason::Imported;
        // A record answers for those who may read its files. But a private package is listed only for those who have its page, even if
        // the records of other versions make one.
        let needs_page = artifact.kind.family().is_package()
            && !is_imported
            && !artifact.is_listed_in(&route.key_scope());
        if self.relies_on_proof && !needs_page {
            return Ok(true);
        }
        let outcome = if *self.served_stem == stem {
            TrialOutcome::Served
        } else {
            self.request(&path).await?
        };
        if outcome == TrialOutcome::Served {
            self.served_stem.clone_from(&stem);
        }
        let had_no_login = is_imported || !artifact.page_scopes.is_empty();
        Ok(match outcome {
            TrialOutcome::Served if !needs_page => true,
            TrialOutcome::MayNeedLogin if had_no_login && !self.relies_on_proof => false,
            _ => {
                self.view.files.contents(&[stem]).await.iter().any(StemSummary::is_reachable_by_url)
            }
        })
    }

    /// Tries `path`. Fails for the outcomes that no stored proof can outweigh.
    async fn request(&self, path: &KeepablePath) -> Result<TrialOutcome, TrialFailure> {
        tokio::task::yield_now().await;
        match path.try_without_service(self.view.proxy.get().ok_or(KeepFault::Unrouted)?).await {
            TrialOutcome::Refused(message) => Err(KeepFault::Refused(message).into()),
            TrialOutcome::NeedsRouteCredentials => Err(KeepFault::RouteCredentials.into()),
            TrialOutcome::Unknown => Err(TrialFailure::Unknown),
            outcome => Ok(outcome),
        }
    }
}

/// Maps the [`file_name`] of each key to the files of that name.
fn group_by_name<'a>(files: &'a [File], keys: &'a [String]) -> HashMap<&'a str, Vec<&'a File>> {
    let mut groups: HashMap<_, _> = keys.iter().map(|key| (file_name(key), Vec::new())).collect();
    for file in files {
        if let Some(group) = groups.get_mut(file_name(&file.key)) {
            group.push(file);
        }
    }
    groups
}

fn names_with_bodies(files: &[File]) -> HashSet<&str> {
    let with_bodies = files.iter().filter(|file| file.stored.body || file.stored.blob);
    with_bodies.map(|file| file_name(&file.key)).collect()
}

/// Identifies a file within its version. A model's file has a key by its commit and one by its branch, and either may have the body.
fn file_name(key: &str) -> &str {
    let revision_and_name = key.split_once("/resolve/").and_then(|(_, rest)| rest.split_once('/'));
    revision_and_name.map_or(key, |(_, name)| name)
}

/// Leaves out the query, which may have a signature.
fn path_fault(path: &str) -> KeepFault {
    KeepFault::Path(path.split('?').next().unwrap_or(path).to_owned())
}
