//! [`ReaderView`]: the one place that decides what the inventory shows to a client that is no operator.
//!
//! The view takes keys, records and keeps away before any version is derived from them. So names, files, tags and sums are those of a
//! node at which nothing else was ever stored. A key stays only if the client may read its path and its package's page, and one of these holds:
//!
//! - It is the key that a request without a login for the service has, and the service has answered that with the file.
//! - It is a file of an own version that the mirror serves, or of a version that was imported or kept for all its clients.
use std::collections::HashSet;
use std::fmt;
use std::sync::Arc;

use straightway_mirrors::Family;
use straightway_mirrors::record::{ArtifactRecord, Audience, RecordedFile};
use straightway_proxy::key::ResponseKey;
use straightway_proxy::probe::{KeyForm, Probe, StoredKey};
use straightway_proxy::route::{HostPattern, spelling};
use straightway_proxy::transfer::{BundleOperator, EntrySelector, TransferMirror};
use straightway_proxy::{Proxy, Route};

use crate::ledger::{SiteLedger, is_own_file};
use crate::stored::Artifact;
use crate::stored::batch::ProbeBatch;
use crate::stored::repository::StoredRepository;

/// The paths that one client may read.
pub trait PathRights: fmt::Debug + Send + Sync {
    /// Whether the client may read `path`, which is percent-encoded and relative to the mirror `route`.
    fn may_read(&self, route: &Route, path: &str) -> bool;
}

/// The mirrors as one client sees them.
#[derive(Debug)]
pub(crate) struct ReaderView {
    rights: Arc<dyn PathRights>,
    mirrors: Vec<TransferMirror>,
    ledger: Arc<SiteLedger>,
}

/// What a client sees of a repository at one mirror.
struct VisiblePart<'a> {
    route: &'a Arc<Route>,
    /// The versions whose records it sees.
    versions: HashSet<String>,
    keys: HashSet<String>,
}

impl ReaderView {
    pub(crate) fn new(
        rights: Arc<dyn PathRights>,
        proxy: Option<&Arc<Proxy>>,
        ledger: Arc<SiteLedger>,
    ) -> Self {
        let mirrors = proxy.map_or_else(Vec::new, |proxy| {
            proxy.routes.load().iter().filter_map(|route| mirror_at(proxy, route)).collect()
        });
        Self { rights, mirrors, ledger }
    }

    /// Drops the keys of stored refusals, which prove no right, although they have the stem or the digest of a login's file.
    pub(super) async fn drop_refusals(repository: &mut StoredRepository, batch: &ProbeBatch) {
        let has_head = |key: &StoredKey| matches!(key.form(), KeyForm::Name | KeyForm::Whole);
        let heads = repository.keys.iter().filter(|key| has_head(key));
        let mut results =
            batch.probe(heads.map(|key| Probe::Head(key.key.clone()))).await.into_iter();
        repository
            .keys
            .retain(|key| !has_head(key) || results.next().is_some_and(|it| it.is_found));
    }

    /// Leaves of `repository` what the client sees at the first mirror of its origin that shows any of it.
    pub(super) fn narrow(&self, repository: &mut StoredRepository) {
        let mirrors = self.mirrors.iter();
        let part = mirrors
            .filter(|mirror| mirror.route().shares_records_with(&repository.route))
            .filter(|mirror| page_path(repository).is_none_or(|path| self.may_read(mirror, &path)))
            .map(|mirror| self.visible_part(mirror, repository))
            .find(|part| !part.keys.is_empty() || !part.versions.is_empty());
        let Some(VisiblePart { route, versions, keys }) = part else {
            repository.keys.clear();
            repository.records.clear();
            repository.keeps.clear();
            return;
        };
        let stems: HashSet<_> = keys.iter().map(|key| ResponseKey::parse(key).stem).collect();
        let preset = repository.preset;
        repository.keys.retain(|key| {
            keys.contains(&key.key)
                || key.form() == KeyForm::Body && stems.contains(key.stem())
                // The key of a page depends on the client's host name. A page makes no version, and only says that one is listed.
                || preset.family().is_package()
                    && preset.subject(&key.place()).is_some_and(|subject| subject.file.is_none())
        });
        repository.records.retain(|record| versions.contains(&record.artifact.version));
        repository.keeps.retain(|keep| versions.contains(&keep.version));
        repository.route = route.clone();
        // A node counts the pulls of a name at all its mirrors together.
        if self.mirrors.iter().filter(|it| it.route().preset() == Some(preset)).count() > 1 {
            repository.pulls.clear();
        }
    }

    /// Corrects the `versions` of a [narrowed](Self::narrow) repository, for which the inventory may have chosen another mirror, and
    /// drops those of which the client can read no file.
    pub(super) fn finish(repository: &StoredRepository, versions: &mut Vec<Artifact>) {
        versions.retain_mut(|version| {
            version.route = repository.route.clone();
            // A query may be a client's login, which the key does not tell.
            version.files.retain(|file| !file.link().contains('?'));
            let has_file = match repository.preset.family() {
                Family::Image => true,
                // The pull of a gated model stores its list of files for all clients.
                Family::Hub => version.files.iter().any(|file| file.has_name_entry || file.is_kept),
                Family::Package(_) => !version.files.is_empty(),
            };
            has_file && version.denial().is_none()
        });
    }

