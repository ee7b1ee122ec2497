//! A pipeline pushes images through a balancer, while `prune`, `rm`, other pushes and faults get in its way.
mod client;
mod directed;
mod model;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use straightway_artifacts::KeepError;
use straightway_artifacts::commands::PruneRequest;
use straightway_ledger::{LEASE_TTL, LedgerError};
use straightway_mirrors::push::Reference;
use straightway_testing::{Random, rounds};

use self::client::{Client, Form, Push};
use self::model::Model;
use crate::cluster::link::LOG_TIMEOUT;
use crate::node::commands::CommandResult;
use crate::node::pushes::PushStep;
use crate::node::start::Node;
use crate::oracle::judge::{Invariant, Violation};
use crate::run::{AFTERMATH, NOTICE_TIME};
use crate::scenario::setting::Setting;
use crate::scenario::{Activation, CatchUp, Pick, Setup, Variety};
use crate::site::{Site, TASK_LIMIT};
use crate::world::builds::{Artifact, BUILDS, IMAGE, digest_of};
use crate::world::time::Task;
use crate::world::wall_clock;
use crate::{offline_site, search_with};

/// Longer than a blob waits for its manifest.
const BLOB_WAIT: Duration = Duration::from_mins(70);
/// How long an event may take while a request stands still, which may hold a lock that the event needs.
const OVERTAKING_LIMIT: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy)]
enum Step {
    Run(Event),
    /// The event comes before the request with this number from the end of the push, or at that `await` of it. The pipeline then repeats
    /// its push if it has failed, and the operator a removal.
    Interrupt(Push, usize, Option<u32>, Event),
    /// The client leaves before this many of its requests.
    Abandon(Push, usize),
    /// A member dies at this `await` of its `prune`, which must have all of its effect or none.
    KillPrune(Pick, u32),
    Return,
}

#[derive(Debug, Clone, Copy)]
enum Event {
    Push(Push),
    /// `prune --untag --keep-last 1`.
    Prune(Pick),
    /// `DELETE` of the artifact's digest.
    Delete(Pick, Artifact),
    Flood,
    /// The member stays down if the others are a majority.
    Kill(Pick),
}

struct Run {
    site: Site,
    model: Model,
}

#[test]
fn pushed_images_stay_whole_in_the_scenarios_of_seeds() {
    search_with(rounds(16, 200), |seed| {
        let random = &mut Random::new(seed);
        let members = random.one_of(&[1, 1, 3, 3, 4]);
        let mut run = Run::start(members, random.one_in(2));
        let steps: Vec<_> = (0..8).map(|number| generate(random, number)).collect();
        run.take_all(&steps)?;
        run.empty().map_err(|violation| format!("{violation}\n  {members} members\n  {steps:?}"))
    });
}

fn generate(random: &mut Random, number: usize) -> Step {
    let artifact = |random: &mut Random| {
        let build = random.one_of(&[0, 1, 1, 2, 3, 3, BUILDS - 1]);
        let signature = Artifact::Signature(build, random.one_of(&[0, 1]));
        let image = Artifact::Build(build);
        random.one_of(&[image, image, image, image, Artifact::Sbom(build), signature])
    };
    let push = |random: &mut Random| Push {
        artifact: artifact(random),
        tag: random.one_of(&["a", "b", "c", "latest", "latest", "v1"]),
        form: random.one_of(&[Form::Put, Form::Patch, Form::Chunks]),
        first_member: random.one_of(&[0, 1, 2, 3]),
    };
    let pick = random.one_of(&[0, 1, 2, 3]);
    let events = [
        Event::Push(push(random)),
        Event::Push(push(random)),
        Event::Prune(pick),
        Event::Prune(pick),
        Event::Delete(pick, artifact(random)),
        Event::Flood,
        Event::Kill(pick),
    ];
    let event = random.one_of(&events);
    let distance = random.one_of(&[1, 1, 1, 2, 3, 5, 8]);
    let events = u32::try_from(1 + random.below(40)).expect("a small number");
    match random.below(if number < 2 { 2 } else { 11 }) {
        0..3 => Step::Run(Event::Push(push(random))),
        3 => Step::Run(event),
        4 => Step::Abandon(push(random), distance),
        5 => Step::Return,
        6 | 7 => Step::Interrupt(push(random), distance, None, event),
        8 | 9 => Step::Interrupt(push(random), distance, Some(events), event),
        _ => Step::KillPrune(pick, events),
    }
}

