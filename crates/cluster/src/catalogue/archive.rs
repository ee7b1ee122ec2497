//! The catalogue's rkyv helpers. They serialize plain types with thread-local scratch memory, and read archives in place.
use std::cell::RefCell;

use rkyv::api::low::{LowSerializer, LowValidator, access, to_bytes_in_with_alloc};
use rkyv::bytecheck::CheckBytes;
use rkyv::rancor::{Failure, Fallible, Source};
use rkyv::ser::allocator::{Arena, ArenaHandle};
use rkyv::string::{ArchivedString, StringResolver};
use rkyv::{Archive, Deserialize, Place, Portable, Serialize, SerializeUnsized};

use crate::ids::{NodeKey, ObjectId, StorageId};

const _: () = assert!(
    align_of::<rkyv::Archived<u64>>() == 1 && size_of::<rkyv::Archived<usize>>() == 4,
    "the workspace's rkyv must be built with `unaligned` and `pointer_width_32`"
);

/// A tag that identifies this build's rkyv layout: little-endian, unaligned, with 32-bit relative pointers.
pub(super) const FORMAT: u8 = 0b0000_1011;

thread_local! {
    /// Scratch memory for rkyv's serializer, reused to avoid an allocation per value.
    static ARENA: RefCell<Arena> = RefCell::new(Arena::with_capacity(4096));
}

/// Values that [`append`] can archive.
pub(super) trait Archivable:
    for<'a, 'b> Serialize<LowSerializer<&'a mut Vec<u8>, ArenaHandle<'b>, Failure>>
{
}

impl<T> Archivable for T where
    T: for<'a, 'b> Serialize<LowSerializer<&'a mut Vec<u8>, ArenaHandle<'b>, Failure>>
{
}

/// Serializes `value` with rkyv and appends the bytes to `buffer`. No error is returned, because the catalogue's types can fail to
/// serialize only if memory runs out. Such a failure leaves an invalid archive, which is rejected when read.
pub(super) fn append<T: Archivable>(value: &T, buffer: &mut Vec<u8>) {
    let mut write = |arena: &mut Arena| {
        let result = to_bytes_in_with_alloc::<_, _, Failure>(value, &mut *buffer, arena.acquire());
        debug_assert!(result.is_ok(), "plain types are always archived");
    };
    ARENA.with(|arena| match arena.try_borrow_mut() {
        Ok(mut arena) => write(&mut arena),
        // A nested call finds the thread's arena already borrowed, so it uses a fresh one.
        Err(_) => write(&mut Arena::new()),
    });
}

/// Validates `bytes` and returns the archived value without copying. Returns `None` if a pointer, length, tag or string is invalid.
pub(super) fn view<A>(bytes: &[u8]) -> Option<&A>
where
    A: Portable + for<'a> CheckBytes<LowValidator<'a, Failure>>,
{
    access::<A, Failure>(bytes).ok()
}

/// A copy of the definition of [`ObjectId`], from which rkyv derives its serialization.
#[derive(Debug, Archive, Serialize, Deserialize)]
#[rkyv(remote = ObjectId, archived = ArchivedObjectId)]
#[rkyv(derive(Debug, Clone, Copy))]
pub struct ObjectIdDef {
    /// The member that stored the object first.
    pub node: u64,
    /// The object's serial number on the member that created it.
    pub serial: u64,
}

impl From<ObjectIdDef> for ObjectId {
    fn from(ObjectIdDef { node, serial }: ObjectIdDef) -> Self {
        Self { node, serial }
    }
}

impl ArchivedObjectId {
    /// The archived id as an [`ObjectId`].
    pub fn get(&self) -> ObjectId {
        ObjectId { node: self.node.to_native(), serial: self.serial.to_native() }
    }
}

/// A copy of the definition of [`NodeKey`], from which rkyv derives its serialization.
#[derive(Debug, Archive, Serialize, Deserialize)]
#[rkyv(remote = NodeKey, archived = ArchivedNodeKey)]
#[rkyv(derive(Debug))]
pub struct NodeKeyDef(pub [u8; 32]);

impl ArchivedNodeKey {
    /// The key's bytes.
    pub fn get(&self) -> [u8; 32] {
        self.0
    }
}

impl From<NodeKeyDef> for NodeKey {
    fn from(NodeKeyDef(bytes): NodeKeyDef) -> Self {
        Self(bytes)
    }
}

/// A copy of the definition of [`StorageId`], from which rkyv derives its serialization.
#[derive(Debug, Archive, Serialize, Deserialize)]
#[rkyv(remote = StorageId, archived = ArchivedStorageId)]
#[rkyv(derive(Debug))]
pub struct StorageIdDef(pub [u8; 16]);

impl ArchivedStorageId {
    /// The id's bytes.
    pub fn get(&self) -> [u8; 16] {
        self.0
    }
}

impl From<StorageIdDef> for StorageId {
    fn from(StorageIdDef(bytes): StorageIdDef) -> Self {
        Self(bytes)
    }
}

/// Borrowed text that is archived as a `String` would be.
#[derive(Debug, Clone, Copy)]
pub(super) struct BorrowedText<'a>(pub(super) &'a str);

impl Archive for BorrowedText<'_> {
    type Archived = ArchivedString;
    type Resolver = StringResolver;

    fn resolve(&self, resolver: StringResolver, out: Place<ArchivedString>) {
        ArchivedString::resolve_from_str(self.0, resolver, out);
    }
}

impl<S> Serialize<S> for BorrowedText<'_>
where
    S: Fallible<Error: Source> + ?Sized,
    str: SerializeUnsized<S>,
{
    fn serialize(&self, serializer: &mut S) -> Result<StringResolver, S::Error> {
        ArchivedString::serialize_from_str(self.0, serializer)
    }
}
