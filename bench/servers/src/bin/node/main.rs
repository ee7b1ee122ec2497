//! The node beside nginx, Traffic Server, Varnish and the floor: a server that does nothing but move the bytes.
//!
//! bench/README.md has the method and the options. [`parts`] has the cases, [`rig`] what they run on, and [`meter`] the measurement.
mod chart;
mod client;
mod data;
mod engines;
mod floor;
mod loop_disk;
mod meter;
mod network;
mod options;
mod parts;
mod registry;
mod relay;
mod report;
mod rig;
mod server;
mod services;
mod tls;
mod workload;

use std::io;
use std::path::Path;
use std::process::ExitCode;
use std::time::Instant;

use bench_servers::{install, sys};
use options::Options;
use report::Report;
use rig::Rig;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    // The floors are processes like the other servers: this program, started again.
    let outcome = match arguments[..] {
        ["--floor", way, port, data] => floor::run(way, port, Path::new(data)),
        ["--relay", port, origin, file] => relay::run(port, origin, Path::new(file)),
        _ => Options::parse(&arguments, &parts::ALL.map(|(name, _)| name)).and_then(run),
    };
    outcome.map_or_else(
        |error| {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        },
        |()| ExitCode::SUCCESS,
    )
}

fn run(options: Options) -> io::Result<()> {
    // First, so that an interrupted installation puts the system's policy for services back.
    sys::catch_interrupts();
    install::packages(&[
        ("nginx", "nginx-light"),
        ("varnishd", "varnish"),
        ("traffic_server", "trafficserver"),
        ("h2load", "nghttp2-client"),
        ("curl", "curl"),
        ("ip", "iproute2"),
        ("openssl", "openssl"),
    ]);
    let began = Instant::now();
    let mut report = Report::new(&options);
    let rig = Rig::new(options)?;
    for (name, part) in parts::ALL.into_iter().filter(|(name, _)| rig.options.wants(name)) {
        if let Err(error) = part(&rig, &mut report) {
            report.fail(format!("The part `{name}` failed ({error})."));
        }
        if let Err(interrupted) = sys::check_interrupt() {
            // The finished cases are kept, but do not replace a whole run in the manual.
            report.write(rig.meter.stolen_share(), false)?;
            return Err(interrupted);
        }
        println!("\n({name}: done after {} s)", began.elapsed().as_secs());
    }
    report.write(rig.meter.stolen_share(), rig.options.writes_docs)?;
    if report.has_failures {
        Err(io::Error::other("not all was measured; see the notes above"))
    } else {
        Ok(())
    }
}
