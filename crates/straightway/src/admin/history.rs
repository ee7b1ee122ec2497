//! `/api/history?range_s=` serves the node's statistics for the last day, so that the dashboard can fill its charts as soon as it opens.
//!
//! A sample holds the increase of the counters over a few seconds. A response combines adjacent samples into about 120 data points,
//! regardless of the time range.
mod record;
mod sample;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use http::StatusCode;
use parking_lot::Mutex;
use serde::Serialize;
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::MissedTickBehavior;

use self::record::CounterRecord;
use self::sample::CounterValues;
use super::table::StatsSnapshot;
use crate::clock::now_ms;
use crate::http::problem::Problem;
use crate::state::NodeState;

/// Time between samples.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
/// Number of recent samples retained. They cover two hours and take less than 600 KiB.
const MAX_SAMPLES: usize = 1440;
/// Older samples are combined into periods of this length.
const LONG_SAMPLE_INTERVAL: Duration = Duration::from_mins(5);
/// Number of older, combined samples retained. They extend the history to one day and take 110 KiB.
const MAX_LONG_SAMPLES: usize = 265;
/// Maximum time range that a history request may ask for, in seconds.
const MAX_RANGE_S: u64 = 86_400;
/// Interval between snapshots of the per-origin and per-route counters.
const RECORD_INTERVAL_MS: u64 = 300_000;
/// Number of recent snapshots of the per-origin and per-route counters to retain. They span two hours.
const MAX_RECORDS: usize = 25;
/// Interval between the counter snapshots that are retained for longer than two hours.
const OLD_RECORD_INTERVAL_MS: u64 = 3_600_000;
/// Number of hourly counter snapshots retained. They extend the history to one day.
const MAX_OLD_RECORDS: usize = 24;
/// Maximum number of data points per time series in a response.
const MAX_POINTS: u64 = 120;
/// The time range of a response, in seconds, if the request does not specify a range.
const DEFAULT_RANGE_S: u64 = 3600;
/// Minimum period over which the current statistics (the `now` field of a history response) are measured.
const MIN_LATEST_PERIOD: Duration = Duration::from_secs(5);

/// The node's statistics over the last day.
#[derive(Debug, Default)]
pub(super) struct StatsHistory(Mutex<HistoryState>);

#[derive(Debug)]
struct HistoryState {
    samples: VecDeque<Sample>,
    /// Samples older than those in `samples`, merged into five-minute periods.
    merged_samples: VecDeque<Sample>,
    /// The time of the newest sample and the counter values at that time. The next sample measures its increase from these values.
    baseline: Option<(Instant, CounterValues)>,
    /// The recent counters of origins and routes, each with its time in milliseconds since the Unix epoch.
    records: VecDeque<(u64, CounterRecord)>,
    old_records: VecDeque<(u64, CounterRecord)>,
}

/// The increase of the counters in one period.
#[derive(Debug)]
struct Sample {
    /// When the period ended, in milliseconds since the Unix epoch.
    end_ms: u64,
    duration: Duration,
    increase: CounterValues,
}

/// A timestamped snapshot of the node's counters.
struct CounterSnapshot {
    captured_at: Instant,
    unix_ms: u64,
    counters: CounterValues,
    record: CounterRecord,
}

/// The response to `/api/history`. All statistics are increases of counters, except for the quantiles of latencies.
#[derive(Debug, Serialize)]
pub(super) struct HistoryResponse {
    now_ms: u64,
    range_s: u64,
    step_s: u64,
    /// The statistics of the last few seconds. The entry `seconds` gives the length of that period.
    now: BTreeMap<&'static str, Value>,
    /// The statistics of the whole range, up to this moment.
    total: BTreeMap<&'static str, Value>,
    /// One time series per statistic, with one value per interval of `step_s` seconds. Two extra series describe the intervals: `time_s` is
    /// the start as a Unix time, and `seconds` is the time covered by samples.
    steps: BTreeMap<&'static str, Vec<Value>>,
    /// The statistics of each origin that received requests during the time range.
    origins: BTreeMap<String, Value>,
    /// The statistics of each route to an origin, by the route's name.
    routes: BTreeMap<String, Value>,
}

