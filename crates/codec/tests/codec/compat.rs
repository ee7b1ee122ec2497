//! The names, signatures and behaviour of the module `compat`.
use std::collections::HashMap;
use std::fmt::Debug;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rkyv::rancor::{Error, Source};
use rkyv::ser::{Allocator, Sharing, Writer};
use rkyv::validation::{ArchiveContext, SharedContext};
use rkyv::{Archive, Deserialize, Serialize};
#[allow(clippy::wildcard_imports, reason = "one import has to be enough")]
use straightway_codec::compat::*;

#[derive(Archive, Serialize, Deserialize, Debug, Clone, PartialEq)]
struct Reading {
    sensor: String,
    values: Vec<u64>,
}

fn reading(len: u64) -> Reading {
    Reading { sensor: "the north wall".to_string(), values: (0..len).collect() }
}

fn assert_round_trip<T: Archivable + PartialEq + Debug + 'static>(value: &T) {
    let codec: Box<dyn Codec<T> + Send + Sync> = Box::new(RkyvCodec::<T>::default());
    let bytes: Vec<u8> = codec.encode(value).unwrap();
    let mut registry = TypeRegistry::new();
    registry.register_type::<T>("value", 1).unwrap();
    for offset in [0, 1, 4] {
        let shifted = [&vec![0; offset][..], &bytes].concat();
        assert!(codec.decode(&shifted[offset..]).unwrap() == *value);
        registry.validate_type("value", &shifted[offset..]).unwrap();
    }
    assert_eq!(codec.content_type(), "application/rkyv");
}

#[test]
fn any_type_with_the_traits_of_rkyv_comes_back() {
    assert_round_trip(&());
    assert_round_trip(&7_u128);
    assert_round_trip(&"text".repeat(5000));
    assert_round_trip(&vec![reading(3); 2000]);
    assert_round_trip(&vec![reading(9000); 3]);
    assert_round_trip(&HashMap::from([(1_u8, reading(1)), (2, reading(2))]));
    assert_round_trip(&std::iter::repeat_n(Arc::new(reading(2)), 1000).collect::<Vec<_>>());
    assert_round_trip(&ZeroCopyMessage::new("1".to_string(), Rc::new(reading(2))));
}

#[test]
fn the_bytes_are_those_of_rkyv() {
    let codec = RkyvCodec::new();
    for len in (0..80).chain([1000, 300_000]) {
        let value = vec![reading(len), reading(len / 3)];
        assert!(codec.encode(&value).unwrap() == rkyv::to_bytes::<Error>(&value).unwrap()[..]);
    }
    match codec.decode(&[0xff; 3]) {
        Err(CodecError::DeserializationFailed(reason)) => assert!(!reason.is_empty()),
        Ok(_) | Err(CodecError::SerializationFailed(_)) => panic!("not refused"),
    }
}

#[derive(Archive, Serialize, Deserialize, Debug, PartialEq)]
#[rkyv(serialize_bounds(__S: Writer + Allocator + Sharing, __S::Error: Source))]
#[rkyv(deserialize_bounds(__D: rkyv::de::Pooling, __D::Error: Source))]
#[rkyv(bytecheck(bounds(__C: ArchiveContext + SharedContext, __C::Error: Source)))]
struct Link {
    #[rkyv(omit_bounds)]
    next: Option<Rc<Link>>,
}

/// Links that each point to the one before.
fn links(count: usize) -> Vec<Rc<Link>> {
    let first = Rc::new(Link { next: None });
    let next = |link: &Rc<Link>| Some(Rc::new(Link { next: Some(link.clone()) }));
    std::iter::successors(Some(first), next).take(count).collect()
}

#[test]
fn nesting_is_limited() {
    assert_round_trip(&links(255).pop());
    let bytes = RkyvCodec::new().encode(&links(256).pop()).unwrap();
    assert!(RkyvCodec::<Option<Rc<Link>>>::new().decode(&bytes).is_err());
    let mut registry = TypeRegistry::new();
    registry.register_type::<Option<Rc<Link>>>("link", 1).unwrap();
    assert_eq!(registry.validate_type("link", &bytes), Err(ValidationError::InvalidData));
}

/// Validation sees three levels here, but dropping the vector recurses through all links.
#[test]
fn a_chain_of_repeated_shared_pointers_is_nesting_too() {
    assert_round_trip(&links(80));
    let codec = RkyvCodec::new();
    let chain = links(30_000);
    let bytes = codec.encode(&chain).unwrap();
    chain.into_iter().rev().for_each(drop);
    assert!(codec.decode(&bytes).map(drop).is_err());
}

