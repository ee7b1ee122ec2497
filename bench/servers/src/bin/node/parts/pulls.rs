//! One client pulls one stored layer, which has a digest, from a mirror.
use std::io;

use super::rounds::{Entrant, from_cache, interleave, interleave_times};
use crate::client::{RequestPattern, StopCondition};
use crate::data::{GIB, size_name};
use crate::engines;
use crate::meter::{CostScope, Sample};
use crate::network::ClientLocation;
use crate::registry::{MEMBERS, Registry};
use crate::report::{CaseMedians, Report, Role};
use crate::rig::{Listener, Rig};
use crate::server::Server;

const NODE: (&str, Role) = ("Straightway", Role::Node);

/// Measures the first pull after a start, beside a caching nginx whose pages were dropped.
pub fn after_a_start(rig: &Rig, report: &mut Report) -> io::Result<()> {
    let registry = Registry::start(rig)?;
    let _awake = registry.server.wake();
    let node = registry.mirror(0, &[])?;
    let nginx = engines::nginx(rig.new_home()?, 1)?;
    let layer = registry.layer();
    let plain = RequestPattern::get("layer", rig.options.data_bytes, 1);
    let alone = |server: &Server, requests| {
        let _awake = server.wake();
        pull(rig, server, &server.pids(), requests)
    };
    alone(&node, layer)?;
    alone(&nginx.server, plain)?;
    let title = format!("layer {}, after a start", size_name(layer.size));
    let all = interleave(rig, report, &title, &[NODE, nginx.name_and_role()], |(_, role), _| {
        if *role == Role::Node {
            node.restart_without_pages()?;
            registry.unused_by(|| alone(&node, layer))
        } else {
            nginx.server.drop_pages()?;
            from_cache(rig, 0, || alone(&nginx.server, plain))
        }
    })?;
    alone(&node, layer.compared())?;
    report.add(&title, all.iter().map(|rounds| rounds.figures(|sample| *sample)).collect());
    Ok(())
}

/// Pulls through a cluster, beside an nginx that relays from a second one.
pub fn through_a_cluster(rig: &Rig, report: &mut Report) -> io::Result<()> {
    let registry = Registry::start(rig)?;
    let back = engines::nginx_with_layer(rig.new_home()?, 8171, None)?;
    let front = engines::nginx_with_layer(rig.new_home()?, 8172, Some(&back))?;
    let _awake = [&registry.server, &back, &front].map(Server::wake);
    let layer = registry.layer();
    let entrants = [NODE, ("nginx, relaying", Role::Rival)];
    let mut table = String::from(
        "One client pulls a stored layer through a cluster of three. CPU time is that of all servers, which share one core.\n\n\
         | layer | server | CPU time, s/GiB | wall time, s/GiB | Gbit/s for each core |\n|---|---|---|---|---|\n",
    );
    for (kind, flags) in [("striped", &[][..]), ("kept", &["--keep", "forever"])] {
        let members = registry.cluster()?;
        let pids: Vec<_> = members.iter().flat_map(Server::pids).collect();
        registry.warm(&members[0], flags)?;
        rig.meter.wait_for_writes(&pids)?;
        let title = format!("layer {}, cluster, {kind}", size_name(layer.size));
        // One round for each member, because further pulls at a member would be served from its hot copies.
        let rounds = MEMBERS.into();
        let all = interleave_times(rig, report, &title, &entrants, rounds, |(_, role), round| {
            if *role == Role::Node {
                registry.unused_by(|| pull(rig, &members[round], &pids, layer))
            } else {
                pull(rig, &front, &[front.pids(), back.pids()].concat(), layer)
            }
        })?;
        pull(rig, &members[1], &pids, layer.compared())?;
        let figures: Vec<_> = all.iter().map(|rounds| rounds.figures(|sample| *sample)).collect();
        table.extend(figures.iter().map(|figures| table_row(kind, figures, layer.size)));
        report.add(&title, figures);
    }
    report.add_table(table);
    Ok(())
}

/// Measures the processes `pids` during one request to a server that is awake.
fn pull(rig: &Rig, from: &Server, pids: &[u32], requests: RequestPattern) -> io::Result<Sample> {
    let listener = Listener { port: from.port, is_tls: false };
    // The client outlives the wait for writes, so that no server takes its reset for a reason to give up a store.
    let mut client = None;
    rig.meter.measure(pids, CostScope::Disk, || {
        client
            .insert(rig.connect(ClientLocation::Remote, listener, 1)?)
            .run(requests, StopCondition::Count(1))
    })
}

fn table_row(
    kind: &str,
    CaseMedians { name, median, .. }: &CaseMedians,
    layer_bytes: u64,
) -> String {
    let gib = layer_bytes as f64 / GIB as f64;
    let cpu = median.cost_us / 1e6 / gib;
    let wall = 1.0 / median.rate / gib;
    let gbit_per_second = 8.0 * GIB as f64 / 1e9 / cpu;
    format!("| {kind} | {name} | {cpu:.2} | {wall:.2} | {gbit_per_second:.1} |\n")
}
