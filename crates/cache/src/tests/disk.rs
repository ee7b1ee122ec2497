//! [`SimulatedDisk`], a medium behind a page cache, with faults and a record of all changes.
use std::io::{self, IoSlice};
use std::ops::Range;
use std::sync::Arc;

use parking_lot::{Condvar, Mutex, MutexGuard};
use straightway_testing::Random;

use super::medium::{Block, Crash, Medium, MediumEvent, block_at, read_blocks, tear};
use crate::device::Device;
use crate::format::BLOCK_BYTES;

/// The effect of a fault on a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FaultEffect {
    /// A read fails with EIO.
    ReadError,
    /// A write fails with EIO, after some of its sectors.
    WriteError,
    /// A write fails with ENOSPC, and changes nothing.
    NoSpace,
    /// A flush fails with EIO.
    FlushError,
    /// A write waits until [`SimulatedDisk::release`].
    WriteStall,
    /// A flush waits until [`SimulatedDisk::release`].
    FlushStall,
    /// The page cache is emptied before a read.
    DropPages,
}

/// A fault that lets `after` calls pass, and then hits `times` calls. Only reads and writes that begin in `area` count.
#[derive(Debug, Clone)]
pub(super) struct Fault {
    pub(super) effect: FaultEffect,
    pub(super) area: Range<u64>,
    pub(super) after: u64,
    pub(super) times: u64,
}

/// The device of a simulated cache.
pub(super) struct SimulatedDisk {
    state: Mutex<State>,
    released: Condvar,
}

struct State {
    medium: Medium,
    /// The page cache. Reads fill it, and writes pass by it.
    pages: Vec<Option<Block>>,
    events: Vec<MediumEvent>,
    faults: Vec<Fault>,
    /// Calls that have failed.
    errors: u64,
    /// Counts the calls of [`SimulatedDisk::release`].
    releases: u64,
    random: Random,
}

impl State {
    fn hits(&mut self, effect: FaultEffect, offset: Option<u64>) -> bool {
        let mut is_hit = false;
        for fault in &mut self.faults {
            if fault.effect == effect && offset.is_none_or(|at| fault.area.contains(&at)) {
                is_hit |= fault.after == 0;
                fault.times -= u64::from(fault.after == 0);
                fault.after = fault.after.saturating_sub(1);
            }
        }
        self.faults.retain(|fault| fault.times > 0);
        is_hit
    }

    fn record(&mut self, event: MediumEvent) {
        self.medium.apply(&event);
        self.events.push(event);
    }

    fn fail(&mut self, errno: i32) -> io::Result<()> {
        self.errors += 1;
        Err(io::Error::from_raw_os_error(errno))
    }
}

impl SimulatedDisk {
    pub(super) fn new(medium: Medium, seed: u64) -> Arc<Self> {
        let state = State {
            pages: vec![None; medium.blocks().len()],
            medium,
            events: Vec::new(),
            faults: Vec::new(),
            errors: 0,
            releases: 0,
            random: Random::new(seed),
        };
        Arc::new(Self { state: Mutex::new(state), released: Condvar::new() })
    }

    pub(super) fn arm(&self, fault: Fault) {
        self.state.lock().faults.push(fault);
    }

    /// Ends all faults. Flipped bits stay.
    pub(super) fn heal(&self) {
        self.state.lock().faults.clear();
        self.release();
    }

    /// Lets stalled calls go on, and stalls no others.
    pub(super) fn release(&self) {
        let mut state = self.state.lock();
        state.faults.retain(|fault| {
            !matches!(fault.effect, FaultEffect::WriteStall | FaultEffect::FlushStall)
        });
        state.releases += 1;
        self.released.notify_all();
    }

    /// Flips a bit on the medium. A cached page keeps the former value.
    pub(super) fn flip(&self, offset: u64, bit: usize) {
        let in_block = usize::try_from(offset).expect("a small disk") % BLOCK_BYTES;
        self.state.lock().record(MediumEvent::Flip(block_at(offset), in_block * 8 + bit));
    }

    pub(super) fn drop_pages(&self) {
        self.state.lock().pages.fill(None);
    }

