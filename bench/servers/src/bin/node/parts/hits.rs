//! Requests for objects that are in memory.
use std::io;
use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use super::rounds::{case, from_cache};
use crate::client::{BodyHandling, CompletedRequests, RequestPattern, StopCondition};
use crate::data::{KIB, MIB, size_name};
use crate::engines::{self, Contestant};
use crate::meter::{CostScope, Sample};
use crate::network::{ClientLocation, output};
use crate::report::{Report, Role};
use crate::rig::Rig;

/// The load of one case.
#[derive(Clone, Copy)]
struct Load<'a> {
    requests: RequestPattern<'a>,
    peer: ClientLocation,
    connections: usize,
    cost: CostScope,
}

impl Load<'_> {
    fn new(size: u64, objects: u64) -> Self {
        let connections = if size <= MIB {
            32
        } else if size <= 16 * MIB {
            8
        } else {
            2
        };
        Self {
            requests: RequestPattern::get("hit", size, objects),
            peer: ClientLocation::Remote,
            connections,
            cost: CostScope::Core,
        }
    }

    fn title(&self) -> String {
        format!("hit {}", size_name(self.requests.size))
    }

    fn measure(self, rig: &Rig, contestant: &Contestant) -> io::Result<Sample> {
        let _awake = contestant.server.wake();
        let mut client = rig.connect(self.peer, contestant.listener, self.connections)?;
        // Each connection is accepted and has its buffers before the measurement.
        client.run(self.requests, StopCondition::Seconds(rig.options.seconds / 8.0))?;
        let work = || client.run(self.requests, StopCondition::Seconds(rig.options.seconds));
        let sample =
            from_cache(rig, 0, || rig.meter.measure(&contestant.server.pids(), self.cost, work));
        // The server closes the connections before it is stopped. Otherwise they would count against its limit in the next round.
        drop(client);
        sleep(Duration::from_micros(50 * self.connections as u64));
        sample
    }

    fn case(
        self,
        rig: &Rig,
        report: &mut Report,
        title: &str,
        contestants: &[Contestant],
    ) -> io::Result<()> {
        case(rig, report, title, contestants, |contestant, _| self.measure(rig, contestant))
    }

    /// Stores the objects in each cache, and compares every byte of their first hit.
    fn fill(self, rig: &Rig, contestants: &[Contestant]) -> io::Result<()> {
        let objects = self.requests.objects;
        for Contestant { server, listener, name, .. } in
            contestants.iter().filter(|contestant| contestant.role != Role::Floor)
        {
            let _awake = server.wake();
            let mut client = rig.connect(ClientLocation::Remote, *listener, 8)?;
            for requests in [self.requests, self.requests.compared()] {
                client
                    .run(requests, StopCondition::Count(objects))
                    .map_err(|error| io::Error::other(format!("{name}: {error}")))?;
                sleep(Duration::from_millis(50));
            }
            server.hold_cache()?;
        }
        rig.meter.flush()
    }
}

/// One round of requests for a response that the contestant has stored.
pub fn cost_of_hits(
    rig: &Rig,
    contestant: &Contestant,
    requests: RequestPattern,
) -> io::Result<Sample> {
    Load { requests, ..Load::new(requests.size, 1) }.measure(rig, contestant)
}

/// All caches, with nginx at each of its settings.
fn caches(rig: &Rig, workers: usize) -> io::Result<Vec<Contestant>> {
    let [node, nginx, traffic_server] = engines::proxies(rig, workers)?;
    let corked = engines::nginx_corked(&nginx);
    let copying = engines::nginx_copying(&nginx);
    Ok(vec![node, nginx, corked, copying, traffic_server, engines::varnish(rig, workers)?])
}

