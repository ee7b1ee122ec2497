//! Opening a cache: the file, its superblocks, the probe of the system, recovery, and the engine.
use std::io;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use straightway_buffer::LargeBufferPool;
use tokio::sync::OwnedMutexGuard;

pub(crate) use self::superblock::write_superblock;
use self::superblock::{format, grow, load_and_repair_superblock};
use crate::check::presence::FileAtPath;
use crate::config::{CacheBuilder, DEFAULT_SIZE};
use crate::device::file::{self, FileAccess};
use crate::device::size::{clamp_to_max_size, share_of_space};
use crate::device::{CacheFile, Device};
use crate::durable::checkpoint;
use crate::durable::journal::ResumePoint;
use crate::durable::queue::Committer;
use crate::durable::recover::{RecoveredPurges, RecoveredState, recover};
use crate::engine::Engine;
use crate::error::CacheError;
use crate::format::layout::{FileLayout, PROBE_BYTES};
use crate::format::superblock::{Superblock, VERSION};
use crate::format::{BLOCK_BYTES as BLOCK, FormatError};
use crate::frames::pools::MemoryPools;
use crate::info::CacheInfo;
use crate::io::pool::BlockingPool;
use crate::io::probe::{RewriteSafety, probe_rewrite_safety};
use crate::io::standard::StandardEngine;
use crate::io::{IoEngine, IoMode};
use crate::keys::KeyIndex;
use crate::logged::LoggedResult as _;

use crate::durable::DurableState;
use crate::read::ReadContext;
use crate::segment::pin::PinTable;
use crate::segment::reserve::SegmentAllocator;
use crate::segment::space::SpaceMap;
use crate::state::catalog::Catalog;
use crate::state::claim::PartsGuardRegistry;
use crate::state::description::DescriptionCache;
use crate::state::disk::Disk;
use crate::state::dropped::DroppedEntries;
use crate::state::ghosts::GhostTable;
use crate::state::keeps::ActiveKeeps;
use crate::state::orphans::OrphanQueue;
use crate::state::rules::PurgeRules;
use crate::stats::CacheCounters;
use crate::table;
use crate::write::budget::UploadBudget;
use crate::write::{WriteContext, keeps};

use crate::threads::ThreadQueues;
use crate::write::queue::PackQueue;
use crate::zero_copy::ZeroCopyManager;

mod superblock;

/// A cache whose threads are not started yet.
pub(crate) struct UnstartedCache {
    pub(crate) engine: Engine,
    pub(crate) place: FileAtPath,
    pub(crate) queues: ThreadQueues,
    pub(crate) info: CacheInfo,
    pub(crate) scrub_rate: u64,
}

/// The number of threads for blocking disk I/O.
const IO_THREADS: usize = 8;

/// Opens a cache, and releases `sizing_guard` once the file has all its space. Tests use `wrap_device` to wrap the file for fault
/// injection. Blocks.
pub(crate) fn open(
    builder: CacheBuilder,
    sizing_guard: Option<OwnedMutexGuard<()>>,
    wrap_device: impl FnOnce(Arc<CacheFile>) -> Arc<dyn Device>,
) -> Result<UnstartedCache, CacheError> {
    let started_at = Instant::now();
    let (size, planned_layout) = plan_layout(&builder)?;
    let is_portable = builder.io_mode == IoMode::Portable;
    let opened = CacheFile::open(&builder.path, size, FileAccess { portable: is_portable })?;
    let mut file = opened.file;
    let is_new_file = opened.is_new;
    let memory = builder.memory_pools.clone().map_or_else(MemoryPools::new, Ok)?;
    let buffers = memory.short.clone();
    let old_superblock =
        load_and_repair_superblock(&file, &builder, &planned_layout, is_new_file, &buffers)?;
    let was_formatted = old_superblock.is_none();
    let mut superblock = match old_superblock {
        Some(old_superblock) => old_superblock,
        None => format(&file, planned_layout, &builder, &buffers)?,
    };
    let size_from_share =
        || builder.size_percent.map(|_| clamp_to_max_size(size, &superblock.layout, &builder.path));
    if let Some(size) =
        builder.size.or_else(size_from_share).filter(|size| *size > superblock.layout.size)
    {
        grow(&mut file, &mut superblock, size, &builder, &buffers)?;
    }
    if !was_formatted && let Err(error) = file.fill_holes(&builder.path) {
        tracing::warn!(path = %builder.path.display(), %error, "the cache file has holes that cannot be preallocated, so writes fail once its file system is full; free some space, and restart");
    }
    drop(sizing_guard);
    let rewrite_safety = probe(&mut file, &buffers, superblock.layout.probe_offset, is_portable);
    if !is_portable && rewrite_safety.is_coherent {
        file.map().map_err(map_io_error(&builder, "mapping the cache file"))?;
    }
    let recovered = restore(&file, &mut superblock, &builder, &buffers, was_formatted)?;
    let backend = Backend::from_file(&builder, file, rewrite_safety, wrap_device)?;
    assemble(builder, backend, memory, &superblock, recovered, started_at)
}