impl Run {
    fn start(members: usize, has_retention: bool) -> Self {
        let setup = Setup { is_offline: false, variety: Variety::Roomy, ..offline_site(members) };
        Self::start_as(setup, has_retention)
    }

    fn start_as(setup: Setup, has_retention: bool) -> Self {
        let mut site = Site::start(setup).expect("a site");
        site.edits.insert(Setting::OwnNames);
        site.edits.extend(has_retention.then_some(Setting::Retention));
        site.activate(Activation::Reload).expect("a reload");
        Self { site, model: Model::new(has_retention) }
    }

    /// Checks the site after each step.
    fn take_all(&mut self, steps: &[Step]) -> Result<(), String> {
        steps.iter().enumerate().try_for_each(|(index, step)| {
            let verdict = self.take(*step).and_then(|()| self.check());
            let members = self.site.setup.members;
            let model = &self.model;
            verdict.map_err(|violation| {
                format!("{violation}\n  {members} members, {model:?}\n  {:?}", &steps[..=index])
            })
        })
    }

    fn take(&mut self, step: Step) -> Result<(), Violation> {
        match step {
            Step::Run(event) => self.cause(event)?,
            Step::Interrupt(push, distance, events, event) => {
                self.interrupt(push, (distance, events), event)?;
            }
            Step::Abandon(push, distance) => {
                self.push_all_but(push, distance)?;
            }
            Step::KillPrune(pick, events) => self.kill_prune(pick, events)?,
            Step::Return => self.site.return_all(CatchUp::ByLog)?,
        }
        self.site.timeline.pass(NOTICE_TIME);
        Ok(())
    }

    fn cause(&mut self, event: Event) -> Result<(), Violation> {
        match event {
            Event::Push(push) => {
                self.push_all_but(push, 0)?;
                self.model.add(push);
            }
            Event::Prune(pick) => {
                let outcome = self.end(self.begin_prune(pick, true));
                if !self.model.is_empty() {
                    outcome?;
                }
                self.model.retain(1);
            }
            Event::Delete(pick, artifact) => self.delete(pick, artifact, false)?,
            Event::Flood => self.site.flood(),
            Event::Kill(pick) => {
                let index = self.site.pick_present(pick);
                let stays_down = self.site.can_spare_member();
                self.site.kill(index);
                if !stays_down {
                    self.site.start_machine(index)?;
                }
                self.site.timeline.pass(NOTICE_TIME);
            }
        }
        Ok(())
    }

    /// `may_be_gone`: an earlier removal may have overtaken the push. The next check finds what is wrongly said to be gone.
    fn delete(
        &mut self,
        pick: Pick,
        artifact: Artifact,
        may_be_gone: bool,
    ) -> Result<(), Violation> {
        match self.send(pick, deletion_of(artifact)) {
            Err(KeepError::NotFound(_)) if may_be_gone => {}
            Err(error) if self.model.has(artifact) => return Err(unsound(&error)),
            _ => {}
        }
        self.model.remove(artifact);
        Ok(())
    }

    /// Sends all but the last `count` requests.
    fn push_all_but(&self, push: Push, count: usize) -> Result<Client, Violation> {
        let mut client = Client::new(push);
        client.send_all_but(self, count).map_err(|error| unsound(&error))?;
        Ok(client)
    }