/// Takes samples until `stop` is signalled.
pub(super) async fn run(
    node: Arc<NodeState>,
    history: Arc<StatsHistory>,
    mut stop: watch::Receiver<bool>,
) {
    let mut ticks = tokio::time::interval(SAMPLE_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            _ = ticks.tick() => {}
            _ = stop.changed() => return,
        }
        let moment = CounterSnapshot::capture(&node);
        history.0.lock().add_sample(moment);
    }
}

impl StatsHistory {
    /// Handles `/api/history` with the given query string.
    pub(super) fn answer(&self, node: &NodeState, query: &str) -> Result<HistoryResponse, Problem> {
        let range_s = parse_range_s(query)?;
        let moment = CounterSnapshot::capture(node);
        Ok(self.0.lock().answer(range_s, &moment))
    }
}

fn parse_range_s(query: &str) -> Result<u64, Problem> {
    let valid_range = 60..=MAX_RANGE_S;
    match query.strip_prefix("range_s=").map(str::parse) {
        None if query.is_empty() => Ok(DEFAULT_RANGE_S),
        Some(Ok(range_s)) if valid_range.contains(&range_s) => Ok(range_s),
        _ => {
            let detail = format!(
                "only range_s is known here, in seconds from {} to {}",
                valid_range.start(),
                valid_range.end()
            );
            Err(Problem::new(StatusCode::BAD_REQUEST, detail))
        }
    }
}

impl CounterSnapshot {
    fn capture(node: &NodeState) -> Self {
        let snapshot = StatsSnapshot::capture(node);
        let counters = CounterValues::from_snapshot(&snapshot);
        Self {
            captured_at: Instant::now(),
            unix_ms: now_ms(),
            counters,
            record: snapshot.routes.into(),
        }
    }
}

impl Default for HistoryState {
    fn default() -> Self {
        // Allocate the full capacity now, because a deque that grows by doubling would use more memory than it needs.
        Self {
            samples: VecDeque::with_capacity(MAX_SAMPLES),
            merged_samples: VecDeque::new(),
            baseline: None,
            records: VecDeque::with_capacity(MAX_RECORDS),
            old_records: VecDeque::new(),
        }
    }
}

impl HistoryState {
    fn add_sample(&mut self, now: CounterSnapshot) {
        if self.samples.len() == MAX_SAMPLES {
            self.combine_oldest_sample();
        }
        if let Some((captured_at, counters)) = &self.baseline {
            self.samples.push_back(Sample {
                end_ms: now.unix_ms,
                duration: now.captured_at.saturating_duration_since(*captured_at),
                increase: now.counters.since(counters),
            });
        }
        self.baseline = Some((now.captured_at, now.counters));
        let is_due =
            |(recorded_ms, _): &(u64, _)| now.unix_ms.abs_diff(*recorded_ms) >= RECORD_INTERVAL_MS;
        if self.records.back().is_none_or(is_due) {
            if self.records.len() == MAX_RECORDS {
                self.thin_oldest_record();
            }
            self.records.push_back((now.unix_ms, now.record));
        }
    }

    fn combine_oldest_sample(&mut self) {
        let Some(oldest) = self.samples.pop_front() else { return };
        let period = |sample: &Sample| sample.end_ms / 1000 / LONG_SAMPLE_INTERVAL.as_secs();
        if let Some(merged_sample) =
            self.merged_samples.back_mut().filter(|sample| period(sample) == period(&oldest))
        {
            merged_sample.end_ms = oldest.end_ms;
            merged_sample.duration += oldest.duration;
            return merged_sample.increase.add(&oldest.increase);
        }
        if self.merged_samples.len() == MAX_LONG_SAMPLES {
            self.merged_samples.pop_front();
        }
        self.merged_samples.reserve_exact(MAX_LONG_SAMPLES - self.merged_samples.len());
        self.merged_samples.push_back(oldest);
    }

    fn thin_oldest_record(&mut self) {
        let Some(oldest) = self.records.pop_front() else { return };
        let is_due =
            |(recorded_ms, _): &(u64, _)| oldest.0.abs_diff(*recorded_ms) >= OLD_RECORD_INTERVAL_MS;
        if self.old_records.back().is_none_or(is_due) {
            if self.old_records.len() == MAX_OLD_RECORDS {
                self.old_records.pop_front();
            }
            self.old_records.push_back(oldest);
        }
    }

