//! The rules of an import for own names: which versions become own ones, who may publish them, and that a published file never changes.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use straightway_ledger::{
    Action, Command, Discard, Item, LeaseId, Ledger, Removal, RepositoryId, Text,
};
use straightway_mirrors::bundle::SupersededFiles;
use straightway_mirrors::record::ArtifactRecord;
use straightway_mirrors::{Family, UpstreamLocation};
use straightway_proxy::clock::now_ms;
use straightway_proxy::{Route, Routes};
use tokio::time::{Instant, sleep};

use super::replacement::{Replacement, key_of, place_files};
use crate::bundle::{RecordWithMirror, image_name, repository_of};
use crate::error::KeepError;
use crate::keep::Keeps;
use crate::ledger::{Requester, SiteLedger, has_own_names_of, mirror_of};
use crate::proxy_slot::ProxySlot;

/// How long an import waits for an earlier one that publishes a file of the same name.
const TURN_TIMEOUT: Duration = Duration::from_secs(30);
const TURN_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// What the caller of an import may add.
#[derive(Clone, Copy)]
pub enum ImportRights<'a> {
    /// Any artifact.
    All,
    /// Only whole bundles of reserved names. The function gets the path of each file at the node, and tells whether the caller may write
    /// it.
    OwnNames(&'a (dyn Fn(&str) -> bool + Sync)),
}

impl ImportRights<'_> {
    /// Fails unless the caller may write all files of `record` at `route`.
    fn check_paths(self, route: &Route, record: &ArtifactRecord) -> Result<(), KeepError> {
        let Self::OwnNames(may_write) = self else { return Ok(()) };
        let mut paths =
            record.files.iter().map(|file| route.settings.path.clone() + &record.path_of(file));
        paths.find(|path| !may_write(path)).map_or(Ok(()), |path| {
            Err(KeepError::Forbidden(format!(
                "the token may not write {path}; use one with that path"
            )))
        })
    }
}

impl std::fmt::Debug for ImportRights<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(if matches!(self, Self::All) { "All" } else { "OwnNames" })
    }
}

/// Tells whether own names exist. It changes nothing.
#[derive(Debug)]
pub struct OwnNames {
    ledger: Arc<SiteLedger>,
    proxy: ProxySlot,
}

impl OwnNames {
    pub(crate) fn new(keeps: &Keeps) -> Self {
        Self { ledger: keeps.ledger.clone(), proxy: keeps.proxy.clone() }
    }

    /// Whether the ledger has any own version. Does not wait.
    pub fn has_own_versions(&self) -> bool {
        self.ledger.may_have_own_names() && self.ledger.read().has_own_names()
    }

    /// Whether the mirror `route` reserves `name`, or has an own version of it as far as this member knows. Does not wait.
    pub fn is_own_name(&self, route: &Route, name: &str) -> bool {
        is_own_name(&self.ledger.read(), route, name)
    }

    /// Whether any name may have an own version at the mirror `route`. Does not wait.
    pub fn may_have_own_names_at(&self, route: &Route) -> bool {
        if self.ledger.may_lack_own_names() {
            return true;
        }
        let routes = self.proxy.routes();
        let ledger = self.ledger.read();
        let names = ledger.own_names();
        ledger.mirrors().any(|mirror| {
            let is_own = |name: &str| ledger.is_own_name(&RepositoryId::new(mirror.clone(), name));
            mirror.preset() == route.preset()
                && has_own_names_of(&ledger, mirror, route, &routes)
                && names.iter().any(|name| is_own(name))
        })
    }
}

fn is_own_name(ledger: &Ledger, route: &Route, name: &str) -> bool {
    route.reserves(name)
        || mirror_of(route).is_some_and(|it| ledger.is_own_name(&RepositoryId::new(it, name)))
}

/// Whether `path` at the node is that of an own wheel's metadata, which is taken from the wheel and is no file to keep.
pub(super) fn is_own_metadata(ledger: &Ledger, routes: &Routes, host: &str, path: &str) -> bool {
    let Ok(Some(route)) = routes.choose(host, path) else { return false };
    let project = || {
        let path = path.strip_prefix(&route.settings.path)?;
        let archive = route.family()?.uploads()?.archive_of_metadata(path)?;
        route.preset()?.subject(&UpstreamLocation::from_path(archive, None))
    };
    project().is_some_and(|project| is_own_name(ledger, route, &project.repository))
}