#[test]
fn a_program_can_have_a_codec_of_its_own() {
    struct Utf8;

    impl Codec<String> for Utf8 {
        fn encode(&self, message: &String) -> Result<Vec<u8>, CodecError> {
            Ok(message.as_bytes().to_vec())
        }

        fn decode(&self, data: &[u8]) -> Result<String, CodecError> {
            String::from_utf8(data.to_vec())
                .map_err(|error| CodecError::DeserializationFailed(format!("{error}")))
        }

        fn content_type(&self) -> &'static str {
            "text/plain"
        }
    }

    let codecs: [&dyn Codec<String>; 2] = [&Utf8, &JsonCodec::new()];
    for codec in codecs {
        assert_eq!(codec.decode(&codec.encode(&"tea".to_string()).unwrap()).unwrap(), "tea");
        assert!(codec.decode(&[0xff]).is_err());
    }
}

#[test]
fn a_message_has_public_fields_and_counts_seconds() {
    let now = || SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
    let before = now();
    let message = ZeroCopyMessage::new("7".to_string(), 1_u8).with_priority(5).with_ttl(60);
    assert!((before..=now()).contains(&message.timestamp));
    let metadata = MessageMetadata {
        content_type: "application/rkyv".to_string(),
        compression: None,
        priority: 5,
        ttl: Some(60),
        source: None,
        destination: None,
    };
    let timestamp = message.timestamp;
    let literal = ZeroCopyMessage { id: "7".into(), timestamp, payload: 1, metadata, version: 1 };
    assert_eq!(message, literal);
    assert_eq!(message.with_metadata(MessageMetadata::default()).metadata.ttl, None);
}

#[test]
fn a_pool_reuses_vectors_and_counts_them() {
    let mut pool = MemoryPool::new(1024);
    let mut first: Vec<u8> = pool.allocate(100);
    first.fill(7);
    let address = first.as_ptr();
    pool.deallocate(first);
    let large = pool.allocate(1025);
    pool.deallocate(large);
    let stats =
        MemoryPoolStats { total_allocated: 1125, total_freed: 100, pool_count: 1, total_pooled: 1 };
    assert_eq!(pool.get_stats(), stats);
    let second = pool.allocate(100);
    assert_eq!((second.as_ptr(), &second[..]), (address, &[0; 100][..]));
    assert_eq!(pool.get_stats(), MemoryPoolStats { total_freed: 0, total_pooled: 0, ..stats });
}

#[test]
fn a_pool_is_bounded() {
    let mut pool = MemoryPool::new(usize::MAX);
    (0..150).for_each(|_| pool.deallocate(Vec::with_capacity(8)));
    assert_eq!(pool.get_stats().total_pooled, 100);
    (1..3000).for_each(|size| pool.deallocate(Vec::with_capacity(size)));
    assert_eq!(pool.get_stats().pool_count, 1024);
    (0..9).for_each(|more| pool.deallocate(Vec::with_capacity((30 << 20) + more % 2)));
    assert!((30 << 20..=128 << 20).contains(&pool.get_stats().total_freed));
}

#[test]
fn a_buffer_works_when_it_is_reused_and_when_the_lock_is_poisoned() {
    let pool = Arc::new(Mutex::new(MemoryPool::new(1024)));
    for _ in 0..2 {
        let mut buffer = ZeroCopyBuffer::new(8, pool.clone());
        assert_eq!((buffer.write(b"straightway"), buffer.remaining()), (Ok(8), 0));
        let ZeroCopyError::InvalidPosition { position, max } = buffer.seek(9).unwrap_err();
        assert_eq!((position, max, buffer.len()), (9, 8, 8));
        buffer.seek(3).unwrap();
        let mut text = [0; 6];
        assert_eq!((buffer.read(&mut text), &text), (Ok(5), b"aight\0"));
        let poisoned = std::panic::catch_unwind(|| {
            let _guard = pool.lock();
            std::panic::resume_unwind(Box::new(()));
        });
        assert!(poisoned.is_err());
    }
    let stats = pool.lock().unwrap_err().into_inner().get_stats();
    assert_eq!((stats.total_allocated, stats.total_pooled), (8, 1));
}

#[test]
fn a_registry_resolves_aliases_and_validates() {
    let mut registry = TypeRegistry::new();
    registry.add_alias("oldest", "old");
    registry.add_alias("old", "reading");
    registry.add_alias("circle", "circle");
    let registered: Result<(), RegistryError> = registry.register_type::<Reading>("reading", 1);
    registered.and_then(|()| registry.register_type::<Reading>("reading", 2)).unwrap();
    let TypeInfo { name, version, size_hint, validation_fn } =
        registry.get_type_info("oldest").unwrap().clone();
    assert_eq!((name.as_str(), version, size_hint), ("reading", 2, None));
    let bytes = rkyv::to_bytes::<Error>(&reading(3)).unwrap();
    assert_eq!(validation_fn.unwrap()(&bytes), Ok(()));
    assert_eq!(registry.validate_type("old", &bytes), Ok(()));
    assert_eq!(registry.validate_type("old", &bytes[8..]), Err(ValidationError::InvalidData));
    match registry.validate_type("circle", &bytes).unwrap_err() {
        ValidationError::UnknownType { type_name } => assert_eq!(type_name, "circle"),
        ValidationError::InvalidData => panic!("found a type"),
    }
    let literal = TypeInfo {
        name: "short".to_string(),
        version: 1,
        size_hint: Some(4),
        validation_fn: Some(Box::new(|data| {
            if data.len() < 5 { Ok(()) } else { Err(ValidationError::InvalidData) }
        })),
    };
    assert!(literal.validation_fn.is_some_and(|validate| validate(b"long text").is_err()));
}

