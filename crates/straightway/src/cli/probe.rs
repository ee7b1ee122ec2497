//! `probe`: measures a UDP path, or answers the probes of another machine.
use std::io::{self, IsTerminal};
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use clap::Args;
use indicatif::{ProgressBar, ProgressDrawTarget};
use serde_json::json;

use super::failure::CommandFailure;
use super::global::GlobalOptions;
use super::output::{print_json, print_line, print_table};
use crate::config::units::human_bytes;
use crate::probe::{Options, ProbeError, Report, RoundTrips, Tally, listen, probe};

/// Arguments of `probe`.
#[derive(Debug, Args)]
pub(super) struct ProbeArgs {
    /// Address of a running `straightway probe --listen`
    #[arg(required_unless_present = "listen", conflicts_with = "listen", value_name = "HOST:PORT")]
    target: Option<String>,
    /// Answer probes at this address until the program is stopped
    #[arg(long, value_name = "ADDR")]
    listen: Option<SocketAddr>,
    /// Number of probes of each size
    #[arg(long, default_value = "100", value_parser = clap::value_parser!(u32).range(1..=100_000))]
    count: u32,
    /// Probes per second
    #[arg(long, default_value = "1000", value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    rate: u64,
    /// Sizes to measure, in bytes of UDP payload (52 to 65507)
    #[arg(long, value_delimiter = ',', default_values_t = Options::default().sizes, value_parser = parse_size, value_name = "BYTES,...")]
    sizes: Vec<usize>,
}

fn parse_size(text: &str) -> Result<usize, String> {
    let size: usize = text.parse().map_err(|_| "give a number of bytes".to_owned())?;
    if (crate::probe::MIN_PROBE..=65_507).contains(&size) {
        Ok(size)
    } else {
        Err("give 52 to 65507 bytes".to_owned())
    }
}

impl ProbeArgs {
    pub(super) fn run(&self, global: &GlobalOptions) -> Result<(), CommandFailure> {
        if let Some(address) = self.listen {
            return Self::run_listener(address, global);
        }
        let target = self.target.as_deref().unwrap_or_default();
        let resolve_error = |source| ProbeError::Resolve { target: target.to_owned(), source };
        let addresses = target.to_socket_addrs().map_err(resolve_error)?;
        let options = Options {
            sizes: self.sizes.clone(),
            count: self.count,
            rate: self.rate,
            ..Options::default()
        };
        let progress_line = progress_line(global.quiet);
        let no_address_error = io::Error::new(io::ErrorKind::NotFound, "no such address");
        let mut outcome = Err(resolve_error(no_address_error));
        for address in addresses {
            let report =
                probe(address, &options, |step| progress_line.set_message(step.to_owned()));
            outcome = report.map(|report| (address, report));
            // Try the next address if there was no answer. A host name may have several addresses, and the listener may use only one of
            // them.
            if !matches!(outcome, Err(ProbeError::Silent { .. })) {
                break;
            }
        }
        progress_line.finish_and_clear();
        let (address, report) = outcome?;
        if global.json {
            print_json(&as_json(&report))?;
        } else {
            print_report(address, &report)?;
        }
        Ok(())
    }

    fn run_listener(address: SocketAddr, global: &GlobalOptions) -> Result<(), CommandFailure> {
        let on_ready = |address| {
            // Probes are answered even if this line cannot be printed.
            let _print_result = if global.json {
                print_json(&json!({ "listening": address }))
            } else if global.quiet {
                Ok(())
            } else {
                print_line(&format!("answering probes at {address}; stop with Ctrl-C"))
            };
        };
        Ok(listen(address, &AtomicBool::new(false), on_ready)?)
    }
}

/// A line that shows the current step, on a terminal only.
fn progress_line(quiet: bool) -> ProgressBar {
    if quiet || !io::stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    let line = ProgressBar::with_draw_target(None, ProgressDrawTarget::stderr_with_hz(10));
    line.enable_steady_tick(Duration::from_millis(100));
    line
}

fn microseconds(ns: u64) -> f64 {
    ns as f64 / 1000.0
}

fn as_json(report: &Report) -> serde_json::Value {
    let rtt = |round_trips: &RoundTrips| {
        let percentile_us = |percent| microseconds(round_trips.percentile_ns(percent));
        json!({ "min": percentile_us(0.0), "p50": percentile_us(50.0), "p90": percentile_us(90.0), "p99": percentile_us(99.0), "max": percentile_us(100.0) })
    };
    let sizes = report.sizes.iter().map(|size| {
        json!({
            "size": size.size,
            "sent": size.tally.sent_count(),
            "received": size.tally.received(),
            "lost": size.tally.lost(),
            "reordered": size.tally.reordered(),
            "rtt_us": rtt(&size.tally.round_trips()),
            "pps": size.pps,
            "bytes_per_second": size.bytes_per_second,
        })
    });
    let max_of = |metric: fn(&crate::probe::SizeReport) -> f64| {
        report.sizes.iter().map(metric).fold(0.0, f64::max)
    };
    json!({
        "sent": report.total(Tally::sent_count),
        "received": report.total(Tally::received),
        "lost": report.total(Tally::lost),
        "reordered": report.total(Tally::reordered),
        "rtt_us": rtt(&report.round_trips()),
        "pps": max_of(|size| size.pps),
        "bytes_per_second": max_of(|size| size.bytes_per_second),
        "path_mtu": report.path_mtu,
        "sizes": sizes.collect::<Vec<_>>(),
    })
}

fn print_report(target: SocketAddr, report: &Report) -> io::Result<()> {
    let mtu = report.path_mtu.map_or("unknown".to_owned(), |mtu| format!("{mtu} bytes"));
    print_line(&format!("{target}: path MTU {mtu}\n"))?;
    let rows: Vec<Vec<String>> = report
        .sizes
        .iter()
        .map(|size| {
            let round_trips = size.tally.round_trips();
            let percentile_us =
                |percent| format!("{:.0}", microseconds(round_trips.percentile_ns(percent)));
            let loss_percent =
                100.0 * size.tally.lost() as f64 / size.tally.sent_count().max(1) as f64;
            #[expect(
                clippy::cast_possible_truncation,
                clippy::cast_sign_loss,
                reason = "to be read"
            )]
            let rate = size.bytes_per_second as u64;
            vec![
                size.size.to_string(),
                format!("{loss_percent:.1} %"),
                size.tally.reordered().to_string(),
                percentile_us(50.0),
                percentile_us(99.0),
                percentile_us(100.0),
                format!("{:.0}", size.pps),
                format!("{}/s", human_bytes(rate)),
            ]
        })
        .collect();
    print_table(
        &["bytes", "lost", "reordered", "p50 us", "p99 us", "max us", "answers/s", "throughput"],
        &rows,
    )?;
    print_line("\nround trips of all sizes")?;
    let histogram = report.round_trips().histogram();
    let max_count = histogram.iter().map(|(_, count)| *count).max().unwrap_or(0).max(1);
    for (from_ns, count) in histogram {
        const WIDTH: u64 = 40;
        let bar = "█".repeat(usize::try_from(count * WIDTH / max_count).unwrap_or(0));
        print_line(&format!("{:>10.1} us  {bar:<40} {count}", microseconds(from_ns)))?;
    }
    Ok(())
}
