//! Reads, checks and writes the two copies of the superblock when a cache is opened, formatted or grown.
use std::io;

use straightway_buffer::LargeBufferPool;

use super::{geometry_error, map_io_error};
use crate::config::CacheBuilder;
use crate::device::size::too_large_message;
use crate::device::{CacheFile, Device};
use crate::error::CacheError;
use crate::format::layout::FileLayout;
use crate::format::superblock::{Superblock, VERSION};
use crate::format::units::BLOCK_BYTES;
use crate::format::{BLOCK_BYTES as BLOCK, FormatError};

/// Reads an existing cache's superblock, and repairs a damaged or stale copy. Returns `None` if the device must be formatted, as a newly
/// created (`is_new_file`) file must.
pub(super) fn load_and_repair_superblock(
    device: &dyn Device,
    builder: &CacheBuilder,
    planned_layout: &FileLayout,
    is_new_file: bool,
    buffers: &LargeBufferPool,
) -> Result<Option<Superblock>, CacheError> {
    let Some((superblock, needs_repair)) =
        read_superblock(device, builder, planned_layout, is_new_file)?
    else {
        return Ok(None);
    };
    let superblock = check_superblock(superblock, builder)?;
    if needs_repair {
        tracing::warn!(path = %builder.path.display(), "one copy of the superblock was damaged or stale; writing it anew");
        write_superblock(device, &superblock, buffers)
            .map_err(map_io_error(builder, "writing the superblock"))?;
    }
    Ok(Some(superblock))
}

/// Reads both copies of the superblock. Returns the newest valid copy, and `true` if the other copy needs repair. Returns `None` if the
/// file must be formatted, as a newly created (`is_new_file`) file must.
fn read_superblock(
    file: &dyn Device,
    builder: &CacheBuilder,
    planned_layout: &FileLayout,
    is_new_file: bool,
) -> Result<Option<(Superblock, bool)>, CacheError> {
    if is_new_file || builder.erase {
        return Ok(None);
    }
    let path = || builder.path.clone();
    let mut is_cache_file = false;
    let mut newer_format = None;
    let mut is_blank = true;
    let mut valid_copies: Vec<Superblock> = Vec::new();
    for offset in [0, BLOCK_BYTES] {
        let mut block = [0; BLOCK];
        if file.len() >= offset + BLOCK_BYTES
            && let Err(error) = file.read_at(&mut block, offset)
        {
            // Carry on, because the other copy may be readable. If both are unreadable, the file must count as a damaged cache, so that it
            // is not formatted as a blank file.
            tracing::warn!(path = %builder.path.display(), %error, "a superblock cannot be read");
            is_blank = false;
            is_cache_file = true;
            continue;
        }
        is_blank &= block.iter().all(|byte| *byte == 0);
        is_cache_file |= Superblock::has_magic(&block);
        match Superblock::decode(&block) {
            Ok(superblock) => valid_copies.push(superblock),
            Err(
                error @ (FormatError::NewerVersion { .. } | FormatError::UnknownFeature { .. }),
            ) => newer_format = Some(error.to_string()),
            Err(_) => {}
        }
    }
    let needs_repair = valid_copies.len() < 2 || valid_copies.first() != valid_copies.last();
    // Sort the newer copy first. The copies differ in version or size if an upgrade or resize was interrupted between their writes.
    valid_copies.sort_by_key(|found| std::cmp::Reverse((found.version, found.layout.size)));
    if builder.format {
        // The `format` option erases only an unusable file. Otherwise, leaving the option set would empty the cache at every start.
        let usable_copy = valid_copies.into_iter().next().filter(|found| {
            newer_format.is_none()
                && builder.size.is_none_or(|size| size == found.layout.size)
                && found.layout.block_size == planned_layout.block_size
        });
        if usable_copy.is_none() {
            tracing::warn!(path = %builder.path.display(), "the file is erased, because it is not a usable cache of this size and block size");
        }
        return Ok(usable_copy.map(|found| (found, needs_repair)));
    }
    match (newer_format, is_cache_file) {
        (None, _) if !valid_copies.is_empty() => {
            Ok(Some((valid_copies.swap_remove(0), needs_repair)))
        }
        // Refuse the file even if the other superblock copy is valid, because a newer program has begun to upgrade it.
        (Some(found), _) => Err(CacheError::NewerFormat { path: path(), found }),
        (None, true) => Err(CacheError::Damaged { path: path() }),
        // An earlier process was killed after preallocating the file but before writing to it, so the file is safe to format.
        (None, false) if is_blank && is_all_zero(file).unwrap_or(false) => Ok(None),
        (None, false) => Err(CacheError::Foreign { path: path() }),
    }
}

