//! A cgroup that limits the memory of one node.
use std::path::{Path, PathBuf};
use std::{fs, io};

use straightway_testing::Undo;

const PREFIX: &str = "straightway-soak-";

/// A cgroup with a memory limit. Dropping it kills its processes and removes it.
#[derive(Debug)]
pub(super) struct MemoryLimit {
    folder: PathBuf,
    _made: Undo,
}

impl MemoryLimit {
    pub(super) fn new(name: &str, bytes: u64) -> io::Result<Self> {
        let (parent, setting) = place()?;
        let folder = parent.join(format!("{PREFIX}{}-{name}", std::process::id()));
        let named = |error: io::Error| io::Error::other(format!("{}: {error}", folder.display()));
        let limit = Self { folder: folder.clone(), _made: Undo::cgroup(&folder).map_err(named)? };
        // Never created, so that a folder without the controller is an error.
        let mut file = fs::File::options().write(true).open(folder.join(setting)).map_err(named)?;
        io::Write::write_all(&mut file, bytes.to_string().as_bytes()).map_err(named)?;
        Ok(limit)
    }

    /// The file into which a process writes its id to join.
    pub(super) fn members(&self) -> PathBuf {
        self.folder.join("cgroup.procs")
    }
}

/// The folder for new cgroups, and the name of their limit.
fn place() -> io::Result<(PathBuf, &'static str)> {
    let groups = fs::read_to_string("/proc/self/cgroup")?;
    let group_after = |mark: &str| groups.lines().find_map(|line| Some(line.split_once(mark)?.1));
    if let Some(group) = group_after(":memory:/") {
        return Ok((Path::new("/sys/fs/cgroup/memory").join(group), "memory.limit_in_bytes"));
    }
    // In version 2, a cgroup with processes cannot pass a controller on to children, so the new one is a sibling.
    let group = Path::new(
        group_after("0::/").ok_or_else(|| io::Error::other("this system has no cgroups"))?,
    );
    Ok((Path::new("/sys/fs/cgroup").join(group.parent().unwrap_or(group)), "memory.max"))
}
