//! The decisions of a schedule.
use super::*;
use crate::route::traffic::TrafficTotals;

fn reading(places: &[Range<u64>], stream: Option<bool>) -> SliceSchedule {
    let mut schedule = SliceSchedule::new(4, 8);
    for (reader, slices) in (0..).zip(places.iter().cloned()) {
        let is_whole = slices.start == 0;
        schedule.interests.insert(reader, ReaderInterest::new(slices, is_whole));
    }
    if let Some(is_reserve) = stream {
        schedule.begin_stream(is_reserve);
        assert_eq!(schedule.next_stream_action(), StreamAction::Receive(0));
    }
    schedule
}

fn requested(schedule: &mut SliceSchedule, now: Instant) -> Vec<u64> {
    schedule.next_requests(now, 64).into_iter().map(|(index, _)| index).collect()
}

#[test]
fn slices_at_which_clients_wait_come_first_up_to_the_ceiling() {
    let mut schedule = reading(&[0..9, 20..29, 40..49, 60..69, 80..89], None);
    assert_eq!(requested(&mut schedule, Instant::now()), [0, 20, 40, 60]);
}

#[test]
fn a_range_that_begins_just_ahead_of_the_stream_is_requested_up_to_the_ceiling() {
    for (ceiling, expected) in [(4, vec![1, 2, 3]), (2, vec![1])] {
        let mut schedule = reading(&[0..5, 1..2, 2..3, 3..4, 4..5], Some(true));
        schedule.limit.lower_to(ceiling);
        assert_eq!(requested(&mut schedule, Instant::now()), expected);
    }
    let mut schedule = reading(&[0..5, 1..2], Some(true));
    schedule.limit.lower_to(1);
    assert!(requested(&mut schedule, Instant::now()).is_empty());
}

#[test]
fn a_slice_that_the_stream_has_reached_is_not_requested() {
    let mut schedule = reading(&[0..9, 0..9], Some(true));
    let follower = ReaderInterest { slices: 1..5, ..ReaderInterest::new(0..5, false) };
    schedule.interests.insert(2, follower);
    assert!(requested(&mut schedule, Instant::now()).is_empty());
    schedule.set(0, SliceState::Complete);
    schedule.interests.insert(3, ReaderInterest::new(1..2, false));
    assert!(requested(&mut schedule, Instant::now()).is_empty());
    assert_eq!(schedule.next_stream_action(), StreamAction::Receive(1));
}

#[test]
fn the_stream_goes_on_alone_up_to_the_end_of_the_window() {
    let mut schedule = reading(&[0..100, 0..100], Some(false));
    for index in 1..8 {
        assert!(requested(&mut schedule, Instant::now()).is_empty());
        schedule.set(index - 1, SliceState::Complete);
        assert_eq!(schedule.next_stream_action(), StreamAction::Receive(index));
    }
    assert_eq!(schedule.next_stream_action(), StreamAction::Wait);
}

#[test]
fn the_stream_gives_way_only_to_a_range_that_has_arrived() {
    let mut schedule = reading(&[0..9, 0..9], Some(false));
    schedule.begin_request(1);
    assert_eq!(schedule.next_stream_action(), StreamAction::Receive(1));
    assert!(!schedule.claim(1));
    assert!(schedule.claim(2));
    assert_eq!(schedule.next_stream_action(), StreamAction::End);
}

#[test]
fn a_stream_in_reserve_takes_over_from_a_range_of_another_version() {
    let mut schedule = reading(&[0..9, 0..9], Some(true));
    let now = Instant::now();
    schedule.claim(1);
    assert_eq!(schedule.next_stream_action(), StreamAction::Wait);
    schedule.begin_request(2);
    schedule.end_request();
    schedule.fail(2, SliceFailure::OtherVersion, now);
    assert!(requested(&mut schedule, now).is_empty());
    assert_eq!(schedule.next_stream_action(), StreamAction::Receive(2));
}

#[test]
fn a_refusal_pauses_the_requests_and_lowers_their_number() {
    let mut schedule = reading(&[0..9, 20..29, 40..49], None);
    let now = Instant::now();
    let pause = Duration::from_secs(1);
    assert_eq!(requested(&mut schedule, now), [0, 20, 40]);
    schedule.end_request();
    schedule.fail(40, SliceFailure::Throttled(pause), now);
    schedule.end_request();
    assert!(requested(&mut schedule, now).is_empty());
    assert_eq!(requested(&mut schedule, now + pause), [40]);
}