    fn kill_prune(&mut self, pick: Pick, events: u32) -> Result<(), Violation> {
        let network = self.site.network.clone();
        network.breakpoint.arm(events);
        let watcher = network.clone();
        let mut pruning = self.spawn(pick, |node| async move {
            watcher.breakpoint.watch(Box::pin(node.prune(prune_request(true)))).await.is_ok()
        });
        self.site
            .timeline
            .run_until(TASK_LIMIT, || network.breakpoint.is_hit() || pruning.has_ended());
        let index = self.site.pick_present(pick);
        self.site.kill(index);
        network.breakpoint.release();
        self.site.start_machine(index)?;
        self.site.timeline.pass(NOTICE_TIME);
        if pruning.output() == Some(true) || self.check().is_err() {
            self.model.retain(1);
        }
        Ok(())
    }

    fn interrupt(
        &mut self,
        push: Push,
        (distance, events): (usize, Option<u32>),
        event: Event,
    ) -> Result<(), Violation> {
        let before = self.model.clone();
        let mut client = self.push_all_but(push, distance)?;
        let began = wall_clock::simulated();
        let outcome = match events {
            Some(events) => self.overtake(&mut client, events, event)?,
            None => self.cause(event).map(|()| Ok(()))?,
        };
        let standstill = events.map(|_| wall_clock::simulated().saturating_sub(began));
        let outcome = outcome.and_then(|()| client.send_all_but(self, 0));
        // A removal by name takes a platform that an index in flight shares, and a kill the only copy of a new blob.
        if let Err(error) = &outcome
            && !matches!(event, Event::Kill(_) | Event::Delete(..))
            && !standstill.is_some_and(|time| has_timed_out(error, time))
        {
            return Err(unsound(error));
        }
        self.site.timeline.pass(NOTICE_TIME);
        self.check_wholeness()?;
        if outcome.is_err() || events.is_some() {
            if matches!(event, Event::Push(_)) {
                self.cause(event)?;
            }
            self.cause(Event::Push(push))?;
        } else {
            self.model.add(push);
        }
        match event {
            Event::Prune(_) => self.cause(event)?,
            Event::Delete(pick, artifact) => self.delete(pick, artifact, events.is_some())?,
            _ => {}
        }
        let other = if let Event::Push(other) = event { other } else { push };
        self.model = self.without_doubts(&self.model, &before, [push, other]);
        // A tag that spares its build also decides which other builds are removed, so either may have come first.
        if events.is_some() && self.check().is_err() {
            let mut model = before.clone();
            match event {
                Event::Push(_) => [push, other, push].into_iter().for_each(|push| model.add(push)),
                Event::Prune(_) => {
                    model.retain(1);
                    model.add(push);
                    model.retain(1);
                }
                _ => return Ok(()),
            }
            self.model = self.without_doubts(&model, &before, [push, other]);
        }
        Ok(())
    }

    fn without_doubts(&self, model: &Model, before: &Model, pushes: [Push; 2]) -> Model {
        model.without_doubts(before, pushes, |name| {
            self.download(0, &format!("manifests/{name}")).is_ok()
        })
    }

