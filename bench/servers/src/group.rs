//! A control group with little memory and a slow disk, for one server at a time.
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use straightway_testing::Undo;

const TOP: &str = "/sys/fs/cgroup";

/// A cgroup, which is removed when dropped. Its errors name the feature that this machine lacks.
pub struct ControlGroup {
    /// The group's folders: one with cgroup v2, one for each controller with v1.
    folders: Vec<PathBuf>,
    /// Guards that remove the folders, and the limits that were set in other groups.
    changes: Vec<Undo>,
}

impl ControlGroup {
    /// Makes a group for processes that may keep `memory` bytes, page cache included.
    pub fn new(memory: u64) -> Result<Self, String> {
        let mut group = Self { folders: Vec::new(), changes: Vec::new() };
        let (parent, limit, swap) = if is_v2() {
            // At the top, because a group that has processes, as ours, may have none with limits below it.
            (TOP.into(), "memory.max", "memory.swap.max")
        } else {
            (current_group("memory")?, "memory.limit_in_bytes", "memory.swappiness")
        };
        let folder = group.make(&parent)?;
        write(&folder.join(limit), &memory.to_string())?;
        // A kernel without swap lacks this file.
        drop(write(&folder.join(swap), "0"));
        Ok(group)
    }

    /// Limits reads from the device that `on` lies on to `bps` bytes a second.
    pub fn limit_reads(mut self, on: &Path, bps: u64) -> Result<Self, String> {
        let device = device_of(on)?;
        if is_v2() {
            write(&self.folders[0].join("io.max"), &format!("{device} rbps={bps}"))?;
        } else {
            let folder = self.make(&current_group("blkio")?)?;
            write(&folder.join("blkio.throttle.read_bps_device"), &format!("{device} {bps}"))?;
        }
        Ok(self)
    }

    /// Limits reads and writes, writeback included, to `bps` bytes a second each.
    ///
    /// Other programs must not use the device that `on` lies on. cgroup v1 charges all writeback to the top group, so the limit is set
    /// there, and in this program's group, where its children stay.
    pub fn limit_private_disk(mut self, on: &Path, bps: u64) -> Result<Self, String> {
        let device = device_of(on)?;
        if is_v2() {
            write(&self.folders[0].join("io.max"), &format!("{device} rbps={bps} wbps={bps}"))?;
            return Ok(self);
        }
        for folder in [Path::new(TOP).join("blkio"), current_group("blkio")?] {
            for way in ["read", "write"] {
                let file = folder.join(format!("blkio.throttle.{way}_bps_device"));
                let set = r#"echo "$2 $3" >"$1""#;
                let lift = r#"echo "$2 0" >"$1""#;
                let limit = Undo::new(set, lift, &[&file, &device, &bps.to_string()]);
                self.changes.push(limit.map_err(|error| format!("{}: {error}", file.display()))?);
            }
        }
        Ok(self)
    }

    /// The start of a shell command that makes the shell join the group. It ends with `&&`.
    pub fn joining(&self) -> String {
        let join = |folder: &PathBuf| format!("echo $$ > '{}/cgroup.procs' && ", folder.display());
        self.folders.iter().map(join).collect()
    }

    fn make(&mut self, parent: &Path) -> Result<PathBuf, String> {
        let folder = parent.join(format!("straightway-bench-{}", std::process::id()));
        let made = Undo::cgroup(&folder)
            .map_err(|error| format!("{} cannot be made: {error}", folder.display()))?;
        self.changes.push(made);
        self.folders.push(folder.clone());
        Ok(folder)
    }
}

fn is_v2() -> bool {
    fs::read_to_string(format!("{TOP}/cgroup.controllers")).is_ok_and(|all| all.contains("memory"))
}

/// The cgroup of this process. Groups below it inherit its limits.
fn current_group(controller: &str) -> Result<PathBuf, String> {
    let groups = fs::read_to_string("/proc/self/cgroup")
        .map_err(|error| format!("no control groups: {error}"))?;
    let path = groups.lines().find_map(|line| {
        let mut fields = line.splitn(3, ':').skip(1);
        fields.next()?.split(',').any(|name| name == controller).then(|| fields.next())?
    });
    let path = path.ok_or_else(|| format!("no cgroup controller {controller}"))?;
    Ok(Path::new(TOP).join(controller).join(path.trim_start_matches('/')))
}

/// The disk under a path, as `MAJOR:MINOR`: limits are set for whole disks.
pub fn device_of(path: &Path) -> Result<String, String> {
    let number = fs::metadata(path).map_err(|error| format!("{}: {error}", path.display()))?.dev();
    let major = number >> 8 & 0xfff;
    let minor = number & 0xff | number >> 12 & 0xf_ff00;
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
