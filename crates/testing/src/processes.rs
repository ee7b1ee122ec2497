//! Child processes, and what Linux reports about them.
use std::fs::{self, File};
use std::io;
use std::net::{SocketAddr, TcpStream};
use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

use crate::{PATIENCE, holds_within};

/// The path of a program that cargo has built together with the running test, such as `examples/feed`.
pub fn built_program(name: &str) -> PathBuf {
    let test = std::env::current_exe().expect("the test has a path");
    // How deep a test lies below the folder of its profile is up to cargo.
    let mut candidates = test.ancestors().map(|folder| folder.join(name));
    candidates.find(|path| path.is_file()).unwrap_or_else(|| panic!("cargo has not built {name}"))
}

/// A child that is killed when this is dropped.
#[derive(Debug)]
pub struct Process(Child);

impl Process {
    /// Runs a command.
    pub fn spawn(command: &mut Command) -> io::Result<Self> {
        command.spawn().map(Self)
    }

    /// Runs a server with its output in `log`, and waits until it accepts connections at `address`.
    pub fn listening(command: &mut Command, address: SocketAddr, log: &Path) -> Self {
        let output = File::create(log).expect("a log");
        command.stdin(Stdio::null()).stdout(output.try_clone().expect("a log")).stderr(output);
        let mut server = Self::spawn(command).expect("the server runs");
        let listens = || TcpStream::connect(address).is_ok();
        holds_within(2 * PATIENCE, || listens() || server.exit().is_some());
        assert!(listens(), "the server does not listen: {:?}", fs::read_to_string(log));
        server
    }

    /// Sends a signal, such as `TERM` or `STOP`.
    pub fn signal(&self, name: &str) -> io::Result<()> {
        // The shell's own `kill`, since small systems lack the program.
        let kill = format!("kill -{name} {}", self.id());
        let is_sent = Command::new("sh").args(["-c", &kill]).status()?.success();
        if is_sent { Ok(()) } else { Err(io::Error::other(format!("`{kill}` failed"))) }
    }

    /// Sends SIGTERM, and waits for the end. Panics unless that is a success.
    pub fn terminate(&mut self) {
        self.signal("TERM").expect("the process runs");
        let status = self.wait().expect("its end");
        assert!(status.success(), "the process ended with {status} after SIGTERM");
    }

    /// How the process has ended. `None` while it runs.
    pub fn exit(&mut self) -> Option<ExitStatus> {
        self.try_wait().expect("a child")
    }
}

impl Deref for Process {
    type Target = Child;

    fn deref(&self) -> &Child {
        &self.0
    }
}

impl DerefMut for Process {
    fn deref_mut(&mut self) -> &mut Child {
        &mut self.0
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

/// The value of a field in `/proc/PID/status`. `None` if the process or the field does not exist.
pub fn process_status(pid: u32, name: &str) -> Option<String> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let value = status.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?;
    Some(value.trim().to_owned())
}
