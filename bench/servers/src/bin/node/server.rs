//! A server as a group of processes. It is stopped while others are measured, so that its timers do not count for them.
use std::cell::RefCell;
use std::fs::{self, File};
use std::io;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use bench_servers::group::ControlGroup;
use bench_servers::processes::tree;
use rustix::fs::{Advice, fadvise};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use tempfile::TempDir;

use crate::sys::{self, Mapping};

const PATIENCE: Duration = Duration::from_secs(90);

/// The folder and the resource limits of a server.
pub struct ServerHome {
    /// The server's limits. Dropped before the folder, because that waits for the server's last process.
    pub group: Option<ControlGroup>,
    pub folder: TempDir,
}

/// A started server. Dropping it kills its processes and removes its folder.
pub struct Server {
    pub port: u16,
    /// The number of cores on which the server runs, from core 0 on.
    cores: usize,
    /// The line that the server prints when it is ready, for servers that listen earlier.
    ready: &'static str,
    command: RefCell<Command>,
    process: RefCell<Child>,
    held: RefCell<Vec<Mapping>>,
    home: ServerHome,
}

/// A guard that suspends the server again when it is dropped.
pub struct AwakeGuard<'a>(&'a Server);

impl Server {
    /// Starts the program that `words` name in `home`, and waits until it is ready.
    pub fn start(
        home: ServerHome,
        words: &[&str],
        port: u16,
        cores: usize,
        ready: &'static str,
    ) -> io::Result<Self> {
        let log = File::options().create(true).append(true).open(home.folder.path().join("log"))?;
        let mut command = Command::new("sh");
        let joining = home.group.as_ref().map(ControlGroup::joining).unwrap_or_default();
        command
            .args(["-c", &format!("{joining}exec taskset \"$@\""), "sh"])
            .args(["-c", &format!("0-{}", cores - 1)])
            .args(words)
            .current_dir(&home.folder)
            .process_group(0);
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        let process = command.spawn()?.into();
        let server = Self {
            port,
            cores,
            ready,
            command: command.into(),
            process,
            held: RefCell::default(),
            home,
        };
        server.wait_until_ready()?;
        Ok(server)
    }

    pub fn wake(&self) -> AwakeGuard<'_> {
        self.resume();
        AwakeGuard(self)
    }

    /// Lets the suspended server run from now on.
    pub fn resume(&self) {
        self.signal(Signal::CONT);
        // Traffic Server sets the affinity of its threads itself.
        let threads = self
            .pids()
            .into_iter()
            .flat_map(|pid| fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten());
        for thread in threads
            .filter_map(|thread| Pid::from_raw(thread.ok()?.file_name().to_str()?.parse().ok()?))
        {
            // It may have ended meanwhile.
            drop(sys::pin(Some(thread), 0..self.cores));
        }
    }

    pub fn pids(&self) -> Vec<u32> {
        tree(self.process.borrow().id())
    }

    /// Locks the resident pages of the server's cache in memory. Some machines drop idle pages although memory is free.
    pub fn hold_cache(&self) -> io::Result<()> {
        let held = files(&self.home.folder.path().join("cache"))
            .into_iter()
            .map(|path| Mapping::hold(&File::open(path)?));
        self.held.replace(held.collect::<io::Result<_>>()?);
        Ok(())
    }

    pub fn drop_pages(&self) -> io::Result<()> {
        files(self.home.folder.path())
            .into_iter()
            .try_for_each(|path| Ok(fadvise(File::open(path)?, 0, None, Advice::DontNeed)?))
    }

    /// Like [`Self::drop_pages`] for a server that maps its file, whose pages cannot be dropped while it runs.
    pub fn restart_without_pages(&self) -> io::Result<()> {
        self.signal(Signal::CONT);
        kill_process(Pid::from_child(&self.process.borrow()), Signal::TERM)?;
        self.wait("end", || Ok(self.process.borrow_mut().try_wait()?.is_some()))?;
        self.drop_pages()?;
        fs::write(self.home.folder.path().join("log"), "")?;
        *self.process.borrow_mut() = self.command.borrow_mut().spawn()?;
        self.wait_until_ready()
    }

    fn wait_until_ready(&self) -> io::Result<()> {
        let _awake = AwakeGuard(self);
        self.wait("start", || {
            if self.process.borrow_mut().try_wait()?.is_some() {
                return Err(self.failure("start"));
            }
            Ok(self.is_listening()? && self.log().contains(self.ready))
        })
    }

    fn is_listening(&self) -> io::Result<bool> {
        let listening = format!(":{:04X} 00000000:0000 0A", self.port);
        Ok(fs::read_to_string("/proc/thread-self/net/tcp")?.contains(&listening))
    }

    /// Waits until a condition holds. `what` completes "the server did not".
    pub fn wait(&self, what: &str, holds: impl Fn() -> io::Result<bool>) -> io::Result<()> {
        let began = Instant::now();
        while !holds()? {
            sys::check_interrupt()?;
            if began.elapsed() > PATIENCE {
                return Err(self.failure(what));
            }
            sleep(Duration::from_millis(50));
        }
        Ok(())
    }

    fn failure(&self, what: &str) -> io::Error {
        io::Error::other(format!(
            "the server on port {} did not {what}: {}",
            self.port,
            self.log().trim()
        ))
    }

    fn log(&self) -> String {
        fs::read_to_string(self.home.folder.path().join("log")).unwrap_or_default()
    }

    fn signal(&self, signal: Signal) {
        // The group may have ended.
        let _ = kill_process_group(Pid::from_child(&self.process.borrow()), signal);
    }
}

impl Drop for AwakeGuard<'_> {
    fn drop(&mut self) {
        self.0.signal(Signal::STOP);
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.signal(Signal::KILL);
        drop(self.process.get_mut().wait());
        // Its workers may end later. The next server on this port would count as started while they still listen.
        drop(self.wait("end", || Ok(!self.is_listening()?)));
    }
}

/// The files at or below `path` that are not empty.
fn files(path: &Path) -> Vec<PathBuf> {
    if path.metadata().is_ok_and(|file| file.is_file() && file.len() > 0) {
        return vec![path.into()];
    }
    fs::read_dir(path)
        .into_iter()
        .flatten()
        .flatten()
        .flat_map(|entry| files(&entry.path()))
        .collect()
}
