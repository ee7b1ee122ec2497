//! [`SystemMemory`]: what `/proc` and the cgroups of version 1 and 2 say about the memory of this process.
#[cfg(test)]
mod tests;

use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// A cgroup counts as full when its memory usage is within this many bytes of its limit.
const FULL_MARGIN_BYTES: u64 = 32 << 20;
/// How long the cgroup limits are cached. They can change, but looking them up costs more than the rest of a memory measurement.
const LIMITS_TTL: Duration = Duration::from_millis(250);

/// The total and the available memory of the machine or of one cgroup, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct MemoryCapacity {
    pub(super) limit: u64,
    /// The bytes that are free or reclaimable from the page cache.
    pub(super) available: u64,
}

/// A snapshot of the memory limits and the available memory.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct MemoryReading {
    /// The total and available memory of the machine, followed by an entry for each cgroup with a limit. Empty if the OS reports neither.
    pub(super) capacities: Vec<MemoryCapacity>,
    /// Whether the process's cgroup or an ancestor is not visible in the file system, so that an unknown memory limit may apply.
    pub(super) has_hidden_cgroup: bool,
    /// Whether a visible cgroup has reached its memory limit, counting the page cache. That limit is then the effective one, so there is no
    /// need to probe for a tighter limit in a hidden cgroup.
    pub(super) is_at_limit: bool,
}

/// Reads memory limits and usage from `/proc` and the cgroup file systems.
#[derive(Debug)]
pub(super) struct SystemMemory {
    proc_dir: PathBuf,
    mounts: Vec<Mount>,
    cached_limits: Mutex<Option<(Instant, CgroupLimits)>>,
}

/// The cgroups that limit the process.
#[derive(Debug, Default)]
struct CgroupLimits {
    /// The version, the folder and the limit in bytes of each cgroup.
    cgroups: Vec<(CgroupVersion, PathBuf, u64)>,
    has_hidden_cgroup: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CgroupVersion {
    V1,
    V2,
}

/// A mounted cgroup hierarchy that may have the memory controller.
#[derive(Debug)]
struct Mount {
    version: CgroupVersion,
    /// The path of the cgroup that is mounted at `dir`. In a container, this is often the container's cgroup.
    cgroup: PathBuf,
    dir: PathBuf,
}

/// Returns the machine's total memory or the process's lowest cgroup limit, whichever is smaller, in bytes. Returns `None` if neither is
/// known.
pub(crate) fn usable_memory() -> io::Result<Option<u64>> {
    Ok(SystemMemory::new().read()?.capacities.iter().map(|capacity| capacity.limit).min())
}

/// The lowest limit of this process's cgroups, in bytes, if one can be read.
pub(crate) fn cgroup_limit() -> io::Result<Option<u64>> {
    Ok(SystemMemory::new().read()?.capacities.iter().skip(1).map(|capacity| capacity.limit).min())
}

impl SystemMemory {
    pub(super) fn new() -> Self {
        Self::with_root(Path::new("/"))
    }

    /// Creates a reader that looks for `/proc` and the cgroup mounts under `root`.
    pub(super) fn with_root(root: &Path) -> Self {
        let proc_dir = root.join("proc");
        let mounts = read_text(&proc_dir, "self/mountinfo").unwrap_or_default();
        let mounts = mounts.lines().filter_map(|line| Mount::parse(root, line)).collect();
        Self { proc_dir, mounts, cached_limits: Mutex::default() }
    }

    /// Measures the total and available memory of the machine and the cgroups. Fails if the process is out of file descriptors or memory.
    pub(super) fn read(&self) -> io::Result<MemoryReading> {
        let machine = parse_meminfo(&read_text(&self.proc_dir, "meminfo")?);
        let mut cached_limits = self.cached_limits.lock();
        cached_limits.take_if(|(cached_at, _)| cached_at.elapsed() >= LIMITS_TTL);
        let (_, limits) = match &mut *cached_limits {
            Some(cached_limits) => cached_limits,
            none => none.insert((Instant::now(), self.find_limits(machine)?)),
        };
        let mut capacities = Vec::from_iter(machine);
        let mut is_at_limit = false;
        for &(version, ref dir, limit) in &limits.cgroups {
            let (usage, page_cache_bytes) = version.usage(dir)?;
            let available = limit.saturating_sub(usage.saturating_sub(page_cache_bytes));
            capacities.push(MemoryCapacity { limit, available });
            is_at_limit |= limit.saturating_sub(usage) <= FULL_MARGIN_BYTES;
        }
        Ok(MemoryReading { capacities, has_hidden_cgroup: limits.has_hidden_cgroup, is_at_limit })
    }

