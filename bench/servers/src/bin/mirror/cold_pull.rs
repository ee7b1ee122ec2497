//! A cold model from an origin that limits each connection: through the node, without a cache, and through other caches.
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{io, thread};

use bench_servers::install;
use bench_servers::options::Options;

use crate::client;
use crate::hub::{Hub, VERIFIED};
use crate::model::Model;
use crate::node::{Node, mirrored};
use crate::rivals::RivalCache;

const MODEL_BYTES: u64 = 256 << 20;
const BYTES_PER_SECOND: u64 = 4 << 20;
const RANGES: u64 = 16;
/// The time limit of a pull. A longer pull is stopped, and its time is estimated from the bytes so far.
const SAMPLE: Duration = Duration::from_secs(12);

/// The bytes that a client has received, and the time that they took.
type Progress = (u64, Duration);

pub fn run(options: &Options) -> io::Result<()> {
    install::packages(&[
        ("nginx", "nginx-light"),
        ("traffic_server", "trafficserver"),
        ("/usr/lib/trafficserver/modules/slice.so", "trafficserver-experimental-plugins"),
    ]);
    let model = Arc::new(Model::new(MODEL_BYTES)?);
    let hub = Hub::start(&model, Some(BYTES_PER_SECOND))?;
    let pull = |address: SocketAddr, path: &str| {
        let began = Instant::now();
        let received = client::pull_for(address, path, &model, None, SAMPLE)?;
        io::Result::Ok((received, began.elapsed()))
    };
    let direct = in_ranges(hub.storage, &model)?;
    let mib = MODEL_BYTES >> 20;
    let rate = BYTES_PER_SECOND >> 20;
    println!("\nA cold model of {mib} MiB, from an origin that gives a connection {rate} MiB/s\n");
    println!(
        "| way | time | times one connection | times the direct download |\n|---|---|---|---|"
    );
    let print = |way: &str, (received, elapsed): Progress| {
        let seconds = elapsed.as_secs_f64() * MODEL_BYTES as f64 / received as f64;
        let note = if received < MODEL_BYTES { " (estimated)" } else { "" };
        let gain = MODEL_BYTES as f64 / BYTES_PER_SECOND as f64 / seconds;
        let share = direct.1.as_secs_f64() / seconds;
        println!("| {way} | {seconds:.1} s{note} | {gain:.1} | {share:.2} |");
    };
    print("direct, 16 ranges", direct);
    let node = Node::start(options, &hub, MODEL_BYTES)?;
    print("Straightway", pull(node.address, &mirrored(VERIFIED))?);
    drop(node);
    // They follow no redirects, so they stand in front of the storage.
    let nginx = RivalCache::nginx(hub.storage)?;
    print("nginx with `slice`", pull(nginx.address, "/model")?);
    drop(nginx);
    let traffic_server = RivalCache::traffic_server(hub.storage)?;
    print("Traffic Server with prefetch", pull(traffic_server.address, "/model")?);
    Ok(())
}

/// A download in equal ranges, each on a connection of its own.
fn in_ranges(storage: SocketAddr, model: &Model) -> io::Result<Progress> {
    let began = Instant::now();
    let len = model.len / RANGES;
    let received = thread::scope(|scope| {
        let pull =
            |n| client::pull_for(storage, "/model", model, Some(n * len..(n + 1) * len), SAMPLE);
        let clients: Vec<_> = (0..RANGES).map(|n| scope.spawn(move || pull(n))).collect();
        clients.into_iter().map(|client| client.join().expect("no panic")).sum::<io::Result<u64>>()
    })?;
    Ok((received, began.elapsed()))
}