    fn answer(&self, range_s: u64, now: &CounterSnapshot) -> HistoryResponse {
        let since_ms = now.unix_ms.saturating_sub(range_s * 1000);
        // Use coarse steps only once merged samples exist. A node that has just started has few samples and shows each of them.
        let is_long_range = range_s > MAX_SAMPLES as u64 * SAMPLE_INTERVAL.as_secs()
            && !self.merged_samples.is_empty();
        let samples = self.merged_samples.iter().filter(|_| is_long_range).chain(&self.samples);
        let first_ms = samples.clone().next().map_or(now.unix_ms, |sample| sample.end_ms);
        let covered_s = (now.unix_ms.saturating_sub(first_ms) / 1000).clamp(1, range_s);
        let period = if is_long_range { LONG_SAMPLE_INTERVAL } else { SAMPLE_INTERVAL };
        let step_s = covered_s.div_ceil(MAX_POINTS).next_multiple_of(period.as_secs());
        let mut steps: Vec<(u64, Duration, CounterValues)> = Vec::new();
        for sample in samples.filter(|sample| sample.end_ms > since_ms) {
            let start_s = sample.end_ms / 1000 / step_s * step_s;
            match steps.last_mut() {
                Some((last_start_s, duration, sum)) if *last_start_s == start_s => {
                    *duration += sample.duration;
                    sum.add(&sample.increase);
                }
                _ => steps.push((start_s, sample.duration, sample.increase.clone())),
            }
        }
        let mut columns: BTreeMap<&'static str, Vec<Value>> = BTreeMap::new();
        let (mut total_duration, mut total) = self.since_last_sample(now);
        for (start_s, duration, sum) in &steps {
            total_duration += *duration;
            total.add(sum);
            columns.entry("time_s").or_default().push((*start_s).into());
            for (name, value) in json_fields(*duration, sum) {
                columns.entry(name).or_default().push(value);
            }
        }
        let (duration, sum) = self.latest_period(now);
        let latest_stats = json_fields(duration, &sum).collect();
        let empty_record = CounterRecord::default();
        let baseline = self
            .old_records
            .iter()
            .chain(&self.records)
            .rfind(|(recorded_ms, _)| *recorded_ms <= since_ms);
        let baseline = baseline.map_or(&empty_record, |(_, record)| record);
        HistoryResponse {
            now_ms: now.unix_ms,
            range_s,
            step_s,
            now: latest_stats,
            total: json_fields(total_duration, &total).collect(),
            steps: columns,
            origins: now.record.origins_since(baseline),
            routes: now.record.routes_since(baseline),
        }
    }

    /// Returns the time since the newest sample, and the increase of the counters in that time.
    fn since_last_sample(&self, now: &CounterSnapshot) -> (Duration, CounterValues) {
        let Some((captured_at, counters)) = &self.baseline else { return Default::default() };
        (now.captured_at.saturating_duration_since(*captured_at), now.counters.since(counters))
    }

    /// Returns the length of the most recent period and the increase of the counters in it. The period extends back over whole samples
    /// until it covers at least [`MIN_LATEST_PERIOD`].
    fn latest_period(&self, now: &CounterSnapshot) -> (Duration, CounterValues) {
        let (mut duration, mut sum) = self.since_last_sample(now);
        for sample in self.samples.iter().rev() {
            if duration >= MIN_LATEST_PERIOD {
                break;
            }
            duration += sample.duration;
            sum.add(&sample.increase);
        }
        (duration, sum)
    }
}