    /// The changes since the last call.
    pub(super) fn take_events(&self) -> Vec<MediumEvent> {
        std::mem::take(&mut self.state.lock().events)
    }

    /// The disk as a crash at this moment leaves it.
    pub(super) fn after(&self, crash: Crash, random: &mut Random) -> Arc<Self> {
        Self::new(self.state.lock().medium.after(crash, random), random.next_u64())
    }

    /// Calls that have failed so far.
    pub(super) fn errors(&self) -> u64 {
        self.state.lock().errors
    }

    fn enter(&self, stall: FaultEffect, offset: Option<u64>) -> MutexGuard<'_, State> {
        let mut state = self.state.lock();
        if state.hits(stall, offset) {
            let releases = state.releases;
            self.released.wait_while(&mut state, |state| state.releases == releases);
        }
        state
    }

    fn enter_read(&self, offset: u64) -> MutexGuard<'_, State> {
        let mut state = self.state.lock();
        if state.hits(FaultEffect::DropPages, Some(offset)) {
            state.pages.fill(None);
        }
        state
    }
}

impl Device for SimulatedDisk {
    fn len(&self) -> u64 {
        (self.state.lock().pages.len() * BLOCK_BYTES) as u64
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let mut state = self.enter_read(offset);
        if state.hits(FaultEffect::ReadError, Some(offset)) {
            return state.fail(libc::EIO);
        }
        let State { medium, pages, .. } = &mut *state;
        let page = |block: usize| {
            Some(
                pages.get_mut(block)?.get_or_insert_with(|| medium.blocks()[block].clone()).clone(),
            )
        };
        let read = read_blocks(buffer, offset, page);
        if read == buffer.len() { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
    }

    fn read_now(&self, buffer: &mut [u8], offset: u64) -> io::Result<Option<usize>> {
        let State { medium, pages, .. } = &mut *self.enter_read(offset);
        let read = read_blocks(buffer, offset, |block| pages.get(block)?.clone());
        if read < buffer.len() {
            // As `preadv2`, it starts to read the missing pages.
            let missing =
                block_at(offset + read as u64)..=block_at(offset + buffer.len() as u64 - 1);
            for block in missing.take_while(|block| *block < medium.blocks().len()) {
                pages[block].get_or_insert_with(|| medium.blocks()[block].clone());
            }
        }
        Ok(Some(read))
    }

    fn write_at(&self, buffer: &[u8], offset: u64) -> io::Result<()> {
        self.write_vectored_at(&[IoSlice::new(buffer)], offset)
    }

    fn write_vectored_at(&self, buffers: &[IoSlice<'_>], offset: u64) -> io::Result<()> {
        let is_whole = |buffer: &IoSlice<'_>| buffer.len().is_multiple_of(BLOCK_BYTES);
        assert!(offset.is_multiple_of(BLOCK_BYTES as u64) && buffers.iter().all(is_whole));
        let chunks = buffers.iter().flat_map(|buffer| buffer.as_chunks::<BLOCK_BYTES>().0);
        let blocks: Vec<Block> = chunks.map(|block| Arc::new(*block)).collect();
        let first = block_at(offset);
        let mut state = self.enter(FaultEffect::WriteStall, Some(offset));
        if state.hits(FaultEffect::NoSpace, Some(offset)) {
            return state.fail(libc::ENOSPC);
        }
        state.pages[first..][..blocks.len()].fill(None);
        if state.hits(FaultEffect::WriteError, Some(offset)) {
            let mut torn = state.medium.blocks()[first..][..blocks.len()].to_vec();
            tear(&mut torn, &blocks, &mut state.random);
            state.record(MediumEvent::Write(first, torn));
            return state.fail(libc::EIO);
        }
        state.record(MediumEvent::Write(first, blocks));
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let mut state = self.enter(FaultEffect::FlushStall, None);
        if state.hits(FaultEffect::FlushError, None) {
            state.record(MediumEvent::FailedFlush);
            return state.fail(libc::EIO);
        }
        state.record(MediumEvent::Flush);
        Ok(())
    }
}
