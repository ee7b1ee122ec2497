//! The copy of a borrowed input, which the entries of its message share.
//!
//! A long copy is freed at about the same time as its input. glibc then returns the memory of both to the system, and faulting it in again
//! for the next message takes several times as long as receiving it. So the process keeps the memory of the last long copy.
use std::ops::RangeInclusive;
use std::sync::Mutex;

use bytes::Bytes;
use straightway_buffer::{Reason, count_copied};

/// The lengths of the copies whose memory is kept. Allocators keep that of shorter ones themselves.
const KEPT_BYTES: RangeInclusive<usize> = 128 << 10..=4 << 20;
/// A copy takes the kept memory only if that is at most this fraction longer, because Raft's log may hold the copy for a long time.
const MAX_WASTE_DIVISOR: usize = 4;

static KEPT: Mutex<Vec<u8>> = Mutex::new(Vec::new());

/// Leaves its memory in [`KEPT`] when it is dropped.
struct LongCopy(Vec<u8>);

pub(super) fn copy_input(input: &[u8]) -> Bytes {
    let len = input.len();
    count_copied(len, Reason::Gather);
    if !KEPT_BYTES.contains(&len) {
        return Bytes::copy_from_slice(input);
    }
    let mut copy = swap_kept(Vec::new());
    if !(len..=len + len / MAX_WASTE_DIVISOR).contains(&copy.capacity()) {
        // With a little room, because the next message is often a few bytes longer.
        copy = Vec::with_capacity((len + 1024).min(*KEPT_BYTES.end()));
    }
    copy.clear();
    copy.extend_from_slice(input);
    Bytes::from_owner(LongCopy(copy))
}

/// Exchanges `memory` with the kept memory. Never waits, and returns `memory` itself while another thread makes an exchange.
fn swap_kept(memory: Vec<u8>) -> Vec<u8> {
    match KEPT.try_lock() {
        Ok(mut kept) => std::mem::replace(&mut kept, memory),
        Err(_) => memory,
    }
}

impl AsRef<[u8]> for LongCopy {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for LongCopy {
    fn drop(&mut self) {
        swap_kept(std::mem::take(&mut self.0));
    }
}