#[test]
fn a_long_pause_is_bridged_by_the_stream_or_else_waited_out() {
    let pause = Duration::from_secs(30);
    let now = Instant::now();
    for stream in [Some(true), None] {
        let mut schedule = reading(&[0..9, 0..9], stream);
        for index in 0..2 {
            schedule.claim(index);
            schedule.set(index, SliceState::Complete);
        }
        schedule.begin_request(2);
        schedule.end_request();
        schedule.fail(2, SliceFailure::Throttled(pause), now);
        assert!(requested(&mut schedule, now).is_empty());
        match stream {
            Some(_) => assert_eq!(schedule.next_stream_action(), StreamAction::Receive(2)),
            None => assert_eq!(requested(&mut schedule, now + pause), [2]),
        }
    }
}

#[test]
fn a_pause_is_waited_out_if_the_stream_would_need_longer_to_catch_up() {
    let mut schedule = reading(&[0..99, 20..99], Some(true));
    schedule.record_slice_time(Duration::from_secs(2));
    assert_eq!(schedule.max_retry_after(), Duration::from_secs(38));
}

#[test]
fn only_a_503_that_comes_again_lowers_the_number_of_requests() {
    let mut schedule = reading(&[0..9, 20..29, 40..49], None);
    let mut now = Instant::now();
    let pause = Duration::from_secs(1);
    for accepted in [None, Some(1)] {
        assert_eq!(requested(&mut schedule, now), [0, 20, 40]);
        for index in [0, 20, 40] {
            schedule.end_request();
            schedule.fail(index, SliceFailure::Overloaded(pause), now);
        }
        assert_eq!(schedule.tolerated_concurrency(), accepted);
        now += pause;
    }
}

#[test]
fn a_stream_that_waits_for_its_client_takes_no_place_from_other_fills() {
    let mut schedule = reading(&[0..9, 0..9], Some(true));
    assert_eq!(schedule.active_requests(), 1);
    schedule.set(0, SliceState::Complete);
    assert_eq!((schedule.running_requests(), schedule.active_requests()), (1, 0));
}

#[test]
fn a_failed_request_is_repeated_a_few_times() {
    let mut schedule = reading(&[0..2, 0..2], None);
    let mut now = Instant::now();
    schedule.claim(0);
    for _ in 0..=MAX_RETRIES {
        assert_eq!(requested(&mut schedule, now), [1]);
        schedule.end_request();
        schedule.fail(1, SliceFailure::Unavailable, now);
        now += RETRY_DELAY;
    }
    assert_eq!(schedule.known_state(1), Some(SliceState::Failed));
}

#[test]
fn the_background_passes_stored_slices_and_ends_at_a_failure() {
    let mut schedule = SliceSchedule::new(4, 8);
    schedule
        .interests
        .insert(0, ReaderInterest { is_background: true, ..ReaderInterest::new(0..50, true) });
    schedule.scan_stored_slices(|index| index < 30);
    assert_eq!(requested(&mut schedule, Instant::now()), [30, 31]);
    schedule.end_request();
    schedule.fail(31, SliceFailure::Unavailable, Instant::now());
    schedule.scan_stored_slices(|_| false);
    assert!(schedule.interests.is_empty());
}

#[test]
fn only_a_slice_far_behind_the_usual_speed_is_a_straggler() {
    let mut schedule = SliceSchedule::new(4, 8);
    let seconds = Duration::from_secs;
    assert!(!schedule.is_straggler(seconds(100), 0.0));
    schedule.record_slice_time(seconds(2));
    assert!(!schedule.is_straggler(seconds(2), 0.0));
    assert!(!schedule.is_straggler(seconds(3), 0.8));
    assert!(schedule.is_straggler(seconds(3), 0.3));
}

#[test]
fn a_slice_that_merely_shares_the_link_is_no_straggler() {
    let mut schedule = SliceSchedule::new(4, 8);
    let seconds = Duration::from_secs;
    schedule.record_slice_time(seconds(1));
    let route = TrafficTotals { responses: 8, ..TrafficTotals::default() };
    schedule.observe(
        Instant::now(),
        FillProgress { received_bytes: 0, remaining_bytes: 0, active_responses: 4, route },
    );
    assert!(!schedule.is_straggler(seconds(6), 0.75));
    assert!(schedule.is_straggler(seconds(12), 0.3));
}
