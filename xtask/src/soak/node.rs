//! One node as a process, which can be signalled and started again at the same addresses.
use std::fs::{self, File};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Output, Stdio};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use serde_json::Value;
use straightway_testing::http::Client;
use straightway_testing::{PATIENCE, Process, holds_within, quiet_port};

use super::cgroup::MemoryLimit;
use super::report::lock;

/// The disks of a node. Those named in [`WITH_TWO_DISKS`] divide the same size between both.
const DISKS: [&str; 2] = ["straightway.cache", "second.cache"];
const WITH_TWO_DISKS: [&str; 2] = ["single", "member2"];
/// How long a command or a repair may take. It may copy all kept files, with a debug program on a busy machine.
pub(super) const COPYING_TIMEOUT: Duration = Duration::from_mins(3);

/// A node that can be stopped and restarted. Its process is killed when it is dropped.
#[derive(Debug)]
pub(super) struct SoakNode {
    pub(super) name: String,
    pub(super) data: SocketAddr,
    pub(super) admin: SocketAddr,
    program: PathBuf,
    folder: PathBuf,
    disk_count: usize,
    /// The size of the cache on all disks together.
    size_mib: usize,
    /// The flags with which the node founds or joins a cluster.
    flags: Vec<String>,
    limit: Option<MemoryLimit>,
    process: Mutex<Option<Process>>,
    /// The end of the last trouble, which is in the future while it lasts.
    troubled_until: Mutex<Option<Instant>>,
}

impl SoakNode {
    /// A node with a folder beside `program`. It does not run yet. `cluster` has the flags of a member.
    pub(super) fn new(
        name: &str,
        program: &Path,
        cluster: &[&str],
        limit_bytes: Option<u64>,
    ) -> io::Result<Self> {
        let folder = program.with_file_name(name);
        fs::create_dir(&folder)?;
        let port = quiet_port();
        let [data, admin] = [port, port + 1].map(|port| (Ipv4Addr::LOCALHOST, port).into());
        let mut flags: Vec<String> = cluster.iter().map(|&flag| flag.into()).collect();
        if !cluster.is_empty() {
            flags.push(format!("--cluster-listen={data}"));
        }
        let limit = limit_bytes.map(|bytes| MemoryLimit::new(name, bytes)).transpose()?;
        let disk_count = if WITH_TWO_DISKS.contains(&name) { 2 } else { 1 };
        let name = name.to_owned();
        let program = program.to_owned();
        Ok(Self {
            name,
            data,
            admin,
            program,
            folder,
            disk_count,
            size_mib: 128,
            flags,
            limit,
            process: Mutex::default(),
            troubled_until: Mutex::default(),
        })
    }

    pub(super) fn with_disks(self, disk_count: usize, size_mib: usize) -> Self {
        Self { disk_count, size_mib, ..self }
    }

    pub(super) fn write_settings(&self, settings: &str) -> io::Result<()> {
        // Renamed, because the node may still be reading the file for the last reload.
        fs::write(self.folder.join("next.toml"), settings)?;
        fs::rename(self.folder.join("next.toml"), self.folder.join("straightway.toml"))
    }

