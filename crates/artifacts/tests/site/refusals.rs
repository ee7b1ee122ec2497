//! The registry refuses one of two logins a private package, and then goes down.
//!
//! These have steps of their own, because the other scenarios have only a public package.
use std::collections::BTreeSet;
use std::sync::Arc;

use straightway_testing::{Random, rounds};

use crate::node::commands::Outcome;
use crate::node::routes::NAME_LIFETIME;
use crate::node::start::Node;
use crate::oracle::judge::{Invariant, Violation};
use crate::oracle::observe::listed_in;
use crate::run::{AFTERMATH, NOTICE_TIME, OVERTAKING_LIMIT};
use crate::scenario::{Activation, CatchUp, Command, HoldTime, Pick, Setup};
use crate::site::Site;
use crate::world::catalog::{Repository, Version};
use crate::world::service::{GUEST_LOGIN, LateAnswer, OPERATOR_LOGIN};
use crate::{ONE_TEST, offline_site, search_with};

const PACKAGE: Repository = Repository::Package;

#[derive(Debug, Clone, Copy)]
enum Step {
    /// Both logins install a version, unless the guest is refused.
    Install(Pick, Version),
    /// The same, and the operator keeps it.
    Keep(Pick, Version),
    /// It opens the version to all clients.
    Import(Pick, Version),
    /// The registry refuses the guest with this status from now on, and the guest asks this member for the page.
    Refuse(Pick, u16),
    /// The same, while the guest's download of a version through a second member is half done.
    RefuseDuring(Pick, u16, Pick, Version),
    /// The member stays down if the others are a majority.
    Kill(Pick),
    Return(CatchUp),
    Restart,
}

/// What one login gets from one member.
#[derive(Debug, Default, PartialEq)]
struct View {
    listed: BTreeSet<Version>,
    served: BTreeSet<Version>,
}

struct Run {
    site: Site,
    kept: BTreeSet<Version>,
    imported: BTreeSet<Version>,
}

#[test]
fn a_refused_login_stays_out_in_the_scenarios_of_seeds() {
    search_with(rounds(4, 60), |seed| {
        let (setup, steps) = generate(seed);
        run(setup, &steps)
    });
}

#[test]
fn a_member_that_has_missed_the_refusal_drops_the_logins_page() {
    let _alone = ONE_TEST.lock();
    let install = Step::Install(0, PACKAGE.version(0));
    // One of them owns the page.
    for absent in 0..3 {
        let steps =
            [install, Step::Kill(absent), Step::Refuse(0, 403), Step::Return(CatchUp::ByLog)];
        assert_eq!(run(Setup { is_offline: false, ..offline_site(3) }, &steps), Ok(()));
    }
}

fn generate(seed: u64) -> (Setup, Vec<Step>) {
    let random = &mut Random::new(seed);
    let setup = Setup { is_offline: false, ..offline_site(random.one_of(&[1, 1, 2, 3, 3, 4])) };
    let pick = |random: &mut Random| random.one_of(&[0, 1, 2, 3]);
    let version = |random: &mut Random| PACKAGE.version(random.one_of(&[0, 1, 2]));
    let catch_up = Step::Return(random.one_of(&[CatchUp::ByLog, CatchUp::BySnapshot]));
    let step = |random: &mut Random| match random.below(10) {
        0..2 => Step::Install(pick(random), version(random)),
        2..5 => Step::Keep(pick(random), version(random)),
        5 => Step::Import(pick(random), version(random)),
        6..9 => Step::Kill(pick(random)),
        _ => catch_up,
    };
    let status = random.one_of(&[401, 403]);
    let refusal = if random.one_in(3) {
        Step::RefuseDuring(pick(random), status, pick(random), version(random))
    } else {
        Step::Refuse(pick(random), status)
    };
    let mut steps = vec![Step::Install(pick(random), version(random)), step(random), step(random)];
    steps.extend([refusal, step(random), step(random), catch_up, Step::Restart]);
    (setup, steps)
}

fn run(setup: Setup, steps: &[Step]) -> Result<(), String> {
    crate::bundles::prepare(&[PACKAGE]);
    let site = Site::start(setup).expect("a site");
    site.service.state().is_package_private = true;
    let mut run = Run { site, kept: BTreeSet::new(), imported: BTreeSet::new() };
    steps.iter().enumerate().try_for_each(|(index, step)| {
        let verdict = run.take(*step).and_then(|()| run.check());
        verdict.map_err(|violation| format!("{violation}\n  {setup:?}\n  {:?}", &steps[..=index]))
    })
}

