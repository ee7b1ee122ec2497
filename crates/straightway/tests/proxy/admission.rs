//! A body above a quarter of the cache is stored unless it would push out hot responses.
use straightway_testing::wait_until;

use crate::origins::{Front, Origin, Reply, is_hit};
use crate::ranges::{FRESH, File, MIB, TAG};

const NO_ROOM: &str = "straightway; fwd=uri-miss; detail=no-room";
const STORED: &str = "straightway; fwd=uri-miss; stored";
/// With these, [`LARGE_BYTES`] are just above 7/8 of the cache. So no slice that is slow to be removed can evict one of them.
const SMALL_MIB: usize = 16;
const LARGE_BYTES: usize = 36 * MIB;

/// A node with a cache of 64 MiB, and this many responses of 1 MiB that were asked for once.
fn start(origin: &Origin, small: usize) -> Front {
    let node = Front::start_with(origin, |settings, _| settings.size = 64 * MIB as u64);
    let reply = Reply::ok(vec![7; MIB]).with(FRESH);
    origin.otherwise(move |_| reply.clone());
    for number in 0..small {
        node.keep(origin, &format!("/{number}"));
    }
    node
}

fn hit_small(node: &Front) {
    for number in 0..SMALL_MIB {
        node.hit(&format!("/{number}"), &[]);
    }
}

/// The whole response to a request without a range. Its origin says that it has ranges only if the body `is_sliced`.
fn whole(file: &File, is_sliced: bool) -> Reply {
    if is_sliced { file.whole() } else { Reply::ok(file.body.clone()).with(FRESH).with(TAG) }
}

fn serve(origin: &Origin, file: &File, whole: Reply) {
    let file = file.clone();
    origin.decides("/large", move |asked| {
        asked.field("range").map_or(whole.clone(), |_| file.reply(asked))
    });
}

/// The `Cache-Status` of a download that leaves once no other client can join a whole body that is not kept.
fn status(node: &Front) -> String {
    let mut client = node.open("GET", "/large", &[]);
    client.next(2 * MIB);
    client.head.header("cache-status").unwrap().to_owned()
}

fn wait_until_gone(node: &Front) {
    wait_until("its head is removed", || !node.keys().iter().any(|key| key.ends_with("/large")));
}

#[test]
fn a_large_body_takes_the_place_of_responses_that_were_not_asked_for_again() {
    let file = File::new(1, LARGE_BYTES, &[FRESH, TAG]);
    for is_sliced in [false, true] {
        let origin = Origin::start();
        let node = start(&origin, 2 * SMALL_MIB);
        serve(&origin, &file, whole(&file, is_sliced));
        assert_eq!(status(&node), STORED);
    }
}

#[test]
fn a_large_body_takes_the_free_space_beside_hot_responses() {
    let origin = Origin::start();
    let node = start(&origin, SMALL_MIB);
    hit_small(&node);
    File::new(1, 17 * MIB, &[FRESH, TAG]).serve(&origin, "/large");
    assert_eq!(status(&node), STORED);
}

#[test]
fn a_large_body_is_shared_beside_hot_responses_and_stored_once_they_are_idle() {
    let file = File::new(1, LARGE_BYTES, &[FRESH, TAG]);
    for is_sliced in [false, true] {
        let origin = Origin::start();
        let node = start(&origin, SMALL_MIB);
        hit_small(&node);
        let (first, hold) = whole(&file, is_sliced).held_at(1000);
        serve(&origin, &file, first);
        let mut clients = [(); 2].map(|()| node.open("GET", "/large", &[]));
        hold.release();
        for piece in file.body.chunks(MIB / 8) {
            for client in &mut clients {
                assert!(client.next(piece.len()) == piece, "other bytes");
            }
        }
        drop(clients);
        let asked = origin.asked("/large");
        assert_eq!(asked.iter().filter(|asked| asked.field("range").is_none()).count(), 1);
        wait_until_gone(&node);
        hit_small(&node);
        serve(&origin, &file, whole(&file, is_sliced));
        for _ in 0..3 {
            assert_eq!(status(&node), NO_ROOM);
            wait_until_gone(&node);
        }
        assert_eq!(status(&node), STORED);
    }
}

#[test]
fn the_missing_slices_of_a_large_body_need_room_too() {
    let origin = Origin::start();
    let file = File::new(1, LARGE_BYTES, &[FRESH, TAG]);
    let node = start(&origin, SMALL_MIB);
    file.serve(&origin, "/large");
    assert_eq!(node.get("/large", &["range: bytes=0-99"]).status, 206);
    let first_slice = ["range: bytes=0-99", "cache-control: only-if-cached"];
    wait_until("the first slice is stored", || is_hit(&node.get("/large", &first_slice)));
    hit_small(&node);
    assert!(node.get("/large", &[]).body == file.body, "other bytes");
    wait_until_gone(&node);
}