/// Opens a cache on a simulated `device` instead of a file, for tests. Blocks.
#[cfg(all(test, not(loom)))]
pub(crate) fn open_on(
    builder: CacheBuilder,
    device: Arc<dyn Device>,
) -> Result<UnstartedCache, CacheError> {
    let started_at = Instant::now();
    let memory = builder.memory_pools.clone().map_or_else(MemoryPools::new, Ok)?;
    let buffers = memory.short.clone();
    let (_, planned_layout) = plan_layout(&builder)?;
    let old_superblock =
        load_and_repair_superblock(&*device, &builder, &planned_layout, false, &buffers)?;
    let was_formatted = old_superblock.is_none();
    let mut superblock =
        old_superblock.map_or_else(|| format(&*device, planned_layout, &builder, &buffers), Ok)?;
    let recovered = restore(&*device, &mut superblock, &builder, &buffers, was_formatted)?;
    // Leave these threads at normal priority. With the usual low priority, a busy machine would delay every step of a simulation.
    let blocking_pool = Arc::new(
        BlockingPool::with_thread_init(2, || {})
            .map_err(map_io_error(&builder, "starting a thread"))?,
    );
    let io = Arc::new(StandardEngine::new("portable", device.clone(), blocking_pool.clone()));
    let backend = Backend {
        device,
        io,
        blocking: blocking_pool,
        place: FileAtPath::nowhere(),
        sendfile_safe: false,
    };
    assemble(builder, backend, memory, &superblock, recovered, started_at)
}

/// A cache's storage device, with the I/O engine and thread pool that access it.
struct Backend {
    device: Arc<dyn Device>,
    io: Arc<dyn IoEngine>,
    blocking: Arc<BlockingPool>,
    place: FileAtPath,
    sendfile_safe: bool,
}

impl Backend {
    fn from_file(
        builder: &CacheBuilder,
        file: CacheFile,
        rewrite_safety: RewriteSafety,
        wrap_device: impl FnOnce(Arc<CacheFile>) -> Arc<dyn Device>,
    ) -> Result<Self, CacheError> {
        let file_at_path = FileAtPath::from_file(&builder.path, &file)
            .map_err(map_io_error(builder, "measuring the cache file"))?;
        let file = Arc::new(file);
        let blocking_pool = Arc::new(
            BlockingPool::new(IO_THREADS).map_err(map_io_error(builder, "starting a thread"))?,
        );
        let io = start_io_engine(builder.io_mode, &file, &blocking_pool)?;
        Ok(Self {
            device: wrap_device(file),
            io,
            blocking: blocking_pool,
            place: file_at_path,
            sendfile_safe: rewrite_safety.is_sendfile_safe,
        })
    }
}

fn map_io_error(
    builder: &CacheBuilder,
    operation: &'static str,
) -> impl FnOnce(io::Error) -> CacheError {
    move |source| CacheError::Io { what: operation, path: builder.path.clone(), source }
}

