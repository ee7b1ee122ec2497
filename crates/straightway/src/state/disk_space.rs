//! [`DiskSpace`]: the space on the disk of the data directory.
use rustix::fs::StatVfs;

/// The space that uploads leave free, because a member stops if its Raft log cannot grow.
pub(crate) const SPOOL_RESERVE_BYTES: u64 = 64 << 20;

/// The space of a file system.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DiskSpace {
    pub(crate) free_bytes: u64,
    pub(crate) total_bytes: u64,
}

impl From<StatVfs> for DiskSpace {
    fn from(system: StatVfs) -> Self {
        Self {
            free_bytes: system.f_bavail.saturating_mul(system.f_frsize),
            total_bytes: system.f_blocks.saturating_mul(system.f_frsize),
        }
    }
}
