//! Measures the CPU time that a server takes for some requests.
use std::cell::Cell;
use std::collections::HashMap;
use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use bench_servers::processes::tree;

use crate::client::CompletedRequests;
use crate::data::MIB;
use crate::sys::{self, HugeMemory};

/// The parent of all threads of the kernel.
const KTHREADD: u32 = 2;
/// The unit of `/proc/stat`.
const TICKS_PER_SECOND: f64 = 100.0;

/// The CPU time that counts as the server's cost.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum CostScope {
    /// All time in which core 0 is busy, interrupts included.
    Core,
    /// The time of the server's processes, for a server that may share a core with the client.
    Processes,
    /// The time of the server's processes and of all threads of the kernel, until everything is written. The wait counts for the rate too.
    Disk,
}

/// The measurements of one contestant in one round.
#[derive(Clone, Copy)]
pub struct Sample {
    /// CPU time per request, in microseconds.
    pub cost_us: f64,
    /// Requests a second.
    pub rate: f64,
    /// The share of the time in which the client's core was busy.
    pub client_busy: f64,
}

pub struct Meter {
    /// An open folder on the file system of the caches.
    folder: File,
    client_core: usize,
    /// How much free memory is touched before a measurement with the disk.
    touched_bytes: usize,
    stolen_seconds: Cell<f64>,
    measured_seconds: Cell<f64>,
}

impl Meter {
    pub fn new(folder: &Path, client_core: usize, data_bytes: u64) -> io::Result<Self> {
        let touched_bytes = (data_bytes + data_bytes / 4) as usize;
        Ok(Self {
            folder: File::open(folder)?,
            client_core,
            touched_bytes,
            stolen_seconds: Cell::default(),
            measured_seconds: Cell::default(),
        })
    }

    /// Measures the processes `pids` during `work`. Without any, it measures the children that `work` waits for.
    pub fn measure(
        &self,
        pids: &[u32],
        cost: CostScope,
        work: impl FnOnce() -> io::Result<CompletedRequests>,
    ) -> io::Result<Sample> {
        if cost == CostScope::Disk {
            self.flush()?;
            // In a virtual machine, the first use of a page costs a fault of the host. A server that has run for a while is past that.
            drop(HugeMemory::new(self.touched_bytes));
        }
        sleep(Duration::from_millis(30));
        let counted = || {
            seconds_by_process(&if cost == CostScope::Disk {
                [pids, &tree(KTHREADD)].concat()
            } else {
                pids.into()
            })
        };
        let before = counted();
        let children = sys::seconds_of_children();
        let cores = cores_now()?;
        let began = Instant::now();
        let mut done = work()?;
        if cost == CostScope::Disk {
            done.seconds += self.wait_for_writes(pids)?.as_secs_f64();
        }
        let wall = began.elapsed().as_secs_f64();
        let cores_after = cores_now()?;
        let mut seconds: f64 =
            counted().iter().map(|(pid, after)| after - before.get(pid).unwrap_or(&0.0)).sum();
        if pids.is_empty() {
            seconds += sys::seconds_of_children() - children;
        }
        let stolen = |core: usize| cores_after[core].stolen - cores[core].stolen;
        let busy = |core: usize| wall - (cores_after[core].idle - cores[core].idle) - stolen(core);
        if cost == CostScope::Core {
            // The ticks are coarse, and the core cannot have been less busy than the server.
            seconds = seconds.max(busy(0));
        }
        self.stolen_seconds.update(|sum| sum + stolen(0) + stolen(self.client_core));
        self.measured_seconds.update(|sum| sum + 2.0 * wall);
        let requests = done.requests as f64;
        let client_busy = (busy(self.client_core) / wall).clamp(0.0, 1.0);
        Ok(Sample { cost_us: seconds * 1e6 / requests, rate: requests / done.seconds, client_busy })
    }

    pub fn flush(&self) -> io::Result<()> {
        Ok(rustix::fs::syncfs(&self.folder)?)
    }

    /// The share of the measured time that the host gave to other machines.
    pub fn stolen_share(&self) -> f64 {
        self.stolen_seconds.get() / self.measured_seconds.get().max(f64::EPSILON)
    }

    /// Returns the time until the last write. Traffic Server writes its backlog long after it has answered.
    pub fn wait_for_writes(&self, pids: &[u32]) -> io::Result<Duration> {
        const STEP: Duration = Duration::from_millis(40);
        let began = Instant::now();
        self.flush()?;
        let mut last_write = began.elapsed();
        let spent = || seconds_by_process(pids).values().sum::<f64>();
        for _ in 0..200 {
            let seconds = spent();
            let written = written_bytes(pids);
            sleep(STEP);
            if written_bytes(pids) >= written + MIB {
                last_write = began.elapsed() - STEP / 2;
            } else if spent() - seconds < 0.002 {
                break;
            }
        }
        Ok(last_write)
    }
}

fn seconds_by_process(pids: &[u32]) -> HashMap<u32, f64> {
    pids.iter().filter_map(|&pid| Some((pid, sys::processor_seconds(pid)?))).collect()
}

/// Bytes that the processes have read from the disk.
pub fn read_bytes(pids: &[u32]) -> u64 {
    disk_bytes(pids, "read_bytes: ")
}

fn written_bytes(pids: &[u32]) -> u64 {
    disk_bytes(pids, "write_bytes: ")
}

fn disk_bytes(pids: &[u32], counter: &str) -> u64 {
    let of_process = |pid| {
        let counts = fs::read_to_string(format!("/proc/{pid}/io")).ok()?;
        counts.lines().find_map(|line| line.strip_prefix(counter)?.parse::<u64>().ok())
    };
    pids.iter().filter_map(of_process).sum()
}

/// The idle and stolen seconds of one core since the machine started.
struct CoreTimes {
    idle: f64,
    stolen: f64,
}

fn cores_now() -> io::Result<Vec<CoreTimes>> {
    let stat = fs::read_to_string("/proc/stat")?;
    let cores = stat.lines().skip(1).take_while(|line| line.starts_with("cpu")).map(|line| {
        let ticks: Vec<f64> = line.split(' ').filter_map(|field| field.parse().ok()).collect();
        let [_user, _nice, _system, idle, iowait, _irq, _softirq, stolen, ..] = ticks[..] else {
            return None;
        };
        Some(CoreTimes {
            idle: (idle + iowait) / TICKS_PER_SECOND,
            stolen: stolen / TICKS_PER_SECOND,
        })
    });
    cores.collect::<Option<_>>().ok_or_else(|| io::Error::other("/proc/stat has an unknown form"))
}
