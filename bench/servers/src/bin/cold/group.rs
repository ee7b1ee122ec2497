//! A control group with little memory and a slow disk, for one server at a time.
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The folders that stand for the group: one with cgroup v2, one for each controller with v1. Removed when dropped.
pub struct Group {
    folders: Vec<PathBuf>,
}

impl Group {
    /// Makes a group for processes that may keep `memory` bytes, page cache included, and read `read_bps` bytes a second from
    /// the device that `on` lies on. The error says what this machine lacks.
    pub fn new(memory: u64, read_bps: u64, on: &Path) -> Result<Self, String> {
        let device = device_of(on)?;
        let name = format!("straightway-bench-{}", std::process::id());
        let v2 = fs::read_to_string("/sys/fs/cgroup/cgroup.controllers")
            .is_ok_and(|all| all.contains("memory") && all.contains("io"));
        let mut group = Self { folders: Vec::new() };
        if v2 {
            // At the top, because a group that has processes, as ours, may have none with limits below it.
            let folder = group.make(Path::new("/sys/fs/cgroup").join(name))?;
            write(&folder.join("memory.max"), &memory.to_string())?;
            write(&folder.join("io.max"), &format!("{device} rbps={read_bps}"))?;
        } else {
            let folder = group.make(own("memory")?.join(&name))?;
            write(&folder.join("memory.limit_in_bytes"), &memory.to_string())?;
            let folder = group.make(own("blkio")?.join(&name))?;
            write(&folder.join("blkio.throttle.read_bps_device"), &format!("{device} {read_bps}"))?;
        }
        Ok(group)
    }

    /// The files to which a process writes its number to join.
    pub fn doors(&self) -> impl Iterator<Item = PathBuf> + '_ {
        self.folders.iter().map(|folder| folder.join("cgroup.procs"))
    }

    fn make(&mut self, folder: PathBuf) -> Result<PathBuf, String> {
        fs::create_dir(&folder)
            .map_err(|error| format!("{} cannot be made: {error}", folder.display()))?;
        self.folders.push(folder.clone());
        Ok(folder)
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        for folder in &self.folders {
            if let Err(error) = fs::remove_dir(folder) {
                eprintln!("{} is left behind: {error}", folder.display());
            }
        }
    }
}

/// The group that this program is in: what is below it keeps all limits that were set for us.
fn own(controller: &str) -> Result<PathBuf, String> {
    let groups = fs::read_to_string("/proc/self/cgroup")
        .map_err(|error| format!("no control groups: {error}"))?;
    let path = groups.lines().find_map(|line| {
        let mut fields = line.splitn(3, ':').skip(1);
        fields.next()?.split(',').any(|name| name == controller).then(|| fields.next())?
    });
    let path = path.ok_or_else(|| format!("no cgroup controller {controller}"))?;
    Ok(Path::new("/sys/fs/cgroup").join(controller).join(path.trim_start_matches('/')))
}

/// The disk under a path, as `MAJOR:MINOR`: limits are set for whole disks.
fn device_of(path: &Path) -> Result<String, String> {
    let number = fs::metadata(path).map_err(|error| format!("{}: {error}", path.display()))?.dev();
    let (major, minor) = (number >> 8 & 0xfff, number & 0xff | number >> 12 & 0xf_ff00);
    let entry = PathBuf::from(format!("/sys/dev/block/{major}:{minor}"));
    let entry =
        entry.canonicalize().map_err(|_| format!("{} lies on no block device", path.display()))?;
    let disk =
        if entry.join("partition").exists() { entry.parent().unwrap_or(&entry) } else { &entry };
    let found = fs::read_to_string(disk.join("dev"))
        .map_err(|error| format!("{}: {error}", disk.display()))?;
    Ok(found.trim().to_owned())
}

fn write(path: &Path, value: &str) -> Result<(), String> {
    fs::write(path, value)
        .map_err(|error: io::Error| format!("{} does not take {value:?}: {error}", path.display()))
}
