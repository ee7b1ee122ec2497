//! Long responses in frames: hits need no disk, and clients get right bytes however the frames turn over.
use straightway::cache::RawDiskCache;
use straightway_testing::wait_until;

use crate::delivery::damage;
use crate::origins::{Front, Origin, is_hit};
use crate::ranges::{FRESH, File, MIB, SLICE, TAG};

fn cache(node: &Front) -> &RawDiskCache {
    node.node().state().cache()
}

fn start(origin: &Origin, memory: usize) -> Front {
    let node = Front::start_with(origin, |settings, _| settings.size = 256 << 20);
    cache(&node).set_memory(memory as u64);
    node
}

#[test]
fn a_response_is_received_into_frames_and_its_first_hit_needs_no_disk() {
    let origin = Origin::start();
    let node = start(&origin, 128 * MIB);
    for (seed, len) in [(1, 70_000), (2, 3 * MIB + 1), (3, 2 * SLICE + 100_000)] {
        let file = File::new(seed, len, &[FRESH, TAG]);
        let target = format!("/{len}");
        file.serve(&origin, &target);
        assert!(node.keep(&origin, &target).body == file.body, "{len}: other bytes");
        assert!(node.hit(&target, &[]).body == file.body, "{len}: other bytes");
        let range = node.hit(&target, &["range: bytes=60000-"]);
        assert!(range.body == file.body[60_000..], "{len}: other bytes");
    }
    let paths = cache(&node).zero_copy_stats_now();
    let memory = cache(&node).memory_stats();
    assert_eq!((paths.cold_reads, paths.bytes_copied, memory.bytes_from_disk), (0, 0, 0));
    assert!(memory.bytes_from_memory > 4 * SLICE as u64, "{memory:?}");
    assert!(cache(&node).large_buffer_pools().iter().all(|pool| pool.stats().allocations == 0));
}

#[test]
fn clients_that_stall_get_their_bytes_after_all_frames_were_used_again() {
    let origin = Origin::start();
    let node = start(&origin, 16 * MIB);
    let files =
        [0, 1, 2].map(|seed| (format!("/{seed}"), File::new(seed, 12 * MIB, &[FRESH, TAG])));
    for (target, file) in &files {
        file.serve(&origin, target);
        node.keep(&origin, target);
    }
    let stalled: Vec<_> = (0..6)
        .map(|number| (number * MIB, &files[number % 2]))
        .map(|(at, (target, file))| {
            (node.open("GET", target, &[&format!("range: bytes={at}-")]), &file.body[at..])
        })
        .collect();
    for (target, file) in files.iter().rev() {
        assert!(node.hit(target, &[]).body == file.body, "{target}: other bytes");
    }
    assert!(cache(&node).memory_stats().resident <= 16 << 20);
    cache(&node).set_memory(0);
    for (client, expected) in stalled {
        assert!(client.rest().unwrap() == expected, "other bytes");
    }
    wait_until("the memory is given back", || {
        cache(&node).set_memory(0);
        cache(&node).memory_stats().resident == 0
    });
}

#[test]
fn slices_are_verified_at_their_turn_and_a_damaged_one_is_fetched_again_alone() {
    let file = File::new(1, 4 * SLICE, &[FRESH, TAG]);
    for memory in [0, 64 << 20] {
        let origin = Origin::start();
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("test.cache");
        let start = || {
            let node = Front::start_with(&origin, |settings, _| {
                settings.cache = path.clone();
                settings.size = 256 << 20;
                settings.verify_ahead = SLICE as u64;
            });
            cache(&node).set_memory(memory);
            node
        };
        file.serve(&origin, "/a");
        let node = start();
        node.keep(&origin, "/a");
        node.hit("/a", &[]);
        drop(node);
        damage(&path, &file.body[3 * SLICE + MIB..]);
        let node = start();
        let before = origin.asked("/a").len();
        let client = node.open("GET", "/a", &[]);
        assert!(is_hit(&client.head), "the last slice was read before the head was sent");
        assert!(client.rest().unwrap() == file.body, "other bytes");
        assert!(node.hit("/a", &[]).body == file.body, "other bytes");
        // On a busy machine, the rest of the slice may be asked for once more.
        let asked = origin.asked("/a");
        let ranges: Vec<_> = asked[before..].iter().map(|asked| asked.field("range")).collect();
        let last = format!("bytes={}-{}", 3 * SLICE, 4 * SLICE - 1);
        assert!(ranges.first() == Some(&Some(&*last)) && ranges.len() <= 2, "{ranges:?}");
    }
}
