//! Folders for a benchmark's files. They are on the disk of the repository, because the system's temporary folder may be in memory.
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use rustix::io::{FdFlags, fcntl_setfd};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

/// The disk space that stays free for the rest of the machine.
const RESERVE_BYTES: u64 = 2 << 30;

/// An empty folder with room for `bytes`. The first call clears what a killed run has left.
///
/// Ends the process with a message if the disk is too full, or if another benchmark is running.
pub fn folder(bytes: u64) -> TempDir {
    static SCRATCH: OnceLock<Scratch> = OnceLock::new();
    let top = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/scratch");
    or_exit(SCRATCH.get_or_init(|| or_exit(Scratch::claim(top.as_ref()))).folder(bytes))
}

fn or_exit<T>(result: io::Result<T>) -> T {
    result.unwrap_or_else(|error| {
        eprintln!("error: {error}");
        std::process::exit(1)
    })
}

struct Scratch {
    files: PathBuf,
    _lock: File,
    /// An open file that all processes of this run inherit, so that the next run can find those that were left behind.
    _marker: File,
}

impl Scratch {
    fn claim(top: &Path) -> io::Result<Self> {
        fs::create_dir_all(top.join("files"))?;
        let top = top.canonicalize()?;
        let lock = File::create(top.join("lock"))?;
        lock.try_lock().map_err(|_| {
            io::Error::other(format!("another benchmark uses {}; wait for its end", top.display()))
        })?;
        let files = top.join("files");
        let marker = top.join("marker");
        kill_holders(&marker)?;
        fs::remove_dir_all(&files)?;
        fs::create_dir(&files)?;
        let marker = File::create(marker)?;
        fcntl_setfd(&marker, FdFlags::empty())?;
        Ok(Self { files, _lock: lock, _marker: marker })
    }

    fn folder(&self, bytes: u64) -> io::Result<TempDir> {
        let disk = rustix::fs::statvfs(&self.files)?;
        let free = disk.f_bavail * disk.f_frsize;
        let needed = bytes.saturating_add(RESERVE_BYTES);
        if free < needed {
            return Err(io::Error::other(format!(
                "this benchmark needs {} GiB in {}, where {} GiB are free; make room, or choose a smaller size",
                needed.div_ceil(1 << 30),
                self.files.display(),
                free >> 30
            )));
        }
        TempDir::new_in(&self.files)
    }
}

/// Kills the processes that have `marker` open: servers that would keep their ports and the space of their files.
fn kill_holders(marker: &Path) -> io::Result<()> {
    for process in fs::read_dir("/proc")?.flatten() {
        let pid = process.file_name().to_str().and_then(|name| Pid::from_raw(name.parse().ok()?));
        let mut open = fs::read_dir(process.path().join("fd")).into_iter().flatten().flatten();
        if let Some(pid) = pid
            && open.any(|file| fs::read_link(file.path()).is_ok_and(|path| path == marker))
        {
            // It may have ended meanwhile.
            let _ = kill_process(pid, Signal::KILL);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn a_run_clears_what_a_killed_one_left_and_refuses_a_full_disk() {
        let top = TempDir::new().unwrap();
        let killed = Scratch::claim(top.path()).unwrap();
        let left = killed.folder(0).unwrap().keep();
        let mut server = Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
        assert!(Scratch::claim(top.path()).is_err() && left.exists(), "a live run is left alone");
        drop(killed);
        let next = Scratch::claim(top.path()).unwrap();
        assert!(!left.exists() && !server.wait().unwrap().success());
        assert!(next.folder(u64::MAX).unwrap_err().to_string().contains("GiB are free"));
    }
}
