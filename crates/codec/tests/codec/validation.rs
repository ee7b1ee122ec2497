//! Validation: its limit on depth, and how often it runs.
use std::cell::Cell;
use std::collections::{BTreeMap, HashMap};

use rkyv::bytecheck::Verify;
use rkyv::rancor::{Fallible, Source};
use rkyv::ser::{Allocator, Writer};
use rkyv::validation::ArchiveContext;
use straightway_codec::{Codec, CodecError, Envelope, RkyvCodec, WireType};

use crate::kit::{header, on_stack, pool, registry_of, wire_type};

const LIMIT: usize = 256;

/// Defines a type that holds others of its kind in `children`.
macro_rules! recursive {
    ($name:ident, $children:ty, $ballast:ty, $wrap:expr) => {
        wire_type! {
            #[derive(Default)]
            #[rkyv(serialize_bounds(__S: Writer + Allocator, __S::Error: Source))]
            #[rkyv(deserialize_bounds(__D::Error: Source))]
            #[rkyv(bytecheck(bounds(__C: ArchiveContext, __C::Error: Source)))]
            struct $name {
                #[rkyv(omit_bounds)]
                children: $children,
                ballast: $ballast,
            } = Self::default()
        }

        impl Nested for $name {
            fn around(child: Self) -> Self {
                Self { children: $wrap(child), ..Self::default() }
            }
        }
    };
}

trait Nested: WireType + Default {
    fn around(child: Self) -> Self;
}

recursive!(List, Option<Box<List>>, u8, |child| Some(Box::new(child)));
recursive!(Tree, Vec<Tree>, u8, |child| vec![child]);
recursive!(Table, HashMap<u8, Table>, u8, |child| HashMap::from([(1, child)]));
recursive!(Sorted, BTreeMap<u8, Sorted>, u8, |child| BTreeMap::from([(1, child)]));
recursive!(Wide, HashMap<u8, Wide>, [[u64; 31]; 2], |child| HashMap::from([(1, child)]));
recursive!(Huge, Vec<Huge>, [[u64; 32]; 16], |child| vec![child]);

/// The archive of a value with this number of levels.
fn nested<T: Nested>(levels: usize) -> Vec<u8> {
    on_stack(256 << 20, || {
        let value = (1..levels).fold(T::default(), |child, _| T::around(child));
        RkyvCodec.encode(&value, &pool()).expect("encoded").to_vec()
    })
}

/// The result of each way to read an archive, on a thread with the default stack.
fn read_in_every_way<T: Nested>(archive: &[u8]) -> [Result<(), CodecError>; 9] {
    on_stack(2 << 20, || {
        let registry = registry_of::<T>();
        let header = header::<T>();
        let message = [&header.encode(), archive].concat();
        let mut text = pool().acquire(1 << 20).expect("a buffer");
        [
            Codec::<T>::access(&RkyvCodec, archive).map(drop),
            Codec::<T>::decode(&RkyvCodec, archive).map(drop),
            registry.validate_type(T::NAME, archive),
            registry.validate_type(T::NAME, &message),
            registry.check(&header, archive).map(drop),
            registry.read::<T>(&header, archive).and_then(|read| read.into_owned().map(drop)),
            registry.to_json(&header, archive, &mut text),
            Envelope::<T>::read(&message, &registry).map(drop),
            Envelope::<T>::open(&message, &registry, &pool(), 1 << 20).map(drop),
        ]
    })
}

fn assert_limit<T: Nested>(valid: usize, refused: usize) {
    for result in read_in_every_way::<T>(&nested::<T>(valid)) {
        assert!(result.is_ok(), "{}: {result:?}", T::NAME);
    }
    for result in read_in_every_way::<T>(&nested::<T>(refused)) {
        assert!(matches!(result, Err(CodecError::Invalid { .. })), "{}: {result:?}", T::NAME);
    }
}

#[test]
fn values_nest_up_to_the_limit_and_no_further() {
    assert_limit::<List>(LIMIT, LIMIT + 1);
    // The pointer of the last, empty vector is a level too.
    assert_limit::<Tree>(LIMIT - 1, LIMIT);
    assert_limit::<Table>(LIMIT, LIMIT + 1);
    assert_limit::<Sorted>(LIMIT, LIMIT + 1);
}

#[test]
fn large_types_have_fewer_levels() {
    assert_limit::<Wide>(128, LIMIT);
    assert_limit::<Huge>(15, 16);
}

#[test]
fn deeply_nested_input_is_an_error() {
    assert_limit::<Tree>(1, 20_000);
}

thread_local! {
    static VALIDATIONS: Cell<usize> = const { Cell::new(0) };
}

wire_type! {
    #[rkyv(bytecheck(verify))]
    struct Counted { number: u32 } = Self { number: 1 }
}

// SAFETY: the type has no invariant beyond those of its field, which is checked before.
unsafe impl<C: Fallible + ?Sized> Verify<C> for ArchivedCounted {
    fn verify(&self, _: &mut C) -> Result<(), C::Error> {
        VALIDATIONS.set(VALIDATIONS.get() + 1);
        Ok(())
    }
}

#[test]
fn a_payload_is_validated_once() {
    let registry = registry_of::<Counted>();
    let message = Envelope::new("1", Counted::example()).encode(&pool()).expect("encoded");
    let archive = RkyvCodec.encode(&Counted::example(), &pool()).expect("encoded");
    VALIDATIONS.set(0);
    Envelope::<Counted>::read(&message, &registry).expect("read");
    assert_eq!(VALIDATIONS.take(), 1);
    Envelope::<Counted>::open(&message, &registry, &pool(), 100).expect("opened");
    assert_eq!(VALIDATIONS.take(), 1);
    registry.read::<Counted>(&header::<Counted>(), &archive).expect("read");
    assert_eq!(VALIDATIONS.take(), 1);
    registry.validate_type(Counted::NAME, &message).expect("valid");
    assert_eq!(VALIDATIONS.take(), 1);
}
