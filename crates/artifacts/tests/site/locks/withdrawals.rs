//! A member may get a crate's index from another one, and must then not take a stored index for the registry's answer.
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::directed::connected_site;
use super::hindrances::{Change, Client, Hindrance, USUAL_LATENCY, answer_after};
use super::refresh::Refresher;
use super::view::View;
use super::{Run, Step};
use crate::ONE_TEST;
use crate::node::routes::NAME_LIFETIME;
use crate::run::AFTERMATH;
use crate::scenario::setting::Setting;
use crate::scenario::{Activation, Pick};
use crate::world::packages::{LockKind, Package};
use crate::world::service::{
    Document, EXPIRED_LOGIN, GUEST_LOGIN, HeldPart, SNAPSHOT_TYPE, SPARE_PATH,
};

const KIND: LockKind = LockKind::Cargo;
const NEWEST: Package = Package(KIND, 2);
const MEMBERS: usize = 3;
/// Long enough for all members to learn of a withdrawal, but not for the replicas of the index to be renewed.
const COMMIT_TIME: Duration = Duration::from_millis(20);

#[test]
fn each_member_notices_that_the_registry_has_dropped_a_crate() {
    let _alone = ONE_TEST.lock();
    // Any of them may be the owner of the index.
    for loser in (0..MEMBERS).map(Some).chain([None]) {
        for pick in 0..MEMBERS {
            let mut run = site_with_kept_crate();
            withdraw(&mut run, KIND.packages());
            run.site.timeline.pass(2 * NAME_LIFETIME);
            if let Some(loser) = loser {
                lose_index(&run, loser);
            }
            assert_eq!(yanked_at(&run, pick), run.withdrawn, "at {pick}, lost by {loser:?}");
            run.check().unwrap_or_else(|violation| panic!("{violation}"));
        }
    }
}

#[test]
fn a_dropped_crate_is_yanked_for_clients_that_share_a_fetch() {
    let _alone = ONE_TEST.lock();
    let mut run = site_with_kept_crate();
    run.passes(&KIND.packages().map(Step::Withdraw).collect::<Vec<_>>());
    for pick in 0..MEMBERS {
        let views = [(); 3].map(|()| run.spawn(pick, |node| View::of(node, KIND, BTreeSet::new())));
        for view in views {
            assert_eq!(yanked_in(run.end(view).expect("a view")), run.withdrawn, "at {pick}");
        }
    }
}

#[test]
fn a_dropped_crate_stays_yanked_while_the_registry_is_silent() {
    let _alone = ONE_TEST.lock();
    let mut run = site_with_kept_crate();
    run.passes(&KIND.packages().map(Step::Withdraw).collect::<Vec<_>>());
    for pick in 0..MEMBERS {
        run.site.service.state().held_part = Some(HeldPart::Head);
        lose_index(&run, pick);
        assert_eq!(yanked_at(&run, pick), run.withdrawn, "at {pick}");
        run.site.service.state().end_delay();
        run.site.timeline.pass(AFTERMATH);
        run.check().unwrap_or_else(|violation| panic!("{violation}"));
    }
}

#[test]
fn the_owners_fresh_index_does_not_undo_a_later_withdrawal() {
    let _alone = ONE_TEST.lock();
    for (first, second) in (0..MEMBERS).map(|pick| (pick, (pick + 1) % MEMBERS)) {
        let mut run = site_with_kept_crate();
        run.check_views(false).unwrap_or_else(|violation| panic!("{violation}"));
        withdraw(&mut run, [NEWEST]);
        // The first member cannot reach the owner, so it alone gets the new index.
        lose_index(&run, first);
        run.site.network.drops_requests.store(true, Ordering::Relaxed);
        assert_eq!(yanked_at(&run, first), run.withdrawn, "at {first}");
        run.site.network.drops_requests.store(false, Ordering::Relaxed);
        run.site.timeline.pass(COMMIT_TIME);
        lose_index(&run, second);
        run.view(second, BTreeSet::new()).expect("a view");
        run.site.timeline.pass(COMMIT_TIME);
        assert_eq!(yanked_at(&run, first), run.withdrawn, "after a client of {second}");
    }
}

#[test]
fn an_index_that_was_on_its_way_does_not_undo_a_later_withdrawal() {
    let _alone = ONE_TEST.lock();
    for members in [1, MEMBERS] {
        let mut run = Run::start(KIND, connected_site(members));
        run.passes(&[
            Step::Keep(0, NEWEST),
            Step::Withdraw(Package(KIND, 0)),
            Step::Withdraw(Package(KIND, 1)),
            Step::Overtake(1, NEWEST, Refresher::SoftPurge, HeldPart::Head),
        ]);
    }
}

#[test]
fn one_answer_of_the_registry_is_enough_for_each_member() {
    let _alone = ONE_TEST.lock();
    for pick in 0..MEMBERS {
        let mut run = site_with_kept_crate();
        withdraw(&mut run, [NEWEST]);
        run.site.service.state().held_part = Some(HeldPart::Head);
        let view = run.spawn(pick, |node| View::of(node, KIND, BTreeSet::new()));
        assert!(
            run.site.timeline.run_until(NAME_LIFETIME, || run.site.service.state().is_holding())
        );
        run.site.service.state().is_down = true;
        run.site.service.state().end_delay();
        assert_eq!(yanked_in(run.end(view).expect("a view")), run.withdrawn, "at {pick}");
    }
}