/// Recovers the index from the device. Rewrites the superblock if its format version is old or the journal was lost. `was_formatted` means
/// that the device was just formatted, so missing metadata is not damage.
fn restore(
    device: &dyn Device,
    superblock: &mut Superblock,
    builder: &CacheBuilder,
    buffers: &LargeBufferPool,
    was_formatted: bool,
) -> Result<RecoveredState, CacheError> {
    let Superblock { layout, secret, epoch, .. } = *superblock;
    let has_keeps = |index: &_| !keeps::used_slots(index, &layout, &secret).is_empty();
    let mut recovered = recover(device, &layout, epoch, builder.index_memory, has_keeps)
        .map_err(map_io_error(builder, "recovering the index"))?;
    for what in recovered.damage.iter().filter(|_| !was_formatted) {
        tracing::warn!(path = %builder.path.display(), what, "damaged metadata");
    }
    let needs_upgrade = superblock.version < VERSION;
    if needs_upgrade {
        // The format is upgraded only after recovery has read everything that the older version wrote. From here on, the older version
        // refuses the file.
        tracing::info!(path = %builder.path.display(), from = superblock.version, to = VERSION, "the cache file has a new format now; its objects stay");
    }
    if recovered.resume_point.has_lost_changes && !was_formatted {
        superblock.epoch = superblock.epoch.wrapping_add(1);
        // Start this epoch's segment sequence numbers in a new range, because data on disk still carries the numbers of earlier epochs. A
        // sequence number has 40 bits.
        recovered.space_map.skip_seq_to((superblock.epoch % 256) << 31);
    }
    if needs_upgrade || recovered.resume_point.has_lost_changes && !was_formatted {
        write_superblock(device, superblock, buffers)
            .map_err(map_io_error(builder, "writing the superblock"))?;
    }
    Ok(recovered)
}

/// The default size of a new cache: a whole block device, or [`DEFAULT_SIZE`].
fn default_size(builder: &CacheBuilder) -> u64 {
    let device_len = file::block_device_len(&builder.path)
        .ok_or_log("the cache file cannot be measured")
        .flatten()
        .unwrap_or(0);
    let aligned_len =
        device_len / u64::from(builder.block_size.max(1)) * u64::from(builder.block_size);
    if aligned_len > 0 { aligned_len } else { DEFAULT_SIZE }
}

/// The size and layout that a new cache would have.
pub(crate) fn plan_layout(builder: &CacheBuilder) -> Result<(u64, FileLayout), CacheError> {
    let size = match (builder.size, builder.size_percent) {
        (Some(size), _) => size,
        (None, Some(percent)) => share_of_space(&builder.path, percent)
            .map_err(map_io_error(builder, "measuring the free space for the cache file"))?,
        (None, None) => default_size(builder),
    };
    let layout = FileLayout::plan(size, builder.block_size, builder.average_object);
    Ok((size, layout.map_err(|error| geometry_error(&error))?))
}

fn geometry_error(error: &FormatError) -> CacheError {
    match error {
        FormatError::Field { what, value, reason } => {
            CacheError::Geometry { what, value: *value, reason: (*reason).to_owned() }
        }
        other => CacheError::Geometry { what: "cache size", value: 0, reason: other.to_string() },
    }
}