    /// Starts the process, and waits until it is ready.
    pub(super) fn start(&self) -> io::Result<()> {
        let mut command = Command::new(&self.program);
        if let Some(limit) = &self.limit {
            command = Command::new("sh");
            command
                .args(["-c", r#"echo $$ > "$0" && exec "$@""#])
                .arg(limit.members())
                .arg(&self.program);
        }
        let size = format!("--size={}MiB", self.size_mib / self.disk_count);
        command.args(["serve", &size, "--workers", "2"]);
        command.args(self.disks().iter().map(|disk| format!("--cache={disk}")));
        command.args([format!("--listen={}", self.data), format!("--admin={}", self.admin)]);
        let log = File::options().create(true).append(true).open(self.folder.join("log"))?;
        command.args(&self.flags).current_dir(&self.folder).env_clear();
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        self.kill();
        *lock(&self.process) = Some(Process::spawn(&mut command)?);
        self.wait_until_ready()
    }

    pub(super) fn wait_until_ready(&self) -> io::Result<()> {
        let ask = || Client::connect(self.admin)?.get("/health/ready");
        if holds_in_time(|| self.exit().is_some() || ask().is_ok_and(|answer| answer.status == 200))
        {
            self.exit().map_or(Ok(()), |exit| Err(self.failure(&format!("ended with {exit}"))))
        } else {
            Err(self.failure("did not become ready"))
        }
    }

    /// Sends SIGKILL, and waits for the process.
    pub(super) fn kill(&self) {
        *lock(&self.process) = None;
    }

    /// Sends SIGTERM. Fails unless the process ends in time, with success.
    pub(super) fn terminate(&self) -> io::Result<()> {
        self.signal("TERM")?;
        holds_in_time(|| self.exit().is_some());
        match self.exit() {
            Some(exit) if exit.success() => Ok(()),
            Some(exit) => Err(self.failure(&format!("ended with {exit} after SIGTERM"))),
            None => Err(self.failure("did not end after SIGTERM")),
        }
    }

    pub(super) fn signal(&self, signal: &str) -> io::Result<()> {
        let mut process = lock(&self.process);
        let running = process.as_mut().and_then(|child| child.exit().is_none().then_some(child));
        running.ok_or_else(|| self.failure("does not run"))?.signal(signal)
    }

    /// The id of the process, while it runs.
    pub(super) fn pid(&self) -> Option<u32> {
        let mut process = lock(&self.process);
        let process = process.as_mut()?;
        process.exit().is_none().then(|| process.id())
    }

    /// How the process has ended, unless it runs or was killed by [`Self::kill`].
    pub(super) fn exit(&self) -> Option<ExitStatus> {
        lock(&self.process).as_mut()?.exit()
    }

    /// Runs `trouble`, during which requests to this node may fail.
    pub(super) fn troubled<T>(&self, trouble: impl FnOnce() -> T) -> T {
        *lock(&self.troubled_until) = Some(Instant::now() + Duration::from_hours(1));
        let result = trouble();
        *lock(&self.troubled_until) = Some(Instant::now());
        result
    }

    pub(super) fn was_troubled_since(&self, since: Instant) -> bool {
        *lock(&self.troubled_until) >= Some(since)
    }

    /// The JSON document that the admin listener answers with 200.
    pub(super) fn api(&self, method: &str, path: &str, body: Option<&Value>) -> io::Result<Value> {
        let body = body.map(Value::to_string);
        let answer = Client::connect(self.admin)?.request(
            method,
            path,
            &[],
            body.as_deref().map(str::as_bytes),
        )?;
        if answer.status != 200 {
            let detail = String::from_utf8_lossy(&answer.body);
            return Err(io::Error::other(format!("{path} answered {} {detail}", answer.status)));
        }
        Ok(serde_json::from_slice(&answer.body)?)
    }

    /// Runs a command of the program against this node, in its folder. Fails unless it ends in time, with success.
    pub(super) fn command(&self, words: &[&str]) -> io::Result<()> {
        let errors = self.folder.join("command.log");
        let mut command = Command::new(&self.program);
        command.arg(format!("--url=http://{}", self.data)).args(words);
        command.current_dir(&self.folder).env_clear();
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(File::create(&errors)?);
        let mut process = Process::spawn(&mut command)?;
        holds_within(COPYING_TIMEOUT, || process.exit().is_some());
        let why = match process.exit() {
            Some(exit) if exit.success() => return Ok(()),
            Some(_) => fs::read_to_string(errors)?,
            None => "it did not end".to_owned(),
        };
        Err(io::Error::other(format!("`{}` at {}: {}", words.join(" "), self.name, why.trim())))
    }

    pub(super) fn fsck(&self) -> io::Result<Output> {
        Command::new(&self.program)
            .arg("fsck")
            .args(self.disks())
            .current_dir(&self.folder)
            .env_clear()
            .output()
    }

    /// The output of the node, across all its restarts.
    pub(super) fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.folder.join("log")).unwrap_or_default()).into_owned()
    }

    pub(super) fn disks(&self) -> &'static [&'static str] {
        &DISKS[..self.disk_count]
    }

    pub(super) fn delete_disk(&self, disk: &str) -> io::Result<()> {
        fs::remove_file(self.folder.join(disk))
    }

    fn failure(&self, what: &str) -> io::Error {
        let log = self.log();
        let last = log.lines().next_back().unwrap_or_default();
        io::Error::other(format!("{} {what}; its log ends with: {last}", self.name))
    }
}

/// Asks until `holds` returns `true`, for at most [`PATIENCE`].
pub(super) fn holds_in_time(holds: impl FnMut() -> bool) -> bool {
    holds_within(PATIENCE, holds)
}
