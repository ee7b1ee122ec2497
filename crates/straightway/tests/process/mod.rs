//! A node as a real process.
#![allow(unreachable_pub, reason = "a module of each test binary")]
#![allow(dead_code, reason = "each test binary uses its own part of this module")]
use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command, Stdio};

#[allow(unused_imports, reason = "each test binary uses its own part of this module")]
pub use straightway_testing::http::{Answer, Client};
use straightway_testing::{process_status, random_bytes};

/// A running node; killed when dropped.
pub struct Node {
    pub child: Child,
    pub data: SocketAddr,
    pub admin: SocketAddr,
    /// The lines that it printed before READY.
    pub lines: Vec<String>,
}

impl Node {
    /// Starts `straightway serve` on free ports and waits for READY.
    pub fn start(cache: &Path, extra: &[&str]) -> Self {
        Self::try_start(cache, extra).expect("the node starts")
    }

    pub fn try_start(cache: &Path, extra: &[&str]) -> io::Result<Self> {
        let mut command = Command::new(env!("CARGO_BIN_EXE_straightway"));
        command
            .args(["serve", "--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0", "--cache"])
            .arg(cache)
            .args(extra)
            .stderr(Stdio::null());
        Self::spawn(command)
    }

    /// As [`Self::start`], with its log in this file.
    pub fn start_logged(cache: &Path, extra: &[&str], log: &Path) -> Self {
        let mut command = Command::new(env!("CARGO_BIN_EXE_straightway"));
        command.args(["serve", "--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0", "--cache"]);
        command.arg(cache).args(extra).stderr(File::create(log).expect("a log"));
        Self::spawn(command).expect("the node starts")
    }

    /// Starts a node by a command that says where it listens, and waits for READY.
    pub fn spawn(command: Command) -> io::Result<Self> {
        Self::spawn_with_stdin(command, Stdio::null())
    }

    /// As [`Self::spawn`], with something else than nothing as the standard input.
    pub fn spawn_with_stdin(mut command: Command, stdin: Stdio) -> io::Result<Self> {
        let mut child = command.stdout(Stdio::piped()).stdin(stdin).spawn()?;
        let stdout = child.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
        let mut lines = Vec::new();
        for line in BufReader::new(stdout).lines() {
            let line = line?;
            if line == "READY" {
                let address = |what: &str| {
                    lines.iter().filter(|l: &&String| l.contains(what)).find_map(|l| {
                        l.split_whitespace()
                            .find_map(|word| word.split_once("://").map(|(_, address)| address))
                            .and_then(|a| a.trim_end_matches('/').parse().ok())
                    })
                };
                let data = address("data").ok_or(io::ErrorKind::InvalidData)?;
                let admin = address("admin").ok_or(io::ErrorKind::InvalidData)?;
                return Ok(Self { child, data, admin, lines });
            }
            lines.push(line);
        }
        let status = child.wait()?;
        Err(io::Error::other(format!("the node ended with {status} after printing {lines:?}")))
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

    /// Anonymous resident memory in bytes (excludes the mapped page cache).
    pub fn anonymous_bytes(&self) -> u64 {
        let kib = self.status("RssAnon");
        let kib: u64 = kib.trim_end_matches(" kB").parse().expect("a number");
        kib * 1024
    }

    /// Its statistics, as `/api/stats` has them.
    pub fn stats(&self) -> serde_json::Value {
        let mut client = Client::connect(self.admin).expect("the node accepts");
        let answer = client.get("/api/stats").expect("an answer");
        serde_json::from_slice(&answer.body).expect("JSON")
    }

    pub fn client(&self) -> Client {
        Client::connect(self.data).expect("the node accepts")
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

/// Bytes that only this key, version and offset have: any mix-up shows.
pub fn body_of(key: &str, version: u64, len: usize) -> Vec<u8> {
    let mut seed = 0xcbf2_9ce4_8422_2325u64 ^ version.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    for byte in key.bytes() {
        seed = (seed ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    }
    random_bytes(seed, len)
}

/// Runs a shell command, and returns its error output if it fails.
pub fn sh(command: &str) -> Result<(), String> {
    let output = Command::new("sh").args(["-c", command]).stdin(Stdio::null()).output();
    let output = output.map_err(|error| error.to_string())?;
    if output.status.success() {
        return Ok(());
    }
    Err(String::from_utf8_lossy(&output.stderr).trim().to_owned())
}
