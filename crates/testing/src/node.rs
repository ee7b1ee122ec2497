//! A node as a real process.
use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc::channel;

use crate::http::Client;
use crate::{PATIENCE, Process, process_status};

/// A running `straightway serve`. Killed when dropped.
#[derive(Debug)]
pub struct Node {
    /// The node's process.
    pub child: Process,
    /// The address of the first data listener.
    pub data: SocketAddr,
    /// The address of the admin listener.
    pub admin: SocketAddr,
    /// The lines that the node printed before READY.
    pub lines: Vec<String>,
}

impl Node {
    /// The command for a node on free ports, with the program that cargo has built for the running test. Its log is discarded.
    pub fn command(cache: &Path, flags: &[&str]) -> Command {
        let mut command = Command::new(program());
        command.args(["serve", "--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0", "--cache"]);
        command.arg(cache).args(flags).stderr(Stdio::null());
        command
    }

    /// Runs [`Self::command`], and waits for READY.
    pub fn start(cache: &Path, flags: &[&str]) -> Self {
        Self::try_start(cache, flags).expect("the node starts")
    }

    /// As [`Self::start`], for a node that may refuse to start.
    pub fn try_start(cache: &Path, flags: &[&str]) -> io::Result<Self> {
        Self::spawn(Self::command(cache, flags))
    }

    /// As [`Self::start`], with its log in this file.
    pub fn start_logged(cache: &Path, flags: &[&str], log: &Path) -> Self {
        let mut command = Self::command(cache, flags);
        command.stderr(File::create(log).expect("a log"));
        Self::spawn(command).expect("the node starts")
    }

    /// Starts a node by any command that prints what `serve` does, and waits for READY.
    pub fn spawn(command: Command) -> io::Result<Self> {
        Self::spawn_with_stdin(command, Stdio::null())
    }

    /// As [`Self::spawn`], with this standard input.
    pub fn spawn_with_stdin(mut command: Command, stdin: Stdio) -> io::Result<Self> {
        Self::when_ready(Process::spawn(command.stdout(Stdio::piped()).stdin(stdin))?)
    }

    /// Waits for READY of a node whose standard output is piped.
    pub fn when_ready(mut child: Process) -> io::Result<Self> {
        let stdout = BufReader::new(child.stdout.take().expect("piped"));
        // In a thread, because a pipe has no timeout.
        let (sender, printed) = channel();
        std::thread::spawn(move || {
            let mut lines = Vec::new();
            let is_ready = stdout.lines().map_while(Result::ok).any(|line| {
                let is_ready = line == "READY";
                lines.extend((!is_ready).then_some(line));
                is_ready
            });
            drop(sender.send((is_ready, lines)));
        });
        let (is_ready, lines) = printed
            .recv_timeout(2 * PATIENCE)
            .map_err(|_| io::Error::other("the node did not become ready"))?;
        if !is_ready {
            let status = child.wait()?;
            let problem = format!("the node ended with {status} after printing {lines:?}");
            return Err(io::Error::other(problem));
        }
        Ok(Self { data: address(&lines, "data")?, admin: address(&lines, "admin")?, child, lines })
    }

    /// Kills the process without letting it shut down.
    pub fn kill(mut self) {
        self.child.kill().expect("kill -9");
        self.child.wait().expect("the node is gone");
    }

    /// The value of a field in the process's `/proc/PID/status`.
    pub fn status(&self, name: &str) -> String {
        process_status(self.child.id(), name).expect("the system knows the name")
    }

    /// Anonymous resident memory in bytes, which excludes the mapped page cache.
    pub fn anonymous_bytes(&self) -> u64 {
        let kib: u64 = self.status("RssAnon").trim_end_matches(" kB").parse().expect("a number");
        kib * 1024
    }

    /// Fetches the node's statistics from `/api/stats`.
    pub fn stats(&self) -> serde_json::Value {
        let mut client = Client::connect(self.admin).expect("the node accepts");
        client.get("/api/stats").expect("an answer").json()
    }

    /// A new connection to the node's data listener.
    pub fn client(&self) -> Client {
        Client::connect(self.data).expect("the node accepts")
    }
}

/// The path of the `straightway` program that cargo has built together with the running test.
fn program() -> PathBuf {
    let beside = || crate::built_program("straightway");
    std::env::var_os("CARGO_BIN_EXE_straightway").map_or_else(beside, PathBuf::from)
}

/// The address in the first line about this listener.
fn address(lines: &[String], listener: &str) -> io::Result<SocketAddr> {
    let found = lines.iter().filter(|line| line.contains(listener)).find_map(|line| {
        let (_, address) = line.split_whitespace().find_map(|word| word.split_once("://"))?;
        address.trim_end_matches('/').parse().ok()
    });
    found.ok_or_else(|| io::Error::other(format!("no {listener} listener in {lines:?}")))
}
