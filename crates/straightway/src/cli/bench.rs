//! `bench`: runs a load test against a node.
use std::io::{self, IsTerminal};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use clap::Args;
use indicatif::{ProgressBar, ProgressDrawTarget};
use serde_json::json;

use super::failure::CommandFailure;
use super::global::GlobalOptions;
use super::listeners;
use super::output::{escape_controls, print_json, print_line, print_table};
use super::typed_path::path_parser;
use crate::bench::{Bench, Latencies, Live, Mix, Options, Outcome, Side, Until};
use crate::config::units::{duration, human_bytes, size};

/// Maximum size of a benchmark object. The body is held in memory once and shared by all requests.
const MAX_SIZE: u64 = 1 << 30;

/// Arguments of `bench`.
///
/// Stores, overwrites and reads the objects PREFIX00000000, PREFIX00000001 and so on, and removes them at the end.
#[derive(Debug, Args)]
pub(super) struct BenchArgs {
    /// Connections, each with one request at a time
    #[arg(long, default_value = "16", value_name = "N", value_parser = clap::value_parser!(u16).range(1..=4096))]
    connections: u16,
    /// How long to measure
    #[arg(long, default_value = "10s", value_name = "DURATION", value_parser = duration)]
    duration: Duration,
    /// Number of requests to measure, instead of a duration
    #[arg(long, conflicts_with = "duration", value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    requests: Option<u64>,
    /// Size of each object, at most 1GiB
    #[arg(long, default_value = "64KiB", value_name = "SIZE", value_parser = object_size)]
    size: usize,
    /// Number of objects
    #[arg(long, default_value = "1000", value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    keys: u32,
    /// Kind of requests: get, put, or the shares of both as GET:PUT, such as 90:10
    #[arg(long, default_value = "get", value_name = "MIX")]
    mix: Mix,
    /// Prefix of the objects' keys; existing objects with these keys are overwritten, and removed at the end
    #[arg(long, default_value = "bench/", value_name = "PREFIX")]
    prefix: String,
    /// Keep the objects at the end
    #[arg(long)]
    keep: bool,
    /// File with the node's bearer token
    #[arg(long, env = "STRAIGHTWAY_TOKEN_FILE", value_name = "FILE", value_parser = path_parser())]
    token_file: Option<PathBuf>,
}

fn object_size(text: &str) -> Result<usize, String> {
    let bytes = size(text)?;
    let valid_size = usize::try_from(bytes).ok().filter(|_| bytes <= MAX_SIZE);
    valid_size.ok_or_else(|| "give at most 1GiB".to_owned())
}

impl BenchArgs {
    pub(super) async fn run(self, global: &GlobalOptions) -> Result<(), CommandFailure> {
        let client = listeners::data_client(global, self.token_file.as_ref())?;
        let options = Options {
            connections: self.connections.into(),
            until: self.requests.map_or(Until::Elapsed(self.duration), Until::Requests),
            size: self.size,
            keys: usize::try_from(self.keys).unwrap_or(usize::MAX),
            mix: self.mix,
            prefix: self.prefix,
        };
        let bench = Bench::new(client, options.clone())?;
        let progress_line = ProgressLine::start(global.quiet, bench.live());
        let progress = bench.live();
        let ctrl_c_task = tokio::spawn(async move {
            // On Ctrl-C, only stop sending requests, so that the results so far are still printed and the objects removed.
            if tokio::signal::ctrl_c().await.is_ok() {
                progress.stop();
            }
        });
        let outcome = measure(&bench, &progress_line, options.mix).await;
        let cleanup_result = if self.keep {
            Ok(())
        } else {
            progress_line.set_phase("removing");
            bench.clean().await
        };
        ctrl_c_task.abort();
        progress_line.finish();
        let outcome = outcome?;
        if global.json {
            print_json(&as_json(&options, &outcome))?;
        } else if !global.quiet {
            print_report(&options, &outcome)?;
        }
        cleanup_result?;
        if outcome.failed() > 0 { Err(CommandFailure::Printed) } else { Ok(()) }
    }
}

async fn measure(
    bench: &Bench,
    progress_line: &ProgressLine,
    mix: Mix,
) -> Result<Outcome, CommandFailure> {
    if mix.get > 0 {
        progress_line.set_phase("filling");
        bench.fill().await?;
    }
    progress_line.set_phase("measuring");
    Ok(bench.measure().await?)
}

/// A line that shows the progress, on a terminal only.
struct ProgressLine {
    bar: ProgressBar,
    phase: Arc<parking_lot::Mutex<(&'static str, Instant)>>,
    task: Option<tokio::task::JoinHandle<()>>,
}

impl ProgressLine {
    fn start(quiet: bool, progress: Arc<Live>) -> Self {
        let phase = Arc::new(parking_lot::Mutex::new(("connecting", Instant::now())));
        if quiet || !io::stderr().is_terminal() {
            return Self { bar: ProgressBar::hidden(), phase, task: None };
        }
        let bar = ProgressBar::with_draw_target(None, ProgressDrawTarget::stderr_with_hz(10));
        let task_bar = bar.clone();
        let shared_phase = phase.clone();
        let task = tokio::spawn(async move {
            let mut interval = tokio::time::interval(Duration::from_millis(200));
            let mut previous_requests = progress.requests.load(Ordering::Relaxed);
            loop {
                interval.tick().await;
                let (phase, phase_start) = *shared_phase.lock();
                let requests = progress.requests.load(Ordering::Relaxed);
                let rate = requests.saturating_sub(previous_requests) * 5;
                previous_requests = requests;
                let seconds = phase_start.elapsed().as_secs();
                let bytes = human_bytes(progress.bytes.load(Ordering::Relaxed));
                let failed = progress.failed.load(Ordering::Relaxed);
                task_bar.set_message(format!(
                    "{phase}: {seconds} s, {requests} requests, {rate}/s, {bytes}, {failed} failed"
                ));
                task_bar.tick();
            }
        });
        Self { bar, phase, task: Some(task) }
    }

