//! Packages are kept by locks and by imports, while members come and go and the service withdraws versions.
//!
//! These have steps of their own, because the other scenarios judge a package by its tag, and these kinds have none.
mod directed;
mod hindrances;
mod refresh;
mod rules;
mod steps;
mod view;
mod withdrawals;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use straightway_artifacts::KeepError;
use straightway_artifacts::commands::PruneRequest;
use straightway_artifacts::warm::{KeepDuration, Keeper as _};
use straightway_testing::{Random, rounds};

use self::steps::{Step, generate, generate_with_hindrances};
use self::view::View;
use crate::node::commands::{CommandResult, targets_in};
use crate::node::routes::{NAME_LIFETIME, NODE_HOST};
use crate::node::start::Node;
use crate::oracle::judge::{Invariant, Violation};
use crate::run::{AFTERMATH, NOTICE_TIME};
use crate::scenario::setting::Setting;
use crate::scenario::{Activation, Pick, Setup};
use crate::site::Site;
use crate::world::packages::{LockKind, Package};
use crate::world::time::Task;
use crate::{offline_site, search_with};

/// The bundle of each version, once [`prepare_bundles`] has made it.
static BUNDLES: Mutex<BTreeMap<Package, Bytes>> = Mutex::new(BTreeMap::new());

struct Run {
    kind: LockKind,
    site: Site,
    /// Each kept version, with the last version of its lock, or `None` for an import.
    holds: BTreeSet<(Package, Option<Package>)>,
    /// The versions that no client has asked the service for since their removal.
    removed: BTreeSet<Package>,
    /// The Go modules whose `go.mod` a client has asked the service for since their last removal. A denial spares that file.
    fetched_mods: BTreeSet<Package>,
    withdrawn: BTreeSet<Package>,
}

#[test]
fn kept_locks_install_in_the_scenarios_of_seeds() {
    search_with(rounds(18, 180), |seed| {
        let kind =
            LockKind::ALL[usize::try_from(seed).expect("a small seed") % LockKind::ALL.len()];
        let random = &mut Random::new(seed);
        let is_offline = random.one_in(2);
        let (setup, steps) = generate(random, kind, is_offline);
        prepare_bundles(kind);
        let mut run = Run::start(kind, setup);
        if Random::new(!seed).one_in(3) {
            run.make_private();
        }
        run.take_all(&steps)
    });
}

#[test]
fn withdrawals_are_noted_despite_hindrances_in_the_scenarios_of_seeds() {
    search_with(rounds(4, 100), |seed| {
        let (setup, steps) = generate_with_hindrances(&mut Random::new(seed));
        prepare_bundles(LockKind::Cargo);
        Run::start(LockKind::Cargo, setup).take_all(&steps)
    });
}

/// Has another site export each version.
fn prepare_bundles(kind: LockKind) {
    if BUNDLES.lock().contains_key(&Package(kind, 0)) {
        return;
    }
    let source = Run::start(kind, Setup { is_offline: false, ..offline_site(1) });
    for version in kind.packages() {
        let exporting = source.spawn(0, |node| async move {
            node.warm_targets(targets_in(&lock_of(&[version]))?, None, None).await?;
            node.export(version.name(), BTreeSet::new()).await
        });
        let bundle = source.end(exporting).expect("an export");
        BUNDLES.lock().insert(version, bundle.bytes);
    }
}

fn lock_up_to(last: Package) -> impl Iterator<Item = Package> {
    last.0.packages().take_while(move |version| *version <= last)
}

fn lock_of(packages: &[Package]) -> String {
    packages[0].0.lock(&format!("http://{NODE_HOST}"), packages)
}

impl Run {
    fn start(kind: LockKind, setup: Setup) -> Self {
        let mut site = Site::start(setup).expect("a site");
        site.edits.insert(Setting::LockMirrors);
        site.activate(Activation::Reload).expect("a reload");
        let withdrawn = BTreeSet::new();
        kind.publish(&site.service, &withdrawn);
        Self {
            kind,
            site,
            holds: BTreeSet::new(),
            removed: BTreeSet::new(),
            fetched_mods: BTreeSet::new(),
            withdrawn,
        }
    }

    /// Gives the mirrors credentials, and puts an open route to the same origin before each.
    fn make_private(&mut self) {
        self.site.edits.insert(Setting::PrivateLockMirrors);
        self.site.activate(Activation::Reload).expect("a reload");
    }

    /// Checks the site after each step.
    fn take_all(&mut self, steps: &[Step]) -> Result<(), String> {
        steps.iter().enumerate().try_for_each(|(index, step)| {
            let verdict = self.take(*step).and_then(|()| self.check());
            let setup = self.site.setup;
            verdict
                .map_err(|violation| format!("{violation}\n  {setup:?}\n  {:?}", &steps[..=index]))
        })
    }

