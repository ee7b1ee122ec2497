//! An operator purges a package softly, imports it or uploads to it. Each member must then show what the service has now, and go on serving what is kept.
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use http::Request;
use http::header::AUTHORIZATION;
use straightway_cache::Purge;

use super::Run;
use super::view::View;
use crate::node::commands::CommandResult;
use crate::node::routes::NAME_LIFETIME;
use crate::oracle::judge::{Invariant, Violation};
use crate::run::AFTERMATH;
use crate::scenario::setting::Setting;
use crate::scenario::{Activation, Pick};
use crate::world::catalog::{Repository, VERSIONS};
use crate::world::packages::Package;
use crate::world::service::{Document, GUEST_LOGIN, HeldPart, OPERATOR_LOGIN, SNAPSHOT_TYPE};
use crate::world::time::Task;
use crate::world::wall_clock;

/// Long enough for a request to reach the service through any member.
const REQUEST_TIME: Duration = Duration::from_millis(100);
const OLD_SNAPSHOT: &[u8] = b"the old snapshot";
const NEW_SNAPSHOT: &[u8] = b"the new snapshot";

/// Ends with the bytes, or else the status.
type Download = Task<CommandResult<Result<Vec<u8>, u16>>>;

/// An action that marks a package's indexes as stale.
#[derive(Debug, Clone, Copy)]
pub(super) enum Refresher {
    SoftPurge,
    Import,
    Upload,
}

impl Refresher {
    pub(super) const ALL: [Self; 3] = [Self::SoftPurge, Self::Import, Self::Upload];
}

/// Expects that the indexes are stale, as they are after a check.
pub(super) fn change_and_purge_softly(
    run: &mut Run,
    pick: Pick,
    changed: Package,
) -> Result<(), Violation> {
    // The name may match nothing then.
    if run.kept().is_empty() {
        return Ok(());
    }
    let began = wall_clock::simulated();
    let had_companions = companions(run)?;
    if !run.site.setup.is_offline {
        withdraw_or_offer(run, changed);
    }
    purge_softly(run, pick)?;
    run.check_views(false)?;
    let has_companions = companions(run)?;
    Invariant::ViewsAgree.demand(
        has_companions || !had_companions || run.withdrawn.len() == run.kind.packages().count(),
        format_args!("an index is new, but not the document that goes with it"),
    )?;
    // Otherwise the indexes have expired, and the step shows nothing.
    let time = wall_clock::simulated().saturating_sub(began);
    Invariant::Sound.demand(
        time < NAME_LIFETIME || !run.site.absent().is_empty(),
        format_args!("a soft purge and the requests around it take {time:?}"),
    )
}

/// Expects that the indexes are stale, so that the early clients begin fetches.
pub(super) fn overtake_fetches(
    run: &mut Run,
    pick: Pick,
    changed: Package,
    refresher: Refresher,
    part: HeldPart,
) -> Result<(), Violation> {
    if run.kept().is_empty() {
        return Ok(());
    }
    // Clients share only a 404 that may be stored.
    run.site.edits.insert(Setting::NotFoundTtl);
    run.site.activate(Activation::Reload)?;
    let members = 0..run.site.present().len();
    let offered = if run.withdrawn.contains(&changed) { changed.files().pop() } else { None };
    let begin_downloads = |run: &Run| -> Vec<_> {
        let Some((path, _)) = &offered else { return Vec::new() };
        let begin = |pick| {
            let path = run.kind.root() + path;
            run.spawn(pick, |node| async move { Ok(node.download_at(&path).await) })
        };
        members.clone().map(begin).collect()
    };

    publish_snapshot(run, OLD_SNAPSHOT);
    run.site.service.state().held_part = Some(part);
    let begin_view = |pick| run.spawn(pick, |node| View::of(node, run.kind, BTreeSet::new()));
    let early_views: Vec<_> = members.clone().map(begin_view).collect();
    let mut early_downloads = begin_downloads(run);
    early_downloads.extend(begin_snapshot_downloads(run));
    run.site.timeline.pass(REQUEST_TIME);
    run.site.service.state().held_part = None;
    Invariant::Sound.demand(
        run.site.service.state().is_holding() || run.kind.index_path().is_none(),
        format_args!("no client has begun to fetch the index"),
    )?;

    withdraw_or_offer(run, changed);
    publish_snapshot(run, NEW_SNAPSHOT);
    match refresher {
        Refresher::SoftPurge => purge_softly(run, pick)?,
        // The node would list and serve an imported version even with the old index.
        Refresher::Import => run.import(pick, &[Package(run.kind, (changed.1 + 1) % VERSIONS)])?,
        Refresher::Upload => upload(run, pick)?,
    }
    run.check_views(false)?;
    let new_lists = lists(run)?;
    let late_downloads = begin_downloads(run);
    run.site.timeline.pass(REQUEST_TIME);
    run.site.service.state().end_delay();
    for download in late_downloads {
        let body = run.end(download)?;
        Invariant::ViewsAgree.demand(
            body.as_deref().ok() == offered.as_ref().map(|(_, bytes)| &bytes[..]),
            format_args!(
                "the file that is offered again has {:?} bytes",
                body.as_ref().map(Vec::len)
            ),
        )?;
        run.removed.remove(&changed);
    }
    early_downloads.into_iter().try_for_each(|download| run.end(download).map(drop))?;
    early_views.into_iter().try_for_each(|view| run.end(view).map(drop))?;

    run.site.timeline.pass(REQUEST_TIME);
    check_and_purge_snapshot(run, pick)?;

    // The old index has arrived last. An outage shows which one is stored.
    run.site.service.state().is_down = true;
    let stored_lists = lists(run)?;
    run.site.service.state().is_down = false;
    run.site.timeline.pass(AFTERMATH);
    Invariant::ViewsAgree.demand(
        stored_lists == new_lists,
        format_args!("the indexes have gone back from {new_lists:?} to {stored_lists:?}"),
    )
}

