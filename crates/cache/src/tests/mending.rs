//! A start mends each damaged copy of the metadata, so that the other copy may fail afterwards.
use super::disk::{Fault, FaultEffect};
use super::medium::Crash;
use super::world::World;
use crate::durable::checkpoint;
use crate::format::units::BLOCK_BYTES;

const KEY: &str = "a/0";

/// A running cache with an object of [`KEY`] that only the journal has.
fn world() -> World {
    let mut world = World::new(1, 8 << 20, vec![KEY.to_owned()]);
    world.stride = u64::MAX;
    world.start_without_sorted_keys();
    assert!(world.store_plain(KEY, 3000));
    world
}

fn restart_with_damage(world: &mut World, offset: u64) {
    world.crash(Crash::Kill, 8);
    world.disk.flip(offset + 100, 0);
    world.disk.drop_pages();
    world.start_without_sorted_keys();
}

/// The offsets of the newest journal block's copies.
fn journal_copies(world: &World) -> [u64; 2] {
    let newest = world.cache().engine().committer.journal.head() - 1;
    world.layout.journal_offsets.map(|offset| offset + newest * BLOCK_BYTES)
}

/// Writes a checkpoint, and returns the offset of its first page.
fn write_checkpoint(world: &World) -> u64 {
    let engine = world.cache().engine();
    let slot = usize::from(!engine.committer.journal.next_checkpoint().is_multiple_of(2));
    checkpoint::write(&engine.durable).expect("written");
    world.layout.checkpoint_offsets[slot] + BLOCK_BYTES
}

#[test]
fn the_copies_of_a_journal_block_may_fail_one_after_the_other() {
    for order in [[0, 1], [1, 0]] {
        let mut world = world();
        let copies = journal_copies(&world);
        for copy in order {
            restart_with_damage(&mut world, copies[copy]);
        }
        assert!(world.read_whole(KEY), "{order:?}");
    }
}

#[test]
fn the_journal_of_the_older_checkpoint_is_mended_too() {
    let mut world = world();
    let [first, second] = journal_copies(&world);
    for offset in [first, second, write_checkpoint(&world)] {
        restart_with_damage(&mut world, offset);
    }
    assert!(world.read_whole(KEY));
}

#[test]
fn the_older_checkpoint_is_mended() {
    let mut world = world();
    for offset in [write_checkpoint(&world), write_checkpoint(&world)] {
        restart_with_damage(&mut world, offset);
    }
    assert!(world.read_whole(KEY));
}

#[test]
fn a_crash_during_the_mending_leaves_an_intact_checkpoint() {
    for (crash, share) in (1..8).flat_map(|share| [(Crash::Kill, share), (Crash::Power, share)]) {
        let mut world = world();
        write_checkpoint(&world);
        let newest = write_checkpoint(&world);
        restart_with_damage(&mut world, newest);
        world.crash(crash, share);
        world.start_without_sorted_keys();
        assert!(world.read_whole(KEY), "{crash:?} at {share}");
    }
}

#[test]
fn a_start_with_sound_metadata_writes_no_checkpoint() {
    let mut world = world();
    write_checkpoint(&world);
    assert!(world.store_plain(KEY, 3000));
    world.crash(Crash::Kill, 8);
    world.start_without_sorted_keys();
    assert_eq!(world.cache().stats().checkpoints, 0);
}

#[test]
fn a_cache_opens_although_its_older_checkpoint_cannot_be_mended() {
    let mut world = world();
    let older = write_checkpoint(&world);
    write_checkpoint(&world);
    world.crash(Crash::Kill, 8);
    world.disk.flip(older, 0);
    world.disk.drop_pages();
    world.arm(Fault {
        effect: FaultEffect::WriteError,
        area: older..older + BLOCK_BYTES,
        after: 0,
        times: 9,
    });
    world.start_without_sorted_keys();
    assert!(world.disk.errors() > 0 && world.read_whole(KEY));
}