#[test]
fn the_first_client_of_a_dropped_crate_waits_for_one_confirming_answer() {
    let _alone = ONE_TEST.lock();
    for pick in 0..MEMBERS {
        let mut run = site_with_kept_crate();
        withdraw(&mut run, KIND.packages());
        run.site.service.state().held_part = Some(HeldPart::Head);
        let view = run.spawn(pick, |node| View::of(node, KIND, BTreeSet::new()));
        assert!(answer_after(&run, USUAL_LATENCY));
        assert!(answer_after(&run, Duration::from_secs(2)));
        while answer_after(&run, Duration::from_secs(2)) {}
        run.site.service.state().end_delay();
        assert_eq!(yanked_in(run.end(view).expect("a view")), run.withdrawn, "at {pick}");
    }
}

#[test]
fn each_member_notes_a_dropped_crate_despite_each_hindrance() {
    let _alone = ONE_TEST.lock();
    for hindrance in Hindrance::ALL {
        for pick in 0..MEMBERS {
            let step = Step::Hinder(Client(pick, None), Change::DropCrate, hindrance);
            site_with_kept_crate().passes(&[step]);
        }
    }
}

#[test]
fn no_earlier_confirmation_stands_for_a_new_404_to_a_login() {
    let _alone = ONE_TEST.lock();
    let client = Client(0, Some(GUEST_LOGIN));
    // The earlier one has failed.
    let drop_crate = Step::Hinder(client, Change::DropCrate, Hindrance::Silence);
    Run::start(KIND, connected_site(1)).passes(&[Step::Keep(0, NEWEST), drop_crate]);
    // It has succeeded, and the login's stored index stands in for the 404.
    let drop_version =
        Step::Hinder(client, Change::Version(NEWEST), Hindrance::Latency(USUAL_LATENCY));
    Run::start(KIND, connected_site(1)).passes(&[Step::Keep(0, NEWEST), drop_version, drop_crate]);
}

#[test]
fn one_client_is_enough_although_the_registry_is_too_slow_for_it() {
    let _alone = ONE_TEST.lock();
    let hindrance = Hindrance::Latency(Duration::from_secs(6));
    for change in [Change::Version(NEWEST), Change::DropCrate] {
        for login in [None, Some(GUEST_LOGIN), Some(EXPIRED_LOGIN)] {
            for (members, loses_index) in [(1, false), (1, true), (MEMBERS, true)] {
                let mut run = Run::start(KIND, connected_site(members));
                run.passes(&[Step::Keep(0, NEWEST)]);
                if loses_index {
                    (0..members).for_each(|member| lose_index(&run, member));
                }
                run.passes(&[Step::Hinder(Client(0, login), change, hindrance)]);
            }
        }
    }
}

#[test]
fn no_member_withdraws_what_a_backup_origin_lacks() {
    let _alone = ONE_TEST.lock();
    for pick in 0..MEMBERS {
        let run = site_with_lagging_backup("text/plain");
        assert_eq!(yanked_at(&run, pick), BTreeSet::new(), "at {pick}");
    }
}

#[test]
fn a_stored_index_without_an_etag_does_not_pass_for_the_one_that_is_arriving() {
    let _alone = ONE_TEST.lock();
    for pick in 0..MEMBERS {
        let run = site_with_lagging_backup(SNAPSHOT_TYPE);
        run.view(pick, BTreeSet::new()).expect("a view");
        run.site.timeline.pass(AFTERMATH);
        run.site.service.state().is_down = false;
        run.site.service.state().held_part = Some(HeldPart::Body);
        let view = run.spawn(pick, |node| View::of(node, KIND, BTreeSet::new()));
        run.site.timeline.pass(NAME_LIFETIME / 8);
        run.site.service.state().end_delay();
        run.end(view).expect("a view");
        // In an outage, nothing can correct the records.
        run.site.service.state().is_down = true;
        run.site.service.state().documents.retain(|path, _| !path.starts_with(SPARE_PATH));
        run.site.timeline.pass(2 * NAME_LIFETIME);
        assert_eq!(yanked_at(&run, pick), BTreeSet::new(), "at {pick}");
    }
}

/// The registry is down, and its backup's index lacks the newest version.
fn site_with_lagging_backup(media_type: &'static str) -> Run {
    let mut run = site_with_kept_crate();
    run.site.edits.insert(Setting::FurtherOrigin);
    run.site.activate(Activation::Reload).expect("a reload");
    let path = KIND.root() + KIND.index_path().expect("an index");
    KIND.publish(&run.site.service, &BTreeSet::from([NEWEST]));
    let bytes = run.site.service.state().documents[&path].bytes.clone();
    KIND.publish(&run.site.service, &BTreeSet::new());
    let mut service = run.site.service.state();
    service.documents.insert(format!("{SPARE_PATH}{path}"), Document { media_type, bytes });
    service.is_down = true;
    drop(service);
    run
}

/// The index is stale at each member.
fn site_with_kept_crate() -> Run {
    let mut run = Run::start(KIND, connected_site(MEMBERS));
    run.passes(&[Step::Keep(0, NEWEST)]);
    run
}

fn withdraw(run: &mut Run, versions: impl IntoIterator<Item = Package>) {
    run.withdrawn.extend(versions);
    KIND.publish(&run.site.service, &run.withdrawn);
}

fn lose_index(run: &Run, member: usize) {
    let path = KIND.index_path().expect("an index");
    run.site.lose_keys(member, run.site.keys(member).into_iter().filter(|key| key.contains(path)));
}

fn yanked_at(run: &Run, pick: Pick) -> BTreeSet<Package> {
    yanked_in(run.view(pick, BTreeSet::new()).expect("a view"))
}

fn yanked_in(mut view: View) -> BTreeSet<Package> {
    view.listed.retain(|_, is_yanked| *is_yanked);
    view.listed.into_keys().collect()
}
