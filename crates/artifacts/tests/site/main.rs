//! A simulated site: one to five members with real caches, proxies and artifacts, in front of a scripted service. A seed chooses the
//! commands and the faults, and an oracle checks the invariants of kept content after each step.
//!
//! | variable | default | meaning |
//! |---|---|---|
//! | `SITE_SEED` | 0 | the first seed; each further scenario has the next |
//! | `SITE_SEEDS` | 100, or 200 with `STRAIGHTWAY_ALL` | the number of seeds |
//! | `SITE_MINUTES` | | runs seeds for this time instead |
//! | `SITE_WITH` | | skips the seeds whose printed scenario lacks one of these texts, such as `members: 1+Unmount` |
//! | `SITE_FAILURES` | 1 | the number of failures after which a test stops |
//! | `SITE_SHRINK` | 60 | the seconds after which a failing scenario is not reduced any further |
//!
//! The seeds of `own_packages`, `locks`, `pushes`, `hub_lists` and `refusals` follow only `SITE_SEED`, `SITE_SEEDS` and `SITE_FAILURES`.
#![cfg(target_os = "linux")]
#![expect(clippy::expect_used, reason = "a test fails by a panic")]
#![recursion_limit = "256"]

mod absences;
mod attestations;
mod bundles;
mod capitalizations;
mod cluster;
mod exports;
mod growth;
mod health;
mod history;
mod hub_lists;
mod imports;
mod late_entries;
mod locks;
mod long_commands;
mod node;
mod only_copy;
mod operator;
mod oracle;
mod other_members;
mod overtaken;
mod own_packages;
mod owners;
mod pruning;
mod purged_names;
mod pushes;
mod races;
#[cfg(target_env = "gnu")]
mod read_errors;
mod refusals;
mod repeats;
mod run;
mod scenario;
mod site;
mod strays;
mod tags;
mod transfers;
mod updates;
mod upkeep;
mod verify;
mod version_rules;
mod world;
mod wrong_answers;

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use run::{Failure, run};
use scenario::generate::generate;
use scenario::shrink::shrink;
use scenario::{Command, HoldTime, Interruption, Scenario, Setup, Step, Target, Variety};
use straightway_testing::rounds;
use world::catalog::Repository;
use world::service::Quota;

/// The seeds are dealt to this many tests, so that they use more than one core.
const SHARDS: u64 = 2;
/// How often a reduced scenario is tried, because a seed does not fix the order of threads.
const TRIES: usize = 2;

/// Held by the test that runs, because time stands still while any thread of the process has work.
static ONE_TEST: Mutex<()> = Mutex::new(());

#[test]
fn kept_content_outlasts_the_scenarios_of_even_seeds() {
    search(0);
}

#[test]
fn kept_content_outlasts_the_scenarios_of_odd_seeds() {
    search(1);
}

#[test]
fn a_striped_file_is_served_by_the_members_that_are_receiving_its_slices() {
    let import = Command::Import(Repository::Large.version(0), Some(HoldTime::Forever));
    // The order of threads decides which copies a client meets.
    for leaver in 0..rounds(1, 4) {
        passes(offline_site(4), vec![Step::Run(0, import), Step::RemoveMember(leaver)]);
    }
}

#[test]
fn a_striped_file_is_imported_among_members_of_one_name() {
    let import = Command::Import(Repository::Large.version(2), Some(HoldTime::Minute));
    let setup = Setup { variety: Variety::EqualNames, ..offline_site(3) };
    passes(setup, vec![Step::Run(1, import)]);
}

#[test]
fn imports_go_to_the_members_that_have_room_for_them() {
    let _alone = ONE_TEST.lock();
    bundles::prepare(&[Repository::Large]);
    let forever = Some(HoldTime::Forever);
    let cases = [(1, forever), (1, None), (0, forever), (0, None)];
    for (importer, time) in cases.into_iter().take(rounds(2, 4)) {
        // With five members, few files have the large one for their owner.
        let setup =
            Setup { variety: Variety::OneLarge, is_offline: time.is_some(), ..offline_site(5) };
        let site = site::Site::start(setup).expect("a cluster");
        site.service.state().is_down = true;
        for version in Repository::Large.versions() {
            site.succeeds(importer, Command::Import(version, time));
            for index in 0..5 {
                assert_eq!(
                    site.download(index, version),
                    Ok(()),
                    "{version:?} {time:?} at {index}"
                );
            }
        }
    }
}

