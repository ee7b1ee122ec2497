//! `compat::ZeroCopySystem` checks types, follows its strategies and counts its fallbacks.
use std::collections::VecDeque;
use std::time::Duration;

use rkyv::rancor::{Fallible, Source};
use straightway_codec::compat::{Encoding, OptimizationStrategy, Peer, ZeroCopySystem};

fn peer() -> Peer {
    Peer::new(Encoding::Rkyv)
}

/// A system with the types `text` and `title`, which both follow `strategies`.
fn system_with(strategies: &[OptimizationStrategy]) -> ZeroCopySystem {
    let mut system = ZeroCopySystem::new(64 << 10);
    for name in ["text", "title"] {
        system.registry.register_type::<String>(name, 1).unwrap();
        system.optimizer.apply_optimizations(name, strategies.to_vec());
    }
    system
}

fn compress(threshold: usize) -> OptimizationStrategy {
    OptimizationStrategy::Compress { type_name: "text".to_owned(), threshold }
}

fn cache(ttl: Duration) -> OptimizationStrategy {
    OptimizationStrategy::Cache { type_name: "text".to_owned(), ttl }
}

fn encode(system: &mut ZeroCopySystem, text: &str) -> Vec<u8> {
    system.encode("text", &text.to_owned(), &peer()).unwrap().1
}

fn decode(system: &ZeroCopySystem, name: &str, bytes: &[u8]) -> Option<String> {
    let text = system.decode(name, Encoding::Rkyv, bytes, &mut peer()).ok();
    assert_eq!(system.registry.validate_type(name, bytes).is_ok(), text.is_some());
    text
}

#[test]
fn only_an_encoded_value_must_have_the_registered_type() {
    let mut system = ZeroCopySystem::new(0);
    system.registry.register_type::<u64>("cents", 1).unwrap();
    system.registry.add_alias("price", "cents");
    for (name, encoding) in [("cents", Encoding::Rkyv), ("price", Encoding::Json)] {
        let peer = Peer::new(encoding);
        let error = system.encode(name, &"tea".to_owned(), &peer).unwrap_err().to_string();
        assert!(error.contains("String") && error.contains("u64"), "{error}");
        assert!(system.encode(name, &-1_i64, &peer).is_err());
    }
    let mut peer = peer();
    let (encoding, bytes) = system.encode("price", &320_u64, &peer).unwrap();
    assert_eq!(system.decode::<i64>("cents", encoding, &bytes, &mut peer), Ok(320));

    system.registry.register_type::<Vec<u8>>("cents", 2).unwrap();
    assert!(system.encode("cents", &320_u64, &peer).is_err());
    assert!(system.encode("cents", &VecDeque::from([1_u8]), &peer).is_ok(), "the same archive");
}

#[derive(rkyv::Archive, rkyv::Deserialize, serde::Serialize)]
struct OnlyJson;

impl<S: Fallible<Error: Source> + ?Sized> rkyv::Serialize<S> for OnlyJson {
    fn serialize(&self, _: &mut S) -> Result<Self::Resolver, S::Error> {
        Err(Source::new(std::io::Error::other("not for archives")))
    }
}

#[test]
fn a_value_that_rkyv_refuses_is_counted_as_a_fallback() {
    let mut system = ZeroCopySystem::new(0);
    system.registry.register_type::<OnlyJson>("odd", 1).unwrap();
    for peer in [peer(), Peer::new(Encoding::Json), peer()] {
        assert_eq!(system.encode("odd", &OnlyJson, &peer), Ok((Encoding::Json, b"null".to_vec())));
    }
    assert_eq!(system.fallback.stats().invalid_payload, 2);
    system.optimizer.apply_optimizations("odd", vec![cache(Duration::MAX)]);
    for _ in 0..2 {
        assert_eq!(system.encode_cached("odd", 1, &OnlyJson, &peer()).unwrap().0, Encoding::Json);
    }
    assert_eq!(system.fallback.serialization_failures(), 4);
}

#[test]
fn a_message_that_does_not_shrink_has_frozen_bytes() {
    let frozen = b"SWtype\0\0\x87\x37\xd1\x23\x18\0\0\0tea\xff\xff\xff\xff\xff";
    for mut system in [system_with(&[]), system_with(&[compress(0)])] {
        assert_eq!(encode(&mut system, "tea"), frozen);
        assert_eq!(decode(&system, "text", frozen).unwrap(), "tea");
    }
}

