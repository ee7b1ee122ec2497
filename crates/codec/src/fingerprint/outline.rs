//! Builds the outline of a value: a canonical serialisation of its contents and their types, independent of the iteration order of hash
//! maps.
//!
//! Field names are left out, as they are in an archive. The format must never change, because peers compare checksums of it.
use std::any::type_name;
use std::hash::{Hash, Hasher};

use rkyv::hash::FxHasher64;
use serde::ser::{self, Serialize, Serializer};
use serde_json::Error;

/// Whether a hash map or set iterates in a deterministic order. Only collections with at least two entries are classified.
pub(super) enum CollectionOrder {
    /// The collection iterates in the same order in every process.
    Fixed,
    /// The iteration order may differ between processes. That order affects the archive only if keys collide in rkyv's hash table. To check
    /// for collisions, `key_hashes` holds the predicted hash of each key, assuming a derived `Hash`.
    Random { key_hashes: Vec<u64> },
}

/// A serde serialiser that records a value's contents and types in a canonical form. The output is independent of the iteration order of
/// hash maps and sets.
#[derive(Default)]
pub(super) struct ValueOutline {
    pub(super) bytes: Vec<u8>,
    pub(super) collections: Vec<CollectionOrder>,
    /// Predicts the hash that rkyv computes when this value is a map key, assuming a derived `Hash`. The prediction is used to prove that
    /// the map has no collisions, and so is archived the same way in any iteration order. For keys that contain sequences or arrays, the
    /// prediction is wrong. That is safe, because the proof then fails.
    hasher: FxHasher64,
}

/// The entries of a map or sequence, before they are sorted.
pub(super) struct UnsortedEntries<'a> {
    parent: &'a mut ValueOutline,
    items: Vec<ValueOutline>,
    key_hashes: Vec<u64>,
    /// The name of the collection's Rust type, used to recognise hash maps and sets. It is empty if serde passes the entries one by one,
    /// which hides the type.
    type_name: &'static str,
}

impl ValueOutline {
    pub(super) fn from_value(value: &(impl Serialize + ?Sized)) -> Self {
        let mut outline = Self::default();
        outline.add(value);
        outline
    }

    /// Records `value` in the outline. If serde fails on it, records an error marker, so that the remaining values are still included.
    fn add(&mut self, value: &(impl Serialize + ?Sized)) {
        if value.serialize(&mut *self).is_err() {
            self.write_tagged("error", &[]);
        }
    }

    fn write_tagged(&mut self, kind: &str, bytes: &[u8]) {
        self.bytes.extend(kind.bytes().chain((bytes.len() as u64).to_le_bytes()));
        self.bytes.extend(bytes);
    }

    fn write_variant(&mut self, index: u32) -> &mut Self {
        index.hash(&mut self.hasher);
        self.write_tagged("variant", &index.to_le_bytes());
        self
    }

    fn begin_entries(&mut self, type_name: &'static str) -> UnsortedEntries<'_> {
        UnsortedEntries { parent: self, items: Vec::new(), key_hashes: Vec::new(), type_name }
    }
}

impl UnsortedEntries<'_> {
    fn add_key(&mut self, key: &(impl Serialize + ?Sized)) {
        let entry = ValueOutline::from_value(key);
        self.key_hashes.push(entry.hasher.finish());
        self.items.push(entry);
    }

    fn add_value(&mut self, value: &(impl Serialize + ?Sized)) {
        if let Some(entry) = self.items.last_mut() {
            entry.add(value);
        }
    }

    fn finish(mut self, kind: &str) {
        self.parent.write_tagged(kind, &(self.items.len() as u64).to_le_bytes());
        if self.items.len() > 1 {
            self.parent.collections.extend(classify(self.type_name, self.key_hashes));
        }
        self.items.sort_unstable_by(|a, b| a.bytes.cmp(&b.bytes));
        for entry in self.items {
            self.parent.write_tagged("entry", &entry.bytes);
            self.parent.collections.extend(entry.collections);
        }
    }
}

/// Determines from a collection's type name whether its iteration order is deterministic. Returns `None` unless the name is that of a known
/// hash map or set.
fn classify(type_name: &str, key_hashes: Vec<u64>) -> Option<CollectionOrder> {
    match last_segment(type_name) {
        "IndexMap" | "IndexSet" => Some(CollectionOrder::Fixed),
        "HashMap" | "HashSet" => Some(match last_argument(type_name).map(last_segment) {
            Some("BuildHasherDefault" | "FxBuildHasher") => CollectionOrder::Fixed,
            _ => CollectionOrder::Random { key_hashes },
        }),
        _ => None,
    }
}

/// A type's name without path and arguments: `C` for `a::b::C<D, E>`.
fn last_segment(type_name: &str) -> &str {
    let path = type_name.split_once('<').map_or(type_name, |(path, _)| path);
    path.rsplit_once("::").map_or(path, |(_, name)| name)
}

/// The last generic argument in a type's name: `E<F, G>` for `C<D, E<F, G>>`. `None` if there are
/// fewer than two arguments.
fn last_argument(type_name: &str) -> Option<&str> {
    let arguments = type_name.strip_suffix('>')?;
    let mut depth = 0;
    let comma = arguments.rfind(|letter| {
        depth += i32::from(matches!(letter, '>' | ')')) - i32::from(matches!(letter, '<' | '('));
        letter == ',' && depth == 0
    })?;
    Some(&arguments[comma + 1..])
}

