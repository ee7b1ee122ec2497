//! The hub's lists fail or hang, so the node cannot tell whether the tag of a large file is its SHA-256.
//!
//! These have steps of their own, because the other scenarios demand each download while the hub is up.
use std::time::Duration;

use http::Request;
use straightway_testing::{Random, rounds};

use crate::node::commands::Outcome;
use crate::node::routes::NAME_LIFETIME;
use crate::oracle::judge::{Invariant, Violation};
use crate::run::{AFTERMATH, NOTICE_TIME};
use crate::scenario::{Activation, Command, HoldTime, Pick, Setup, Target};
use crate::site::Site;
use crate::world::catalog::{Repository, Version};
use crate::world::service::ListAnswer;
use crate::{ONE_TEST, offline_site, search_with};

#[derive(Debug, Clone, Copy)]
enum Step {
    Lists(ListAnswer),
    Pull(Pick, Version),
    Keep(Pick, Version),
    Restart,
}

#[test]
fn a_borrowed_tag_gives_no_wrong_bytes_in_the_scenarios_of_seeds() {
    search_with(rounds(8, 100), |seed| {
        let (setup, steps) = generate(seed);
        let mut site = Site::start(setup).expect("a site");
        site.service.state().borrows_tag = true;
        steps.iter().enumerate().try_for_each(|(index, step)| {
            let verdict = take(&mut site, *step);
            verdict
                .map_err(|violation| format!("{violation}\n  {setup:?}\n  {:?}", &steps[..=index]))
        })
    });
}

#[test]
fn only_the_first_file_of_a_commit_waits_for_a_list_that_hangs() {
    let _alone = ONE_TEST.lock();
    let site = Site::start(Setup { is_offline: false, ..offline_site(1) }).expect("a node");
    site.service.state().list_answer = ListAnswer::HeldBack;
    let sibling = Repository::Sibling;
    let waits = |revision: &str| {
        let path = format!("/{}/resolve/{revision}/weights", sibling.path());
        let request = Request::head(sibling.at_node(&path));
        let (parts, ()) = request.body(()).expect("a request").into_parts();
        let mut asking = site.machines[0].spawn(|node| async move { node.pieces_for(parts).await });
        let is_prompt = site.timeline.run_until(Duration::from_secs(1), || asking.has_ended());
        site.finish(asking).expect("an end").expect("a head");
        !is_prompt
    };
    // The branch is at the first commit, and an unconfirmed tag is asked for under each URL.
    let revisions = [sibling.version(0).revision(), "main", sibling.version(2).revision()];
    assert_eq!(revisions.map(waits), [true, false, true]);
    site.service.state().end_delay();
}

fn generate(seed: u64) -> (Setup, Vec<Step>) {
    let random = &mut Random::new(seed);
    let setup = Setup { is_offline: false, ..offline_site(random.one_of(&[1, 1, 2, 3])) };
    let number = random.one_of(&[0, 1, 2]);
    let [owner, borrower] =
        [Repository::Sibling, Repository::Xet].map(|model| model.version(number));
    let mut steps = Vec::new();
    for answer in [random.one_of(&[ListAnswer::Failed, ListAnswer::HeldBack]), ListAnswer::Sent] {
        let before = if answer == ListAnswer::Sent { 0 } else { random.below(2) };
        for position in 0..before + 4 {
            steps.extend((position == before).then_some(Step::Lists(answer)));
            let pick = random.one_of(&[0, 1, 2]);
            let version = random.one_of(&[owner, borrower]);
            steps.push(match random.below(8) {
                0 => Step::Restart,
                1 => Step::Keep(pick, version),
                _ => Step::Pull(pick, version),
            });
        }
    }
    steps.extend([Step::Pull(0, borrower), Step::Pull(1, owner)]);
    (setup, steps)
}

/// A download asserts its bytes. Only the weights with a Xet hash, and a keep, need the list.
fn take(site: &mut Site, step: Step) -> Result<(), Violation> {
    let has_lists = site.service.state().list_answer == ListAnswer::Sent;
    match step {
        Step::Lists(answer) => {
            site.service.state().end_delay();
            site.service.state().list_answer = answer;
            site.timeline.pass(AFTERMATH + 2 * NAME_LIFETIME);
        }
        Step::Pull(pick, version) => {
            let outcome = site.download(site.pick_present(pick), version);
            let may_fail = !has_lists && version.repository == Repository::Xet;
            Invariant::Sound
                .demand(outcome.is_ok() || may_fail, format_args!("a download gets {outcome:?}"))?;
        }
        Step::Keep(pick, version) if has_lists => {
            let outcome = site.run(
                site.pick_present(pick),
                Command::Warm(Target::Exact(version), HoldTime::Forever),
            );
            Invariant::Sound.demand(
                matches!(outcome, Outcome::Done(_)),
                format_args!("a keep gives {outcome:?}"),
            )?;
        }
        Step::Keep(..) => {}
        Step::Restart => site.activate(Activation::Restart)?,
    }
    site.timeline.pass(NOTICE_TIME);
    Ok(())
}
