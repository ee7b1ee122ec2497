//! Fingerprints are the same in every process, and differ between layouts.
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::hash::BuildHasherDefault;

use rkyv::hash::FxHasher64;
use straightway_codec::{Codec, RkyvCodec, WireType, fingerprint};

use crate::kit::{pool, wire_type};

thread_local! {
    /// Chooses the keys of the examples.
    static KEYS: Cell<(u32, u32)> = const { Cell::new((0, 20)) };
}

fn numbers() -> impl Iterator<Item = u32> {
    let (first, count) = KEYS.get();
    (first..first + count).map(|number| number * number * 31)
}

fn entries<C: FromIterator<(String, V)>, V: From<u32>>() -> C {
    numbers().map(|number| (format!("the key {number}"), number.into())).collect()
}

#[derive(
    rkyv::Archive,
    rkyv::Serialize,
    rkyv::Deserialize,
    serde::Serialize,
    serde::Deserialize,
    Hash,
    PartialEq,
    Eq,
)]
#[rkyv(derive(Hash, PartialEq, Eq))]
enum Key {
    Even(u32, bool),
    Odd { name: Option<String> },
}

fn key(number: u32) -> Key {
    if number.is_multiple_of(2) {
        Key::Even(number, true)
    } else {
        Key::Odd { name: Some(number.to_string()) }
    }
}

type SeedlessMap = HashMap<String, u32, BuildHasherDefault<FxHasher64>>;

wire_type!(struct Map { map: HashMap<String, u32> } = Self { map: entries() });
wire_type!(struct WideMap { map: HashMap<String, u64> } = Self { map: entries() });
wire_type!(struct Set { set: HashSet<u32> } = Self { set: numbers().collect() });
wire_type!(struct Keys { set: HashSet<Key> } = Self { set: numbers().map(key).collect() });
wire_type!(struct Sorted { map: BTreeMap<String, u32> } = Self { map: entries() });
wire_type! {
    struct Seedless { map: SeedlessMap }
    = Self { map: entries() }
}
wire_type! {
    struct Nested { maps: Vec<HashMap<u32, SeedlessMap>> }
    = Self { maps: vec![numbers().map(|number| (number, entries())).collect()] }
}
wire_type! {
    struct Hidden { #[serde(skip)] map: HashMap<String, u32> } = Self { map: entries() }
}
wire_type! {
    struct Listed { #[rkyv(with = rkyv::with::AsVec)] map: HashMap<String, u32> }
    = Self { map: entries() }
}
wire_type! {
    struct Before { a: u32, b: u32, map: HashMap<String, u32> }
    = Self { a: 1, b: 2, map: entries() }
}
wire_type! {
    struct Swapped { b: u32, a: u32, map: HashMap<String, u32> }
    = Self { a: 1, b: 2, map: entries() }
}
wire_type! {
    struct After { map: HashMap<String, u32>, a: u32, b: u32 }
    = Self { a: 1, b: 2, map: entries() }
}

/// The different results of repeated calls.
fn results(act: impl Fn() -> u32) -> BTreeSet<u32> {
    (0..24).map(|_| act()).collect()
}

fn checksum_of_archive<T: WireType>() -> u32 {
    let archive = RkyvCodec.encode(&T::example(), &pool()).expect("encoded");
    let sum = crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32Iscsi, &archive);
    u32::try_from(sum).expect("32 bits")
}

/// Peers exchange the checksum of the archive, so it has to stay the fingerprint wherever the archive never varies.
fn assert_stable<T: WireType>() {
    for keys in [(0, 0), (0, 1), (0, 2), (1, 2), (2, 2), (3, 2), (0, 3), (3, 3), (5, 4), (0, 12)] {
        KEYS.set(keys);
        let fingerprints = results(fingerprint::<T>);
        assert_eq!(fingerprints.len(), 1, "{} {keys:?}", T::NAME);
        let first = checksum_of_archive::<T>();
        if (0..64).all(|_| checksum_of_archive::<T>() == first) {
            assert_eq!(fingerprints, [first].into(), "{} {keys:?}", T::NAME);
        }
    }
}

#[test]
fn a_fingerprint_does_not_depend_on_the_order_of_a_hash_table() {
    assert_stable::<Map>();
    assert_stable::<Set>();
    assert_stable::<Keys>();
    assert_stable::<Sorted>();
    assert_stable::<Seedless>();
    assert_stable::<Nested>();
    assert_stable::<Listed>();
    assert_eq!(results(fingerprint::<Hidden>).len(), 1);
}

/// Golden values, because peers of other versions compare them.
#[test]
fn fingerprints_of_hash_tables_are_frozen() {
    assert_eq!([fingerprint::<Map>(), fingerprint::<Keys>()], [2_092_480_069, 876_173_060]);
}

#[test]
fn layouts_with_hash_tables_are_told_apart() {
    let fingerprints = [
        fingerprint::<Map>(),
        fingerprint::<WideMap>(),
        fingerprint::<Sorted>(),
        fingerprint::<Listed>(),
        fingerprint::<Before>(),
        fingerprint::<Swapped>(),
        fingerprint::<After>(),
    ];
    assert_eq!(BTreeSet::from(fingerprints).len(), fingerprints.len());
}
