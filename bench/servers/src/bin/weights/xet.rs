//! `hf download` of one file with and without Xet, cold and stored.
use std::io;
use std::path::Path;

use bench_servers::hub::Hub;
use bench_servers::model::{MODEL, Model};
use bench_servers::options::Options;
use straightway_testing::http::Incoming;

use crate::client::{ActionTimes, Client, ClientAction};
use crate::servers::{SECRET, Server};
use crate::turns;

const WAYS: [(&str, ClientAction); 2] =
    [("without Xet", ClientAction::Download), ("with Xet", ClientAction::DownloadByXet)];

pub fn run(options: &Options, python: &Path, bytes: u64) -> io::Result<()> {
    let model = Model::new(bytes, 1);
    let client = Client { python, model: &model };
    let hub = Hub::start(&model);
    let mut cold = WAYS.map(|_| Vec::new());
    let mut stored = WAYS.map(|_| Vec::new());
    for index in turns(options.rounds, WAYS.len()) {
        let (name, action) = WAYS[index];
        let node = Server::node(&options.binary, &hub, &model)?;
        let miss = client.measure(action, &node)?;
        read_into_memory(&node, &model)?;
        let hit = hub.without_transfers(|| client.measure(action, &node))?;
        println!("{name}: {:.2} s cold, {:.2} s stored", miss.wall, hit.wall);
        cold[index].push(miss);
        stored[index].push(hit);
    }
    println!("\n`hf download` with Xet / without, rounds: {}\n", options.rounds);
    println!("| file | wall time | node's CPU time | client's CPU time |\n|---|---|---|---|");
    let ratio =
        |with: f64, without: f64| format!("{:.2} ({with:.3} s / {without:.3} s)", with / without);
    for (state, rounds) in [("cold", cold), ("stored", stored)] {
        let [without, with] = rounds.map(|times| ActionTimes::medians(&times));
        println!(
            "| {} MiB, {state} | {} | {} | {} |",
            bytes >> 20,
            ratio(with.wall, without.wall),
            ratio(with.server_cpu, without.server_cpu),
            ratio(with.client_cpu, without.client_cpu)
        );
    }
    println!();
    Ok(())
}

/// Causes the first hit, for which the node reads the disk.
fn read_into_memory(node: &Server, model: &Model) -> io::Result<()> {
    let path = format!("/huggingface/{MODEL}/resolve/main/{}", model.shards[0].name);
    let login = format!("authorization: Bearer {SECRET}");
    match Incoming::open(node.http, "GET", &path, &[&login])?.skip_rest()? {
        len if len == model.bytes() => Ok(()),
        len => Err(io::Error::other(format!("the node has sent only {len} bytes of {path}"))),
    }
}