    fn find_limits(&self, machine: Option<MemoryCapacity>) -> io::Result<CgroupLimits> {
        let cgroups = read_text(&self.proc_dir, "self/cgroup")?;
        let Some((version, cgroup)) = find_memory_cgroup(&cgroups) else {
            return Ok(CgroupLimits::default());
        };
        let mut mounts = self.mounts.iter().filter(|mount| mount.version == version);
        let Some((cgroup_dir, mount)) =
            mounts.find_map(|mount| Some((mount.dir_of(cgroup)?, mount)))
        else {
            return Ok(CgroupLimits { cgroups: Vec::new(), has_hidden_cgroup: true });
        };
        let machine_memory = machine.map_or(u64::MAX, |machine| machine.limit);
        let mut cgroups = Vec::new();
        for dir in cgroup_dir.ancestors().take_while(|dir| dir.starts_with(&mount.dir)) {
            let limit =
                version.limit(dir, dir == cgroup_dir)?.filter(|limit| *limit < machine_memory);
            cgroups.extend(limit.map(|limit| (version, dir.to_owned(), limit)));
        }
        // In cgroup v2, only the real root lacks `cgroup.type`, so finding that file means that ancestors are hidden. Version 1 reports the
        // limits of hidden ancestors anyway.
        let has_hidden_cgroup =
            version == CgroupVersion::V2 && mount.dir.join("cgroup.type").exists();
        Ok(CgroupLimits { cgroups, has_hidden_cgroup })
    }
}

impl Mount {
    /// Parses a line of `/proc/self/mountinfo`. Returns `None` unless it describes a cgroup v2 mount or the v1 memory controller.
    fn parse(root: &Path, line: &str) -> Option<Self> {
        let (mount_fields, fs_fields) = line.split_once(" - ")?;
        let mut fs_fields = fs_fields.split(' ');
        let version = match (fs_fields.next()?, fs_fields.nth(1)?) {
            ("cgroup2", _) => CgroupVersion::V2,
            ("cgroup", options) if has_memory_controller(options) => CgroupVersion::V1,
            _ => return None,
        };
        let mut paths = mount_fields.split(' ').skip(3).map(unescape);
        let cgroup = paths.next()?.into();
        let dir = paths.next()?;
        Some(Self { version, cgroup, dir: root.join(dir.trim_start_matches('/')) })
    }

    /// Returns the directory of `cgroup`, or `None` if the cgroup is outside this mount or hidden by another mount.
    fn dir_of(&self, cgroup: &Path) -> Option<PathBuf> {
        let dir = self.dir.join(cgroup.strip_prefix(&self.cgroup).ok()?);
        dir.join("cgroup.procs").exists().then_some(dir)
    }
}

impl CgroupVersion {
    fn limit(self, dir: &Path, is_own_cgroup: bool) -> io::Result<Option<u64>> {
        let limits = match self {
            // `hierarchical_memory_limit` also covers ancestor cgroups that are not visible inside a container.
            Self::V1 if is_own_cgroup => [
                read_number(dir, "memory.limit_in_bytes")?,
                parse_field(&read_text(dir, "memory.stat")?, "hierarchical_memory_limit"),
            ],
            Self::V1 => [read_number(dir, "memory.limit_in_bytes")?, None],
            Self::V2 => [read_number(dir, "memory.max")?, read_number(dir, "memory.high")?],
        };
        Ok(limits.into_iter().flatten().min())
    }

    /// Reads a cgroup's memory usage as `(total bytes, reclaimable page cache bytes)`.
    fn usage(self, dir: &Path) -> io::Result<(u64, u64)> {
        // Count only the active and inactive file pages. The `cache` and `file` totals include tmpfs and locked pages, which cannot be
        // dropped.
        let (usage_file, page_cache_stats) = match self {
            Self::V1 => ("memory.usage_in_bytes", ["total_inactive_file", "total_active_file"]),
            Self::V2 => ("memory.current", ["inactive_file", "active_file"]),
        };
        let stat = read_text(dir, "memory.stat")?;
        let page_cache_stats =
            page_cache_stats.into_iter().filter_map(|name| parse_field(&stat, name));
        Ok((
            read_number(dir, usage_file)?.unwrap_or(0),
            page_cache_stats.fold(0, u64::saturating_add),
        ))
    }
}

fn parse_meminfo(meminfo: &str) -> Option<MemoryCapacity> {
    let bytes = |name| parse_field(meminfo, name)?.checked_mul(1024);
    let limit = bytes("MemTotal:")?;
    Some(MemoryCapacity { limit, available: bytes("MemAvailable:").unwrap_or(limit) })
}

/// Finds the process's memory cgroup in the text of `/proc/self/cgroup`. Prefers v1, because a controller attached to v1 is unavailable in
/// v2.
fn find_memory_cgroup(cgroups: &str) -> Option<(CgroupVersion, &Path)> {
    let lines = || cgroups.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'));
    let version_1 = lines().find(|(controllers, _)| has_memory_controller(controllers));
    let version_2 = || lines().find(|(controllers, _)| controllers.is_empty());
    version_1
        .map(|(_, cgroup)| (CgroupVersion::V1, Path::new(cgroup)))
        .or_else(|| version_2().map(|(_, cgroup)| (CgroupVersion::V2, Path::new(cgroup))))
}

fn has_memory_controller(list: &str) -> bool {
    list.split(',').any(|name| name == "memory")
}

fn unescape(path: &str) -> String {
    path.replace("\\040", " ").replace("\\134", "\\")
}

/// Reads a file, and returns an empty string if the file is missing or unreadable. Fails only if the process is out of descriptors or
/// memory.
fn read_text(dir: &Path, name: &str) -> io::Result<String> {
    // Preallocate the buffer. These pseudo-files report no length, so an empty buffer would grow through many short reads.
    let mut text = String::with_capacity(4096);
    let result =
        File::open(dir.join(name)).and_then(|file| file.take(u64::MAX).read_to_string(&mut text));
    result.map(|_| text).or_else(|error| match error.raw_os_error() {
        Some(libc::EMFILE | libc::ENFILE | libc::ENOMEM) => Err(error),
        _ => Ok(String::new()),
    })
}

fn read_number(dir: &Path, name: &str) -> io::Result<Option<u64>> {
    Ok(read_text(dir, name)?.trim().parse().ok())
}

/// Parses the number from the line `<name> <number>` in `text`.
fn parse_field(text: &str, name: &str) -> Option<u64> {
    let rest = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))?;
    rest.split_whitespace().next()?.parse().ok()
}