    fn take(&mut self, step: Step) -> Result<(), Violation> {
        match step {
            Step::Keep(pick, last) => {
                let is_available =
                    |version| !self.withdrawn.contains(&version) || self.kept().contains(&version);
                if lock_up_to(last).all(is_available) {
                    self.warm(
                        pick,
                        lock_of(&lock_up_to(last).collect::<Vec<_>>()),
                        KeepDuration::Forever,
                    )?;
                    self.holds.extend(lock_up_to(last).map(|version| (version, Some(last))));
                }
            }
            Step::Release(pick, last) => self.release(pick, last)?,
            Step::Import(pick, version) => self.import(pick, &[version])?,
            Step::ImportBoth(pick, one, other) => self.import(pick, &[one, other])?,
            Step::Remove(pick, version) => {
                // With an absent member, the command cannot vouch for all copies.
                if self.site.absent().is_empty() && self.kept().contains(&version) {
                    self.end(
                        self.spawn(pick, |node| async move { node.remove(&version.name()).await }),
                    )?;
                    self.holds.retain(|(other, _)| *other != version);
                    self.removed.insert(version);
                    self.fetched_mods.remove(&version);
                }
            }
            Step::Prune(pick) => self.prune(pick)?,
            Step::Export(pick, version) => self.export(pick, version)?,
            Step::Pull(pick, version) => {
                self.view(pick, BTreeSet::from([version]))?;
                self.removed.remove(&version);
            }
            Step::Withdraw(version) => {
                self.withdrawn.insert(version);
                self.kind.publish(&self.site.service, &self.withdrawn);
                self.site.timeline.pass(2 * NAME_LIFETIME);
            }
            Step::Refresh(pick, version) => refresh::change_and_purge_softly(self, pick, version)?,
            Step::Overtake(pick, version, refresher, part) => {
                refresh::overtake_fetches(self, pick, version, refresher, part)?;
            }
            Step::Hinder(client, change, hindrance) => {
                hindrances::change_despite(self, client, change, hindrance)?;
            }
            Step::Replace(version) => self.replace_for_a_while(version)?,
            Step::Deny(version) => rules::deny_for_a_while(self, version)?,
            Step::MinAge => rules::set_min_age_for_a_while(self)?,
            Step::Kill(pick) => {
                let index = self.site.pick_present(pick);
                let stays_down = self.site.can_spare_member();
                self.site.kill(index);
                if !stays_down {
                    self.site.start_machine(index)?;
                }
            }
            Step::Return(catch_up) => self.site.return_all(catch_up)?,
            Step::Restart => self.site.activate(Activation::Restart)?,
            Step::Flood => self.site.flood(),
        }
        self.site.timeline.pass(NOTICE_TIME);
        self.removed = &self.removed - &self.kept();
        Ok(())
    }

    fn warm(&self, pick: Pick, lock: String, time: KeepDuration) -> Result<(), Violation> {
        self.end(self.spawn(pick, |node| async move {
            node.warm_targets(targets_in(&lock)?, None, Some(time)).await
        }))
        .map(drop)
    }

    fn release(&mut self, pick: Pick, last: Package) -> Result<(), Violation> {
        let versions: Vec<_> = lock_up_to(last).collect();
        let is_whole = versions.iter().all(|version| self.holds.contains(&(*version, Some(last))));
        self.holds.retain(|(_, lock)| *lock != Some(last));
        match self.warm(pick, lock_of(&versions), KeepDuration::Release) {
            // It names the versions that the lock does not hold, and releases the others.
            Err(refusal) if !is_whole && refusal.detail.contains("no keep to release") => Ok(()),
            result => result,
        }
    }

    fn import(&mut self, pick: Pick, versions: &[Package]) -> Result<(), Violation> {
        let begin = |(pick, version): (Pick, &Package)| {
            let bundle = BUNDLES.lock()[version].clone();
            self.spawn(pick, |node| async move { node.import_with_pause(bundle, async {}).await })
        };
        for import in (pick..).zip(versions).map(begin).collect::<Vec<_>>() {
            self.end(import)?;
        }
        self.holds.extend(versions.iter().map(|version| (*version, None)));
        Ok(())
    }