    fn set_phase(&self, phase: &'static str) {
        *self.phase.lock() = (phase, Instant::now());
    }

    fn finish(self) {
        if let Some(task) = self.task {
            task.abort();
        }
        self.bar.finish_and_clear();
    }
}

fn microseconds(ns: u64) -> f64 {
    ns as f64 / 1000.0
}

fn rate(count: u64, elapsed: Duration) -> f64 {
    count as f64 / elapsed.as_secs_f64().max(1e-9)
}

fn as_json(options: &Options, outcome: &Outcome) -> serde_json::Value {
    let latency_json = |latencies: &Latencies| {
        let percentile_us = |percent| microseconds(latencies.percentile_ns(percent));
        json!({ "p50": percentile_us(50.0), "p90": percentile_us(90.0), "p99": percentile_us(99.0), "max": microseconds(latencies.max_ns()) })
    };
    let side = |side: &Side| {
        json!({
            "requests": side.latencies.count(),
            "requests_per_second": rate(side.latencies.count(), outcome.elapsed),
            "bytes": side.bytes,
            "bytes_per_second": rate(side.bytes, outcome.elapsed),
            "latency_us": latency_json(&side.latencies),
        })
    };
    let combined = outcome.all();
    let histogram = combined.latencies.histogram().into_iter();
    let histogram: Vec<_> = histogram
        .map(|(from_ns, count)| json!({ "from_us": microseconds(from_ns), "count": count }))
        .collect();
    let mut report = side(&combined);
    let extra_fields = json!({
        "connections": options.connections,
        "keys": options.keys,
        "size": options.size,
        "seconds": outcome.elapsed.as_secs_f64(),
        "failed": outcome.failed(),
        "errors": outcome.errors,
        "example": outcome.example,
        "get": side(&outcome.get),
        "put": side(&outcome.put),
        "histogram": histogram,
    });
    if let (Some(report), serde_json::Value::Object(extra_fields)) =
        (report.as_object_mut(), extra_fields)
    {
        report.extend(extra_fields);
    }
    report
}

fn print_report(options: &Options, outcome: &Outcome) -> io::Result<()> {
    print_line(&format!(
        "{}, {} of {}, {:.1} s\n",
        crate::shown::count_with_noun(options.connections, "connection"),
        crate::shown::count_with_noun(options.keys, "object"),
        human_bytes(options.size as u64),
        outcome.elapsed.as_secs_f64()
    ))?;
    let combined = outcome.all();
    let by_method = [("GET", &outcome.get), ("PUT", &outcome.put), ("all", &combined)];
    let rows: Vec<Vec<String>> = by_method
        .into_iter()
        .filter(|(_, stats)| stats.latencies.count() > 0)
        .map(|(name, stats)| format_row(name, stats, outcome.elapsed))
        .collect();
    print_table(
        &["", "requests", "requests/s", "throughput", "p50 us", "p90 us", "p99 us", "max us"],
        &rows,
    )?;
    if outcome.failed() > 0 {
        print_line("")?;
        let rows: Vec<Vec<String>> = outcome
            .errors
            .iter()
            .map(|(kind, count)| vec![kind.clone(), count.to_string()])
            .collect();
        print_table(&["failed", "requests"], &rows)?;
        if let Some(example) = &outcome.example {
            print_line(&format!("one of them: {}", escape_controls(example)))?;
        }
    }
    print_histogram(&combined.latencies)
}

fn format_row(name: &str, stats: &Side, elapsed: Duration) -> Vec<String> {
    let latencies = &stats.latencies;
    let format_us = |ns| format!("{:.0}", microseconds(ns));
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "to be read")]
    let throughput = rate(stats.bytes, elapsed) as u64;
    vec![
        name.to_owned(),
        latencies.count().to_string(),
        format!("{:.0}", rate(latencies.count(), elapsed)),
        format!("{}/s", human_bytes(throughput)),
        format_us(latencies.percentile_ns(50.0)),
        format_us(latencies.percentile_ns(90.0)),
        format_us(latencies.percentile_ns(99.0)),
        format_us(latencies.max_ns()),
    ]
}

fn print_histogram(latencies: &Latencies) -> io::Result<()> {
    let histogram = latencies.histogram();
    if histogram.is_empty() {
        return Ok(());
    }
    print_line("\nlatencies")?;
    let max_count = histogram.iter().map(|(_, count)| *count).max().unwrap_or(0).max(1);
    for (from_ns, count) in histogram {
        const WIDTH: u64 = 40;
        let width = u128::from(count) * u128::from(WIDTH) / u128::from(max_count);
        let bar = "█".repeat(usize::try_from(width).unwrap_or(0));
        print_line(&format!("{:>10.1} us  {bar:<40} {count}", microseconds(from_ns)))?;
    }
    Ok(())
}
