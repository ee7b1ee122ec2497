//! Crates are kept by locks and by imports, while members come and go and the registry withdraws versions.
//!
//! These have steps of their own, because the other scenarios judge a package by its tag, and a crate has none.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use serde_json::Value;
use straightway_artifacts::commands::PruneRequest;
use straightway_artifacts::warm::{KeepDuration, Keeper as _};
use straightway_testing::{Random, rounds};

use crate::node::commands::{CommandResult, targets_in};
use crate::node::routes::{NAME_LIFETIME, NODE_HOST};
use crate::node::start::Node;
use crate::oracle::judge::{Invariant, Violation};
use crate::run::{AFTERMATH, NOTICE_TIME};
use crate::scenario::setting::Setting;
use crate::scenario::{Activation, CatchUp, Pick, Setup};
use crate::site::Site;
use crate::world::crates::{Crate, INDEX_PATH, NAME};
use crate::world::time::Task;
use crate::{ONE_TEST, offline_site, search_with};

/// The bundle of each version.
static BUNDLES: LazyLock<BTreeMap<Crate, Bytes>> = LazyLock::new(|| {
    let source = start(Setup { is_offline: false, ..offline_site(1) });
    let export = |version: Crate| {
        let exporting = source.machines[0].spawn(|node| async move {
            node.warm_targets(targets_in(&version.locked())?, None, None).await?;
            node.export(version.name(), BTreeSet::new()).await
        });
        (version, source.finish(exporting).expect("an end").expect("an export").bytes)
    };
    Crate::all().map(export).collect()
});

#[derive(Debug, Clone, Copy)]
enum Step {
    /// `warm --keep forever` of the lock with the versions up to this one.
    Keep(Pick, Crate),
    /// `warm --keep 0` of that lock.
    Release(Pick, Crate),
    Import(Pick, Crate),
    /// Two members import at once.
    ImportBoth(Pick, Crate, Crate),
    Remove(Pick, Crate),
    /// `prune --keep-last 1`, which spares what a lock holds.
    Prune(Pick),
    /// A client downloads the version.
    Pull(Pick, Crate),
    Withdraw(Crate),
    /// The member stays down if the others are a majority.
    Kill(Pick),
    Return(CatchUp),
    Restart,
    Flood,
}

/// What cargo gets from one member.
#[derive(Debug)]
struct View {
    /// With whether each is yanked.
    listed: BTreeMap<Crate, bool>,
    served: BTreeSet<Crate>,
    has_config: bool,
}

struct Run {
    site: Site,
    /// Each kept version, with the last version of its lock, or `None` for an import.
    holds: BTreeSet<(Crate, Option<Crate>)>,
    /// The versions that no client has asked the registry for since their removal.
    removed: BTreeSet<Crate>,
}

#[test]
fn kept_crates_install_in_the_scenarios_of_seeds() {
    search_with(rounds(8, 100), |seed| {
        let (setup, steps) = generate(seed);
        LazyLock::force(&BUNDLES);
        let mut run = Run { site: start(setup), holds: BTreeSet::new(), removed: BTreeSet::new() };
        steps.iter().enumerate().try_for_each(|(index, step)| {
            let verdict = run.take(*step).and_then(|()| run.check());
            verdict
                .map_err(|violation| format!("{violation}\n  {setup:?}\n  {:?}", &steps[..=index]))
        })
    });
}

#[test]
fn crates_are_kept_only_once_all_members_can_read_their_records() {
    let _alone = ONE_TEST.lock();
    LazyLock::force(&BUNDLES);
    let site = start(Setup { is_offline: false, ..offline_site(3) });
    let mut run = Run { site, holds: BTreeSet::new(), removed: BTreeSet::new() };
    let steps = [Step::Import(0, Crate(1)), Step::Keep(1, Crate(0))];
    run.site.network.hides_later_kinds.store(true, Ordering::Relaxed);
    for step in steps {
        let refusal = run.take(step).expect_err("a refusal").detail;
        assert!(refusal.contains("until all members run this release"), "{step:?}: {refusal}");
    }
    for index in 0..3 {
        assert!(run.site.keys(index).iter().all(|key| !key.contains("1.1.0")));
        assert_eq!(run.kept_names(index).expect("a list"), [""; 0]);
    }
    run.site.network.hides_later_kinds.store(false, Ordering::Relaxed);
    for step in steps {
        run.take(step).and_then(|()| run.check()).expect("a keep");
    }
}