    fn prune(&mut self, pick: Pick) -> Result<(), Violation> {
        if !self.site.absent().is_empty() {
            return Ok(());
        }
        let request = PruneRequest {
            names: vec![self.kind.name()],
            keep_last: Some(1),
            remove: true,
            ..PruneRequest::default()
        };
        let may_be_gone = self.kept().is_empty();
        self.end(self.spawn(pick, move |node| async move {
            match node.prune(request).await {
                Err(error)
                    if may_be_gone
                        && matches!(error.downcast_ref(), Some(KeepError::NotFound(_))) =>
                {
                    Ok(())
                }
                result => result.map(drop),
            }
        }))?;
        let keeps = self.kept_names(pick)?;
        let is_kept = |version: &Package| keeps.contains(&version.name());
        let locked =
            self.holds.iter().filter(|(_, lock)| lock.is_some()).map(|(version, _)| *version);
        let spared: Vec<_> = locked.collect();
        let highest =
            self.kept().pop_last().filter(|version| self.site.setup.is_offline || version.1 == 2);
        Invariant::KeptIsServed.demand(
            spared.iter().chain(&highest).all(is_kept),
            format_args!("prune has left {keeps:?} of {:?}", self.holds),
        )?;
        self.holds.retain(|(version, _)| is_kept(version));
        Ok(())
    }

    /// Checks that clients of all members at once get the service's bytes while it answers, and the kept ones in an outage.
    fn replace_for_a_while(&mut self, version: Package) -> Result<(), Violation> {
        if !self.kept().contains(&version) || self.withdrawn.contains(&version) {
            return Ok(());
        }
        let (path, kept) = version.files().pop().expect("an asset");
        let path = self.kind.root() + &path;
        let current = Bytes::from(kept.repeat(2));
        self.site.service.state().documents.get_mut(&path).expect("an asset").bytes =
            current.clone();
        self.site.timeline.pass(2 * NAME_LIFETIME);
        for (is_down, expected) in [(false, &current), (false, &current), (true, &kept)] {
            self.site.service.state().is_down = is_down;
            let begin = |pick| {
                let path = path.clone();
                self.spawn(pick, |node| async move { Ok(node.download_at(&path).await) })
            };
            for download in (0..=self.site.present().len()).map(begin).collect::<Vec<_>>() {
                let body = self.end(download)?;
                Invariant::KeptIsServed.demand(
                    body.as_deref() == Ok(expected),
                    format_args!(
                        "{path} has {:?} bytes, down: {is_down}",
                        body.as_ref().map(Vec::len)
                    ),
                )?;
            }
        }
        self.site.service.state().is_down = false;
        self.kind.publish(&self.site.service, &self.withdrawn);
        self.site.timeline.pass(AFTERMATH);
        Ok(())
    }

    fn export(&self, pick: Pick, version: Package) -> Result<(), Violation> {
        if !self.site.absent().is_empty() || !self.kept().contains(&version) {
            return Ok(());
        }
        let export = |hash_of: Package| {
            // No record has an MD5 or Go's hash, so the export must read the files.
            let hash = if self.kind == LockKind::Conda {
                Some(hash_of.md5())
            } else {
                hash_of.locked_hash()
            };
            let mut lock = lock_of(&[version]);
            if let Some((usual, hash)) = version.locked_hash().zip(hash) {
                lock = lock.replace(&usual, &hash);
            }
            self.end(self.spawn(pick, |node| async move { node.export_lock(&lock).await }))
        };
        let names: BTreeSet<_> = export(version)?.files.into_iter().map(|it| it.artifact).collect();
        let other = Package(self.kind, u8::from(version.1 == 0));
        let takes_wrong_hash = version.locked_hash().is_some() && export(other).is_ok();
        Invariant::ExportTakesKept.demand(
            names == BTreeSet::from([version.name()]) && !takes_wrong_hash,
            format_args!("the lock gives {names:?}; a wrong hash passes: {takes_wrong_hash}"),
        )
    }

    fn kept_names(&self, pick: Pick) -> Result<Vec<String>, Violation> {
        let list = self.end(self.spawn(pick, |node| async move { Ok(node.all().await?) }))?;
        Ok(list.keeps.into_iter().map(|keep| keep.name).collect())
    }

    fn kept(&self) -> BTreeSet<Package> {
        self.holds.iter().map(|(version, _)| *version).collect()
    }