/// Tests two properties that sending without copies relies on: reads see the bytes of direct writes, and overwriting the file does not
/// change bytes that `sendfile` has already queued. The test overwrites the scratch area at `scratch_offset`. After an I/O error with
/// `O_DIRECT`, it switches `file` to buffered writes and tries again. If `is_portable` is set or the test cannot run, both properties are
/// reported as absent.
fn probe(
    file: &mut CacheFile,
    buffers: &LargeBufferPool,
    scratch_offset: u64,
    is_portable: bool,
) -> RewriteSafety {
    let nothing_safe = RewriteSafety { is_coherent: false, is_sendfile_safe: false };
    if is_portable {
        return nothing_safe;
    }
    let probe_len = usize::try_from(PROBE_BYTES).unwrap_or(BLOCK);
    let attempt = |file: &CacheFile| {
        let mut buffer = buffers.acquire(probe_len).map_err(io::Error::other)?;
        probe_rewrite_safety(file, &mut buffer, scratch_offset)
    };
    match attempt(file) {
        Ok(rewrite_safety) => rewrite_safety,
        // Some network and overlay file systems accept `O_DIRECT` and then refuse each write.
        Err(error) if file.is_direct() => {
            tracing::warn!(%error, "direct writes are refused here; writing through the page cache");
            file.disable_direct_io();
            attempt(file).unwrap_or(nothing_safe)
        }
        Err(error) => {
            tracing::warn!(%error, "the zero-copy probe failed; serving by copy");
            nothing_safe
        }
    }
}

fn start_io_engine(
    mode: IoMode,
    file: &Arc<CacheFile>,
    pool: &Arc<BlockingPool>,
) -> Result<Arc<dyn IoEngine>, CacheError> {
    let standard_engine = |name| {
        Ok(Arc::new(StandardEngine::new(name, file.clone(), pool.clone())) as Arc<dyn IoEngine>)
    };
    match mode {
        IoMode::Standard => standard_engine("standard"),
        IoMode::Portable => standard_engine("portable"),
        IoMode::Auto | IoMode::IoUring => match start_uring(file) {
            Ok(engine) => Ok(engine),
            Err(source) if mode == IoMode::IoUring => {
                Err(CacheError::EngineUnavailable { engine: "io_uring", source })
            }
            Err(error) => {
                tracing::info!(%error, "no io_uring here; using the standard backend");
                standard_engine("standard")
            }
        },
    }
}

fn start_uring(file: &Arc<CacheFile>) -> io::Result<Arc<dyn IoEngine>> {
    crate::io::uring::UringEngine::start(file.clone())
        .map(|engine| Arc::new(engine) as Arc<dyn IoEngine>)
}

fn build_pin_table(map: &SpaceMap, regions: u32) -> PinTable {
    let pins = PinTable::new(regions);
    for segment in map.segments() {
        pins.open(segment.first_region, segment.region_count, segment.seq);
        if !segment.is_open {
            pins.seal(segment.first_region);
        }
    }
    pins
}

/// Overwrites both checkpoint slots if a later recovery could otherwise start before a gap in the journal, or depend on a single copy.
fn mend_metadata(engine: &Engine, resume_point: &ResumePoint) -> Result<(), CacheError> {
    let write_both = || (0..2).try_for_each(|_| checkpoint::write(&engine.durable));
    if resume_point.has_gap {
        write_both().map_err(|source| engine.disk.io_error("writing a checkpoint", source))?;
    } else if resume_point.lacks_copy {
        let path = engine.disk.path.display();
        tracing::info!(%path, "a crash or a disk fault has damaged one copy of the index; writing it anew");
        if let Err(error) = write_both() {
            tracing::warn!(%path, %error, "the second copy of the index cannot be written; check the disk and its free space");
        }
    }
    Ok(())
}

