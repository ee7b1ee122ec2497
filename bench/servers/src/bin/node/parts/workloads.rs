//! Whole workloads, from an empty cache to the last request, with less memory than their objects take.
use std::fs::File;
use std::io;
use std::process::Command;
use std::time::Instant;

use bench_servers::group::ControlGroup;
use bench_servers::processes::median;

use super::rounds::{Entrant, RoundResults, interleave_times};
use crate::client::{BodyHandling, Download};
use crate::data::{GIB, MIB, size_name};
use crate::engines::{self, Contestant};
use crate::loop_disk::LoopDisk;
use crate::meter::{self, CostScope, Sample};
use crate::network::{ClientLocation, output};
use crate::report::{Report, Role};
use crate::rig::Rig;
use crate::server::ServerHome;
use crate::workload::{self, Object, Workload};

/// The memory limit of a server, including its page cache.
pub const MEMORY_BYTES: u64 = GIB;
/// Bytes a second that the throttled disk reads, and as many that it writes.
const THROTTLED_BPS: u64 = 250 * MIB;
/// The node's highest wall time on the throttled disk, as a multiple of the fastest nginx's.
const WALL_GOAL: f64 = 1.1;
const PREFIX: &str = "workload";

/// A server at one setting. Each round starts it anew.
struct Entry {
    name: &'static str,
    role: Role,
    start: fn(&Rig, ServerHome) -> io::Result<Contestant>,
}

impl Entrant for Entry {
    fn name_and_role(&self) -> (&'static str, Role) {
        (self.name, self.role)
    }
}

const NODE: Entry = Entry {
    name: "Straightway",
    role: Role::Node,
    start: |rig, home| engines::node(rig, home, 1, true),
};
const NGINX: Entry = Entry {
    name: "nginx, tcp_nopush",
    role: Role::Rival,
    start: |_, home| Ok(engines::nginx_corked(&engines::nginx(home, 1)?)),
};
const NGINX_THREADED: Entry = Entry {
    name: "nginx, aio threads",
    role: Role::Rival,
    start: |_, home| Ok(engines::nginx_threaded(&engines::nginx(home, 1)?)),
};
const TRAFFIC_SERVER: Entry = Entry {
    name: "Traffic Server",
    role: Role::Rival,
    start: |rig, home| engines::traffic_server(rig, home, 1),
};

/// The result of replaying a workload once against one server.
pub struct ReplayResult {
    pub sample: Sample,
    /// By column: seconds of CPU time and of wall time, GiB from the origin and from the disk.
    pub totals: [f64; 4],
}

impl ReplayResult {
    pub fn print(&self, name: &str) {
        let [cpu, wall, fetched, read] = self.totals;
        println!(
            "  {name:26}CPU {cpu:6.2} s, wall {wall:6.2} s; {fetched:.2} GiB from the origin, {read:.2} from the disk"
        );
    }
}

pub const CPU: usize = 0;
pub const WALL: usize = 1;
pub const FETCHED: usize = 2;

pub fn on_the_disk(rig: &Rig, report: &mut Report) -> io::Result<()> {
    if let Err(reason) = new_home(rig, None) {
        report.note(format!("The part `workloads` is skipped ({reason})."));
        return Ok(());
    }
    let mut table = table_head("");
    for workload in wanted(rig) {
        let title = format!("{}, {} of memory", workload.name, size_name(MEMORY_BYTES));
        let all = compare(rig, report, &title, workload, &[NODE, NGINX, TRAFFIC_SERVER], None)?;
        report
            .add(&title, all.iter().map(|rounds| rounds.figures(|replay| replay.sample)).collect());
        table += &table_rows(workload.name, &all, CPU, workload.cpu_goal);
    }
    report.add_table(table);
    Ok(())
}

pub fn throttled(rig: &Rig, report: &mut Report) -> io::Result<()> {
    let disk = match throttled_disk(rig) {
        Ok(disk) => disk,
        Err(reason) => {
            report.note(format!("The part `throttled` is skipped ({reason})."));
            return Ok(());
        }
    };
    let mut table =
        table_head(&format!(", on a disk that reads and writes {}/s", size_name(THROTTLED_BPS)));
    for workload in wanted(rig) {
        let title = format!("{}, throttled", workload.name);
        let all =
            compare(rig, report, &title, workload, &[NODE, NGINX, NGINX_THREADED], Some(&disk))?;
        table += &table_rows(workload.name, &all, WALL, WALL_GOAL);
    }
    report.add_table(table);
    Ok(())
}

pub fn wanted(rig: &Rig) -> impl Iterator<Item = &'static Workload> {
    workload::ALL.iter().filter(|workload| rig.options.wants_workload(workload.name))
}

/// Makes a server's folder and memory limit, on the disk of the repository or on a throttled one.
pub fn new_home(rig: &Rig, throttled: Option<&LoopDisk>) -> io::Result<ServerHome> {
    let group = ControlGroup::new(MEMORY_BYTES).map_err(io::Error::other)?;
    let Some(disk) = throttled else {
        return Ok(ServerHome { group: Some(group), ..rig.new_home()? });
    };
    let group = group.limit_private_disk(&disk.top, THROTTLED_BPS).map_err(io::Error::other)?;
    Ok(ServerHome { group: Some(group), ..rig.new_home_in(&disk.top)? })
}