#[test]
fn strategies_begin_at_their_thresholds() {
    let suggested = |count, size, micros| {
        let mut optimizer = SerializationOptimizer::new();
        let name = String::from("t");
        for _ in 0..count {
            optimizer.record_serialization(&name, size, Duration::from_micros(micros));
        }
        optimizer.optimize_type(&name)
    };
    let type_name = || "t".to_string();
    for nothing in [(0, 1, 1), (1, 0, 1), (100, 1000, 1000), (1, 1024, 1)] {
        assert_eq!(suggested(nothing.0, nothing.1, nothing.2), []);
    }
    let preallocate = OptimizationStrategy::PreAllocate { type_name: type_name(), size: 999 };
    assert_eq!(suggested(2, 999, 1), [preallocate]);
    let all_others = [
        OptimizationStrategy::UsePool { type_name: type_name() },
        OptimizationStrategy::Compress { type_name: type_name(), threshold: 1024 },
        OptimizationStrategy::Cache { type_name: type_name(), ttl: Duration::from_mins(1) },
    ];
    assert_eq!(suggested(101, 1025, 1001), all_others);
}

#[test]
fn an_optimizer_keeps_means_and_one_strategy_of_each_kind() {
    let mut optimizer = PerformanceOptimizer::new();
    for (size, millis) in [(100, 1), (201, 3)] {
        optimizer.record_serialization("t", size, Duration::from_millis(millis));
        let strategies = optimizer.optimize_type("t");
        optimizer.apply_optimizations("t", strategies);
    }
    let stats = TypeStats {
        serialization_count: 2,
        total_serialization_time: Duration::from_millis(4),
        total_size: 301,
        average_size: 150.5,
        average_time: Duration::from_millis(2),
    };
    assert_eq!(optimizer.type_stats("t"), Some(&stats));
    assert_eq!(optimizer.optimization_strategies("t"), optimizer.optimize_type("t"));
}

#[test]
fn a_system_tells_types_of_one_layout_apart_and_follows_strategies() {
    let mut system = ZeroCopySystem::new(1024);
    system.registry.register_type::<Vec<u8>>("image", 1).unwrap();
    system.registry.register_type::<Vec<u8>>("sound", 1).unwrap();
    let mut peer = Peer::new(Encoding::Rkyv);
    let image = vec![7_u8; 40];
    let (encoding, bytes) = system.encode("image", &image, &peer).unwrap();
    assert_eq!(rkyv::from_bytes::<Vec<u8>, Error>(&bytes).unwrap(), image);
    assert_eq!(system.registry.validate_type("image", &bytes), Ok(()));
    assert_eq!(system.registry.validate_type("sound", &bytes), Err(ValidationError::InvalidData));
    // A bare archive that begins with another message's label.
    let wrapped = RkyvCodec::new().encode(&bytes).unwrap();
    assert_eq!(system.registry.validate_type("sound", &wrapped), Ok(()));

    assert!(system.decode::<Vec<u8>>("sound", encoding, &bytes, &mut peer).is_err());
    let (fallback, text) = system.encode("image", &image, &peer).unwrap();
    assert_eq!(fallback, Encoding::Json);
    assert_eq!(system.decode("image", fallback, &text, &mut peer), Ok(image.clone()));
    assert_eq!(system.decode("image", encoding, &bytes, &mut peer), Ok(image.clone()));
    assert_eq!((peer.encoding(), system.fallback.stats().recovered), (Encoding::Rkyv, 1));
    assert!(system.encode("text", &image, &peer).is_err());

    let use_pool = OptimizationStrategy::UsePool { type_name: "image".to_string() };
    system.optimizer.apply_optimizations("image", vec![use_pool]);
    for _ in 0..3 {
        let (_, bytes) = system.encode("image", &image, &peer).unwrap();
        system.pool.lock().unwrap().deallocate(bytes);
    }
    assert_eq!(system.pool.lock().unwrap().get_stats().total_allocated, 64);
    system.registry.register_type::<Vec<u8>>("image", 2).unwrap();
    assert!(system.registry.validate_type("image", &bytes).is_err(), "another version");
}