    /// Whether a request of the client for `path` would reach `mirror`, and pass its tokens and rules.
    fn may_read(&self, mirror: &TransferMirror, path: &str) -> bool {
        mirror.serves(path) && self.rights.may_read(mirror.route(), path)
    }

    fn visible_part<'a>(
        &self,
        mirror: &'a TransferMirror,
        repository: &StoredRepository,
    ) -> VisiblePart<'a> {
        let route = mirror.route();
        // The files of an own version have the keys of public ones, already while its first upload is running.
        let is_own_name =
            repository.is_own()
                || self.mirrors.iter().map(TransferMirror::route).any(|other| {
                    other.shares_records_with(route) && other.reserves(&repository.name)
                });
        let is_visible = |record: &ArtifactRecord| {
            let is_served = if is_own_name {
                record.is_own && route.shows_own(record)
            } else {
                record.chosen_files().all(|file| is_for_all_clients(route, record, file))
            };
            let mut paths = record.files.iter().map(|file| record.path_of(file)).peekable();
            is_served && paths.peek().is_some() && paths.all(|path| self.may_read(mirror, &path))
        };
        let records = repository.records.iter().map(|record| &record.artifact);
        let (mut visible, hidden): (Vec<_>, Vec<_>) = records.partition(|it| is_visible(it));
        // A package has a record for each index that lists it.
        let hidden_versions: HashSet<_> = hidden.iter().map(|record| &record.version).collect();
        visible.retain(|record| !hidden_versions.contains(&record.version));
        let recorded_paths: HashSet<_> = visible
            .iter()
            .flat_map(|record| record.chosen_files().flat_map(|file| record.candidate_paths(file)))
            .map(|path| spelling::path(&path).into_owned())
            .collect();
        // A private index may keep its files on an open host, under paths that only its page reveals.
        let is_public_page = |key: &StoredKey| {
            let subject = repository.preset.subject(&key.place());
            subject.is_some_and(|it| it.version.is_none())
                && is_anonymous(mirror, key, &repository.path_of(key))
        };
        let shows_other_hosts =
            page_path(repository).is_none() || repository.keys.iter().any(is_public_page);
        let keys = repository.keys.iter().filter(|key| {
            let path = repository.path_of(key);
            recorded_paths.contains(&*spelling::path(&path))
                || !is_own_name
                    && (shows_other_hosts || !key.is_elsewhere)
                    && self.may_read(mirror, &path)
                    && is_anonymous(mirror, key, &path)
                    && !is_own_file(&self.ledger.read(), &key.key)
        });
        VisiblePart {
            route,
            keys: keys.map(|key| key.key.clone()).collect(),
            versions: visible.iter().map(|record| record.version.clone()).collect(),
        }
    }
}

/// The path below a mirror of the page that lists a package's versions.
fn page_path(repository: &StoredRepository) -> Option<String> {
    let kind = repository.preset.family().package()?;
    Some(kind.index_folder().unwrap_or_default().to_owned() + &kind.page_of(&repository.name)?.path)
}

fn mirror_at(proxy: &Arc<Proxy>, route: &Route) -> Option<TransferMirror> {
    let host = match &route.settings.host {
        Some(HostPattern::Below(suffix)) => format!("mirror{suffix}"),
        _ => String::new(),
    };
    let operator =
        BundleOperator { host, route: Some(route.name().to_string()), ..BundleOperator::default() };
    proxy.select_mirror(&operator, route.preset()?.record_kind()?, None).ok()
}

/// Whether the ledger says that the clients of `route` need no login for `file`.
fn is_for_all_clients(route: &Route, record: &ArtifactRecord, file: &RecordedFile) -> bool {
    let key_path = route.key_path();
    file.readers.audience(&route.key_scope()) != Audience::Logins
        || file.readers.audience(&key_path) == Audience::All
        || file.readers.audience("") == Audience::All && !record.is_imported_elsewhere(&key_path)
}

/// Whether a request for `path` without a login looks `key` up.
fn is_anonymous(mirror: &TransferMirror, key: &StoredKey, path: &str) -> bool {
    let parsed = ResponseKey::parse(&key.key);
    let looked_up = parsed.variant.map_or(parsed.head, |variant| variant.list);
    // Most keys have no hash, and building a request for each would take as long as the rest of a scan.
    if matches!(looked_up.strip_prefix(parsed.stem), Some("" | "#name")) {
        return mirror.route().key_scope().is_empty();
    }
    let requests = match parsed.form {
        KeyForm::Name => Vec::from_iter(mirror.request(path, &EntrySelector::Name).ok()),
        KeyForm::Whole => mirror.anonymous_requests(path, None),
        KeyForm::Body | KeyForm::Blob => Vec::new(),
    };
    requests.iter().any(|request| request.key() == looked_up)
}