fn json_fields(
    duration: Duration,
    sum: &CounterValues,
) -> impl Iterator<Item = (&'static str, Value)> {
    let seconds = ("seconds", Value::from(duration.as_secs_f64()));
    std::iter::once(seconds).chain(sum.named_values().map(|(name, value)| (name, value.into())))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::counters::{OriginStats, RouteCounts};
    use crate::served::ProxyCacheOutcome;

    /// A node that answers ten requests a second, one of them with an error.
    fn moment(started: Instant, second: u64) -> CounterSnapshot {
        let requests = second * 10;
        let origin = OriginStats { origin: "o".into(), requests, ..OriginStats::default() };
        let mut route: RouteCounts = RouteCounts::default();
        route.requests[ProxyCacheOutcome::Hit as usize] = requests;
        CounterSnapshot {
            captured_at: started + Duration::from_secs(second),
            unix_ms: 1_800_000_000_000 + second * 1000,
            counters: CounterValues::with_requests(requests),
            record: CounterRecord { origins: vec![origin], routes: vec![("r".into(), route)] },
        }
    }

    #[test]
    fn samples_are_added_up_to_steps() {
        let started = Instant::now();
        let mut kept = HistoryState::default();
        // Three hours, of which two are kept.
        for second in (0..=3 * 3600).step_by(5) {
            kept.add_sample(moment(started, second));
        }
        assert_eq!((kept.samples.len(), kept.records.len()), (MAX_SAMPLES, MAX_RECORDS));
        let now = moment(started, 3 * 3600 + 2);
        for (range_s, step_s) in [(60, 5), (900, 10), (3600, 30), (7200, 60)] {
            let answer = kept.answer(range_s, &now);
            assert_eq!(answer.step_s, step_s);
            let steps = answer.steps["time_s"].len() as u64;
            assert!((range_s / step_s..=range_s / step_s + 1).contains(&steps), "{steps}");
            assert_eq!(answer.steps["requests"][1], step_s * 10);
            assert_eq!(answer.steps["seconds"][1], step_s as f64);
            // Two seconds since the newest sample, and that sample.
            assert_eq!(
                (&answer.now["seconds"], &answer.now["requests"]),
                (&7.0.into(), &70.into())
            );
            let asked = answer.origins["o"]["requests"].as_u64().expect("a count");
            assert!((range_s * 10..=(range_s + 302) * 10).contains(&asked), "{asked}");
            let route = json!({ "requests": { "hit": asked }, "sent_bytes": {}, "reasons": {} });
            assert_eq!(answer.routes["r"], route);
            assert_eq!(answer.total["requests"], (range_s + 2) * 10);
        }
    }

    #[test]
    fn a_day_is_kept_in_longer_steps() {
        let started = Instant::now();
        let mut kept = HistoryState::default();
        for second in (0..=30 * 3600).step_by(5) {
            kept.add_sample(moment(started, second));
        }
        assert_eq!(
            (kept.merged_samples.len(), kept.old_records.len()),
            (MAX_LONG_SAMPLES, MAX_OLD_RECORDS)
        );
        let answer = kept.answer(MAX_RANGE_S, &moment(started, 30 * 3600));
        assert_eq!((answer.step_s, &answer.steps["requests"][1]), (900, &9000.into()));
        for (count, more_s) in
            [(&answer.total["requests"], 300), (&answer.origins["o"]["requests"], 3600)]
        {
            let seconds = count.as_u64().expect("a count") / 10;
            assert!((MAX_RANGE_S..=MAX_RANGE_S + more_s).contains(&seconds), "{seconds}");
        }
    }

    #[test]
    fn there_is_an_answer_before_the_first_sample() {
        let started = Instant::now();
        let mut kept = HistoryState::default();
        let answer = kept.answer(60, &moment(started, 1));
        assert_eq!((&answer.now["seconds"], answer.steps.len()), (&0.0.into(), 0));
        kept.add_sample(moment(started, 1));
        let answer = kept.answer(7200, &moment(started, 3));
        assert_eq!((&answer.now["seconds"], &answer.now["requests"]), (&2.0.into(), &20.into()));
        kept.add_sample(moment(started, 6));
        kept.add_sample(moment(started, 11));
        let answer = kept.answer(7200, &moment(started, 12));
        assert_eq!((answer.step_s, answer.steps["requests"].len()), (5, 2));
    }

    #[test]
    fn only_a_range_can_be_asked_for() {
        assert_eq!(parse_range_s("").ok(), Some(3600));
        assert_eq!(parse_range_s("range_s=900").ok(), Some(900));
        for wrong in ["range_s=", "range_s=59", "range_s=86401", "range_s=1&a", "range=900"] {
            assert!(parse_range_s(wrong).is_err(), "{wrong}");
        }
    }
}