fn assemble(
    builder: CacheBuilder,
    backend: Backend,
    memory: MemoryPools,
    superblock: &Superblock,
    recovered: RecoveredState,
    started_at: Instant,
) -> Result<UnstartedCache, CacheError> {
    let Superblock { epoch, secret, layout, .. } = *superblock;
    let Backend { device, io, blocking: blocking_pool, place, sendfile_safe } = backend;
    let (mapped, direct) =
        device.file().map_or((false, false), |file| (file.is_mapped(), file.is_direct()));
    let (committer, commits) = Committer::new(epoch, &recovered.resume_point);
    let (packer, small_objects) = PackQueue::new();
    let sendfile = mapped && sendfile_safe;
    let orphans = Arc::new(OrphanQueue::default());
    if let Some(search) = recovered.orphan_search {
        orphans.start_search(search);
    }
    let recovered_objects = recovered.index.client_object_count();
    let index_limit = recovered.index_memory;
    let max_entries = layout.max_entries().min(table::entries_in(index_limit));
    let RecoveredPurges { generation, rules } = recovered.purges;
    let pins = build_pin_table(&recovered.space_map, layout.regions);
    let counters = Arc::new(CacheCounters::default());
    let disk = Arc::new(Disk {
        pack_tail: Arc::default(),
        path: builder.path,
        layout,
        align: layout.alignment(),
        device,
        io,
        blocking_pool,
        memory,
        counters: counters.clone(),
        failed_flushes: Mutex::default(),
    });
    let catalog = Arc::new(Catalog {
        layout,
        secret,
        index: recovered.index,
        max_entries,
        segments: SegmentAllocator::new(recovered.space_map, pins, layout.regions),
        rules: PurgeRules::new(generation, rules, layout.max_rule_bytes()),
        descriptions: Arc::new(DescriptionCache::new(builder.metadata_cache)),
        dropped_entries: DroppedEntries::default(),
        parts_guards: PartsGuardRegistry::new(orphans.clone()),
        orphans,
        ghosts: GhostTable::new(layout.capacity(), max_entries),
        keeps: ActiveKeeps::new(layout, max_entries),
        clock: builder.clock,
        observer: builder.observer,
        counters,
    });
    let tracks_pages = disk.mapped_file().is_some_and(CacheFile::tracks_pages);
    let zero_copy = ZeroCopyManager::new(builder.zero_copy, tracks_pages, sendfile);
    let reads = ReadContext::new(
        disk.clone(),
        catalog.clone(),
        zero_copy,
        builder.verify_ahead,
        started_at,
    );
    let committer = Arc::new(committer);
    let max_storable_bytes = layout.capacity() / 8 * 7;
    let writes = WriteContext {
        io: disk.io.clone(),
        clock: catalog.clock.clone(),
        segments: catalog.segments.clone(),
        disk: disk.clone(),
        catalog: catalog.clone(),
        reads: Arc::new(reads),
        committer: committer.clone(),
        packer,
        budget: UploadBudget::new(&layout),
        kept_budget: UploadBudget::with_capacity(catalog.max_kept_bytes() / 3 * 4),
        parts_placed: 0.into(),
        default_ttl: builder.ttl,
        max_object: builder.max_object.unwrap_or(layout.size / 4).min(max_storable_bytes),
        max_storable_bytes,
        pin_wait: builder.pin_wait,
    };
    let keys = key_index_for(&catalog, recovered.key_write_count);
    let durable = DurableState::new(disk, catalog, committer, keys);
    let engine = Engine::new(writes, durable)?;
    mend_metadata(&engine, &recovered.resume_point)?;
    let info = CacheInfo {
        engine: engine.disk.io.name(),
        direct,
        mapped,
        sendfile,
        capacity: engine.disk.layout.capacity(),
        region_size: engine.disk.layout.region_size,
        regions: engine.disk.layout.regions,
        index_slots: engine.catalog.max_entries,
        index_bytes: engine.catalog.index.memory_bytes(),
        index_limit,
        max_object: engine.writes.max_object,
        recovered_objects,
        recovery_us: u64::try_from(started_at.elapsed().as_micros()).unwrap_or(u64::MAX),
    };
    let queues = ThreadQueues { commits, small_objects };
    Ok(UnstartedCache { engine, place, queues, info, scrub_rate: builder.scrub_rate })
}

/// Creates the key index for the recovered `catalog`. [`KeyIndex::new`] describes `stored_count`.
fn key_index_for(catalog: &Catalog, stored_count: Option<u64>) -> Arc<KeyIndex> {
    let is_empty = catalog.index.len() == 0;
    Arc::new(if is_empty { KeyIndex::for_empty_cache() } else { KeyIndex::new(stored_count) })
}