pub(super) fn withdraw_or_offer(run: &mut Run, version: Package) {
    if !run.withdrawn.remove(&version) {
        run.withdrawn.insert(version);
    }
    run.kind.publish(&run.site.service, &run.withdrawn);
}

fn purge_softly(run: &Run, pick: Pick) -> Result<(), Violation> {
    let name = run.kind.name();
    run.end(run.spawn(pick, |node| async move { node.purge_name_softly(&name).await })).map(drop)
}

fn upload(run: &Run, pick: Pick) -> Result<(), Violation> {
    let request = Request::post(run.kind.root() + run.kind.upload_path())
        .header(AUTHORIZATION, OPERATOR_LOGIN)
        .body(Bytes::from_static(b"a version"))
        .expect("a request");
    run.site.service.state().takes_uploads = true;
    let status =
        run.end(run.spawn(pick, |node| async move { Ok(node.upload(request, None).await) }))?;
    run.site.service.state().takes_uploads = false;
    Invariant::Sound.demand(status == 201, format_args!("an upload gets {status}"))
}

fn publish_snapshot(run: &Run, bytes: &'static [u8]) {
    if let Some(path) = run.kind.snapshot_path() {
        let snapshot = Document { media_type: SNAPSHOT_TYPE, bytes: bytes.into() };
        run.site.service.state().documents.insert(run.kind.root() + path, snapshot);
    }
}

/// A client with a login asks each member. The node then fetches the file in two steps, of which the first has the only `GET`.
fn begin_snapshot_downloads(run: &Run) -> Vec<Download> {
    let Some(path) = run.kind.snapshot_path() else { return Vec::new() };
    let begin = |pick| {
        let path = run.kind.root() + path;
        run.spawn(pick, |node| async move {
            Ok(node.download(Repository::Image, &path, Some(GUEST_LOGIN)).await)
        })
    };
    (0..run.site.present().len()).map(begin).collect()
}

/// The other steps know no snapshot, so it must not stay.
fn check_and_purge_snapshot(run: &Run, pick: Pick) -> Result<(), Violation> {
    let Some(path) = run.kind.snapshot_path() else { return Ok(()) };
    for download in begin_snapshot_downloads(run) {
        let body = run.end(download)?;
        Invariant::ViewsAgree.demand(
            body.as_deref() == Ok(NEW_SNAPSHOT),
            format_args!("a login gets {:?}", body.as_deref().map(String::from_utf8_lossy)),
        )?;
    }
    let purge = Purge::Prefix(run.site.service.url() + &run.kind.root() + path);
    run.end(run.spawn(pick, |node| async move { node.purge(purge).await }))
}

/// Reads the indexes at each member. Returns whether their other documents agree with them.
fn companions(run: &Run) -> Result<bool, Violation> {
    Ok(views(run)?.iter().all(|view| view.has_companion))
}

/// What the index of each member lists.
fn lists(run: &Run) -> Result<Vec<BTreeMap<Package, bool>>, Violation> {
    Ok(views(run)?.into_iter().map(|view| view.listed).collect())
}

fn views(run: &Run) -> Result<Vec<View>, Violation> {
    (0..run.site.present().len()).map(|pick| run.view(pick, BTreeSet::new())).collect()
}