    /// Causes `event` while the next request of `client` stands still. Returns the outcome of that request.
    fn overtake(
        &mut self,
        client: &mut Client,
        events: u32,
        event: Event,
    ) -> Result<Result<(), KeepError>, Violation> {
        let Some((pick, step)) = client.next_request() else { return Ok(Ok(())) };
        let network = self.site.network.clone();
        network.breakpoint.arm(events);
        let watcher = network.clone();
        let mut request = self.spawn(pick, |node| async move {
            watcher.breakpoint.watch(Box::pin(node.push(step))).await
        });
        self.site
            .timeline
            .run_until(TASK_LIMIT, || network.breakpoint.is_hit() || request.has_ended());
        network.breakpoint.arm(0);
        let mut other = match event {
            Event::Prune(pick) => Some(self.begin_prune(pick, true)),
            Event::Delete(pick, artifact) => Some(self.spawn(pick, |node| async move {
                Ok(node.push(deletion_of(artifact)).await.map(drop)?)
            })),
            Event::Push(push) => Some(self.spawn(push.first_member, |node| async move {
                Ok(Client::new(push).send_all_to(&node).await?)
            })),
            Event::Flood | Event::Kill(_) => self.cause(event).map(|()| None)?,
        };
        if let Some(other) = &mut other {
            self.site.timeline.run_until(OVERTAKING_LIMIT, || other.has_ended());
        }
        network.breakpoint.release();
        if let Some(Err(violation)) = other.map(|other| self.end(other))
            && matches!(event, Event::Push(_))
        {
            return Err(violation);
        }
        let answer = self.site.finish(request).unwrap_or(Err(KeepError::Busy("it was cut off")));
        Ok(answer.map(|has_blob| client.take_answer(has_blob)))
    }

    fn begin_prune(&self, pick: Pick, untag: bool) -> Task<CommandResult<()>> {
        self.spawn(
            pick,
            move |node| async move { node.prune(prune_request(untag)).await.map(drop) },
        )
    }

    fn check(&self) -> Result<(), Violation> {
        self.check_wholeness()?;
        for pick in 0..self.site.present().len() {
            for (reference, expected) in self.model.expectations() {
                let manifest = self.download(pick, &format!("manifests/{reference}"));
                let found = manifest.as_deref().ok().map(digest_of);
                let invariant = if expected.is_some() {
                    Invariant::OwnVersionsStay
                } else {
                    Invariant::RemovedStaysGone
                };
                invariant.demand(
                    found == expected.map(Artifact::digest),
                    format_args!("at {pick}, {reference} leads to {found:?}, not to {expected:?}"),
                )?;
            }
        }
        let requests = self.site.service.state().stranger_requests.clone();
        Invariant::OwnNamesStayOwn
            .demand(requests.is_empty(), format_args!("the service has got {requests:?}"))?;
        if self.site.absent().is_empty() { self.check_views() } else { Ok(()) }
    }

