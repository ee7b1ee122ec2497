//! [`ClientTrials`]: decides for health, `ls` and `verify` whether clients get a kept version, by making their requests.
//!
//! The callers know which responses are absent, so a trial takes only those and a sample of the others.
use std::collections::HashSet;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use straightway_ledger::{File, FileRole, ItemId, Text};
use straightway_mirrors::record::{ArtifactShape, RecordReason, StoredRecord};
use straightway_mirrors::{ArtifactName, HubRepository};
use straightway_proxy::Route;
use straightway_proxy::keep::{Completeness, KeepablePath, StemSummary, TrialOutcome};

use super::service::Keeps;
use super::stored::locate_file;
use crate::fault::KeepFault;

/// Maximum number of an item's stored files that are tried. Settings affect the files of a version alike.
const MAX_SAMPLES: usize = 64;
/// Maximum number of commits that are searched for a lost proof. A mirror searches more, because it also has the unkept ones.
const MAX_OTHER_COMMITS: usize = 4;
/// How often a failing trial is made while commands change the ledger.
const MAX_ATTEMPTS: usize = 3;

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
    keeps: &'a Keeps,
    id: &'a ItemId,
    files: &'a [File],
    /// The [`file_name`] of each response that the caller has not found.
    absent_names: HashSet<&'a str>,
    served_stem: &'a mut String,
    is_recorded: bool,
    is_own: bool,
    /// Whether a file has passed only because a login or another member has it.
    relies_on_proof: bool,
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
        keeps: &'a Keeps,
        id: &'a ItemId,
        absent_keys: &'a [String],
    ) -> BoxFuture<'a, Result<(), TrialFailure>> {
        Box::pin(async move {
            let mut result = Ok(());
            for _ in 0..MAX_ATTEMPTS {
                let revision = keeps.ledger.revision.count();
                result = self.run_once(keeps, id, absent_keys).await;
                if result.is_ok() || keeps.ledger.revision.count() == revision {
                    break;
                }
            }
            if keeps.is_behind() { Err(TrialFailure::Unknown) } else { result }
        })
    }

    async fn run_once(
        &mut self,
        keeps: &Keeps,
        id: &ItemId,
        absent_keys: &[String],
    ) -> Result<(), TrialFailure> {
        let files: Vec<_>;
        let mut trial = {
            let ledger = keeps.ledger.read();
            let Some(item) = ledger.item(id).filter(|item| item.is_held()) else { return Ok(()) };
            if !item.is_own() && id.repository().is_some_and(|name| ledger.is_own_name(name)) {
                return Err(KeepFault::OwnName.into());
            }
            files = item.files().filter(|file| !file.stored.is_empty()).cloned().collect();
            ItemTrial {
                keeps,
                id,
                files: &files,
                absent_names: absent_keys.iter().map(|key| file_name(key)).collect(),
                served_stem: &mut self.served_stem,
                is_recorded: item.is_recorded(),
                is_own: item.is_own(),
                relies_on_proof: false,
            }
        };
        let route = trial.try_files().await?;
        trial.try_records(route).await
    }
}

