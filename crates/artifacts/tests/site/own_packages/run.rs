//! Takes the steps of a scenario, and compares what the clients of each member get with the model.
use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use memchr::memmem;
use serde_json::Value;
use straightway_artifacts::KeepError;
use straightway_artifacts::commands::PruneRequest;
use straightway_artifacts::warm::{KeepDuration, Keeper as _, WarmTarget};
use straightway_cache::Purge;

use super::leaks;
use super::model::{Action, Answer, Published, Slip, TAG, after_all};
use crate::bundles;
use crate::cluster::link::Fate;
use crate::node::machine::Machine;
use crate::node::routes::MirrorSettings;
use crate::node::start::Node;
use crate::oracle::judge::{Invariant, Violation};
use crate::run::{AFTERMATH, LAG_SECONDS, NOTICE_TIME, OVERTAKING_LIMIT};
use crate::scenario::setting::Setting;
use crate::scenario::transfer::Medium;
use crate::scenario::{Activation, CatchUp, Pick, Setup};
use crate::site::{ROOMY_CACHE_BYTES, Site, TASK_LIMIT};
use crate::world::catalog::{File, Repository, sha256};
use crate::world::releases::{Build, Delivery, Kind, Release};
use crate::world::time::Task;

/// After this many downloads through a member, it has a copy.
const HOT_DOWNLOADS: usize = 3;
/// Less than a member waits for a holder that lags.
const LAG: Duration = Duration::from_millis(400);

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Step {
    /// All later imports take this way.
    Use(Medium),
    /// Clients download the stranger's file, with or without reading its page first.
    Pull(Pick, Release, bool),
    /// The routes get `own_names`. Commands come only after this, and so do the checks.
    Reserve(Activation),
    /// The routes lose `own_names`. Names without an own version are the stranger's again.
    Unreserve(Activation),
    /// From now on, each check also tries the [ways of a leak](leaks).
    AddOpenRoutes,
    /// Whether the members tell each other that their release lacks the later features.
    PlayOlderRelease(bool),
    Run(Pick, Action),
    /// Something happens to a command after a number of [events](crate::cluster::breakpoint), or after its end.
    Interrupt(Pick, Action, u32, Trouble),
    /// The member stays down if the others are a majority with room for the files.
    Kill(Pick),
    Return(CatchUp),
    /// All clocks are ahead by this many seconds.
    SetClocks(i64),
    /// Leases take all the room for keeps.
    Fill,
    Flood,
    /// No cache has the bytes of an update any more.
    ExpectNoSuccessor,
    /// A new node that reserves no name imports the bundle of an `export --kept`, without `--keep`.
    TryBackup(Pick),
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Trouble {
    Leave,
    Kill(Pick),
    Lose(Fate),
    /// The other members apply nothing for a moment, during which clients ask the member that runs the command.
    Lag,
    Run(Pick, Action),
}

/// What the clients of one member get.
#[derive(Debug, Default)]
struct View {
    listed: BTreeSet<(Release, Build)>,
    served: BTreeSet<(Release, Build)>,
    /// What is served under the name for a second platform.
    twins: BTreeSet<(Release, Build)>,
    kept_for_ever: BTreeSet<Release>,
    /// Where npm's [`TAG`] leads.
    tagged: Option<Release>,
    /// The statuses other than 200 and 404, by path.
    errors: BTreeMap<String, u16>,
}

struct Run {
    site: Site,
    states: BTreeSet<Published>,
    /// What the steps have named.
    kinds: BTreeSet<Kind>,
    medium: Medium,
    was_reserved: bool,
    is_full: bool,
    /// Whether an absent member may have left a lease, for which a publication waits in vain.
    may_be_leased: bool,
    answers: Vec<Answer>,
    history: Vec<String>,
}

/// Returns the answers to all commands, or the broken invariant with what has led to it.
pub(super) fn run(setup: Setup, steps: &[Step]) -> Result<Vec<Answer>, String> {
    let mut run = Run {
        site: Site::start(setup).expect("a site"),
        states: [Published::default()].into(),
        kinds: BTreeSet::new(),
        medium: Medium::Pipe,
        was_reserved: false,
        is_full: false,
        may_be_leased: false,
        answers: Vec::new(),
        history: Vec::new(),
    };
    run.site.edits.insert(Setting::PythonMirror);
    run.site.activate(Activation::Reload).expect("a reload");
    match steps.iter().try_for_each(|step| run.take(*step)) {
        Ok(()) => Ok(run.answers),
        Err(violation) => Err(format!("{violation}\n  {setup:?}\n  {}", run.history.join("\n  "))),
    }
}

impl Run {
    fn take(&mut self, step: Step) -> Result<(), Violation> {
        self.history.push(format!("{step:?}"));
        let network = self.site.network.clone();
        network.is_slow.store(self.site.setup.network.is_some(), Ordering::Relaxed);
        match step {
            Step::Use(medium) => self.medium = medium,
            Step::Pull(pick, release, reads_page) => self.pull(pick, release, reads_page)?,
            Step::Reserve(activation) => {
                self.site.edits.insert(Setting::OwnNames);
                self.site.activate(activation)?;
                self.site.timeline.pass(NOTICE_TIME);
                self.site.service.state().stranger_requests.clear();
                self.was_reserved = true;
            }
            Step::Unreserve(activation) => {
                self.kinds = self.own_kinds();
                self.site.edits.remove(&Setting::OwnNames);
                self.site.activate(activation)?;
            }
            Step::AddOpenRoutes => {
                self.site.edits.insert(Setting::OpenRoutes);
                self.site.activate(Activation::Reload)?;
            }
            Step::PlayOlderRelease(is_older) => {
                network.plays_older_release.store(is_older, Ordering::Relaxed);
            }
            Step::Run(pick, action) => self.run_command(pick, action)?,
            Step::Interrupt(pick, action, events, trouble) => {
                self.interrupt(pick, action, events, trouble)?;
            }
            Step::Kill(pick) => self.kill(pick)?,
            Step::Return(catch_up) => {
                self.site.return_all(catch_up)?;
                self.site.timeline.pass(NOTICE_TIME);
                self.may_be_leased = false;
            }
            Step::SetClocks(seconds) => {
                for machine in &self.site.machines {
                    machine.clock.set_error(seconds * 1000);
                }
            }
            Step::Fill => self.fill(),
            Step::Flood => self.site.flood(),
            Step::ExpectNoSuccessor => {
                let keys = (0..self.site.machines.len()).flat_map(|index| self.site.keys(index));
                let left: Vec<_> = keys.filter(|key| key.contains("straightway-digest")).collect();
                Invariant::Sound.demand(left.is_empty(), format_args!("{left:?} is left"))?;
            }
            Step::TryBackup(pick) => self.try_backup(pick)?,
        }
        network.is_slow.store(false, Ordering::Relaxed);
        *network.next_fate.lock() = Fate::Delivered;
        if self.was_reserved {
            self.check(!matches!(step, Step::Run(..)))?;
            let mut present = self.site.machines.iter().filter(|machine| machine.is_present());
            present.try_for_each(|machine| self.try_leaks(machine, &self.site.edits))?;
        }
        Ok(())
    }

    /// The names that surely have an own version.
    fn own_kinds(&self) -> BTreeSet<Kind> {
        let has_version = |state: &Published, kind| state.builds.keys().any(|it| it.kind == kind);
        let is_own = |kind: &Kind| self.states.iter().all(|state| has_version(state, *kind));
        Kind::ALL.into_iter().filter(is_own).collect()
    }

    /// `edits` are the settings of that machine.
    fn try_leaks(&self, machine: &Machine, edits: &BTreeSet<Setting>) -> Result<(), Violation> {
        if !edits.contains(&Setting::OpenRoutes) {
            return Ok(());
        }
        let is_reserved = edits.contains(&Setting::OwnNames);
        for kind in self.own_kinds() {
            let trying = machine.spawn(|node| leaks::try_all(node, kind, is_reserved));
            let leaks = self.site.finish(trying).expect("an end");
            let asked = self.site.service.state().stranger_requests.clone();
            Invariant::NothingOwnLeaks.demand(
                leaks.is_empty() && asked.is_empty(),
                format_args!(
                    "machine {} lets out {leaks:?}, and the service gets {asked:?}",
                    machine.number
                ),
            )?;
        }
        Ok(())
    }

    fn pull(&mut self, pick: Pick, release: Release, reads_page: bool) -> Result<(), Violation> {
        self.kinds.insert(release.kind);
        let pulling = self.site.machines[self.site.pick_present(pick)].spawn(|node| async move {
            let file = release.file(Build::Stranger);
            if reads_page {
                node.download_at(&release.kind.at_node(&release.page_path())).await?;
            }
            for _ in 0..HOT_DOWNLOADS {
                node.download_at(&release.kind.at_node(&file.path)).await?;
            }
            Ok::<_, u16>(())
        });
        let answer = self.site.finish(pulling);
        self.site.timeline.rest();
        Invariant::Sound.demand(answer == Some(Ok(())), format_args!("a pull gives {answer:?}"))
    }

    fn kill(&mut self, pick: Pick) -> Result<(), Violation> {
        let index = self.site.pick_present(pick);
        let stays_down = self.site.can_spare_member() && !self.is_full;
        self.site.kill(index);
        if !stays_down {
            self.site.start_machine(index)?;
        }
        Ok(())
    }

    fn fill(&mut self) {
        self.is_full = true;
        for len in (10..24).rev().map(|power| 1_usize << power) {
            let digest = sha256(&len.to_le_bytes());
            let path = format!("/v2/{}/blobs/sha256:{digest}", Repository::Image.path());
            let file = File { name: "blob", path, bytes: vec![0; len].into(), digest };
            drop(self.site.finish(self.site.begin_lease(Repository::Image, &file)));
        }
    }

    fn run_command(&mut self, pick: Pick, action: Action) -> Result<(), Violation> {
        let running = self.begin(pick, action, false);
        self.end(vec![running])?;
        let is_unexpected = match self.answers.last() {
            Some(Answer::NoRoom) => !self.is_full,
            Some(Answer::NeedsUpgrade) => {
                !self.site.network.plays_older_release.load(Ordering::Relaxed)
            }
            Some(Answer::Failed(_)) => match action {
                Action::Publish(..) | Action::Deliver(_) => !self.may_be_leased,
                Action::Untag => self.states.iter().all(|it| !it.tagged.is_empty()),
                Action::Remove(release) | Action::Tag(release) => {
                    self.states.iter().all(|it| it.builds.contains_key(&release))
                }
                Action::Slip(_, Slip::PurgeAll | Slip::PurgeFolder | Slip::PurgeKey) => true,
                Action::Prune(_)
                | Action::ExportKept
                | Action::Slip(..)
                | Action::PullOpenly(_)
                | Action::ListOpenly => false,
            },
            _ => false,
        };
        Invariant::Sound
            .demand(!is_unexpected, format_args!("a command fails, although nothing hinders it"))
    }

    fn interrupt(
        &mut self,
        pick: Pick,
        action: Action,
        events: u32,
        trouble: Trouble,
    ) -> Result<(), Violation> {
        let network = self.site.network.clone();
        network.breakpoint.arm(events);
        let mut first = self.begin(pick, action, true);
        let timeline = &self.site.timeline;
        timeline.run_until(TASK_LIMIT, || network.breakpoint.is_hit() || first.1.has_ended());
        network.breakpoint.arm(0);
        let mut second = None;
        match trouble {
            Trouble::Leave => first.1.abort(),
            Trouble::Kill(pick) => {
                self.kill(pick)?;
                self.may_be_leased = !self.site.absent().is_empty();
            }
            Trouble::Lose(fate) => *network.next_fate.lock() = fate,
            Trouble::Lag => self.pull_beside_lagging_members(pick, action)?,
            Trouble::Run(pick, action) => {
                let (_, task) = second.insert(self.begin(pick, action, false));
                self.site.timeline.run_until(OVERTAKING_LIMIT, || task.has_ended());
            }
        }
        network.breakpoint.release();
        self.end([first].into_iter().chain(second).collect())
    }

    fn pull_beside_lagging_members(&self, pick: Pick, action: Action) -> Result<(), Violation> {
        let Site { network, machines, timeline, .. } = &self.site;
        let machine = &machines[self.site.pick_present(pick)];
        let others = machines.iter().filter(|other| other.number != machine.number);
        let ids = others.filter_map(|other| Some(other.cluster.as_ref()?.id));
        network.holds_log_at.send_replace(ids.collect());
        network.breakpoint.release();
        timeline.pass(LAG / 4);
        let pulling = machine.spawn(|node| view_of(node, self.kinds.clone()));
        timeline.pass(LAG);
        network.holds_log_at.send_replace(BTreeSet::new());
        let view = self.site.finish(pulling);
        // A download fails if its file is deleted between the lookup of its record and that of its bytes.
        let deletes = matches!(action, Action::Remove(_) | Action::Prune(_) | Action::Deliver(_));
        Invariant::OwnVersionsStay.demand(
            view.as_ref().is_some_and(|view| deletes || view.errors.is_empty()),
            format_args!("clients get {view:?} while other members lag"),
        )
    }

    fn begin(&mut self, pick: Pick, action: Action, is_watched: bool) -> (Action, Task<Answer>) {
        if let Action::Publish(release, _) | Action::Deliver(Delivery { release, .. }) = action {
            self.kinds.insert(release.kind);
        }
        let network = self.site.network.clone();
        let medium = self.medium;
        let task = self.site.machines[self.site.pick_present(pick)].spawn(|node| async move {
            node.transfers.lock().way.medium = medium;
            let running = Box::pin(perform(node, action));
            if is_watched { network.breakpoint.watch(running).await } else { running.await }
        });
        (action, task)
    }

    fn end(&mut self, mut commands: Vec<(Action, Task<Answer>)>) -> Result<(), Violation> {
        let timeline = &self.site.timeline;
        let have_ended =
            timeline.run_until(TASK_LIMIT, || commands.iter_mut().all(|(_, it)| it.has_ended()));
        Invariant::Sound.demand(have_ended, format_args!("a command does not end"))?;
        let mut ended = Vec::new();
        for (action, task) in commands {
            let answer = task.output().unwrap_or_else(|| {
                timeline.pass(AFTERMATH);
                Answer::Failed("it was cut off".to_owned())
            });
            self.history.push(format!("  {action:?}: {answer:?}"));
            self.answers.push(answer.clone());
            ended.push((action, answer));
        }
        Invariant::NothingOwnLeaks.demand(
            !self.answers.contains(&Answer::Leaked),
            format_args!("the open route shows an own build"),
        )?;
        let own_before = self.own_kinds();
        let before = std::mem::take(&mut self.states);
        self.states = after_all(&before, &ended);
        let own_throughout = &own_before & &self.own_kinds();
        let may_ask_service = |(action, _): &(Action, Answer)| matches!(action, Action::PullOpenly(release) if !own_throughout.contains(&release.kind));
        if ended.iter().any(may_ask_service) {
            timeline.rest();
            self.site.service.state().stranger_requests.clear();
        }
        Invariant::PublishedFilesStay.demand(
            !self.states.is_empty(),
            format_args!("no order of the commands gives these answers after {before:?}"),
        )
    }

    /// Drops the states that contradict the site. With `may_lag`, its members get time to notice what has happened.
    fn check(&mut self, may_lag: bool) -> Result<(), Violation> {
        let mut waits = LAG_SECONDS.into_iter().filter(|_| may_lag).map(Duration::from_secs);
        loop {
            let present = self.site.machines.iter().filter(|machine| machine.is_present());
            let views = present.map(|machine| self.look(machine, self.kinds.clone()));
            let views = views.collect::<Result<Vec<_>, _>>()?;
            let fits = |state: &Published| views.iter().all(|view| view.shows(state));
            if self.states.iter().any(fits) {
                self.states.retain(fits);
                return Ok(());
            }
            let Some(wait) = waits.next() else {
                let states = &self.states;
                return Err(Invariant::OwnVersionsStay
                    .broken(format_args!("{states:?} is published, but clients get {views:?}")));
            };
            self.site.timeline.pass(wait);
        }
    }

    /// Asks a machine, and checks what holds at every moment.
    fn look(&self, machine: &Machine, kinds: BTreeSet<Kind>) -> Result<View, Violation> {
        let view = self.site.finish(machine.spawn(|node| view_of(node, kinds)));
        let view = view.ok_or_else(|| Invariant::Sound.broken("a request does not end"))?;
        let number = machine.number;
        for (release, build) in view.listed.union(&view.served) {
            let invariant = match build {
                Build::Stranger => Invariant::OwnNamesStayOwn,
                _ => Invariant::PublishedFilesStay,
            };
            invariant.demand(
                self.states.iter().any(|state| state.builds.get(release) == Some(build)),
                format_args!("machine {number} has the build {build:?} of {release:?}: {view:?}"),
            )?;
        }
        let asked = self.site.service.state().stranger_requests.clone();
        Invariant::OwnNamesStayOwn
            .demand(asked.is_empty(), format_args!("the service is asked for {asked:?}"))?;
        Ok(view)
    }

    fn try_backup(&self, pick: Pick) -> Result<(), Violation> {
        let site = &self.site;
        let Some(state) = self.states.first().filter(|it| !it.builds.is_empty()) else {
            return Ok(());
        };
        let exporting = site.machines[site.pick_present(pick)]
            .spawn(|node| async move { node.back_up(BTreeSet::new()).await });
        let failed = |error| Invariant::BackupServesKept.broken(error);
        let bundle = site.finish(exporting).expect("an end").map_err(failed)?;
        let mut machine = Machine::new(0, ROOMY_CACHE_BYTES);
        let edits = &site.edits - &[Setting::OwnNames].into();
        let mirrors = MirrorSettings { edits: edits.clone(), ..site.mirrors() };
        machine.start(&site.timeline, mirrors)?;
        let importing = machine.spawn(|node| async move { node.publish(bundle.bytes).await });
        site.finish(importing).expect("an end").map_err(failed)?;
        self.try_leaks(&machine, &edits)?;
        let view =
            self.look(&machine, state.builds.keys().map(|release| release.kind).collect())?;
        Invariant::BackupServesKept
            .demand(view.shows(state), format_args!("the restored node has {view:?} of {state:?}"))
    }
}

impl View {
    fn shows(&self, state: &Published) -> bool {
        let published: BTreeSet<_> = state.builds.clone().into_iter().collect();
        self.listed == published
            && self.served == published
            && self.twins.iter().eq(published.iter().filter(|(it, _)| it.twin_path().is_some()))
            && self.kept_for_ever.iter().eq(state.builds.keys())
            && self.tagged.as_ref() == state.tagged.last()
            && self.errors.is_empty()
    }

    async fn download(&mut self, node: &Node, path: String) -> Option<Vec<u8>> {
        let answer = node.download_at(&path).await;
        let status = answer.as_ref().err().filter(|status| **status != 404);
        self.errors.extend(status.map(|status| (path, *status)));
        answer.ok()
    }
}

async fn view_of(node: Arc<Node>, kinds: BTreeSet<Kind>) -> View {
    let mut view = View::default();
    let releases: Vec<_> = kinds.into_iter().flat_map(Kind::releases).collect();
    let keeps = node.all().await.expect("the keeps").keeps;
    for release in releases {
        let kind = release.kind;
        if keeps.iter().any(|keep| keep.name == release.name() && keep.kept_until_ms.is_none()) {
            view.kept_for_ever.insert(release);
        }
        let page = view.download(&node, kind.at_node(&release.page_path())).await;
        let document: Value =
            serde_json::from_slice(page.as_deref().unwrap_or_default()).unwrap_or_default();
        if document["dist-tags"][TAG] == release.version() {
            view.tagged = Some(release);
        }
        let files = Build::ALL.map(|build| (build, release.file(build)));
        let build_of = |body: Vec<u8>| {
            let sent = files.iter().find(|(_, file)| file.bytes == body);
            (release, sent.expect("the bytes of a build").0)
        };
        if let Some(path) = release.twin_path() {
            let body = view.download(&node, kind.at_node(&path)).await;
            view.twins.extend(body.map(build_of));
        }
        for (build, file) in &files {
            let digest = release.stated_digest(file);
            if memmem::find(page.as_deref().unwrap_or_default(), digest.as_bytes()).is_some() {
                view.listed.insert((release, *build));
            }
            // The builds of a package have one path, so these downloads also make it hot.
            let body = view.download(&node, kind.at_node(&file.path)).await;
            view.served.extend(body.map(build_of));
        }
    }
    view
}

async fn perform(node: Arc<Node>, action: Action) -> Answer {
    let result = match action {
        Action::Publish(release, build) => node.publish(bundles::own_release(release, build)).await,
        Action::Deliver(delivery) => node.publish(bundles::delivery(delivery)).await,
        Action::Remove(release) => node.remove(&release.name()).await,
        Action::Tag(release) => node.tag_package(&release.name(), TAG).await,
        Action::Untag => node.untag_package(Kind::Npm.repository(), TAG).await,
        Action::Prune(kind) => {
            let names = kind.map(Kind::name).into_iter().collect();
            let request =
                PruneRequest { names, keep_last: Some(1), remove: true, ..PruneRequest::default() };
            node.prune(request).await.map(drop)
        }
        Action::ExportKept => node.back_up(BTreeSet::new()).await.map(drop),
        Action::Slip(release, slip) => commit_slip(&node, release, slip).await,
        Action::ListOpenly => {
            return if leaks::lists_tags_openly(&node).await {
                Answer::Leaked
            } else {
                Answer::Done
            };
        }
        Action::PullOpenly(release) => {
            let leaks = leaks::pull_openly(&node, release).await;
            return if leaks.is_empty() { Answer::Done } else { Answer::Leaked };
        }
    };
    let Err(error) = result else { return Answer::Done };
    match error.downcast_ref() {
        Some(KeepError::NoSpace(_)) => Answer::NoRoom,
        Some(KeepError::Conflict(text)) if text.contains("other bytes") => Answer::OtherBytes,
        Some(KeepError::Conflict(text)) if text.contains("upgrade the others") => {
            Answer::NeedsUpgrade
        }
        _ => Answer::Failed(error.to_string()),
    }
}

async fn commit_slip(
    node: &Node,
    release: Release,
    slip: Slip,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    let key = node.key_at(&release.kind.at_node(&release.file(Build::First).path));
    let folder = key[..=key.rfind('/').expect("a path")].to_owned();
    let (name, time) = match slip {
        Slip::PurgeAll => return node.purge(Purge::All).await,
        Slip::PurgeFolder => return node.purge(Purge::Prefix(folder)).await,
        Slip::PurgeKey => return node.purge(Purge::Key(key)).await,
        Slip::PurgeNames => return node.purge_names(&release.kind.name()).await,
        Slip::KeepBriefly => (release.name(), KeepDuration::Millis(1000)),
        Slip::ReleaseVersion => (release.name(), KeepDuration::Release),
        Slip::ReleaseName => (release.kind.name(), KeepDuration::Release),
    };
    node.warm_targets(vec![WarmTarget::read(&name, node)?], None, Some(time)).await.map(drop)
}
