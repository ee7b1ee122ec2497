//! Requests that write to the disk or read from it.
use std::io;
use std::process::Command;
use std::time::Instant;

use super::rounds::{case, from_cache, interleave};
use crate::client::{CompletedRequests, RequestKind, RequestPattern, StopCondition};
use crate::data::{KIB, MIB, size_name};
use crate::engines::{self, Contestant};
use crate::meter::{CostScope, Sample};
use crate::network::{ClientLocation, output};
use crate::report::{CaseMedians, Report, Role};
use crate::rig::Rig;

/// Asks for each object once.
fn pass(
    rig: &Rig,
    contestant: &Contestant,
    requests: RequestPattern,
    connections: usize,
) -> io::Result<Sample> {
    let _awake = contestant.server.wake();
    // The flush before the measurement may take longer than servers keep a silent connection. The client is dropped after the wait for
    // writes, so that no server takes its reset for a reason to give up a store.
    let mut client = None;
    rig.meter.measure(&contestant.server.pids(), CostScope::Disk, || {
        client
            .insert(rig.connect(ClientLocation::Remote, contestant.listener, connections)?)
            .run(requests, StopCondition::Count(requests.objects))
    })
}

/// Asks for the first `count` objects, which must be stored, and compares their bytes.
fn check(
    rig: &Rig,
    contestant: &Contestant,
    requests: RequestPattern,
    count: u64,
) -> io::Result<()> {
    let _awake = contestant.server.wake();
    let mut client = rig.connect(ClientLocation::Remote, contestant.listener, 2)?;
    from_cache(rig, count, || client.run(requests.compared(), StopCondition::Count(count)))
        .map(drop)
}

/// The contestants: the proxies, and the minimal servers that give the lower bounds for new and for stored objects.
struct Field {
    contestants: Vec<Contestant>,
    hit_floor: Contestant,
}

impl Field {
    fn start(rig: &Rig) -> io::Result<Self> {
        let contestants =
            engines::proxies(rig, 1)?.into_iter().chain([engines::relay(rig)?]).collect();
        Ok(Self { contestants, hit_floor: engines::floor(rig, "floor", "by-size", 8140)? })
    }

    /// Asks for new objects, and then for the same ones again, once for each further title.
    fn passes(
        &self,
        rig: &Rig,
        report: &mut Report,
        titles: &[String],
        requests: RequestPattern,
        connections: usize,
    ) -> io::Result<()> {
        let all = interleave(rig, report, &titles[0], &self.contestants, |contestant, round| {
            let prefix = format!("{}/{round}", requests.prefix);
            let requests = RequestPattern { prefix: &prefix, ..requests };
            let mut samples = vec![pass(rig, contestant, requests, connections)?];
            let again = if contestant.role == Role::Floor { &self.hit_floor } else { contestant };
            for _ in 1..titles.len() {
                samples.push(from_cache(rig, requests.objects, || {
                    pass(rig, again, requests, connections)
                })?);
            }
            check(rig, again, requests, if titles.len() == 1 { requests.objects } else { 2 })?;
            Ok(samples)
        })?;
        for (index, title) in titles.iter().enumerate() {
            report.add(
                title,
                all.iter().map(|rounds| rounds.figures(|samples| samples[index])).collect(),
            );
        }
        Ok(())
    }
}

pub fn misses(rig: &Rig, report: &mut Report) -> io::Result<()> {
    let field = Field::start(rig)?;
    for (size, objects, connections) in
        [(KIB, 8000, 32), (64 * KIB, 4096, 32), (MIB, 384, 32), (64 * MIB, 6, 2)]
    {
        let mut titles = vec![format!("miss {}", size_name(size))];
        if [64 * KIB, MIB].contains(&size) {
            titles.push(format!("first hit {}", size_name(size)));
        }
        let requests =
            RequestPattern::get("miss", size, (rig.options.data_bytes / size).min(objects));
        field.passes(rig, report, &titles, requests, connections)?;
    }
    Ok(())
}

pub fn ranges(rig: &Rig, report: &mut Report) -> io::Result<()> {
    const RANGE_BYTES: u64 = 16 * MIB;
    let size = rig.options.data_bytes;
    let requests = RequestPattern {
        kind: RequestKind::Ranges(RANGE_BYTES),
        ..RequestPattern::get("range", size, size / RANGE_BYTES / 4)
    };
    let titles = ["first time", "first hit", "later hit"]
        .map(|pass| format!("range {}, {pass}", size_name(RANGE_BYTES)));
    Field::start(rig)?.passes(rig, report, &titles, requests, 1)
}

pub fn cold(rig: &Rig, report: &mut Report) -> io::Result<()> {
    let requests = RequestPattern::get("cold", rig.options.data_bytes, 1);
    let all = engines::proxies(rig, 1)?;
    for contestant in &all {
        pass(rig, contestant, requests, 1)?;
    }
    let title = format!("cold read {}", size_name(requests.size));
    case(rig, report, &title, &all, |contestant, _| {
        if contestant.role == Role::Node {
            contestant.server.restart_without_pages()
        } else {
            contestant.server.drop_pages()
        }?;
        from_cache(rig, 0, || pass(rig, contestant, requests, 1))
    })?;
    report.add_to_last(dd(rig, &["of=/dev/null", "iflag=direct"], || Ok(()))?);
    check(rig, &all[0], requests, 1)
}

pub fn put(rig: &Rig, report: &mut Report) -> io::Result<()> {
    let size = rig.options.data_bytes;
    let all = [
        engines::node(rig, rig.new_home()?, 1, false)?,
        Contestant { name: "nginx, WebDAV", ..engines::nginx(rig.new_home()?, 1)? },
    ];
    case(rig, report, &format!("PUT {}", size_name(size)), &all, |contestant, round| {
        let prefix = format!("put/{round}");
        let requests = RequestPattern::get(&prefix, size, 1);
        let sample =
            pass(rig, contestant, RequestPattern { kind: RequestKind::Put, ..requests }, 1)?;
        if round == 0 {
            check(rig, contestant, requests, 1)?;
        }
        Ok(sample)
    })?;
    let target = rig.path("written");
    let allocate = || {
        Ok(rustix::fs::fallocate(
            std::fs::File::create(&target)?,
            rustix::fs::FallocateFlags::empty(),
            0,
            size,
        )?)
    };
    report.add_to_last(dd(
        rig,
        &[&format!("of={}", target.display()), "oflag=direct", "conv=notrunc,fdatasync"],
        allocate,
    )?);
    Ok(())
}

/// The floor for the disk, which has no socket: `dd` copies the data file. `prepare` runs before each round.
fn dd(
    rig: &Rig,
    operands: &[&str],
    prepare: impl Fn() -> io::Result<()>,
) -> io::Result<CaseMedians> {
    let samples = (0..rig.options.rounds).map(|_| {
        prepare()?;
        rig.meter.measure(&[], CostScope::Disk, || {
            let began = Instant::now();
            let input = format!("if={}", rig.path("data").display());
            output(
                Command::new("taskset").args(["-c", "0", "dd", "bs=4M", &input]).args(operands),
            )?;
            Ok(CompletedRequests { requests: 1, seconds: began.elapsed().as_secs_f64() })
        })
    });
    Ok(CaseMedians::new("floor, dd", Role::Floor, &samples.collect::<io::Result<Vec<_>>>()?))
}
