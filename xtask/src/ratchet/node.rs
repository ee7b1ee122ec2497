//! A node under callgrind, and the counts of its work since the last sample.
//!
//! valgrind shows the program its own model of a processor, so libraries choose the same code on every x86-64 machine with AVX2.
use std::fs::{self, File};
use std::io::{self, Read};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

/// Longest wait for the node, which is fifty times slower than usual.
const PATIENCE: Duration = Duration::from_mins(2);
/// The library that stops the node's clocks.
const CLOCK: &str = "xtask/ratchet/clock.c";
/// The part of that library that enlarges the node's socket buffers.
const SOCKETS: &str = "xtask/ratchet/sockets.c";
/// A pause that outlasts the waits that [`CLOCK`] lets time out, such as the one of a store for others that share its write.
const SHORT_WAITS: Duration = Duration::from_millis(20);
/// System calls that are not counted. How often threads wait for each other and wake each other depends on the scheduler.
const UNCOUNTED: &[&str] = &["futex", "sched_yield", "epoll_pwait"];

/// The work of all threads between two moments at which the node was idle.
#[derive(Debug)]
pub(super) struct Sample {
    pub(super) instructions: u64,
    /// The names of the system calls, in their order.
    pub(super) calls: Vec<String>,
}

/// A node that runs under callgrind, and is killed when dropped.
#[derive(Debug)]
pub(super) struct ProfiledNode {
    pub(super) plain: SocketAddr,
    pub(super) tls: SocketAddr,
    running: straightway_testing::Node,
    folder: PathBuf,
    /// valgrind's log of system calls, read up to the last sample.
    trace: File,
    samples: usize,
}

impl ProfiledNode {
    /// Starts a node in a new folder, with a route from `/origin/` to `origin` and a mirror of it, and waits until it is ready.
    /// It listens on `port`, and for TLS on the next one.
    pub(super) fn start(
        program: &Path,
        folder: &Path,
        port: u16,
        origin: SocketAddr,
        flags: &[&str],
    ) -> io::Result<Self> {
        fs::create_dir_all(folder)?;
        let folder = fs::canonicalize(folder)?;
        let route = format!("[[route]]\npath = \"/origin/\"\norigin = \"http://{origin}\"\n");
        let mirror = format!("[[route]]\nmirror = \"huggingface\"\norigin = \"http://{origin}\"\n");
        fs::write(folder.join("straightway.toml"), route + &mirror)?;
        for name in ["tls-cert.pem", "tls-key.pem"] {
            fs::copy(Path::new("crates/straightway/tests/fixtures").join(name), folder.join(name))?;
        }
        let mut compile = Command::new("cc");
        compile.args(["-Wall", "-Wextra", "-O2", "-shared", "-fPIC", CLOCK, SOCKETS, "-ldl", "-o"]);
        if !compile.arg(folder.join("clock.so")).status()?.success() {
            return Err(io::Error::other(format!("{CLOCK} and {SOCKETS} could not be compiled")));
        }
        let log = File::create(folder.join("log"))?;
        File::create(folder.join("trace"))?;
        let trace = File::open(folder.join("trace"))?;
        let [plain, tls] = [port, port + 1].map(|port| (Ipv4Addr::LOCALHOST, port).into());
        let mut command = Command::new("valgrind");
        command.args(["--tool=callgrind", "--callgrind-out-file=counts", "--dump-line=no"]);
        command.args(["--trace-syscalls=yes", "--log-file=trace"]);
        command.arg(format!("--vgdb-prefix={}", folder.join("vgdb").display()));
        command.arg(fs::canonicalize(program)?);
        command.args(["serve", "--workers=1", "--node-name=node"]).args(flags);
        // valgrind does not follow io_uring, and the adaptive choices depend on measured times.
        command.args(["--io=standard", "--adaptive=no", "--feed-optimizer=off"]);
        command.args(["--tls-cert=tls-cert.pem", "--tls-key=tls-key.pem"]);
        command.args([format!("--listen-plain={plain}"), format!("--listen={tls}")]);
        command.arg("--admin=127.0.0.1:0").current_dir(&folder);
        command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        command.env("LD_PRELOAD", "./clock.so");
        command.stderr(log);
        let running = straightway_testing::Node::spawn(command).map_err(|error| {
            let log = fs::read_to_string(folder.join("log")).unwrap_or_default();
            io::Error::other(format!("valgrind: {error}\n{log}"))
        })?;
        Ok(Self { plain, tls, running, folder, trace, samples: 0 })
    }