/// Makes the images of reserved names own ones, and refuses what the caller may not publish.
pub(super) fn admit(
    artifacts: &mut [RecordWithMirror],
    rights: ImportRights<'_>,
) -> Result<(), KeepError> {
    // A backup tells its own images from the service's hidden ones of the same name.
    let own_images = artifacts.iter().filter(|(_, image)| is_image(image) && image.is_own);
    let marked_names: BTreeSet<_> = own_images.map(|(_, image)| image.repository.clone()).collect();
    for (site, record) in artifacts {
        let route = site.route();
        let name = image_name(site, record).unwrap_or_else(|| record.repository.clone());
        let is_reserved = route.reserves(&name);
        if is_reserved && is_image(record) && !marked_names.contains(&record.repository) {
            record.is_own = true;
            record.is_local = true;
        }
        let advice = || {
            format!(
                "name the mirror that reserves it with --route, or add {name:?} to own_names of the route {:?}",
                route.name()
            )
        };
        if matches!(rights, ImportRights::OwnNames(_)) {
            if !is_reserved || !record.is_own {
                return Err(KeepError::Forbidden(format!(
                    "only an admin token may import {}, because it is no own version of a reserved name; {}",
                    record.name(),
                    advice()
                )));
            }
            // Without a file, there would be no path to check.
            if record.files.iter().all(|file| file.blob.is_none()) {
                return Err(KeepError::Forbidden(format!(
                    "only an admin token may import {}, because it has no files",
                    record.name()
                )));
            }
            // These would affect other names and other keeps.
            record.aliases.clear();
            record.locks.clear();
            record.index = None;
            for file in &mut record.files {
                (file.folder, file.path) = (None, None);
            }
            // Only a backup may replace the description of a published version.
            record.is_local = true;
            // An image's name may be spelled with the host of its registry, so ask for the path that clients use.
            let canonical = ArtifactRecord::new(record.kind, name.clone(), record.version.clone());
            rights
                .check_paths(route, &ArtifactRecord { files: record.files.clone(), ..canonical })?;
        }
        if is_package(record) && record.is_local && !is_reserved {
            return Err(KeepError::Conflict(format!(
                "nothing is published, because the service could also have {}; {}, and reload",
                record.name(),
                advice()
            )));
        }
    }
    Ok(())
}

/// Whether a version is kept for ever unless the import says otherwise.
pub(super) fn is_kept_by_default((site, record): &RecordWithMirror) -> bool {
    record.is_own
        && (record.kind.family() != Family::Hub || site.route().reserves(&record.repository))
}

/// Drops the packages of a backup or an update that contradict the ledger, and returns their names. If nothing else is left to import,
/// they stay for [`reconcile`] to refuse.
pub(super) fn skip_conflicting(
    ledger: &Ledger,
    artifacts: &mut Vec<RecordWithMirror>,
    superseded: &SupersededFiles,
) -> BTreeSet<String> {
    let is_conflicting = |(site, record): &RecordWithMirror| {
        let id = repository_of(site, record).version(record.version.as_str());
        is_package(record)
            && !record.is_local
            && ledger.item(&id).is_some_and(|item| replaces_file(record, item, superseded).is_err())
    };
    if artifacts.iter().all(is_conflicting) {
        return BTreeSet::new();
    }
    artifacts.extract_if(.., |it| is_conflicting(it)).map(|(_, record)| record.name()).collect()
}

/// Refuses packages that contradict the ledger or each other. The others take over what was published before, or else get today's date.
pub(super) fn reconcile(
    ledger: &Ledger,
    artifacts: &mut [RecordWithMirror],
    superseded: &SupersededFiles,
) -> Result<Replacement, KeepError> {
    let mut bundled = BTreeMap::new();
    for (site, record) in artifacts.iter_mut().filter(|(_, record)| is_package(record)) {
        let id = repository_of(site, record).version(record.version.as_str());
        if bundled.insert(id.clone(), record.is_own).is_some_and(|it| it != record.is_own) {
            return Err(ownership_conflict(record));
        }
        if let Some(item) = ledger.item(&id)
            && !replaces_file(record, item, superseded)?
            && record.is_own
        {
            item.records().for_each(|published| take_over(record, &published));
        }
        if record.is_own {
            stamp(record);
        }
    }
    Ok(place_files(ledger, artifacts))
}

