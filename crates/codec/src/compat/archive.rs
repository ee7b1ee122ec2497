//! Writes and validates archives of any type, including those with shared pointers.
use std::any::TypeId;
use std::collections::HashMap;
use std::{error, fmt};

use rkyv::api::access_with_context;
use rkyv::api::high::{HighDeserializer, HighSerializer, to_bytes_in_with_alloc};
use rkyv::bytecheck::CheckBytes;
use rkyv::erased::{ErasedPtr, Metadata};
use rkyv::rancor::{BoxedError, Source, Strategy, Trace};
use rkyv::ser::allocator::ArenaHandle;
use rkyv::util::AlignedVec;
use rkyv::validation::archive::ArchiveValidator;
use rkyv::validation::shared::{SharedValidator, ValidationState};
use rkyv::validation::{SharedContext, Validator};
use rkyv::{Archive, Deserialize, Serialize};

use super::error::CodecError;
use crate::depth::{max_depth, validator};
use crate::output::to_vec;
use crate::sink::Sink;

/// A trait bound for types that rkyv can serialise, validate and deserialise. It is implemented for every type that derives rkyv's
/// `Archive`, `Serialize` and `Deserialize`. A manual `Serialize` must be generic over the error type (`S::Error: Source`).
///
/// Validation rejects archives that nest deeper than [`MAX_DEPTH`](crate::MAX_DEPTH) allows. rkyv validates a shared value (`Rc` or `Arc`)
/// only once, so it does not count that value's depth when another pointer leads to it. To make up for that, the limit is divided by N + 1
/// if a path from the root follows N such repeated pointers.
pub trait Archivable:
    Archive<
        Archived: for<'a> CheckBytes<
            Strategy<Validator<ArchiveValidator<'a>, Chains<'a>>, BoxedError>,
        > + Deserialize<Self, HighDeserializer<BoxedError>>,
    > + for<'a, 'b> Serialize<HighSerializer<&'a mut Sink<'b>, ArenaHandle<'a>, WriteError>>
    + Sized
{
}

impl<T> Archivable for T where
    T: Archive<
            Archived: for<'a> CheckBytes<
                Strategy<Validator<ArchiveValidator<'a>, Chains<'a>>, BoxedError>,
            > + Deserialize<T, HighDeserializer<BoxedError>>,
        > + for<'a, 'b> Serialize<HighSerializer<&'a mut Sink<'b>, ArenaHandle<'a>, WriteError>>
{
}

/// The error when rkyv fails to serialise a value. It wraps `BoxedError` to mark the construction of errors as `#[cold]`, so that rkyv's
/// functions stay small enough to be inlined.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct WriteError(BoxedError);

impl Trace for WriteError {
    #[cold]
    fn trace<R: fmt::Debug + fmt::Display + Send + Sync + 'static>(self, trace: R) -> Self {
        Self(self.0.trace(trace))
    }
}

impl Source for WriteError {
    #[cold]
    #[inline(never)]
    fn new<T: error::Error + Send + Sync + 'static>(source: T) -> Self {
        Self(BoxedError::new(source))
    }
}

/// The alignment that rkyv gives its own buffers.
pub(super) const ALIGNMENT: usize = AlignedVec::<16>::ALIGNMENT;

/// Writes `prefix` and the archive of a value into a vector from `allocate`.
#[inline]
pub(super) fn encode<T: Archivable>(
    prefix: &[u8],
    value: &T,
    allocate: impl FnMut(usize) -> Vec<u8>,
) -> Result<Vec<u8>, CodecError> {
    let archive = to_vec(allocate, |sink, arena| {
        sink.append(prefix);
        to_bytes_in_with_alloc::<_, _, WriteError>(value, sink, arena.acquire()).map(drop)
    });
    archive.map_err(CodecError::serialization)
}

/// Validates an rkyv archive and deserialises its value. `bytes` need not be aligned.
pub(super) fn decode<T: Archivable>(bytes: &[u8]) -> Result<T, CodecError> {
    with_aligned::<T, _>(bytes, |bytes| {
        rkyv::deserialize::<T, BoxedError>(access::<T>(bytes)?).map_err(CodecError::deserialization)
    })
}

/// Whether `bytes` is a valid rkyv archive of `T`. It need not be aligned.
pub(super) fn is_valid<T: Archivable>(bytes: &[u8]) -> bool {
    with_aligned::<T, _>(bytes, |bytes| access::<T>(bytes).is_ok())
}