impl Run {
    fn take(&mut self, step: Step) -> Result<(), Violation> {
        match step {
            Step::Install(pick, version) => self.install(pick, version)?,
            Step::Keep(pick, version) => {
                self.install(pick, version)?;
                self.site.keep_tarball(self.site.pick_present(pick), version);
                self.kept.insert(version);
            }
            Step::Import(pick, version) => {
                let import = Command::Import(version, Some(HoldTime::Forever));
                let outcome = self.site.run(self.site.pick_present(pick), import);
                let is_done = matches!(outcome, Outcome::Done(_));
                Invariant::Sound.demand(is_done, format_args!("an import gives {outcome:?}"))?;
                self.kept.insert(version);
                self.imported.insert(version);
            }
            Step::Refuse(pick, status) => self.refuse(pick, status)?,
            Step::RefuseDuring(pick, status, other, version) => {
                self.site.service.state().late_answer = Some(LateAnswer::SlowFile);
                let machine = &self.site.machines[self.site.pick_present(other)];
                let pulling = machine.spawn(|node| view_of(node, GUEST_LOGIN, vec![version]));
                self.site.timeline.pass(OVERTAKING_LIMIT);
                self.refuse(pick, status)?;
                self.site.service.state().end_delay();
                self.site.finish(pulling);
                self.site.timeline.pass(AFTERMATH);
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
        }
        self.site.timeline.pass(NOTICE_TIME);
        Ok(())
    }

    fn is_refused(&self) -> bool {
        self.site.service.state().package_refusal.is_some()
    }

    fn install(&self, pick: Pick, version: Version) -> Result<(), Violation> {
        // The node must have forgotten the outage of the last check.
        self.site.timeline.pass(AFTERMATH);
        let guest = if self.is_refused() { None } else { Some(GUEST_LOGIN) };
        for login in guest.into_iter().chain([OPERATOR_LOGIN]) {
            let view = self.look(self.site.pick_present(pick), login, vec![version])?;
            Invariant::Sound.demand(
                view.served.contains(&version),
                format_args!("{login} cannot install {version:?}: {view:?}"),
            )?;
        }
        self.site.timeline.rest();
        Ok(())
    }

    fn refuse(&self, pick: Pick, status: u16) -> Result<(), Violation> {
        self.site.service.state().package_refusal = Some(status);
        self.site.timeline.pass(2 * NAME_LIFETIME);
        let asking = self.site.machines[self.site.pick_present(pick)].spawn(|node| async move {
            node.download(PACKAGE, &PACKAGE.tag_path(), Some(GUEST_LOGIN)).await.map(drop)
        });
        let answer = self.site.finish(asking);
        // The versions of an import are on a page for all clients.
        Invariant::Sound.demand(
            answer == Some(Err(status)) || !self.imported.is_empty(),
            format_args!("the refused guest gets {answer:?} for the page"),
        )
    }

    /// Only after the refusal, because the guest's requests would otherwise spread copies that the steps are to decide on.
    fn check(&self) -> Result<(), Violation> {
        if !self.is_refused() {
            return Ok(());
        }
        self.site.service.state().is_down = true;
        for index in self.site.present() {
            let number = self.site.machines[index].number;
            let guest = self.look(index, GUEST_LOGIN, PACKAGE.versions().collect())?;
            Invariant::RemovedStaysGone.demand(
                guest.listed.union(&guest.served).all(|version| self.imported.contains(version)),
                format_args!("the refused guest gets {guest:?} at machine {number}"),
            )?;
            let operator = self.look(index, OPERATOR_LOGIN, self.kept.iter().copied().collect())?;
            Invariant::KeptIsServed.demand(
                operator.served == self.kept && operator.listed.is_superset(&self.kept),
                format_args!(
                    "the operator gets {operator:?} of {:?} at machine {number}",
                    self.kept
                ),
            )?;
        }
        self.site.service.state().is_down = false;
        Ok(())
    }

    fn look(
        &self,
        index: usize,
        login: &'static str,
        versions: Vec<Version>,
    ) -> Result<View, Violation> {
        let looking = self.site.machines[index].spawn(|node| view_of(node, login, versions));
        self.site.finish(looking).ok_or_else(|| Invariant::Sound.broken("a request does not end"))
    }
}

async fn view_of(node: Arc<Node>, login: &'static str, versions: Vec<Version>) -> View {
    let page = node.download(PACKAGE, &PACKAGE.tag_path(), Some(login)).await;
    let mut view = View { listed: listed_in(&page.unwrap_or_default()), ..View::default() };
    for version in versions {
        let tarball = &version.files()[0];
        if let Ok(body) = node.download(PACKAGE, &tarball.path, Some(login)).await {
            assert!(body == tarball.bytes, "the tarball of {version:?} is wrong");
            view.served.insert(version);
        }
    }
    view
}