#[test]
fn archives_are_compressed_from_the_threshold_on() {
    let text = "tea ".repeat(500);
    let mut receiver = system_with(&[]);
    let plain = encode(&mut receiver, &text);
    assert_eq!(encode(&mut system_with(&[compress(plain.len() + 1)]), &text), plain);

    let mut sender = system_with(&[compress(plain.len())]);
    let packed = encode(&mut sender, &text);
    assert_eq!(packed.capacity() < 100, cfg!(feature = "zstd"));
    assert_eq!(decode(&receiver, "text", &packed).unwrap(), text);
    assert_eq!(decode(&receiver, "title", &packed), None);
    assert_eq!(sender.optimizer.type_stats("text").unwrap().total_size, plain.len() as u64);
    let (_, json) = sender.encode("text", &text, &Peer::new(Encoding::Json)).unwrap();
    assert_eq!(json, serde_json::to_vec(&text).unwrap());
}

#[test]
#[cfg(feature = "zstd")]
fn a_compressed_archive_is_whole_and_expands_to_16_mib_at_most() {
    let mut system = system_with(&[compress(0)]);
    let packed = encode(&mut system, &"a".repeat((16 << 20) - 8));
    assert!(packed.len() < 10_000);
    let is_accepted = |system: &ZeroCopySystem, frame: &[u8]| {
        let len = u32::try_from(16 + frame.len()).unwrap().to_le_bytes();
        decode(system, "text", &[&packed[..12], &len, frame].concat()).is_some()
    };
    assert!(is_accepted(&system, &packed[16..]));
    for len in [16, 20, packed.len() - 1] {
        assert!(!is_accepted(&system, &packed[16..len]), "{len}");
    }
    let plain = encode(&mut system, &"a".repeat(16 << 20));
    assert!(decode(&system, "text", &plain).is_some());
    assert!(!is_accepted(&system, &zstd::bulk::compress(&plain[16..], 1).unwrap()));
}

#[test]
fn a_cached_message_is_serialised_once_in_its_lifetime() {
    let text = "tea ".repeat(500);
    for (strategies, count) in [
        (vec![], 3),
        (vec![cache(Duration::ZERO)], 3),
        (vec![cache(Duration::MAX), compress(0)], 1),
    ] {
        let expected = (Encoding::Rkyv, encode(&mut system_with(&strategies), &text));
        let mut system = system_with(&strategies);
        for _ in 0..3 {
            assert_eq!(system.encode_cached("text", 7, &text, &peer()).unwrap(), expected);
        }
        assert_eq!(system.optimizer.type_stats("text").unwrap().serialization_count, count);
    }
}

#[test]
fn a_cached_message_serves_only_its_key_type_encoding_and_strategies() {
    let mut system = system_with(&[cache(Duration::MAX)]);
    let mut text = String::new();
    let mut assert_fresh = |system: &mut ZeroCopySystem, name, key, peer| {
        text.push('a');
        assert_eq!(
            system.encode_cached(name, key, &text, &peer),
            system.encode(name, &text, &peer)
        );
    };
    assert_fresh(&mut system, "text", 1, peer());
    assert_fresh(&mut system, "text", 2, peer());
    assert_fresh(&mut system, "title", 1, peer());
    assert_fresh(&mut system, "text", 1, Peer::new(Encoding::Json));
    system.registry.register_type::<String>("text", 2).unwrap();
    assert_fresh(&mut system, "text", 1, peer());
    assert!(system.encode_cached("text", 1, &7_u64, &peer()).is_err());
    system.optimizer.apply_optimizations("text", vec![cache(Duration::ZERO)]);
    assert_fresh(&mut system, "text", 1, peer());
}

#[test]
fn a_message_above_1_mib_is_not_cached() {
    for (len, count) in [(1 << 20, 1), ((1 << 20) + 8, 2)] {
        let mut system = system_with(&[cache(Duration::MAX)]);
        let text = "a".repeat(len - encode(&mut system_with(&[]), "").len());
        for _ in 0..2 {
            assert_eq!(system.encode_cached("text", 7, &text, &peer()).unwrap().1.len(), len);
        }
        assert_eq!(system.optimizer.type_stats("text").unwrap().serialization_count, count);
    }
}

#[test]
fn each_name_keeps_its_own_statistics_across_many_types_and_replaced_registries() {
    let mut system = ZeroCopySystem::new(0);
    let mut names: Vec<String> = (0..40).map(|number| number.to_string()).collect();
    for _ in 0..2 {
        system.registry = ZeroCopySystem::new(0).registry;
        names.reverse();
        for name in &names {
            system.registry.register_type::<u64>(name, 1).unwrap();
        }
        for name in names.iter().cycle().take(100 * names.len()) {
            system.encode(name, &7_u64, &peer()).unwrap();
        }
    }
    for name in &names {
        let stats = system.optimizer.type_stats(name).unwrap();
        assert_eq!((stats.serialization_count, stats.total_size), (200, 200 * 24));
    }
}
