//! The faults that the simulator has found, each in its shortest form.
use std::time::Duration;

use super::disk::{Fault, FaultEffect};
use super::medium::{Crash, block_at};
use super::world::World;
use crate::device::Device;

const KEY: &str = "a/0";

/// A running cache with a flushed object of [`KEY`].
fn world() -> World {
    let mut world = World::new(1, 8 << 20, vec![KEY.to_owned()]);
    world.stride = u64::MAX;
    world.start(None);
    assert!(world.store_plain(KEY, 3000) && world.store_plain(KEY, 3000));
    world.settle();
    world
}

fn arm(world: &mut World, effect: FaultEffect, times: u64) {
    world.arm(Fault { effect, area: 0..u64::MAX, after: 0, times });
}

/// Checks several ways in which a power failure may leave the disk now.
fn power_may_fail(world: &mut World) {
    world.settle();
    world.stride = 1;
    (0..24).for_each(|_| world.check_now());
}

fn stored_again_for_good(mut world: World) {
    assert!(world.store_plain(KEY, 3000));
    power_may_fail(&mut world);
}

#[test]
fn an_unreadable_object_does_not_return_after_its_key_is_stored_again() {
    let mut world = world();
    // The second failure is that of the superblock, so the read is not repeated.
    arm(&mut world, FaultEffect::ReadError, 2);
    assert!(!world.read_whole(KEY));
    stored_again_for_good(world);
}

#[test]
fn a_discarded_object_does_not_return_after_its_key_is_stored_again() {
    let mut world = world();
    world.discard(KEY, None);
    stored_again_for_good(world);
}

#[test]
fn an_object_that_expired_after_a_renewal_does_not_return_after_its_key_is_stored_again() {
    let mut world = world();
    let (version, object) = world.look_up(KEY).expect("stored");
    let ttl = Some(Duration::from_millis(1));
    world.drive(world.cache().renew(&object, version.attributes(0), ttl)).expect("renewed");
    world.clock.advance(2);
    assert!(!world.read_whole(KEY));
    stored_again_for_good(world);
}

#[test]
fn a_removal_after_a_failed_flush_survives_a_power_failure() {
    let mut world = world();
    assert!(world.store_plain("unflushed", 10));
    arm(&mut world, FaultEffect::FlushError, 1);
    world.remove("other", None);
    world.remove(KEY, None);
    power_may_fail(&mut world);
}

#[test]
fn a_removal_in_a_journal_block_that_cannot_be_read_is_not_undone() {
    let mut world = world();
    world.remove(KEY, None);
    let layout = world.layout;
    let newest = world.cache().engine().committer.journal.head() - 1;
    world.crash(Crash::Kill, 8);
    for copy in layout.journal_offsets {
        let at = copy + newest % u64::from(layout.journal_blocks) * 4096;
        world.arm(Fault { effect: FaultEffect::ReadError, area: at..at + 1, after: 0, times: 9 });
    }
    world.start(None);
    assert!(!world.read_whole(KEY));
}

#[test]
fn an_outage_of_the_disk_during_recovery_does_not_empty_the_cache() {
    let mut world = world();
    // The first two reads are those of the superblocks.
    for after in 2..8 {
        world.crash(Crash::Kill, 8);
        let area = 0..world.layout.size;
        world.start(Some(Fault { effect: FaultEffect::ReadError, area, after, times: 20 }));
        world.disk.heal();
        assert!(world.read_whole(KEY), "after {after} reads");
    }
}

#[test]
fn an_extent_whose_record_was_lost_does_not_pass_for_the_next_one_in_its_place() {
    let mut world = world();
    assert!(world.store_plain("a/1", 3000));
    world.keys = vec!["a/1".to_owned()];
    let data = block_at(world.layout.data_offset);
    world.lose_power(|block| block < data);
    world.start(None);
    assert!(world.store_plain("a/1", 3000));
    power_may_fail(&mut world);
}

#[test]
fn a_new_header_does_not_serve_the_body_that_was_in_its_place_before() {
    let mut world = world();
    let versions = ["earlier", "later"].map(|key| {
        assert!(world.store_plain(key, 65_536));
        world.look_up(key).expect("stored").0
    });
    world.settle();
    let [earlier, later] =
        versions.map(|version| world.find_block(&version.body()[..64]).expect("a part"));
    // The body and its checksums, as they are if the place was reused and only the header was written.
    let mut body = vec![0; 65_536 + 4096];
    world.disk.read_at(&mut body, earlier).expect("read");
    world.disk.write_at(&body, later).expect("written");
    world.crash(Crash::Kill, 8);
    world.start(None);
    assert!(world.read_whole("earlier") && !world.read_whole("later"));
}
