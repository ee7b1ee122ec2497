//! The single requests that the clients of a mirror send most.
use std::io;
use std::process::Command;

use super::hits::cost_of_hits;
use super::rounds::{RoundResults, interleave};
use crate::client::{BodyHandling, Download, RequestKind, RequestPattern};
use crate::engines::{self, Contestant};
use crate::meter::{CostScope, Sample};
use crate::network::{ClientLocation, output};
use crate::report::{Report, Role, rounded};
use crate::rig::Rig;
use crate::services::{COMMIT, Services};
use crate::workload::Object;

const PACKAGE_BYTES: u64 = 40_000;
const VERSIONS: u64 = 50;
/// The number of misses in one round.
const MISSES: u64 = 500;
const LOGIN: &str = "Authorization: Bearer 0123456789abcdef0123456789abcdef";

/// A node, and an nginx that has stored the node's answers.
struct Mirrors<'a> {
    rig: &'a Rig,
    node: Contestant,
    nginx: Contestant,
}

pub fn requests(rig: &Rig, report: &mut Report) -> io::Result<()> {
    let mut services = Services::start(rig);
    let versions: Vec<_> = (0..VERSIONS).map(package).collect();
    let by_branch = services.publish_model(Object { number: 0, size: 1000 });
    let by_commit = by_branch.replace("main", COMMIT);
    let manifest = services.publish_manifest();
    let layer = services.publish_layer(Object { number: 0, size: 200_000 });
    let wheel = services.publish_python("demo", &versions);
    let tarball = services.publish_npm("demo", &versions);
    let mirrors = Mirrors {
        rig,
        node: engines::node_as_mirror(rig, rig.new_home()?, &services.routes("ttl = \"1h\""))?,
        nginx: engines::nginx_as_mirror(rig.new_home()?, &services)?,
    };
    let mut table = String::from(
        "Single requests to a mirror. For hits, nginx has stored the answers of the node.\n\n\
         | request | cost, µs | spread | cost / nginx |\n|---|---|---|---|\n",
    );
    for (title, path, field) in [
        ("model's file of 1 KB by branch", &*by_branch, ""),
        ("the same with a token", &by_branch, LOGIN),
        ("model's file of 1 KB by commit", &by_commit, ""),
        ("manifest by tag", &manifest, ""),
        ("layer of 200 KB", &layer, ""),
        ("Python page of 50 versions", "/pypi/simple/demo/", ""),
        ("wheel of 40 KB", &wheel, ""),
        ("npm document of 50 versions", "/npm/demo", ""),
        ("tarball of 40 KB", &tarball, ""),
    ] {
        table += &mirrors.hit(report, title, path, field)?;
    }
    mirrors.keep("npm:demo@1.0.0")?;
    table += &mirrors.hit(report, "npm document with a kept version", "/npm/demo", "")?;
    table += &mirrors.hit(report, "kept tarball", &tarball, "")?;
    table += &mirrors.miss(report, &mut services)?;
    report.add_table(table);
    Ok(())
}

impl Mirrors<'_> {
    /// Measures hits of a path, and returns their row of the table. `field` is an additional header line, or empty.
    fn hit(&self, report: &mut Report, title: &str, path: &str, field: &str) -> io::Result<String> {
        let all = [
            self.node.clone(),
            engines::nginx_corked(&self.nginx),
            engines::nginx_copying(&self.nginx),
        ];
        let awake = [self.node.server.wake(), self.nginx.server.wake()];
        // The second answer of the node is a hit, which states its length.
        fetch(&self.node, path, field)?;
        let size = fetch(&all[1], path, field)?;
        drop(awake);
        let requests = RequestPattern {
            kind: RequestKind::Path,
            field,
            ..RequestPattern::get(&path[1..], size, 1)
        };
        let measure = |contestant: &Contestant, _| cost_of_hits(self.rig, contestant, requests);
        Ok(table_row(title, &interleave(self.rig, report, title, &all, measure)?))
    }

    fn keep(&self, name: &str) -> io::Result<()> {
        let _awake = self.node.server.wake();
        let places = ["--url=http://127.0.0.1:8100", "--admin-url=http://127.0.0.1:8102"];
        let mut command = Command::new(&self.rig.options.binary);
        output(command.args(places).args(["warm", "--keep", "forever", name])).map(drop)
    }

    /// Measures sequential misses of tarballs whose package documents are stored. Returns their row of the table.
    fn miss(&self, report: &mut Report, services: &mut Services) -> io::Result<String> {
        let title = "miss of a tarball of 40 KB";
        let count = self.rig.options.rounds as u64 * MISSES;
        let publish = |number| {
            let object = package(VERSIONS + number);
            Download { path: services.publish_npm(&format!("p{number}"), &[object]), object }
        };
        let tarballs: Vec<_> = (0..count).map(publish).collect();
        let awake = self.node.server.wake();
        fetch(&self.node, &format!("/npm/p[0-{}]", count - 1), "")?;
        drop(awake);
        let all = [self.node.clone(), self.nginx.clone()];
        let results = interleave(self.rig, report, title, &all, |contestant, round| {
            let _awake = contestant.server.wake();
            let mut client = self.rig.connect(ClientLocation::Remote, contestant.listener, 1)?;
            let new = &tarballs[round * MISSES as usize..][..MISSES as usize];
            let work = || client.replay(new, BodyHandling::Compare);
            self.rig.meter.measure(&contestant.server.pids(), CostScope::Disk, work)
        })?;
        Ok(table_row(title, &results))
    }
}

fn package(number: u64) -> Object {
    Object { number, size: PACKAGE_BYTES }
}

/// Gets the paths that a pattern of curl stands for from a server that is awake. Returns the length of the last body.
fn fetch(from: &Contestant, pattern: &str, field: &str) -> io::Result<u64> {
    let stdout = output(
        Command::new("curl")
            .args(["--silent", "--show-error", "--fail", "--noproxy", "*"])
            .args(["--header", "Host: bench", "--header", "Accept:", "--header", field])
            .args(["--output", "/dev/null", "--write-out", "%{size_download}\n"])
            .arg(format!("http://127.0.0.1:{}{pattern}", from.listener.port)),
    )?;
    stdout.lines().last().unwrap_or_default().parse().map_err(io::Error::other)
}

/// Formats the results of a case as a row of the table. Empty if the node has failed.
fn table_row(title: &str, all: &[RoundResults<Sample>]) -> String {
    let cheapest = |role| {
        let rounds = all.iter().filter(|rounds| rounds.role == role);
        let figures = rounds.map(|rounds| rounds.figures(|sample| *sample));
        figures.min_by(|left, right| left.median.cost_us.total_cmp(&right.median.cost_us))
    };
    let Some(node) = cheapest(Role::Node) else { return String::new() };
    let cost_us = node.median.cost_us;
    let multiple =
        cheapest(Role::Rival).map(|rival| format!("{:.2}", cost_us / rival.median.cost_us));
    let row = format!(
        "| {title} | {} | {:.0} % | {} |\n",
        rounded(cost_us),
        node.spread * 100.0,
        multiple.unwrap_or_default()
    );
    print!("{row}");
    row
}
