//! Opens and creates the cache files at a start, and sets aside the disks that have failed or are not mounted.
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures_util::future::join_all;

use super::folders::DiskFolders;
use super::found::FoundDisk;
use super::policy::DiskPolicy;
use super::purges::PendingPurges;
use super::verdict::{best_roster, is_under_mount_point, known_folders};
use crate::config::CacheBuilder;
use crate::error::CacheError;
use crate::frames::pools::MemoryPools;

/// The disks that cannot be used, with their errors.
pub(super) type FailedDisks = Vec<(PathBuf, CacheError)>;

/// The outcome of opening the disks at a start.
#[derive(Default)]
pub(super) struct OpenedDisks {
    pub(super) found_disks: Vec<FoundDisk>,
    pub(super) faults: FailedDisks,
    pub(super) unmounted_disks: Vec<CacheBuilder>,
    pub(super) folders: DiskFolders,
}

/// Opens the cache files that exist, and then creates the missing ones, unless the former show that a disk is not mounted.
pub(super) async fn open_all(
    builders: Vec<CacheBuilder>,
    purges: &Arc<PendingPurges>,
    policy: DiskPolicy,
) -> Result<OpenedDisks, CacheError> {
    let paths: Vec<PathBuf> = builders.iter().map(|builder| builder.path.clone()).collect();
    let memory_pools = MemoryPools::new()?;
    let (existing, mut missing): (Vec<_>, Vec<_>) = builders
        .into_iter()
        .map(|builder| CacheBuilder { memory_pools: Some(memory_pools.clone()), ..builder })
        .partition(|builder| builder.path.exists());
    let mut opened = OpenedDisks::default();
    opened.open(existing, purges, policy, paths.len() > 1).await?;
    let roster = best_roster(&opened.found_disks);
    opened.folders = known_folders(&roster, &opened.found_disks, &paths);
    if policy.expects_keeps
        || opened.found_disks.iter().any(|disk| disk.slot.cache.protects_objects())
    {
        opened.unmounted_disks =
            missing.extract_if(.., |builder| opened.folders.has_changed(&builder.path)).collect();
        let leftovers: Vec<_> =
            opened.found_disks.extract_if(.., |disk| is_under_mount_point(disk, &roster)).collect();
        for disk in leftovers {
            // The file holds nothing, so an error loses nothing.
            drop(disk.slot.cache.close().await);
            opened.unmounted_disks.push(disk.builder);
        }
    }
    opened.open(missing, purges, policy, paths.len() > 1).await?;
    opened.found_disks.sort_by_key(|disk| paths.iter().position(|path| *path == disk.builder.path));
    for disk in &opened.found_disks {
        opened.folders.record(&disk.builder.path);
    }
    Ok(opened)
}

impl OpenedDisks {
    async fn open(
        &mut self,
        builders: Vec<CacheBuilder>,
        purges: &Arc<PendingPurges>,
        policy: DiskPolicy,
        has_several_disks: bool,
    ) -> Result<(), CacheError> {
        let paths: Vec<PathBuf> = builders.iter().map(|builder| builder.path.clone()).collect();
        // The lock is fair, so the disks take their shares in the order of the list.
        let sizing_lock =
            builders.iter().any(|builder| builder.size_percent.is_some()).then(Arc::default);
        let work = builders.into_iter().map(|builder| {
            let builder = CacheBuilder { sizing_lock: sizing_lock.clone(), ..builder };
            FoundDisk::open(builder, purges, policy, has_several_disks)
        });
        let results = join_all(work).await;
        for (path, result) in paths.into_iter().zip(results) {
            match result {
                Ok(disk) => self.found_disks.push(disk),
                Err(error) if is_disk_failure(&path, &error) => self.faults.push((path, error)),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

/// Whether `error` means that the disk itself has failed, so that startup may continue without it. Other errors abort startup, because
/// skipping a healthy disk would lose its objects.
pub(super) fn is_disk_failure(path: &Path, error: &CacheError) -> bool {
    match error {
        CacheError::Io { source, .. } => {
            use io::ErrorKind::{OutOfMemory, PermissionDenied, WouldBlock};
            // Missing permissions and exhausted resources are problems of this process, not of the disk.
            !matches!(source.kind(), PermissionDenied | WouldBlock | OutOfMemory)
                && !crate::sys::file::is_out_of_descriptors(source)
        }
        CacheError::Damaged { .. } => true,
        // Lack of space for a new file suggests that its disk is not mounted, so the path leads to a smaller file system.
        CacheError::DiskFull { .. } => !path.exists(),
        _ => false,
    }
}