/// Validates an archive in place.
pub(super) fn access<T: Archivable>(bytes: &[u8]) -> Result<&T::Archived, CodecError> {
    let levels = max_depth::<T::Archived>();
    let (archived, repeats) = access_within::<T>(bytes, levels)?;
    if repeats > 0 {
        // rkyv does not follow a pointer to an already validated shared value. A path with N such pointers therefore has N + 1 sections,
        // whose depths rkyv limits separately and does not report. Validate again with the limit divided among the sections.
        access_within::<T>(bytes, levels / (repeats + 1))?;
    }
    Ok(archived)
}

/// Validates an archive that nests at most `levels` deep, and returns `(value, repeats)`. A *repeat* is a pointer to a shared value that is
/// already validated. rkyv does not follow such a pointer, so it underestimates the depth. `repeats` is the largest number of such pointers
/// on any path from the root (see [`Chains`]).
fn access_within<T: Archivable>(
    bytes: &[u8],
    levels: usize,
) -> Result<(&T::Archived, usize), CodecError> {
    let mut repeats = 0;
    let archived = {
        let mut context = Validator::new(validator(bytes, levels), Chains::new(&mut repeats));
        access_with_context::<T::Archived, _, BoxedError>(bytes, &mut context)
    };
    Ok((archived.map_err(CodecError::deserialization)?, repeats))
}

/// Calls `read` with the bytes, or with an aligned copy if the format needs one.
fn with_aligned<T: Archive, R>(bytes: &[u8], read: impl FnOnce(&[u8]) -> R) -> R {
    let needs_alignment = align_of::<rkyv::Archived<u64>>() > 1 || align_of::<T::Archived>() > 1;
    if !needs_alignment || bytes.as_ptr().addr().is_multiple_of(ALIGNMENT) {
        return read(bytes);
    }
    let mut copy = AlignedVec::<ALIGNMENT>::with_capacity(bytes.len());
    copy.extend_from_slice(bytes);
    read(&copy)
}

/// An rkyv validator for shared pointers that also measures the longest chain of them.
///
/// rkyv validates a shared value only once, so its limit on depth misses a list of nodes that each point to the one before.
/// Dropping such a list still recurses through all of it.
#[derive(Debug)]
pub struct Chains<'a> {
    validator: SharedValidator,
    /// Maps the address of each validated shared value to its chain length. The chain length is the largest number of repeated pointers on
    /// any path down from the value. A pointer is *repeated* if its target was already validated.
    finished: HashMap<usize, usize>,
    /// The longest chain of shared pointers found so far under the value being validated. After validation, this is the result for the
    /// root.
    repeats: &'a mut usize,
    /// A stack that saves the enclosing value's `repeats` (its longest chain of shared pointers so far) while a nested shared value is
    /// validated.
    outer_repeats: Vec<usize>,
}

#[derive(Debug, thiserror::Error)]
#[error("shared pointers form a cycle")]
struct Cycle;

impl<'a> Chains<'a> {
    #[inline]
    fn new(repeats: &'a mut usize) -> Self {
        let validator = SharedValidator::new();
        Self { validator, finished: HashMap::new(), repeats, outer_repeats: Vec::new() }
    }
}

impl<E: Source> SharedContext<E> for Chains<'_> {
    fn start_shared(
        &mut self,
        type_id: TypeId,
        pointer: ErasedPtr,
        metadata_is_eq: unsafe fn(Metadata, Metadata) -> bool,
    ) -> Result<ValidationState, E> {
        let address = pointer.data_address().addr();
        let state = SharedContext::<E>::start_shared(
            &mut self.validator,
            type_id,
            pointer,
            metadata_is_eq,
        )?;
        match state {
            ValidationState::Started => self.outer_repeats.push(std::mem::take(self.repeats)),
            // The pointer leads back to a value that is still being validated. Reject the cycle, because rkyv accepts a cycle of weak
            // pointers but cannot deserialise it.
            ValidationState::Pending => return Err(E::new(Cycle)),
            ValidationState::Finished => {
                let below = self.finished.get(&address).copied().unwrap_or_default();
                *self.repeats = (*self.repeats).max(below + 1);
            }
        }
        Ok(state)
    }

    fn finish_shared(&mut self, type_id: TypeId, pointer: ErasedPtr) -> Result<(), E> {
        self.finished.insert(pointer.data_address().addr(), *self.repeats);
        *self.repeats = (*self.repeats).max(self.outer_repeats.pop().unwrap_or_default());
        self.validator.finish_shared(type_id, pointer)
    }
}