/// Decides whether a package may join its version in the ledger. Returns whether it replaces a published file.
fn replaces_file(
    record: &ArtifactRecord,
    item: &Item,
    superseded: &SupersededFiles,
) -> Result<bool, KeepError> {
    if item.is_own() != record.is_own {
        return Err(ownership_conflict(record));
    }
    if !record.is_own {
        return Ok(false);
    }
    let mut is_replacing = false;
    for earlier in item.records().flat_map(|published| published.files) {
        let Some(file) = record.files.iter().find(|file| {
            file.name.eq_ignore_ascii_case(&earlier.name)
                && (file.name != earlier.name || file.digest != earlier.digest)
        }) else {
            continue;
        };
        if record.is_local
            || file.name != earlier.name
            || !superseded.had(record, file, &earlier.digest)
        {
            return Err(KeepError::Conflict(format!(
                "the file {} already exists with other bytes; publish a new version, or first remove {} with rm",
                earlier.name,
                record.name()
            )));
        }
        is_replacing = true;
    }
    Ok(is_replacing)
}

/// An own version and the service's would share one record, and a tarball's key.
fn ownership_conflict(record: &ArtifactRecord) -> KeepError {
    KeepError::Conflict(format!(
        "{} already exists, as an own version on one side and as the service's on the other; remove one of them with rm",
        record.name()
    ))
}

fn take_over(record: &mut ArtifactRecord, published: &ArtifactRecord) {
    for file in &mut record.files {
        if let Some(earlier) = published.files.iter().find(|other| other.name == file.name) {
            file.upload_time = earlier.upload_time.clone().or(file.upload_time.take());
        }
    }
    record.time = published.time.clone().or(record.time.take());
    if record.is_local && published.document.is_some() {
        record.document.clone_from(&published.document);
    }
}

/// Dates a new version, because a client that asks for a minimum age refuses files without a date.
fn stamp(record: &mut ArtifactRecord) {
    let Ok(now) = jiff::Timestamp::from_millisecond(now_ms().cast_signed()) else { return };
    if let Some(uploads) = record.kind.family().uploads() {
        uploads.stamp(record, &format!("{now:.3}"));
    }
}

/// The keys of the files of own packages that the ledger does not have yet.
pub(super) fn unpublished_keys(ledger: &Ledger, artifacts: &[RecordWithMirror]) -> BTreeSet<Text> {
    let mut keys = BTreeSet::new();
    for (site, record) in artifacts.iter().filter(|(_, record)| is_package(record) && record.is_own)
    {
        let id = repository_of(site, record).version(record.version.as_str());
        let published: BTreeSet<_> =
            ledger.item(&id).into_iter().flat_map(Item::files).map(|file| &file.key).collect();
        let paths = record.files.iter().map(|file| record.path_of(file));
        let bundled = paths.filter_map(|path| key_of(site.route(), &path));
        keys.extend(bundled.filter(|key| !published.contains(key)));
    }
    keys
}

/// Deletes what the members of a cluster have cached of the service under the keys of new files. An import replaces only the replicas,
/// and a copy on any other member would hide the published file there. Call this before the lease, which would defer the deletion.
pub(super) async fn discard_namesakes(
    ledger: &Arc<SiteLedger>,
    artifacts: &[RecordWithMirror],
) -> Result<(), KeepError> {
    let keys = unpublished_keys(&ledger.read(), artifacts);
    if keys.is_empty() || ledger.member_id().is_none() {
        return Ok(());
    }
    let discards = keys.into_iter().map(Discard::Stem).collect();
    let command = Command::Remove(Removal { discards, ..Removal::default() });
    let stamp = Requester::default().stamp(now_ms());
    ledger.commit(stamp, Action::Commit(None, command)).await.map(drop)
}

/// Waits until no earlier lease has one of `keys`. A package's file takes effect as soon as it is stored, so two imports with different
/// bytes must not store it side by side. All members see the leases in one order.
pub(super) async fn await_turn(
    ledger: &SiteLedger,
    lease: LeaseId,
    keys: &BTreeSet<Text>,
) -> Result<(), KeepError> {
    let is_waiting = || {
        let ledger = ledger.read();
        let mut files = ledger.leases().range(..lease).flat_map(|(_, earlier)| earlier.files());
        !keys.is_empty() && files.any(|file| keys.contains(&file.key))
    };
    let deadline = Instant::now() + TURN_TIMEOUT;
    while is_waiting() {
        if Instant::now() >= deadline {
            return Err(KeepError::Busy(
                "nothing is published, because another command is storing a file of the same name; try again",
            ));
        }
        sleep(TURN_POLL_INTERVAL).await;
    }
    Ok(())
}

fn is_image(record: &ArtifactRecord) -> bool {
    record.kind.family() == Family::Image
}

fn is_package(record: &ArtifactRecord) -> bool {
    record.kind.family().is_package()
}
