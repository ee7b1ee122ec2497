//! A cgroup that limits the memory of one node.
use std::path::{Path, PathBuf};
use std::{fs, io};

const PREFIX: &str = "straightway-soak-";

/// The cgroup's folder. Removed when dropped, which requires that its processes have ended.
#[derive(Debug)]
pub(super) struct MemoryLimit(PathBuf);

impl MemoryLimit {
    pub(super) fn new(name: &str, bytes: u64) -> io::Result<Self> {
        let (parent, setting) = place()?;
        remove_abandoned(&parent);
        let folder = parent.join(format!("{PREFIX}{}-{name}", std::process::id()));
        let named = |error: io::Error| io::Error::other(format!("{}: {error}", folder.display()));
        fs::create_dir(&folder).map_err(named)?;
        let limit = Self(folder.clone());
        // Never created, so that a folder without the controller is an error.
        let mut file = fs::File::options().write(true).open(folder.join(setting)).map_err(named)?;
        io::Write::write_all(&mut file, bytes.to_string().as_bytes()).map_err(named)?;
        Ok(limit)
    }

    /// The file into which a process writes its id to join.
    pub(super) fn members(&self) -> PathBuf {
        self.0.join("cgroup.procs")
    }
}

impl Drop for MemoryLimit {
    fn drop(&mut self) {
        drop(fs::remove_dir(&self.0));
    }
}

/// The folder for new cgroups, and the name of their limit.
fn place() -> io::Result<(PathBuf, &'static str)> {
    let groups = fs::read_to_string("/proc/self/cgroup")?;
    let own = |mark: &str| groups.lines().find_map(|line| Some(line.split_once(mark)?.1));
    if let Some(own) = own(":memory:/") {
        return Ok((Path::new("/sys/fs/cgroup/memory").join(own), "memory.limit_in_bytes"));
    }
    // In version 2, a cgroup with processes cannot pass a controller on to children, so the new one is a sibling.
    let own = Path::new(own("0::/").ok_or_else(|| io::Error::other("this system has no cgroups"))?);
    Ok((Path::new("/sys/fs/cgroup").join(own.parent().unwrap_or(own)), "memory.max"))
}

/// Removes the empty cgroups of interrupted runs.
fn remove_abandoned(parent: &Path) {
    for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
        let name = entry.file_name();
        let run = name.to_str().and_then(|name| name.strip_prefix(PREFIX)?.split_once('-'));
        if run.is_some_and(|(pid, _)| !Path::new("/proc").join(pid).exists()) {
            drop(fs::remove_dir(entry.path()));
        }
    }
}