fn start(setup: Setup) -> Site {
    let mut site = Site::start(setup).expect("a site");
    site.edits.insert(Setting::CargoMirror);
    site.activate(Activation::Reload).expect("a reload");
    site
}

fn generate(seed: u64) -> (Setup, Vec<Step>) {
    let random = &mut Random::new(seed);
    let is_offline = random.one_in(2);
    let setup = Setup { is_offline, ..offline_site(random.one_of(&[1, 1, 2, 3, 3, 4])) };
    let step = |number| {
        let pick = random.one_of(&[0, 1, 2, 3]);
        let [version, other] = [(); 2].map(|()| Crate(random.one_of(&[0, 1, 2])));
        match random.below(if number < 2 { 4 } else { 15 }) {
            0..3 if !is_offline => Step::Keep(pick, version),
            0..3 => Step::ImportBoth(pick, version, other),
            3 => Step::Import(pick, version),
            4 | 5 if !is_offline => Step::Withdraw(version),
            6 if !is_offline => Step::Release(pick, version),
            7 if !is_offline => Step::Pull(pick, version),
            4..=8 => Step::Remove(pick, version),
            9 => Step::Prune(pick),
            10 | 11 => Step::Kill(pick),
            12 => Step::Return(random.one_of(&[CatchUp::ByLog, CatchUp::BySnapshot])),
            13 => Step::Restart,
            _ => Step::Flood,
        }
    };
    (setup, (0..8).map(step).chain([Step::Return(CatchUp::ByLog)]).collect())
}

fn lock_up_to(last: Crate) -> impl Iterator<Item = Crate> {
    Crate::all().take_while(move |version| *version <= last)
}

impl Run {
    fn take(&mut self, step: Step) -> Result<(), Violation> {
        match step {
            Step::Keep(pick, last) => {
                let withdrawn = self.site.service.state().withdrawn_crates.clone();
                if lock_up_to(last)
                    .all(|version| !withdrawn.contains(&version) || self.kept().contains(&version))
                {
                    self.warm(pick, last, KeepDuration::Forever)?;
                    self.holds.extend(lock_up_to(last).map(|version| (version, Some(last))));
                }
            }
            Step::Release(pick, last) => {
                if self.holds.iter().any(|(_, lock)| *lock == Some(last)) {
                    self.warm(pick, last, KeepDuration::Release)?;
                    self.holds.retain(|(_, lock)| *lock != Some(last));
                }
            }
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
                }
            }
            Step::Prune(pick) => self.prune(pick)?,
            Step::Pull(pick, version) => {
                self.site.finish(self.spawn(pick, |node| async move {
                    node.download_at(&version.file().path).await
                }));
                self.removed.remove(&version);
            }
            Step::Withdraw(version) => {
                self.site.service.state().withdrawn_crates.insert(version);
                self.site.timeline.pass(2 * NAME_LIFETIME);
            }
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

    fn warm(&self, pick: Pick, last: Crate, time: KeepDuration) -> Result<(), Violation> {
        let lock: String = lock_up_to(last).map(Crate::locked).collect();
        self.end(self.spawn(pick, |node| async move {
            node.warm_targets(targets_in(&lock)?, None, Some(time)).await
        }))
        .map(drop)
    }

    fn import(&mut self, pick: Pick, versions: &[Crate]) -> Result<(), Violation> {
        let begin = |(pick, version): (Pick, &Crate)| {
            let bundle = BUNDLES[version].clone();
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
            names: vec![NAME.to_owned()],
            keep_last: Some(1),
            unused_for_ms: None,
            remove: true,
        };
        self.end(self.spawn(pick, |node| async move { node.prune(request).await }))?;
        let keeps = self.kept_names(pick)?;
        let is_kept = |version: &Crate| keeps.contains(&version.name());
        let locked =
            self.holds.iter().filter(|(_, lock)| lock.is_some()).map(|(version, _)| *version);
        let spared: Vec<_> = locked.collect();
        let highest =
            self.kept().pop_last().filter(|version| self.site.setup.is_offline || version.0 == 2);
        Invariant::KeptIsServed.demand(
            spared.iter().chain(&highest).all(is_kept),
            format_args!("prune has left {keeps:?} of {:?}", self.holds),
        )?;
        self.holds.retain(|(version, _)| is_kept(version));
        Ok(())
    }