    /// Checks that each manifest which a member serves comes with all that it lists.
    fn check_wholeness(&self) -> Result<(), Violation> {
        for pick in 0..self.site.present().len() {
            for artifact in Model::all_artifacts() {
                if self.download(pick, &format!("manifests/{}", artifact.digest())).is_err() {
                    continue;
                }
                let check = PushStep::CheckManifest(reference_of(artifact));
                Invariant::ViewsAgree.demand(
                    self.send(pick, check).unwrap_or(true),
                    format_args!("at {pick}, a push would miss {artifact:?}"),
                )?;
                let content = artifact.content();
                for (folder, files) in [("manifests", content.manifests), ("blobs", content.blobs)]
                {
                    for file in files {
                        let path = format!("{folder}/{}", digest_of(&file));
                        let found = self.download(pick, &path).map(|bytes| bytes == file);
                        Invariant::KeptIsServed.demand(
                            found == Ok(true),
                            format_args!("at {pick}, {path} of {artifact:?} gives {found:?}"),
                        )?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Checks that `ls`, health and a backup see each build as one image with its attachments.
    fn check_views(&self) -> Result<(), Violation> {
        let rows =
            self.end(self.spawn(0, |node| async move { Ok(node.pushed_images().await?) }))?;
        let artifacts: Vec<_> = Model::all_artifacts().filter(|it| self.model.has(*it)).collect();
        let builds = artifacts.iter().filter(|it| self.model.has(Artifact::Build(it.build())));
        let mut digests = BTreeSet::new();
        for artifact in builds {
            let content = artifact.content();
            for manifest in content.manifests.iter().map(|bytes| digest_of(bytes)) {
                let is_image =
                    matches!(artifact, Artifact::Build(_)) && manifest == artifact.digest();
                let row = rows.iter().find(|(digest, ..)| *digest == manifest);
                Invariant::ViewsAgree.demand(
                    row.map(|(.., is_sound)| *is_sound) == is_image.then_some(true),
                    format_args!("ls has {row:?} for {manifest} of {artifact:?}"),
                )?;
            }
            if !self.model.is_replaced(*artifact) {
                let files = content.blobs.iter().chain(&content.manifests);
                digests.extend(files.map(|it| digest_of(it)));
            }
        }
        let losses = self.site.machines[0].node().expect("a node").lost_names();
        Invariant::ViewsAgree.demand(losses.is_empty(), format_args!("health names {losses:?}"))?;
        if digests.is_empty() {
            return Ok(());
        }
        let backup =
            self.end(self.spawn(0, |node| async move { node.back_up(BTreeSet::new()).await }))?;
        for file in backup.files {
            digests.remove(&format!("sha256:{}", file.blob));
        }
        Invariant::ExportTakesKept
            .demand(digests.is_empty(), format_args!("a backup lacks {digests:?}"))
    }

    /// Removes all images, and checks that nothing holds any room once the unfinished pushes have run out.
    fn empty(&mut self) -> Result<(), Violation> {
        self.site.return_all(CatchUp::ByLog)?;
        self.site.timeline.pass(AFTERMATH);
        drop(self.end(
            self.spawn(0, |node| async move { node.remove(&format!("docker:{IMAGE}")).await }),
        ));
        self.site.timeline.pass(BLOB_WAIT);
        self.site.timeline.pass(AFTERMATH);
        let kept = self.kept_bytes();
        Invariant::ReplicasConverge.demand(kept == 0, format_args!("{kept} bytes are still kept"))
    }

    fn kept_bytes(&self) -> u64 {
        self.site.machines.iter().filter_map(|it| it.node()).map(|node| node.kept_bytes()).sum()
    }

    fn download(&self, pick: Pick, name: &str) -> Result<Vec<u8>, u16> {
        let path = format!("/v2/{IMAGE}/{name}");
        let download = self.spawn(pick, |node| async move { node.download_at(&path).await });
        self.site.finish(download).expect("an end")
    }

    fn send(&self, pick: Pick, step: PushStep) -> Result<bool, KeepError> {
        let request = self.spawn(pick, |node| async move { Box::pin(node.push(step)).await });
        self.site.finish(request).expect("an end")
    }

    fn spawn<F>(&self, pick: Pick, work: impl FnOnce(Arc<Node>) -> F) -> Task<F::Output>
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        self.site.machines[self.site.pick_present(pick)].spawn(work)
    }

    fn end<T>(&self, task: Task<CommandResult<T>>) -> Result<T, Violation> {
        let result = self.site.finish(task);
        result.ok_or_else(|| unsound(&"a command does not end"))?.map_err(|error| unsound(&error))
    }
}

/// Whether a request that has stood still for this `time` has outlasted its wait for the log, or its lease.
fn has_timed_out(error: &KeepError, time: Duration) -> bool {
    match error {
        KeepError::Cluster(_) => time >= LOG_TIMEOUT,
        KeepError::Ledger(LedgerError::LeaseEnded) => time >= LEASE_TTL,
        _ => false,
    }
}

fn prune_request(untag: bool) -> PruneRequest {
    PruneRequest {
        names: vec![format!("docker:{IMAGE}")],
        keep_last: Some(1),
        untag,
        remove: true,
        ..PruneRequest::default()
    }
}

fn deletion_of(artifact: Artifact) -> PushStep {
    PushStep::Delete(reference_of(artifact))
}

fn reference_of(artifact: Artifact) -> Reference {
    Reference::Digest(artifact.digest().parse().expect("a digest"))
}

fn unsound(error: &impl std::fmt::Debug) -> Violation {
    Invariant::Sound.broken(format_args!("{error:?}"))
}