impl ItemTrial<'_> {
    /// Returns the route of the files, if any is stored.
    async fn try_files(&mut self) -> Result<Option<Arc<Route>>, TrialFailure> {
        let routes = self.keeps.routes();
        // A branch or tag may have moved on, so a recorded version is judged by the paths that name it.
        let skips_pointers =
            self.is_recorded && self.files.iter().any(|file| file.role == FileRole::Distinct);
        let is_later_page = |url: &str| url.contains("cursor=");
        let lacks_first_page =
            self.absent_names.iter().any(|key| key.contains("/tree/") && !is_later_page(key));
        let mut route = None;
        for file in choose_files(self.files, &self.absent_names) {
            let (host, url_path) = file.host_and_path();
            let Some(path) = locate_file(&routes, file) else {
                return Err(TrialFailure::Fault(match routes.choose(host, url_path) {
                    _ if file.url.is_empty() => KeepFault::Path("a file".to_owned()),
                    Ok(Some(route)) if !route.settings.cache => KeepFault::Uncached,
                    _ => KeepFault::Unrouted,
                }));
            };
            route.get_or_insert_with(|| path.route().clone());
            let is_absent = self.absent_names.contains(file_name(&file.key));
            let is_needless = if file.role == FileRole::Document {
                // A record stands in for documents, but a stored first page of a list still links to the next one.
                self.is_recorded && (lacks_first_page || !is_later_page(url_path))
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
                TrialOutcome::MayNeedLogin => !self.is_own,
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

    /// The entries of `file` by its commit and by its branches. A mirror also looks at other revisions, where only a digest tells that
    /// the file is the same.
    fn spellings(&self, file: &File) -> Vec<File> {
        let name = file_name(&file.key);
        let others = self.other_revisions().into_iter().filter_map(|revision| {
            let respell = |url: &str| {
                let (repository, _) = url.split_once("/resolve/")?;
                Some(Text::from(format!("{repository}/resolve/{revision}/{name}")))
            };
            Some(File { key: respell(&file.key)?, url: respell(&file.url)?, ..File::default() })
        });
        let kept = self
            .files
            .iter()
            .filter(|other| other.bytes == file.bytes && file_name(&other.key) == name);
        kept.cloned().chain(others.filter(|_| file.blob.is_some())).collect()
    }

    /// Returns `main`, and on a single node the first other commits. A member finds only those in its own cache, so they prove nothing.
    fn other_revisions(&self) -> Vec<Text> {
        let mut revisions = vec![Text::from("main")];
        if let Some(repository) = self.id.repository().filter(|_| self.keeps.cluster().is_none()) {
            let ledger = self.keeps.ledger.read();
            let versions = ledger.versions(repository).take(MAX_OTHER_COMMITS);
            revisions.extend(versions.filter_map(|(id, _)| match id {
                ItemId::Version(_, commit) if id != self.id => Some(commit.clone()),
                _ => None,
            }));
        }
        revisions
    }

    /// Whether a login has a proof for another spelling of `file`, which stands in for a lost one.
    async fn has_login_at_branch(&self, file: &File) -> Result<bool, TrialFailure> {
        for other in self.spellings(file) {
            if let Some(path) = locate_file(&self.keeps.routes(), &other)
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
        let contents = self.keeps.contents(&stems).await;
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
        let (ItemId::Version(repository, version), Some(route)) = (self.id, route) else {
            return Ok(());
        };
        let Some(kind) = route.preset() else { return Ok(()) };
        let name = ArtifactName {
            kind,
            repository: repository.name.to_string(),
            version: None,
            is_beginning: false,
        };
        let records = self.keeps.records.get(&name).await.unwrap_or_default();
        let tags: Vec<_> = self.keeps.ledger.read().tags_at(self.id).cloned().collect();
        for record in &records.versions {
            let StoredRecord { artifact, root, reason, .. } = record;
            if *artifact.version != **version || **root != *repository.mirror.root {
                continue;
            }
            if *reason == RecordReason::Imported && kind.has_blobs() {
                self.try_unkept_files(&route, record).await?;
            }
            if kind.is_hub() && self.lists_by_tags(&route, &artifact.repository, &tags).await? {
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

    /// Tries the files that the version needs, but that no command has stored.
    async fn try_unkept_files(
        &self,
        route: &Arc<Route>,
        record: &StoredRecord,
    ) -> Result<(), TrialFailure> {
        let stored_names = names_with_bodies(self.files);
        for file in &record.artifact.files {
            tokio::task::consume_budget().await;
            if file.is_omitted || stored_names.contains(file.name.as_str()) {
                continue;
            }
            let Some(path) = KeepablePath::relative_to(route, &record.artifact.path_of(file))
            else {
                continue;
            };
            let stem = path.stem();
            if stored_names.contains(file_name(&stem))
                || self.request(&path).await? == TrialOutcome::Served
            {
                continue;
            }
            let body_stem = path.blob_key(Some(&file.digest.to_string())).unwrap_or(stem.clone());
            let contents = self.keeps.contents(&[stem, body_stem]).await;
            if !matches!(&contents[..], [name, body] if name.is_reachable_by_url() && body.part == Completeness::Body)
            {
                return Err(KeepFault::NotImported(file.name.clone()).into());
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
        let needs_page = artifact.kind.shape() == ArtifactShape::Package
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
            _ => self.keeps.contents(&[stem]).await.iter().any(StemSummary::is_reachable_by_url),
        })
    }

    /// Tries `path`. Fails for the outcomes that no stored proof can outweigh.
    async fn request(&self, path: &KeepablePath) -> Result<TrialOutcome, TrialFailure> {
        tokio::task::yield_now().await;
        match path.try_without_service(self.keeps.proxy().ok_or(KeepFault::Unrouted)?).await {
            TrialOutcome::Refused(message) => Err(KeepFault::Refused(message).into()),
            TrialOutcome::NeedsRouteCredentials => Err(KeepFault::RouteCredentials.into()),
            TrialOutcome::Unknown => Err(TrialFailure::Unknown),
            outcome => Ok(outcome),
        }
    }
}

/// Returns an even sample of the files that were stored with their bodies, and then all absent files and documents.
fn choose_files<'a>(files: &'a [File], absent_names: &HashSet<&str>) -> Vec<&'a File> {
    let stored_names = names_with_bodies(files);
    let (absent, mut others): (Vec<_>, Vec<_>) =
        files.iter().partition(|file| absent_names.contains(file_name(&file.key)));
    others.retain(|file| {
        file.role != FileRole::Document
            && file.stored.name
            && !file.url.is_empty()
            && stored_names.contains(file_name(&file.key))
    });
    let step = others.len().div_ceil(MAX_SAMPLES).max(1);
    others.into_iter().step_by(step).chain(absent).collect()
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