    fn kept_names(&self, pick: Pick) -> Result<Vec<String>, Violation> {
        let list = self.end(self.spawn(pick, |node| async move { Ok(node.all().await?) }))?;
        Ok(list.keeps.into_iter().map(|keep| keep.name).collect())
    }

    fn kept(&self) -> BTreeSet<Crate> {
        self.holds.iter().map(|(version, _)| *version).collect()
    }

    fn check(&self) -> Result<(), Violation> {
        let kept = self.kept();
        let is_offline = self.site.setup.is_offline;
        let withdrawn = self.site.service.state().withdrawn_crates.clone();
        for is_down in [false, true].into_iter().skip(usize::from(is_offline)) {
            self.site.service.state().is_down = is_down;
            for pick in 0..self.site.present().len() {
                let wanted = if is_down { Crate::all().collect() } else { kept.clone() };
                let view = self.end(self.spawn(pick, |node| view_of(node, wanted)))?;
                let detail =
                    format!("member {pick} has {view:?} of {:?}, down: {is_down}", self.holds);
                let installs =
                    |version| view.listed.contains_key(version) && view.served.contains(version);
                Invariant::KeptIsServed.demand(
                    kept.iter().all(installs) && (view.has_config || kept.is_empty()),
                    format_args!("{detail}"),
                )?;
                Invariant::RemovedStaysGone
                    .demand(view.served.is_disjoint(&self.removed), format_args!("{detail}"))?;
                // The registry cannot withdraw a version that only an import has brought.
                let is_marked = |(version, lock): &(Crate, Option<Crate>)| {
                    lock.is_none()
                        || view.listed[version] == withdrawn.contains(version)
                        || self.holds.contains(&(*version, None))
                };
                let lists_only_files = !is_offline || view.listed.keys().eq(&view.served);
                Invariant::ViewsAgree.demand(
                    lists_only_files && self.holds.iter().all(is_marked),
                    format_args!("{detail}"),
                )?;
            }
        }
        self.site.service.state().is_down = false;
        // The members must have forgotten that outage.
        self.site.timeline.pass(AFTERMATH);
        if self.site.absent().is_empty() && !kept.is_empty() {
            let backup =
                self.end(self.spawn(0, |node| async move { node.back_up(BTreeSet::new()).await }))?;
            let names: BTreeSet<_> = backup.files.into_iter().map(|file| file.artifact).collect();
            Invariant::ExportTakesKept.demand(
                names == kept.iter().map(|version| version.name()).collect(),
                format_args!("a backup has {names:?} of {kept:?}"),
            )?;
            let report =
                self.end(self.spawn(0, |node| async move { node.verify(NAME.to_owned()).await }))?;
            Invariant::ViewsAgree.demand(report.sound, format_args!("verify finds {report:?}"))?;
        }
        Ok(())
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

/// Fails for a wrong row or wrong bytes.
async fn view_of(node: Arc<Node>, wanted: BTreeSet<Crate>) -> CommandResult<View> {
    let config = node.download_at("/crates/config.json").await.unwrap_or_default();
    let config: Value = serde_json::from_slice(&config).unwrap_or_default();
    let has_config = config["dl"] == format!("http://{NODE_HOST}/crates/-/crates");
    let mut view = View { listed: BTreeMap::new(), served: BTreeSet::new(), has_config };
    let index = node.download_at(&format!("/crates/{INDEX_PATH}")).await.unwrap_or_default();
    for line in String::from_utf8(index)?.lines() {
        let mut row: Value = serde_json::from_str(line)?;
        let is_yanked = std::mem::replace(&mut row["yanked"], false.into()) == true;
        row.as_object_mut().ok_or(line)?.remove("yank_message");
        let version = Crate::all().find(|version| version.row() == row).ok_or(line)?;
        if view.listed.insert(version, is_yanked).is_some() {
            return Err(format!("{version:?} is listed twice").into());
        }
    }
    for version in wanted {
        match node.download_at(&version.file().path).await {
            Ok(body) if body == version.file().bytes => drop(view.served.insert(version)),
            Ok(_) => return Err(format!("the file of {version:?} is wrong").into()),
            Err(_) => {}
        }
    }
    Ok(view)
}
