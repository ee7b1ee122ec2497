//! Whole workloads through mirrors: with names, redirects and digests, from an empty cache and then again.
use std::collections::{HashMap, HashSet};
use std::fs::File;
use std::io;

use bench_servers::processes::median;

use super::rounds::{RoundResults, interleave};
use super::workloads::{CPU, FETCHED, MEMORY_BYTES, ReplayResult, WALL, new_home, replay, wanted};
use crate::client::Download;
use crate::data::size_name;
use crate::engines;
use crate::report::{Report, Role};
use crate::rig::Rig;
use crate::services::Services;
use crate::workload::{Object, Workload};

const PASSES: [&str; 2] = ["cold", "warm"];

const NODE: (&str, Role) = ("Straightway", Role::Node);
const NGINX: (&str, Role) = ("nginx, tcp_nopush", Role::Rival);
const NGINX_THREADED: (&str, Role) = ("nginx, aio threads", Role::Rival);
const TRAFFIC_SERVER: (&str, Role) = ("Traffic Server", Role::Rival);

pub fn workloads(rig: &Rig, report: &mut Report) -> io::Result<()> {
    if let Err(reason) = new_home(rig, None) {
        report.note(format!("The part `mirrored` is skipped ({reason})."));
        return Ok(());
    }
    let mut table = format!(
        "Whole workloads through mirrors, with {} of memory. In brackets is the multiple of the lowest figure of a rival.\n\n\
         | workload | cache | server | CPU time, s | without hashing, s | wall time, s | from the origin, GiB | spread |\n\
         |---|---|---|---|---|---|---|---|\n",
        size_name(MEMORY_BYTES)
    );
    for workload in wanted(rig) {
        let mut services = Services::start(rig);
        let trace = publish(rig, workload, &mut services);
        let title = format!("{} through a mirror", workload.name);
        println!("\n{title}: the digests take {:.1} s", services.hashing_seconds);
        let all = interleave(
            rig,
            report,
            &title,
            &[NODE, NGINX, NGINX_THREADED, TRAFFIC_SERVER],
            |entrant, _| both_passes(rig, *entrant, &services, workload.clients, &trace),
        )?;
        table += &table_rows(workload.name, &all, 0, services.hashing_seconds);
        table += &table_rows(workload.name, &all, 1, 0.0);
    }
    report.add_table(table);
    Ok(())
}

/// The requests of a workload, for objects that are published as its kind of artifact.
fn publish(rig: &Rig, workload: &Workload, services: &mut Services) -> Vec<Download> {
    let mut published = HashMap::new();
    let mut places = HashSet::new();
    let mut publish_one = |mut object: Object| {
        // Objects with the same bytes would have one digest, and only the node would store them once.
        while !places.insert((rig.data.start_of(object.size, object.number), object.size)) {
            object.size += 1;
        }
        let path = match workload.name {
            "models" => services.publish_model(object),
            "images" => services.publish_layer(object),
            _ => services.publish_npm(&format!("p{}", object.number), &[object]),
        };
        Download { path, object }
    };
    let trace = workload.trace(rig.options.data_bytes).into_iter();
    trace
        .map(|object| published.entry(object).or_insert_with(|| publish_one(object)).clone())
        .collect()
}

/// Starts a server with an empty cache, and measures the trace twice.
fn both_passes(
    rig: &Rig,
    entrant: (&'static str, Role),
    services: &Services,
    clients: usize,
    trace: &[Download],
) -> io::Result<Vec<ReplayResult>> {
    let home = new_home(rig, None)?;
    let folder = File::open(&home.folder)?;
    let contestant = match entrant {
        NODE => engines::node_as_mirror(rig, home, &services.routes(""))?,
        NGINX => engines::nginx_as_mirror(home, services)?,
        NGINX_THREADED => engines::nginx_threaded(&engines::nginx_as_mirror(home, services)?),
        _ => engines::traffic_server_as_mirror(rig, home, services)?,
    };
    let origin_bytes = || rig.origin_bytes() + services.sent_bytes();
    let pass = |name: &&str| {
        let replay = replay(rig, &contestant, &folder, clients, trace, origin_bytes)?;
        replay.print(&format!("{}, {name}", entrant.0));
        Ok(replay)
    };
    let passes = PASSES.iter().map(pass).collect::<io::Result<Vec<_>>>()?;
    if passes[1].totals[FETCHED] > passes[0].totals[FETCHED] / 10.0 {
        return Err(io::Error::other("it has not stored the files"));
    }
    Ok(passes)
}

/// One row for each server in one of the [`PASSES`], in which the node has hashed for `hashing` seconds.
fn table_rows(
    workload: &str,
    all: &[RoundResults<Vec<ReplayResult>>],
    pass: usize,
    hashing: f64,
) -> String {
    let total = |rounds: &RoundResults<Vec<ReplayResult>>, column: usize| {
        median(rounds.results.iter().map(|passes| passes[pass].totals[column]))
    };
    let row = |rounds: &RoundResults<Vec<ReplayResult>>| {
        let is_node = rounds.role == Role::Node;
        let cell = |column, less: f64| {
            let seconds = total(rounds, column) - if is_node { less } else { 0.0 };
            let rivals = all.iter().filter(|rival| rival.role == Role::Rival);
            let lowest = rivals.map(|rival| total(rival, column)).reduce(f64::min);
            let Some(lowest) = lowest.filter(|_| is_node) else { return format!("{seconds:.2}") };
            format!("{seconds:.2} (**{:.2}**)", seconds / lowest)
        };
        format!(
            "| {workload} | {} | {} | {} | {} | {} | {:.2} | {:.0} % |\n",
            PASSES[pass],
            rounds.name,
            cell(CPU, 0.0),
            cell(CPU, hashing),
            cell(WALL, 0.0),
            total(rounds, FETCHED),
            rounds.figures(|passes| passes[pass].sample).spread * 100.0,
        )
    };
    all.iter().map(row).collect()
}
