//! Which jobs the plan starts, and when.
use straightway_ledger::File;

use super::*;

fn id(name: &str) -> ItemId {
    ItemId::Paths(name.into())
}

fn only(name: &str) -> ItemSelection {
    ItemSelection::Only([id(name)].into())
}

fn scan(items: ItemSelection) -> WatchJob {
    scan_trying(items.clone(), items)
}

fn scan_trying(items: ItemSelection, to_try: ItemSelection) -> WatchJob {
    WatchJob::LossScan(LossScan { items, to_try, ..LossScan::default() })
}

fn reload(plan: &mut WatchPlan, now: Instant) {
    let mut inputs = plan.inputs.clone();
    inputs.conditions.reload_count += 1;
    plan.observe(now, inputs, ItemSelection::default());
}

/// Takes a step of one second. Returns the item after which it has begun.
fn take_step(plan: &mut WatchPlan, now: Instant, step: Option<ScanStep>) -> Option<ItemId> {
    let scan = plan.begin_scan_step(now).expect("a due step");
    let after = scan.after.clone();
    plan.finish(now, JobOutcome::LossScan { scan, step, took: Duration::from_secs(1) });
    after
}

fn sound_until(name: &str) -> ScanStep {
    ScanStep { last: Some(id(name)), ..ScanStep::default() }
}

fn keeping() -> WatchInputs {
    WatchInputs { protects_any: true, ..WatchInputs::default() }
}

/// A single node whose first census has found that these items lack a file.
fn after_census(now: Instant, damaged: &[&str]) -> WatchPlan {
    let mut plan = WatchPlan::new(now, keeping(), true);
    assert_eq!(plan.start_due_jobs(now), [scan(ItemSelection::All)]);
    let damage = |name: &&str| {
        (
            id(name),
            ItemDamage { lost_files: vec![(File::default(), false)], ..ItemDamage::default() },
        )
    };
    let step = Some(ScanStep { damaged: damaged.iter().map(damage).collect(), last: None });
    let scan = LossScan { items: ItemSelection::All, ..LossScan::default() };
    assert!(plan.finish(now, JobOutcome::LossScan { scan, step, took: Duration::ZERO }));
    plan
}

#[test]
fn an_idle_member_calls_the_others_less_often_the_more_they_are() {
    for (members, is_changing, expected) in
        [(5, false, (60, 18)), (24, false, (10, 3)), (24, true, (60, 180))]
    {
        let start = Instant::now();
        let mut seen = WatchInputs { is_member: true, ..keeping() };
        seen.conditions.reachable_members = Some((0..members).collect());
        let mut plan = WatchPlan::new(start, seen.clone(), true);
        let mut questions = 0;
        let mut passes = 0;
        for second in 0..180 {
            let now = start + MIN_PERIODIC_INTERVAL + Duration::from_secs(second);
            seen.ledger_version.0 += u64::from(is_changing);
            plan.observe(now, seen.clone(), ItemSelection::default());
            let jobs = plan.start_due_jobs(now);
            if jobs.contains(&WatchJob::PollMembers) {
                questions += 1;
                plan.finish(now, JobOutcome::PollMembers);
            }
            if jobs.contains(&WatchJob::Replicate) {
                passes += 1;
                let report = ReplicationPassReport::default();
                plan.finish(now, JobOutcome::Replicate { report, listing: Duration::ZERO });
            }
        }
        assert_eq!((questions, passes), expected, "{members} members");
    }
}

#[test]
fn a_census_covers_only_what_may_have_changed() {
    let now = Instant::now();
    let faulty = SiteConditions { fault_count: 1, ..SiteConditions::default() };
    let periodic = scan_trying(ItemSelection::All, ItemSelection::default());
    for (after, seen, edited, covered) in [
        (POLL_INTERVAL, keeping(), ItemSelection::default(), None),
        (
            POLL_INTERVAL,
            WatchInputs { store_count: 1, ..keeping() },
            ItemSelection::default(),
            None,
        ),
        (POLL_INTERVAL, keeping(), only("a"), Some(scan(only("a")))),
        (
            POLL_INTERVAL,
            WatchInputs { conditions: faulty, ..keeping() },
            only("a"),
            Some(scan_trying(ItemSelection::All, only("a"))),
        ),
        (MIN_PERIODIC_INTERVAL, keeping(), ItemSelection::default(), Some(periodic)),
    ] {
        let mut plan = after_census(now, &[]);
        plan.observe(now + after, seen, edited);
        assert_eq!(plan.start_due_jobs(now + after), Vec::from_iter(covered));
    }
}

