//! Pure functions that compute the RAM cache's memory limit.
use std::time::Duration;

use super::system::MemoryCapacity;

/// The RAM cache is disabled by default if the disk cache has at most this many bytes, so that an unconfigured node uses little memory.
const SMALL_CACHE_BYTES: u64 = 1 << 30;
/// How fast another process is assumed to take memory: 4 GiB/s.
const GROWTH_BYTES_PER_MS: u64 = 4 << 20;
const MIN_CHECK_INTERVAL: Duration = Duration::from_millis(10);
pub(super) const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const MIN_HEADROOM_BYTES: u64 = 64 << 20;
/// Maximum memory left free for other processes. It is as much as they are assumed to allocate in the longest interval between two
/// measurements. A larger reserve would only shrink the RAM cache on a large, busy machine.
const MAX_HEADROOM_BYTES: u64 = 4 << 30;

/// Returns the default memory limit of the RAM cache, for a disk cache of `cache_size` bytes. Under a cgroup limit, the RAM cache may use
/// most of that limit, because it is meant for this process. Otherwise it may use only half of the machine's memory, which other processes
/// may share.
pub(crate) fn default_memory_limit(
    cache_size: u64,
    machine_memory: u64,
    cgroup_limit: Option<u64>,
) -> u64 {
    let max_bytes =
        cgroup_limit.map_or(machine_memory / 2, |limit| limit.saturating_sub(headroom(limit)));
    if cache_size > SMALL_CACHE_BYTES { cache_size.min(max_bytes) } else { 0 }
}

/// Returns the size to which the RAM cache can grow while the machine and each cgroup keep a reserve of free memory. `resident_bytes` is
/// the cache's current size in bytes.
pub(super) fn ceiling(resident_bytes: u64, capacities: &[MemoryCapacity]) -> u64 {
    let ceiling_of = |capacity| {
        resident_bytes
            .saturating_add(available_bytes(capacity))
            .saturating_sub(headroom(capacity.limit))
    };
    capacities.iter().map(ceiling_of).min().unwrap_or(u64::MAX)
}

/// Returns how many bytes can be allocated before the available memory of the machine or any cgroup falls to half of its reserve
/// (`headroom`).
pub(super) fn slack(capacities: &[MemoryCapacity]) -> u64 {
    let slack_of =
        |capacity| available_bytes(capacity).saturating_sub(headroom(capacity.limit) / 2);
    capacities.iter().map(slack_of).min().unwrap_or(u64::MAX)
}

/// Returns the delay until the next memory measurement. This is the time in which a fast-growing process could allocate `slack` bytes,
/// clamped to `MIN_CHECK_INTERVAL..=MAX_CHECK_INTERVAL`.
pub(super) fn next_check_delay(slack: u64) -> Duration {
    Duration::from_millis(slack / GROWTH_BYTES_PER_MS).clamp(MIN_CHECK_INTERVAL, MAX_CHECK_INTERVAL)
}

fn available_bytes(capacity: &MemoryCapacity) -> u64 {
    capacity.available.min(capacity.limit)
}

fn headroom(limit: u64) -> u64 {
    (limit / 8).clamp(MIN_HEADROOM_BYTES, MAX_HEADROOM_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn a_large_cache_gets_half_of_a_machine_or_a_cgroup_less_its_headroom() {
        for (size, limit, expected) in [
            (1024, None, 0),
            (1025, None, 1025),
            (100_000, None, 8192),
            (8192, Some(1024), 896),
            (8192, Some(256), 192),
            (8192, Some(50), 0),
        ] {
            let chosen = default_memory_limit(size * MIB, 16_384 * MIB, limit.map(|mib| mib * MIB));
            assert_eq!(chosen, expected * MIB, "{size} {limit:?}");
        }
    }

    #[test]
    fn frames_leave_a_headroom_and_short_memory_is_read_more_often() {
        // Limit and available memory of each room, the frames, their ceiling (all in MiB), and the pause in ms.
        for (rooms, resident, max_bytes, pause_ms) in [
            (&[(16_384, 15_000)][..], 0, 12_952, 1000),
            (&[(16_384, 2048)], 5000, 5000, 256),
            (&[(16_384, 1000)], 5000, 3952, 10),
            (&[(1_000_000, 50_000)], 0, 45_904, 1000),
            (&[(16_384, 15_000), (1024, 1000)], 0, 872, 234),
            (&[(16_384, 15_000), (1024, 128)], 872, 872, 16),
            (&[(16_384, 2000), (1024, 500)], 300, 252, 109),
            (&[(256, 100)], 100, 136, 17),
            (&[(256, 10)], 20, 0, 10),
        ] {
            let room = |&(limit, free): &(u64, u64)| MemoryCapacity {
                limit: limit * MIB,
                available: free * MIB,
            };
            let rooms: Vec<_> = rooms.iter().map(room).collect();
            let decided = (
                ceiling(resident * MIB, &rooms) / MIB,
                next_check_delay(slack(&rooms)).as_millis(),
            );
            assert_eq!(decided, (max_bytes, pause_ms), "{rooms:?}");
        }
        assert_eq!((ceiling(0, &[]), next_check_delay(slack(&[]))), (u64::MAX, MAX_CHECK_INTERVAL));
    }
}