macro_rules! integers {
    ($($method:ident: $type:ty),*) => {$(
        fn $method(self, value: $type) -> Result<(), Error> {
            value.hash(&mut self.hasher);
            self.write_tagged(stringify!($type), &value.to_le_bytes());
            Ok(())
        }
    )*};
}

impl<'a> Serializer for &'a mut ValueOutline {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = UnsortedEntries<'a>;
    type SerializeMap = UnsortedEntries<'a>;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    integers!(serialize_u8: u8, serialize_u16: u16, serialize_u32: u32, serialize_u64: u64);
    integers!(serialize_i8: i8, serialize_i16: i16, serialize_i32: i32, serialize_i64: i64);
    integers!(serialize_u128: u128, serialize_i128: i128);

    fn serialize_bool(self, value: bool) -> Result<(), Error> {
        self.write_tagged("bool", &[]);
        self.serialize_u8(value.into())
    }

    fn serialize_char(self, value: char) -> Result<(), Error> {
        self.write_tagged("char", &[]);
        self.serialize_u32(value.into())
    }

    fn serialize_f32(self, value: f32) -> Result<(), Error> {
        self.write_tagged("f32", &value.to_le_bytes());
        Ok(())
    }

    fn serialize_f64(self, value: f64) -> Result<(), Error> {
        self.write_tagged("f64", &value.to_le_bytes());
        Ok(())
    }

    fn serialize_str(self, value: &str) -> Result<(), Error> {
        value.hash(&mut self.hasher);
        self.write_tagged("str", value.as_bytes());
        Ok(())
    }

    fn serialize_bytes(self, value: &[u8]) -> Result<(), Error> {
        value.hash(&mut self.hasher);
        self.write_tagged("bytes", value);
        Ok(())
    }

    fn serialize_none(self) -> Result<(), Error> {
        self.write_variant(0);
        Ok(())
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), Error> {
        value.serialize(self.write_variant(1))
    }

    fn serialize_unit(self) -> Result<(), Error> {
        Ok(())
    }

    fn serialize_unit_struct(self, _: &str) -> Result<(), Error> {
        Ok(())
    }

    fn serialize_unit_variant(self, _: &str, index: u32, _: &str) -> Result<(), Error> {
        self.write_variant(index);
        Ok(())
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _: &str,
        value: &T,
    ) -> Result<(), Error> {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &str,
        index: u32,
        _: &str,
        value: &T,
    ) -> Result<(), Error> {
        value.serialize(self.write_variant(index))
    }

    fn serialize_tuple(self, _: usize) -> Result<Self, Error> {
        Ok(self)
    }

    fn serialize_tuple_struct(self, _: &str, _: usize) -> Result<Self, Error> {
        Ok(self)
    }

    fn serialize_tuple_variant(
        self,
        _: &str,
        index: u32,
        _: &str,
        _: usize,
    ) -> Result<Self, Error> {
        Ok(self.write_variant(index))
    }

    fn serialize_struct(self, _: &str, _: usize) -> Result<Self, Error> {
        Ok(self)
    }

    fn serialize_struct_variant(
        self,
        _: &str,
        index: u32,
        _: &str,
        _: usize,
    ) -> Result<Self, Error> {
        Ok(self.write_variant(index))
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<UnsortedEntries<'a>, Error> {
        Ok(self.begin_entries(""))
    }

    fn serialize_map(self, _: Option<usize>) -> Result<UnsortedEntries<'a>, Error> {
        Ok(self.begin_entries(""))
    }

    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, items: I) -> Result<(), Error> {
        let mut entries = self.begin_entries(type_name::<I>());
        items.into_iter().for_each(|item| entries.add_key(&item));
        ser::SerializeSeq::end(entries)
    }

    fn collect_map<K: Serialize, V: Serialize, I>(self, pairs: I) -> Result<(), Error>
    where
        I: IntoIterator<Item = (K, V)>,
    {
        let mut entries = self.begin_entries(type_name::<I>());
        for (key, value) in pairs {
            entries.add_key(&key);
            entries.add_value(&value);
        }
        ser::SerializeMap::end(entries)
    }
}

impl ser::SerializeSeq for UnsortedEntries<'_> {
    type Ok = ();
    type Error = Error;

    fn serialize_element<T: Serialize + ?Sized>(&mut self, item: &T) -> Result<(), Error> {
        self.add_key(item);
        Ok(())
    }

    fn end(self) -> Result<(), Error> {
        self.finish("seq");
        Ok(())
    }
}

impl ser::SerializeMap for UnsortedEntries<'_> {
    type Ok = ();
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        self.add_key(key);
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.add_value(value);
        Ok(())
    }

    fn end(self) -> Result<(), Error> {
        self.finish("map");
        Ok(())
    }
}

/// Implements serde's traits for values whose fields have a fixed order.
macro_rules! fields {
    ($($trait:ident::$method:ident($($name:ty)?)),*) => {$(
        impl ser::$trait for &mut ValueOutline {
            type Ok = ();
            type Error = Error;

            fn $method<T: Serialize + ?Sized>(&mut self, $(_: $name,)? field: &T) -> Result<(), Error> {
                self.add(field);
                Ok(())
            }

            fn end(self) -> Result<(), Error> {
                Ok(())
            }
        }
    )*};
}

fields!(
    SerializeTuple::serialize_element(),
    SerializeTupleStruct::serialize_field(),
    SerializeTupleVariant::serialize_field(),
    SerializeStruct::serialize_field(&str),
    SerializeStructVariant::serialize_field(&str)
);