#[test]
fn a_refetch_delays_no_census_and_ends_with_a_change_of_its_item() {
    let now = Instant::now();
    let mut plan = after_census(now, &["a", "b"]);
    assert!(
        matches!(&plan.start_due_jobs(now)[..], [WatchJob::Refetch(item, ..)] if *item == id("a"))
    );
    plan.observe(now + POLL_INTERVAL, keeping(), only("c"));
    assert_eq!(
        (plan.start_due_jobs(now + POLL_INTERVAL), plan.should_cancel_refetch()),
        (vec![scan(only("c"))], false)
    );
    plan.observe(now + POLL_INTERVAL, keeping(), only("a"));
    assert!(plan.should_cancel_refetch());
}

#[test]
fn the_scrubber_begins_soon_after_a_start_and_then_hourly_or_after_a_failure() {
    let mut now = Instant::now();
    let mut plan = after_census(now, &[]);
    let minute = Duration::from_mins(1);
    for (pause, listing, took) in [
        (FIRST_SCRUB_DELAY, None, minute),
        (FIRST_SCRUB_DELAY, None, minute),
        (2 * FIRST_SCRUB_DELAY, Some(POLL_INTERVAL), minute),
        (59 * minute, Some(minute), 61 * minute),
        (39 * minute, None, minute),
    ] {
        now += pause;
        assert!(
            !plan.start_due_jobs(now - POLL_INTERVAL).contains(&WatchJob::Scrub),
            "before {pause:?}"
        );
        assert!(plan.start_due_jobs(now).contains(&WatchJob::Scrub), "after {pause:?}");
        plan.finish(now, JobOutcome::Scrub { listing, took });
    }
}

#[test]
fn the_pause_between_failed_refetches_doubles() {
    let mut now = Instant::now();
    let mut plan = after_census(now, &["a"]);
    for count in 1..4 {
        assert!(plan.begin_refetch(now).is_some());
        plan.finish(
            now,
            JobOutcome::Refetch(
                id("a"),
                RefetchAttempts { count, has_failed: true, has_warned: true },
            ),
        );
        now += INITIAL_BACKOFF * (1 << (count - 1));
        assert_eq!(plan.begin_refetch(now - POLL_INTERVAL), None);
    }
}

#[test]
fn a_reload_does_not_wait_for_the_pause_after_a_census() {
    let now = Instant::now();
    let mut plan = WatchPlan::new(now, keeping(), true);
    take_step(&mut plan, now, Some(ScanStep::default()));
    plan.observe(now, keeping(), only("a"));
    assert_eq!(plan.start_due_jobs(now), []);
    reload(&mut plan, now);
    assert_eq!(plan.start_due_jobs(now), [scan(ItemSelection::All)]);
}

#[test]
fn a_census_reports_each_step_and_goes_on_after_a_failure_or_a_reload() {
    let mut now = Instant::now();
    let mut plan = after_census(now, &["a", "b", "c"]);
    reload(&mut plan, now);
    let damaged = [(id("a"), ItemDamage::default())].into();
    take_step(&mut plan, now, Some(ScanStep { damaged, ..sound_until("a") }));
    take_step(&mut plan, now, None);
    reload(&mut plan, now);
    assert_eq!(plan.begin_scan_step(now), None);
    now += MIN_PERIODIC_INTERVAL;
    assert_eq!(take_step(&mut plan, now, Some(sound_until("b"))), Some(id("a")));
    assert!(plan.damaged_items.keys().eq(&[id("a"), id("c")]));
    assert_eq!(take_step(&mut plan, now, Some(ScanStep::default())), Some(id("b")));
    assert_eq!(take_step(&mut plan, now, Some(ScanStep::default())), None);
}

#[test]
fn a_long_census_leaves_most_of_the_time_to_a_command() {
    let now = Instant::now();
    let mut plan = WatchPlan::new(now, WatchInputs { has_leases: true, ..keeping() }, true);
    take_step(&mut plan, now, Some(sound_until("a")));
    assert_eq!(plan.begin_scan_step(now + Duration::from_secs(2)), None);
    assert!(plan.begin_scan_step(now + Duration::from_secs(3)).is_some());
}