    /// Whether the node uses the features that the baselines were counted with: `sendfile`, `vmsplice`, all its frames, and
    /// `PAGEMAP_SCAN` of Linux 6.7.
    pub(super) fn has_usual_ways(&self) -> bool {
        let release = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
        let version = release.split(['.', '-']).map_while(|number| number.parse::<u32>().ok());
        let log = self.log();
        let unusual = ["sendfile no", "vmsplice cannot be used", "can be used now"];
        version.ge([6, 7]) && !unusual.iter().any(|words| log.contains(words))
    }

    /// Waits for the end of all work that requests have caused, and returns the counts since the last call.
    pub(super) fn sample(&mut self) -> io::Result<Sample> {
        self.wait_until("become idle", Self::is_idle)?;
        sleep(SHORT_WAITS);
        self.wait_until("become idle", Self::is_idle)?;
        let mut dump = Command::new("vgdb");
        dump.arg(format!("--vgdb-prefix={}", self.folder.join("vgdb").display()));
        dump.arg(format!("--pid={}", self.running.child.id()));
        dump.args(["--max-invoke-ms=1", &format!("--cmd-time-out={}", PATIENCE.as_secs()), "dump"]);
        let output = dump.stdin(Stdio::null()).output()?;
        if !output.status.success() {
            return Err(io::Error::other(format!(
                "vgdb: {}",
                String::from_utf8_lossy(&output.stderr)
            )));
        }
        self.wait_until("become idle", Self::is_idle)?;
        self.samples += 1;
        let counts = fs::read(self.folder.join(format!("counts.{}", self.samples)))?;
        let instructions = instructions(&String::from_utf8_lossy(&counts))
            .ok_or_else(|| io::Error::other("callgrind's dump has no totals"))?;
        let mut trace = Vec::new();
        self.trace.read_to_end(&mut trace)?;
        Ok(Sample { instructions, calls: calls(&String::from_utf8_lossy(&trace)) })
    }

    /// Whether all threads sleep. They are read twice, because one may wake another in the middle of a pass.
    fn is_idle(&self) -> bool {
        let pass = || -> Option<Vec<String>> {
            let threads = fs::read_dir(format!("/proc/{}/task", self.running.child.id())).ok()?;
            let switches = threads.map(|thread| {
                let status = fs::read_to_string(thread.ok()?.path().join("status")).ok()?;
                let switches = status.lines().filter(|line| line.contains("ctxt_switches"));
                status.contains("State:\tS").then(|| switches.collect())
            });
            switches.collect()
        };
        pass().is_some_and(|first| pass() == Some(first))
    }

    fn wait_until(&mut self, what: &str, holds: impl Fn(&Self) -> bool) -> io::Result<()> {
        let began = Instant::now();
        while !holds(self) {
            if self.running.child.exit().is_some() || began.elapsed() > PATIENCE {
                return Err(io::Error::other(format!("the node did not {what}:\n{}", self.log())));
            }
            sleep(Duration::from_millis(2) + began.elapsed() / 16);
        }
        Ok(())
    }

    fn log(&self) -> String {
        let errors = fs::read_to_string(self.folder.join("log")).unwrap_or_default();
        format!("{}\n{errors}", self.running.lines.join("\n"))
    }
}

fn instructions(dump: &str) -> Option<u64> {
    dump.lines().rev().find_map(|line| line.strip_prefix("totals: "))?.trim().parse().ok()
}

/// The counted calls in valgrind's log. A call that may block has a second entry for its result, with `...` in place of the name.
fn calls(trace: &str) -> Vec<String> {
    let names = trace.split("SYSCALL[").skip(1).filter_map(|entry| {
        let call = entry.split_once(") ")?.1.trim_start_matches("sys_");
        // Eight bytes for an eventfd, which are written only if the thread behind it sleeps.
        let is_wake_up = call.starts_with("write (") && call.contains(", 8 )");
        call.split([' ', '(']).next().filter(|_| !is_wake_up)
    });
    names.filter(|name| *name != "..." && !UNCOUNTED.contains(name)).map(String::from).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_call_counts_once_and_waits_do_not() {
        let trace = "SYSCALL[7,2](45) sys_recvfrom ( 9, 0x5c, 8192, 0, 0x0, 0x0 ) --> [async] ... \n\
            SYSCALL[7,2](45) ... [async] --> Success(0x2a) \n\
            SYSCALL[7,3](202) sys_futex ( 0x5e, 129, 1, 0x0, 0x0 ) --> [async] ... \n\
            SYSCALL[7,3](1) sys_write ( 4, 0x5f, 8 ) --> [async] ... \n\
            SYSCALL[7,2](27) sys_mincore ( 0x80, 4096, 0x6f )[sync] --> Success(0x0) \n";
        assert_eq!(calls(trace), ["recvfrom", "mincore"]);
    }
}