#[test]
fn an_owner_takes_no_copy_of_what_an_import_has_stored_on_another_member() {
    let _alone = ONE_TEST.lock();
    bundles::prepare(&[Repository::Model, Repository::Own, Repository::Package]);
    let mut site = site::Site::start(offline_site(3)).expect("a cluster");
    let kinds = [Repository::Model, Repository::Own, Repository::Package];
    let versions: Vec<_> = kinds.into_iter().flat_map(Repository::versions).collect();
    site.kill(2);
    for version in &versions {
        site.succeeds(0, Command::Import(*version, None));
    }
    site.start_machine(2).expect("a start");
    site.timeline.pass(Duration::from_secs(2));
    for version in &versions {
        assert_eq!(site.download(0, *version), Ok(()));
    }
    site.timeline.rest();
    let listing = site.machines[2].spawn(|node| async move { node.response_keys().await });
    let keys = site.finish(listing).expect("an end");
    for file in versions.iter().filter_map(|version| version.files().last()) {
        assert!(
            !keys.iter().any(|key| key.ends_with(&file.digest) || key.ends_with(&file.path)),
            "{keys:?}"
        );
    }
}

#[test]
fn a_striped_file_outlasts_the_import_that_another_one_has_overtaken() {
    let import = Command::Import(Repository::Large.version(1), Some(HoldTime::Forever));
    // Around these, the first import stands between its last slice and its heads.
    for events in (40..=64).step_by(rounds(12, 6)) {
        let overtaking = Interruption::Run(0, import);
        passes(offline_site(3), vec![Step::Interrupt(1, import, events, overtaking)]);
    }
}

#[test]
fn an_import_mends_a_kept_file_in_a_cache_without_room_for_a_second_copy() {
    let import = |number| {
        Step::Run(0, Command::Import(Repository::Large.version(number), Some(HoldTime::Forever)))
    };
    let damage = Step::FlipBody(0, Repository::Large.version(0));
    passes(offline_site(1), vec![import(0), import(2), damage, import(0)]);
}

#[test]
fn an_image_is_incomplete_once_its_digest_does_not_lead_to_it() {
    let warm = Command::Warm(Target::Tag(Repository::Image), HoldTime::Minute);
    let purges = Repository::Image.versions().map(|version| Step::Run(0, Command::Purge(version)));
    let setup = Setup { is_offline: false, ..offline_site(1) };
    passes(setup, [Step::Run(0, warm)].into_iter().chain(purges).collect());
}

#[test]
fn a_refused_import_replaces_no_kept_tarball() {
    let version = Repository::Package.version(0);
    let keep = Step::Run(0, Command::Import(version, Some(HoldTime::Forever)));
    for members in [1, 3] {
        passes(offline_site(members), vec![keep, Step::RefuseRebuilt(1, version)]);
    }
}

#[test]
fn a_backup_of_one_of_two_disks_undoes_no_command() {
    let [earlier, later] = [0, 2].map(|number| Repository::Model.version(number));
    let keep = |version| Step::Run(0, Command::Import(version, Some(HoldTime::Forever)));
    for change in [keep(later), Step::Run(0, Command::Remove(earlier))] {
        let steps = vec![Step::AddDisk, keep(earlier), Step::BackUp(0), change, Step::Restore];
        passes(offline_site(1), steps);
    }
}

#[test]
fn a_keep_waits_wherever_the_quota_runs_out() {
    let tag = Target::Tag(Repository::Model);
    for members in [1, 3] {
        for requests in (0..6).step_by(rounds(3, 1)) {
            let steps = vec![
                Step::Run(0, Command::Warm(tag, HoldTime::Forever)),
                Step::MoveTag(Repository::Model.version(2)),
                Step::ExhaustQuota(1, tag, Quota { requests, is_stated: false }),
            ];
            let network = Some(requests);
            passes(Setup { is_offline: false, network, ..offline_site(members) }, steps);
        }
    }
}

#[test]
fn a_member_waits_for_the_quota_although_an_import_can_answer() {
    let model = Repository::Model;
    let steps = vec![
        Step::Run(0, Command::Import(model.version(1), Some(HoldTime::Forever))),
        Step::MoveTag(model.version(2)),
        Step::ExhaustQuota(1, Target::Tag(model), Quota { requests: 0, is_stated: false }),
    ];
    passes(Setup { is_offline: false, ..offline_site(3) }, steps);
}

#[test]
fn a_member_keeps_a_gated_branch_again_after_it_has_moved() {
    let gated = Repository::Gated;
    let keep = |pick| Step::Run(pick, Command::Warm(Target::Tag(gated), HoldTime::Forever));
    // The first member owns the branch's entry.
    let steps = vec![keep(0), Step::MoveTag(gated.version(1)), keep(1)];
    passes(Setup { is_offline: false, ..offline_site(2) }, steps);
}