pub fn sizes(rig: &Rig, report: &mut Report) -> io::Result<()> {
    let mut all = caches(rig, 1)?;
    for (name, way, port) in [
        ("floor, write", "write", 8140),
        ("floor, sendfile", "sendfile", 8141),
        ("floor, corked", "corked", 8142),
    ] {
        all.push(engines::floor(rig, name, way, port)?);
    }
    let max_bytes = rig.options.data_bytes;
    for size in [KIB, 64 * KIB, MIB, 16 * MIB, (256 * MIB).min(max_bytes)] {
        let remote = Load::new(size, 1);
        remote.fill(rig, &all)?;
        remote.case(rig, report, &remote.title(), &all)?;
        let local = Load { peer: ClientLocation::Local, ..remote };
        local.case(rig, report, &format!("{}, local", local.title()), &all)?;
        if [64 * KIB, MIB].contains(&size) {
            let reading = Load {
                requests: RequestPattern { bodies: BodyHandling::Read, ..local.requests },
                ..local
            };
            reading.case(rig, report, &format!("{}, local, client reads", local.title()), &all)?;
        }
    }
    for (size, objects) in [(64 * KIB, 4096), (MIB, 512)] {
        let load = Load::new(size, (max_bytes / size).min(objects));
        load.fill(rig, &all)?;
        load.case(
            rig,
            report,
            &format!("{}, {} objects", load.title(), load.requests.objects),
            &all,
        )?;
    }
    Ok(())
}

pub fn tls(rig: &Rig, report: &mut Report) -> io::Result<()> {
    let [node, nginx, traffic_server] = engines::proxies(rig, 1)?;
    let mut all: Vec<_> = [node, engines::nginx_copying(&nginx), nginx, traffic_server]
        .iter()
        .map(Contestant::with_tls)
        .collect();
    all.push(engines::floor(rig, "floor, no cipher", "write", 8140)?);
    let [small, large] = [KIB, MIB].map(|size| Load { connections: 16, ..Load::new(size, 1) });
    for load in [small, large] {
        load.fill(rig, &all)?;
        load.case(rig, report, &format!("TLS {}", load.title()), &all)?;
    }
    case(rig, report, &format!("HTTP/2 {}", large.title()), &all, |contestant, _| {
        if contestant.role == Role::Floor {
            return large.measure(rig, contestant);
        }
        let _awake = contestant.server.wake();
        let work = || {
            h2load(
                rig,
                contestant.listener.port,
                large.requests,
                (1000.0 * rig.options.seconds) as u64 + 32,
            )
        };
        from_cache(rig, 0, || rig.meter.measure(&contestant.server.pids(), CostScope::Core, work))
    })
}

/// Asks for object 0 over 8 connections with 4 streams each.
fn h2load(
    rig: &Rig,
    port: u16,
    RequestPattern { prefix, size, .. }: RequestPattern,
    count: u64,
) -> io::Result<CompletedRequests> {
    let stdout = rig.network.at(ClientLocation::Remote, |address| {
        let mut command = Command::new("h2load");
        command.args([
            "-c8",
            "-m4",
            "-N30",
            &format!("-n{count}"),
            "--tls13-ciphers=TLS_AES_128_GCM_SHA256",
            "-H",
            ":authority: bench",
        ]);
        output(command.arg(format!("https://{address}:{port}/{prefix}/{size}/0")))
    })?;
    let expected =
        ["protocol: h2".into(), format!(" {count} 2xx"), format!("({}) data", count * size)];
    let rate = stdout
        .split_once(" req/s")
        .and_then(|(before, _)| before.rsplit(' ').next()?.parse::<f64>().ok());
    let rate = rate.filter(|_| expected.iter().all(|text| stdout.contains(text)));
    rate.map(|rate| CompletedRequests { requests: count, seconds: count as f64 / rate })
        .ok_or_else(|| io::Error::other(format!("h2load: {stdout:?}")))
}

pub fn connections(rig: &Rig, report: &mut Report) -> io::Result<()> {
    let [node, nginx, traffic_server] = engines::proxies(rig, 1)?;
    let floor = engines::floor(rig, "floor, write", "write", 8140)?;
    let all =
        [node, engines::nginx_copying(&nginx), traffic_server, engines::varnish(rig, 1)?, floor];
    let load = Load::new(KIB, 1);
    load.fill(rig, &all)?;
    for connections in [10, 100, 1000, 10_000] {
        Load { connections, ..load }.case(
            rig,
            report,
            &format!("{}, {connections} connections", load.title()),
            &all,
        )?;
    }
    Ok(())
}

pub fn workers(rig: &Rig, report: &mut Report) -> io::Result<()> {
    for (workers, name) in [(1, "1 worker"), (2, "2 workers")] {
        let all = caches(rig, workers)?;
        for size in [KIB, MIB] {
            let load = Load { cost: CostScope::Processes, ..Load::new(size, 1) };
            load.fill(rig, &all)?;
            load.case(rig, report, &format!("{}, {name}", load.title()), &all)?;
        }
    }
    Ok(())
}