/// Whether the file's first MiB is all zeros. This distinguishes a blank preallocated file from a file with another program's data.
fn is_all_zero(file: &dyn Device) -> io::Result<bool> {
    let mut chunk = vec![0; usize::try_from(file.len().min(1 << 20)).unwrap_or(0)];
    file.read_at(&mut chunk, 0)?;
    Ok(chunk.iter().all(|byte| *byte == 0))
}

/// Checks the superblock against the settings. Fails if the block size differs, or if the existing cache is larger than the requested size.
fn check_superblock(
    superblock: Superblock,
    builder: &CacheBuilder,
) -> Result<Superblock, CacheError> {
    let mismatch_error = |what, value: u64, on_disk: u64| {
        let path = builder.path.display();
        let reason = format!(
            "{path} was made with {on_disk}; give that value, which preserves all that it stores and keeps. To change it, see docs/guides/disks.md#start-empty"
        );
        Err(CacheError::Geometry { what, value, reason })
    };
    let layout = &superblock.layout;
    if let Some(size) = builder.size.filter(|size| *size < layout.size) {
        return mismatch_error("cache size", size, layout.size);
    }
    if layout.block_size != builder.block_size {
        return mismatch_error(
            "block size",
            u64::from(builder.block_size),
            u64::from(layout.block_size),
        );
    }
    Ok(superblock)
}

/// Grows the cache file to `size` bytes by appending free regions. A crash may leave the file longer than its superblock says, which is
/// harmless.
pub(super) fn grow(
    file: &mut CacheFile,
    superblock: &mut Superblock,
    size: u64,
    builder: &CacheBuilder,
    buffers: &LargeBufferPool,
) -> Result<(), CacheError> {
    let limit = superblock.layout.max_size();
    if size > limit {
        let reason = too_large_message(&builder.path, size, limit);
        return Err(CacheError::Geometry { what: "cache size", value: size, reason });
    }
    let layout = superblock.layout.grown_to(size).map_err(|error| geometry_error(&error))?;
    file.grow(&builder.path, size)?;
    let from = superblock.layout.size;
    tracing::info!(path = %builder.path.display(), from, to = size, "the cache file is larger now; its objects stay");
    superblock.layout = layout;
    write_superblock(file, superblock, buffers)
        .map_err(map_io_error(builder, "writing the superblock"))
}

/// Writes the superblocks of an empty cache.
pub(super) fn format(
    file: &dyn Device,
    layout: FileLayout,
    builder: &CacheBuilder,
    buffers: &LargeBufferPool,
) -> Result<Superblock, CacheError> {
    let io_error = |source| CacheError::Io {
        what: "formatting the cache file",
        path: builder.path.clone(),
        source,
    };
    if file.len() < layout.size {
        let reason = format!(
            "{} has only {} bytes; give that size, or remove the file with all that it stores and keeps",
            builder.path.display(),
            file.len()
        );
        return Err(CacheError::Geometry { what: "cache size", value: layout.size, reason });
    }
    let mut secret = [0; 16];
    getrandom::fill(&mut secret).map_err(|error| io_error(io::Error::other(error)))?;
    // Use the current time as the epoch, so that journal blocks left by an earlier cache in this file do not match it.
    let epoch = builder.clock.now_ms().max(1);
    let superblock = Superblock {
        epoch,
        secret,
        created_ms: epoch,
        average_object: builder.average_object.unwrap_or(0),
        layout,
        version: VERSION,
        roster: Vec::new(),
    };
    write_superblock(file, &superblock, buffers).map_err(io_error)?;
    Ok(superblock)
}

pub(crate) fn write_superblock(
    file: &dyn Device,
    superblock: &Superblock,
    buffers: &LargeBufferPool,
) -> io::Result<()> {
    let mut buffer = buffers.acquire(BLOCK).map_err(io::Error::other)?;
    buffer.set_len(BLOCK).map_err(io::Error::other)?;
    buffer.copy_from_slice(&superblock.encode());
    for offset in [0, BLOCK_BYTES] {
        file.write_at(&buffer, offset)?;
        file.sync()?;
    }
    Ok(())
}
