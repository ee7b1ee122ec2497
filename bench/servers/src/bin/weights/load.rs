//! A stored model into memory: by the streamer from the node and from SeaweedFS, and by `hf download`.
use std::io;
use std::path::Path;

use bench_servers::hub::Hub;
use bench_servers::model::Model;
use bench_servers::options::Options;

use crate::client::{ActionTimes, Client, ClientAction};
use crate::servers::Server;
use crate::{programs, turns};

const SHARDS: u64 = 4;

pub fn run(options: &Options, python: &Path, bytes: u64) -> io::Result<()> {
    let model = Model::new(bytes, SHARDS);
    let client = Client { python, model: &model };
    let hub = Hub::start(&model);
    let node = Server::node(&options.binary, &hub, &model)?;
    let seaweedfs = programs::weed().map(|weed| Server::seaweedfs(&weed, &model)).transpose()?;
    let mut ways = vec![
        ("streamer, Straightway", ClientAction::Stream, &node),
        ("`hf download` without Xet and a load, Straightway", ClientAction::Load, &node),
        (
            "`snapshot_download` without Xet and a load, Straightway",
            ClientAction::LoadInProcess,
            &node,
        ),
    ];
    if let Some(seaweedfs) = &seaweedfs {
        client.upload(seaweedfs)?;
        ways.push(("streamer, SeaweedFS", ClientAction::Stream, seaweedfs));
    }
    // The first way fills the node's cache. The others make each server read the model into memory.
    for (_, action, server) in &ways {
        client.measure(*action, server)?;
    }
    let mut rounds = vec![Vec::new(); ways.len()];
    for index in turns(options.rounds, ways.len()) {
        let (name, action, server) = ways[index];
        let times = hub.without_transfers(|| client.measure(action, server))?;
        println!("{name}: {:.2} s, the server's CPU {:.3} s", times.wall, times.server_cpu);
        rounds[index].push(times);
    }
    let medians: Vec<_> = rounds.iter().map(|times| ActionTimes::medians(times)).collect();
    println!("\nA model of {} MiB in {SHARDS} shards, rounds: {}\n", bytes >> 20, options.rounds);
    println!("| client, server | wall time, s | server's CPU time, s | client's CPU time, s |");
    println!("|---|---|---|---|");
    for ((name, ..), ActionTimes { wall, server_cpu, client_cpu }) in ways.iter().zip(&medians) {
        println!("| {name} | {wall:.2} | {server_cpu:.3} | {client_cpu:.2} |");
    }
    print_ratios(medians[0], medians[1], medians[2], medians.get(3).copied());
    Ok(())
}

fn print_ratios(
    node: ActionTimes,
    hf: ActionTimes,
    library: ActionTimes,
    seaweedfs: Option<ActionTimes>,
) {
    let row = |what: &str, ratio: f64, goal: f64| {
        let verdict = if ratio <= goal { "met" } else { "**missed**" };
        println!("| {what} | {ratio:.3} | at most {goal} | {verdict} |");
    };
    println!("\n| the streamer from Straightway | ratio | goal | |\n|---|---|---|---|");
    row("wall time / that of `hf download` and a load", node.wall / hf.wall, 0.6);
    println!(
        "| wall time / that of `snapshot_download` and a load | {:.3} | | |",
        node.wall / library.wall
    );
    if let Some(seaweedfs) = seaweedfs {
        row("wall time / that from SeaweedFS", node.wall / seaweedfs.wall, 1.0);
        row("server's CPU time / that of SeaweedFS", node.server_cpu / seaweedfs.server_cpu, 0.1);
    } else {
        println!(
            "\nSeaweedFS is missing and left out; install micromamba, or put `weed` on the PATH"
        );
    }
    println!();
}
