//! The check of the fuzz target `cache_file`, on seeded inputs. `MUTATION_SEED` and `MUTATION_CASES` make a search of their own.
#![allow(clippy::expect_used, reason = "a test that cannot go on says so")]
mod checks;

use std::sync::atomic::{AtomicUsize, Ordering};

use straightway_testing::{CountingAllocator, random_bytes};

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator::new();

/// Panics on any thread. The cache only logs those of its own threads.
static PANICS: AtomicUsize = AtomicUsize::new(0);

/// Limit on all allocations for one file together.
const MAX_ALLOCATED_BYTES: u64 = 200 << 20;

#[test]
fn a_damaged_file_is_refused_or_serves_only_right_bytes() {
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        PANICS.fetch_add(1, Ordering::Relaxed);
        print(panic);
    }));
    let setting = |name, usual| std::env::var(name).map_or(usual, |text| text.parse().expect(name));
    let first: u64 = setting("MUTATION_SEED", 0);
    let cases: u64 = setting("MUTATION_CASES", 24);
    let sample = checks::Sample::new();
    assert_eq!(sample.check(&[]), Some(6), "the undamaged file has all objects");
    let seeded = (first..first + cases).map(|seed| {
        println!("MUTATION_SEED={seed}");
        let edits = 1 + usize::try_from(seed % 4).expect("small");
        random_bytes(seed, edits * checks::EDIT_BYTES)
    });
    // Each checkpoint in turn claims to begin far behind the end of the journal.
    let far_starts = sample.places_of(b"SwChkHed").map(|place| vec![place, 24, 0, 7, 40, 1]);
    for input in far_starts.chain(seeded) {
        let watch = ALLOCATOR.watch();
        sample.check(&input);
        let (_, bytes) = watch.finish();
        assert!(bytes < MAX_ALLOCATED_BYTES, "{bytes} bytes were allocated");
        assert_eq!(PANICS.load(Ordering::Relaxed), 0, "a thread of the cache panicked");
    }
}