    fn check(&self) -> Result<(), Violation> {
        let kept = self.kept();
        for is_down in [false, true].into_iter().skip(usize::from(self.site.setup.is_offline)) {
            self.site.service.state().is_down = is_down;
            self.check_views(is_down)?;
        }
        self.site.service.state().is_down = false;
        // The members must have forgotten that outage.
        self.site.timeline.pass(AFTERMATH);
        let kept_names: BTreeSet<_> = kept.iter().map(|version| version.name()).collect();
        let names = BTreeSet::from_iter(self.kept_names(0)?);
        Invariant::ViewsAgree
            .demand(names == kept_names, format_args!("the keeps are {names:?}, not {kept:?}"))?;
        if self.site.absent().is_empty() && !kept.is_empty() {
            let backup =
                self.end(self.spawn(0, |node| async move { node.back_up(BTreeSet::new()).await }))?;
            let names: BTreeSet<_> = backup.files.into_iter().map(|file| file.artifact).collect();
            Invariant::ExportTakesKept
                .demand(names == kept_names, format_args!("a backup has {names:?} of {kept:?}"))?;
            let name = self.kind.name();
            let report = self.end(self.spawn(0, |node| async move { node.verify(name).await }))?;
            // A version that is not kept may be gone after a withdrawal.
            let has_others = report.artifacts.iter().any(|found| !kept_names.contains(&found.name));
            let mut findings = report.artifacts.iter().filter(|found| found.advice.is_some());
            let is_sound = report.sound
                || has_others && findings.all(|found| !kept_names.contains(&found.name));
            Invariant::ViewsAgree.demand(is_sound, format_args!("verify finds {report:?}"))?;
            let losses = self.losses(0);
            Invariant::ViewsAgree
                .demand(losses.is_empty(), format_args!("health names {losses:?}"))?;
        }
        Ok(())
    }

    /// Checks what a client gets from each member.
    fn check_views(&self, is_down: bool) -> Result<(), Violation> {
        (0..self.site.present().len()).try_for_each(|pick| {
            let wanted = if is_down { self.kind.packages().collect() } else { self.kept() };
            let view = self.view(pick, wanted)?;
            self.judge(&view, is_down).map_err(|invariant| {
                let holds = &self.holds;
                invariant
                    .broken(format!("member {pick} has {view:?} of {holds:?}, down: {is_down}"))
            })
        })
    }

    /// Fails with the invariant that a client's `view` breaks.
    fn judge(&self, view: &View, is_down: bool) -> Result<(), Invariant> {
        let kept = self.kept();
        let is_offline = self.site.setup.is_offline;
        // Only cargo needs an index to install a lock, so a connected node edits no other one.
        let is_written =
            self.kind == LockKind::Cargo || is_offline && self.kind.index_path().is_some();
        let is_listed = kept.iter().all(|version| view.listed.contains_key(version))
            && (view.has_companion || kept.is_empty());
        if !view.served.is_superset(&kept) || is_written && !is_listed {
            return Err(Invariant::KeptIsServed);
        }
        let fetched = &view.only_mod_served & &self.fetched_mods;
        if !(&view.partly_served - &fetched).is_disjoint(&self.removed) {
            return Err(Invariant::RemovedStaysGone);
        }
        let published = self.kind.packages().filter(|version| !self.withdrawn.contains(version));
        let has_right_index = match self.kind {
            LockKind::GitHub => true,
            _ if is_offline => view.listed.keys().eq(&view.served),
            // The last page stands in for that of a crate without versions.
            LockKind::Cargo if is_down || self.withdrawn.len() == self.kind.packages().count() => {
                self.marks_withdrawals(&view.listed)
            }
            LockKind::Cargo => {
                self.marks_withdrawals(&view.listed)
                    && view.listed.keys().eq(&(&published.collect() | &kept))
            }
            _ => is_down || view.listed.keys().copied().eq(published),
        };
        if has_right_index { Ok(()) } else { Err(Invariant::ViewsAgree) }
    }

    /// The kept versions that no import has brought. The service cannot withdraw the others.
    fn kept_from_service(&self) -> impl Iterator<Item = Package> {
        self.kept().into_iter().filter(|version| !self.holds.contains(&(*version, None)))
    }

    fn marks_withdrawals(&self, listed: &BTreeMap<Package, bool>) -> bool {
        self.kept_from_service()
            .all(|version| listed.get(&version) == Some(&self.withdrawn.contains(&version)))
    }

    fn view(&self, pick: Pick, wanted: BTreeSet<Package>) -> Result<View, Violation> {
        self.end(self.spawn(pick, |node| View::of(node, self.kind, wanted)))
    }

    /// The versions that health names for their lost files.
    fn losses(&self, pick: Pick) -> Vec<String> {
        let node = self.site.machines[self.site.pick_present(pick)].node().expect("a node");
        node.lost_names()
    }

    fn spawn<F>(&self, pick: Pick, work: impl FnOnce(Arc<Node>) -> F) -> Task<F::Output>
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        self.site.machines[self.site.pick_present(pick)].spawn(work)
    }

    fn end<T>(&self, task: Task<CommandResult<T>>) -> Result<T, Violation> {
        let result = self
            .site
            .finish(task)
            .ok_or_else(|| Invariant::Sound.broken("a command does not end"))?;
        result.map_err(|error| Invariant::Sound.broken(format_args!("{error:?}")))
    }
}
