//! Loom models that run a reader concurrently with each kind of table change, on a table of four buckets.
use loom::sync::Arc;
use loom::thread;

use super::*;

fn location_at(unit: u64) -> Location {
    Location::new(unit, 9, 100)
}

/// Builds the `n`th test hash whose candidate buckets are `first_bucket` and `first_bucket + distance`.
fn hash(first_bucket: u64, distance: u64, n: u64) -> u64 {
    first_bucket << 62 | (distance - 1) << 30 | n
}

/// Creates a four-bucket table that can grow to five, and inserts each hash with a distinct location.
fn table(hashes: impl IntoIterator<Item = u64>) -> Arc<IndexTable> {
    let table = IndexTable::new(5 * BUCKET_BYTES);
    for (hash, unit) in hashes.into_iter().zip(1..) {
        assert_eq!(table.insert(hash, location_at(unit)), Ok(None));
    }
    Arc::new(table)
}

/// Runs `read` concurrently with `write`, and returns the result of `read`.
#[expect(clippy::expect_used, reason = "a model fails by a panic")]
fn run_concurrently<T: 'static>(
    table: &Arc<IndexTable>,
    read: impl FnOnce(&IndexTable) -> T + 'static,
    write: impl FnOnce(&IndexTable),
) -> T {
    let reader = {
        let table = table.clone();
        thread::spawn(move || read(&table))
    };
    write(table);
    reader.join().expect("the reader is content")
}

/// An entry that moves to make room for another one is found at every moment.
#[test]
fn a_move_hides_nothing() {
    loom::model(|| {
        let moving_hash = hash(0, 3, 0);
        let other_hashes = (1..4).map(|n| hash(0, 1, n)).chain((0..4).map(|n| hash(1, 3, n)));
        let table = table([moving_hash].into_iter().chain(other_hashes));
        let new_hash = hash(0, 1, 9);
        let locations = run_concurrently(
            &table,
            move |table| (table.find(moving_hash), table.find(new_hash)),
            |table| assert_eq!(table.insert(new_hash, location_at(90)), Ok(None)),
        );
        assert_eq!(locations.0, Some(location_at(1)));
        assert!(locations.1.is_none() || locations.1 == Some(location_at(90)), "{locations:?}");
        let bucket = table.locate(moving_hash).map(|(slot, _)| slot.bucket);
        assert_eq!((bucket, table.find(new_hash)), (Some(3), Some(location_at(90))));
    });
}

/// Entries are found at every moment while the table grows, whether their bucket changes or not.
#[test]
fn a_growth_hides_nothing() {
    loom::model(|| {
        // This hash maps to the last bucket at every table size, so growing the table moves it.
        let moving_hash = u64::MAX << 32;
        let staying_hash = hash(1, 1, 0);
        let table = table([moving_hash, staying_hash]);
        let locations = run_concurrently(
            &table,
            move |table| (table.find(moving_hash), table.find(staying_hash)),
            |table| assert!(table.grow(9, &mut table.writing.lock())),
        );
        assert_eq!(locations, (Some(location_at(1)), Some(location_at(2))));
        assert_eq!(table.locate(moving_hash).map(|(slot, _)| slot.bucket), Some(4));
    });
}

/// An overwritten key is found at its old or its new place.
#[test]
fn an_overwrite_has_no_gap() {
    loom::model(|| {
        let table = table([1]);
        let location = run_concurrently(
            &table,
            |table| table.find(1),
            |table| assert_eq!(table.insert(1, location_at(50)), Ok(Some(location_at(1)))),
        );
        assert!(
            location == Some(location_at(1)) || location == Some(location_at(50)),
            "{location:?}"
        );
    });
}

/// When a slot is reused for another key, no reader gets the location of the wrong key.
#[test]
fn a_removal_leaves_no_place_to_another_key() {
    loom::model(|| {
        let table = table([1]);
        let locations = run_concurrently(
            &table,
            |table| (table.find(2), table.find(1)),
            |table| {
                assert_eq!(table.remove(1), Some(location_at(1)));
                assert_eq!(table.insert(2, location_at(20)), Ok(None));
            },
        );
        assert!([None, Some(location_at(20))].contains(&locations.0), "{locations:?}");
        assert!([None, Some(location_at(1))].contains(&locations.1), "{locations:?}");
    });
}

/// Updating a use counter never undoes a concurrent overwrite, removal or move.
#[test]
fn a_mark_of_use_brings_nothing_back() {
    loom::model(|| {
        let moving_hash = u64::MAX << 32;
        let table = table([1, 2, moving_hash]);
        run_concurrently(
            &table,
            move |table| {
                table.touch(1, location_at(1));
                table.touch(2, location_at(2));
                table.touch(moving_hash, location_at(3));
            },
            |table| {
                assert!(table.insert(1, location_at(50)).is_ok());
                assert!(table.remove(2).is_some());
                assert!(table.grow(9, &mut table.writing.lock()));
            },
        );
        assert_eq!((table.find(1), table.find(2), table.len()), (Some(location_at(50)), None, 2));
        assert!(
            table.find(moving_hash).is_some_and(|location| location.is_same_extent(location_at(3)))
        );
    });
}