/// A disk on which the limit holds for writeback too. Otherwise it would slow the node's direct writes, and not those of nginx.
fn throttled_disk(rig: &Rig) -> io::Result<LoopDisk> {
    const PROBE_MIB: u64 = 128;
    let disk = LoopDisk::new(rig.new_home()?.folder, engines::cache_bytes(rig) * 5 / 4)?;
    let home = new_home(rig, Some(&disk))?;
    let joining = home.group.as_ref().map(ControlGroup::joining).unwrap_or_default();
    let probe = format!("{joining}dd if=/dev/zero of=probe bs=1M count={PROBE_MIB} && sync -f .");
    let began = Instant::now();
    output(Command::new("sh").args(["-c", &probe]).current_dir(&home.folder))?;
    // The throttle lets a first burst pass.
    let least_seconds = 0.75 * (PROBE_MIB * MIB) as f64 / THROTTLED_BPS as f64;
    if began.elapsed().as_secs_f64() < least_seconds {
        return Err(io::Error::other("the limit of the cgroup does not hold for writeback"));
    }
    Ok(disk)
}

fn compare(
    rig: &Rig,
    report: &mut Report,
    title: &str,
    workload: &Workload,
    entries: &[Entry],
    throttled: Option<&LoopDisk>,
) -> io::Result<Vec<RoundResults<ReplayResult>>> {
    let trace = workload.trace(rig.options.data_bytes);
    println!(
        "\n{title}: {} requests for {:.1} GiB; the objects take {:.1} GiB",
        trace.len(),
        gib(trace.iter().map(|object| object.size).sum()),
        gib(workload::footprint(&trace))
    );
    let download = |object: Object| Download {
        path: format!("/{PREFIX}/{}/{}", object.size, object.number),
        object,
    };
    let trace: Vec<_> = trace.into_iter().map(download).collect();
    let rounds = throttled.and(rig.options.throttled_rounds).unwrap_or(rig.options.rounds);
    interleave_times(rig, report, title, entries, rounds, |entry, _| {
        let home = new_home(rig, throttled)?;
        let folder = File::open(&home.folder)?;
        let contestant = (entry.start)(rig, home)?;
        let replay =
            replay(rig, &contestant, &folder, workload.clients, &trace, || rig.origin_bytes())?;
        replay.print(entry.name);
        Ok(replay)
    })
}

/// Measures the trace, and then compares the bytes of its first objects. `folder` is on the file system of the cache.
pub fn replay(
    rig: &Rig,
    contestant: &Contestant,
    folder: &File,
    clients: usize,
    trace: &[Download],
    origin_bytes: impl Fn() -> u64,
) -> io::Result<ReplayResult> {
    let _awake = contestant.server.wake();
    let pids = contestant.server.pids();
    rustix::fs::syncfs(folder)?;
    let fetched = origin_bytes();
    let read = meter::read_bytes(&pids);
    // The client outlives the wait for writes, so that no server takes its reset for a reason to give up a store.
    let mut client = None;
    let sample = rig.meter.measure(&pids, CostScope::Disk, || {
        let client =
            client.insert(rig.connect(ClientLocation::Remote, contestant.listener, clients)?);
        let mut done = client.replay(trace, BodyHandling::Discard)?;
        let answered = Instant::now();
        rustix::fs::syncfs(folder)?;
        done.seconds += answered.elapsed().as_secs_f64();
        Ok(done)
    })?;
    let requests = trace.len() as f64;
    let totals = [
        sample.cost_us * requests / 1e6,
        requests / sample.rate,
        gib(origin_bytes() - fetched),
        gib(meter::read_bytes(&pids).saturating_sub(read)),
    ];
    let compared = &trace[..trace.len().div_ceil(50)];
    rig.connect(ClientLocation::Remote, contestant.listener, clients)?
        .replay(compared, BodyHandling::Compare)?;
    Ok(ReplayResult { sample, totals })
}

fn table_head(disk: &str) -> String {
    format!(
        "Whole workloads with {} of memory{disk}. In brackets is the multiple of the lowest figure of a rival.\n\n\
         | workload | server | CPU time, s | wall time, s | from the origin, GiB | from the disk, GiB | spread |\n\
         |---|---|---|---|---|---|---|\n",
        size_name(MEMORY_BYTES)
    )
}

/// One row for each server. Prints whether the node's multiple in the column `judged` is at most `goal`.
fn table_rows(
    workload: &str,
    all: &[RoundResults<ReplayResult>],
    judged: usize,
    goal: f64,
) -> String {
    let total = |rounds: &RoundResults<ReplayResult>, column: usize| {
        median(rounds.results.iter().map(|replay| replay.totals[column]))
    };
    let row = |rounds: &RoundResults<ReplayResult>| {
        let multiple = |column| {
            let rivals = all.iter().filter(|rival| rival.role == Role::Rival);
            let lowest = rivals.map(|rival| total(rival, column)).reduce(f64::min)?;
            // A multiple of a figure that is shown as zero says nothing.
            (rounds.role == Role::Node && lowest >= 0.005).then(|| total(rounds, column) / lowest)
        };
        let cells = [0, 1, 2, 3].map(|column| {
            let brackets = multiple(column).map(|multiple| format!(" (**{multiple:.2}**)"));
            format!("{:.2}{}", total(rounds, column), brackets.unwrap_or_default())
        });
        if let Some(multiple) = multiple(judged) {
            let what = if judged == CPU { "CPU" } else { "wall" };
            let verdict = if multiple <= goal { "met" } else { "missed" };
            println!("{workload}, goal for {what} time {goal:.1}: {verdict}");
        }
        format!(
            "| {workload} | {} | {} | {:.0} % |\n",
            rounds.name,
            cells.join(" | "),
            rounds.figures(|replay| replay.sample).spread * 100.0,
        )
    };
    all.iter().map(row).collect()
}

fn gib(bytes: u64) -> f64 {
    bytes as f64 / GIB as f64
}