#[test]
fn a_member_without_a_majority_passes_on_no_404_for_a_kept_file() {
    let kinds = [Repository::Package, Repository::Model, Repository::Image];
    for version in kinds.map(|kind| kind.version(0)).into_iter().take(rounds(1, 3)) {
        let keep = Step::Run(0, Command::Import(version, Some(HoldTime::Forever)));
        let steps = vec![keep, Step::Withdraw(version), Step::LoseMajority(false)];
        passes(Setup { is_offline: false, ..offline_site(rounds(2, 4)) }, steps);
    }
}

#[test]
fn a_commit_is_kept_beside_another_one_with_the_same_xet_hash() {
    let steps = vec![
        Step::Run(0, Command::Import(Repository::Xet.version(1), Some(HoldTime::Forever))),
        Step::Run(0, Command::Warm(Target::Exact(Repository::Xet.version(0)), HoldTime::Forever)),
    ];
    for members in [1, 3] {
        passes(Setup { is_offline: false, ..offline_site(members) }, steps.clone());
    }
}

fn offline_site(members: usize) -> Setup {
    Setup { members, disks: 1, is_offline: true, network: None, variety: Variety::Uniform }
}

/// Runs a scenario that few seeds have.
fn passes(setup: Setup, steps: Vec<Step>) {
    let _alone = ONE_TEST.lock();
    if let Err(Failure { violation, history }) = run(&Scenario { setup, steps }) {
        panic!("{violation}\n{}", history.join("\n"));
    }
}

fn search(shard: u64) {
    let _alone = ONE_TEST.lock();
    bundles::prepare(&Repository::ALL);
    let first = variable("SITE_SEED").unwrap_or(0);
    let time = variable("SITE_MINUTES").map(Duration::from_mins);
    let count =
        variable("SITE_SEEDS").unwrap_or(if time.is_some() { 1 << 32 } else { rounds(100, 200) });
    let wanted = std::env::var("SITE_WITH").unwrap_or_default();
    let began = Instant::now();
    let mut failed = Vec::new();
    let mut seeds_run = 0;
    let seeds = (first..first + count).filter(|seed| seed % SHARDS == shard);
    for seed in seeds.take_while(|_| time.is_none_or(|time| began.elapsed() < time)) {
        let scenario = generate(seed);
        let text = format!("{scenario:?}");
        if !wanted.split('+').all(|part| text.contains(part)) {
            continue;
        }
        seeds_run += 1;
        if let Err(failure) = run(&scenario) {
            println!("seed {seed} fails after {:.0?}", began.elapsed());
            failed.push(seed);
            report(scenario, failure);
        }
        if failed.len() as u64 >= variable("SITE_FAILURES").unwrap_or(1) {
            break;
        }
    }
    println!("{seeds_run} seeds from {first} on took {:.0?}", began.elapsed());
    assert!(
        failed.is_empty(),
        "seeds {failed:?} failed; repeat one with SITE_SEED and SITE_SEEDS=1"
    );
}

/// Runs the seeds of scenarios that have steps of their own, and are not reduced.
fn search_with(usual_count: u64, run_seed: impl Fn(u64) -> Result<(), String>) {
    let _alone = ONE_TEST.lock();
    let first = variable("SITE_SEED").unwrap_or(0);
    let seeds = first..first + variable("SITE_SEEDS").unwrap_or(usual_count);
    let failures = seeds.filter_map(|seed| {
        println!("seed {seed} fails: {}", run_seed(seed).err()?);
        Some(seed)
    });
    let limit = variable("SITE_FAILURES").unwrap_or(1).try_into().expect("a small number");
    let failed: Vec<_> = failures.take(limit).collect();
    assert!(failed.is_empty(), "seeds {failed:?} failed");
}

/// Reduces a failing scenario, and prints its last failing run.
fn report(scenario: Scenario, mut failure: Failure) {
    let invariant = failure.violation.invariant;
    let limit = Duration::from_secs(variable("SITE_SHRINK").unwrap_or(60));
    let shrunk = shrink(scenario, limit, |candidate| {
        let mut failures = (0..TRIES).filter_map(|_| run(candidate).err());
        let same = failures.find(|other| other.violation.invariant == invariant);
        same.map(|same| failure = same).is_some()
    });
    println!("  {}\n  {:?}", failure.violation, shrunk.setup);
    for line in failure.history {
        println!("    {line}");
    }
}

fn variable(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|value| value.parse().expect("a number"))
}
