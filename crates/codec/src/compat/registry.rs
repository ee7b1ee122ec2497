//! Types by name, and the validation of their archives.
//!
//! An archive does not say what type it has. So a label may precede it, which rkyv ignores because the root is at the end:
//!
//! ```text
//!  0  "SWtype"   6 zero u16   8 id of name and version u32   12 length of label and archive u32      16 archive
//! ```
//! Integers are little-endian. The label includes the message's length, so that an unlabelled archive is not taken for a labelled one just
//! because it starts with an embedded, labelled message.
use std::collections::HashMap;
use std::fmt;

use super::archive::{self, ALIGNMENT, Archivable};
use super::error::{RegistryError, ValidationError};
use crate::name::type_id;

/// Maximum number of types in a registry. The same limit applies to aliases.
const MAX_NAMES: usize = 1 << 16;
const LABEL_MAGIC: [u8; 8] = *b"SWtype\0\0";

/// A function that validates bytes. Implemented for every cloneable closure with this signature.
pub trait ValidationFn: Fn(&[u8]) -> Result<(), ValidationError> + Send + Sync {
    /// Clones the function into a box, so that [`TypeInfo`] can implement `Clone`.
    fn clone_box(&self) -> Box<dyn ValidationFn>;
}

impl<F> ValidationFn for F
where
    F: Fn(&[u8]) -> Result<(), ValidationError> + Clone + Send + Sync + 'static,
{
    fn clone_box(&self) -> Box<dyn ValidationFn> {
        Box::new(self.clone())
    }
}

impl Clone for Box<dyn ValidationFn> {
    fn clone(&self) -> Self {
        (**self).clone_box()
    }
}

impl fmt::Debug for dyn ValidationFn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ValidationFn")
    }
}

/// A registered type.
#[derive(Debug, Clone)]
pub struct TypeInfo {
    /// The type's name.
    pub name: String,
    /// The type's version.
    pub version: u32,
    /// The expected archive length in bytes. [`TypeRegistry`] always sets `None`, because it has no sample value to measure.
    pub size_hint: Option<usize>,
    /// Validates an archive of the type.
    pub validation_fn: Option<Box<dyn ValidationFn>>,
}

/// A registry that looks up message types by name. It holds at most 65,536 types and 65,536 aliases.
#[derive(Debug, Clone, Default)]
pub struct TypeRegistry {
    types: HashMap<String, TypeInfo>,
    aliases: HashMap<String, String>,
}

impl TypeRegistry {
    /// Creates a registry without types.
    pub fn new() -> Self {
        Self::default()
    }

    /// Registers a type, in place of an earlier one of this name.
    ///
    /// # Errors
    /// [`RegistryError::Full`].
    pub fn register_type<T: Archivable + 'static>(
        &mut self,
        name: &str,
        version: u32,
    ) -> Result<(), RegistryError> {
        if self.types.len() >= MAX_NAMES && !self.types.contains_key(name) {
            return Err(RegistryError::Full { limit: MAX_NAMES });
        }
        let id = label_id(name, version);
        let validate = move |data: &[u8]| {
            let is_valid = may_have_id(data, id) && archive::is_valid::<T>(data);
            if is_valid { Ok(()) } else { Err(ValidationError::InvalidData) }
        };
        let info = TypeInfo {
            name: name.to_owned(),
            version,
            size_hint: None,
            validation_fn: Some(Box::new(validate)),
        };
        self.types.insert(name.to_owned(), info);
        Ok(())
    }

    /// Checks that `data` is a valid archive of the type with the name or alias `type_name`.
    ///
    /// Messages from [`ZeroCopySystem::encode`](super::ZeroCopySystem::encode) carry a label with their type and version, which must match.
    /// An unlabelled archive is accepted for any type with a compatible layout.
    ///
    /// # Errors
    /// [`ValidationError::UnknownType`], [`ValidationError::InvalidData`].
    pub fn validate_type(&self, type_name: &str, data: &[u8]) -> Result<(), ValidationError> {
        self.require(type_name)?.validation_fn.as_ref().map_or(Ok(()), |validate| validate(data))
    }

    /// Returns a type, by its name or an alias.
    pub fn get_type_info(&self, type_name: &str) -> Option<&TypeInfo> {
        let names = std::iter::successors(Some(type_name), |name| {
            self.aliases.get(*name).map(String::as_str)
        });
        // Limit the number of lookups, because aliases may form a cycle.
        names.take(self.aliases.len() + 1).find_map(|name| self.types.get(name))
    }

    /// Makes `alias` another name for `type_name`, which is a type or another alias and need not be registered yet. In lookups, a type wins
    /// over an alias of the same name. A new alias is ignored if the registry is full.
    pub fn add_alias(&mut self, alias: &str, type_name: &str) {
        if self.aliases.len() < MAX_NAMES || self.aliases.contains_key(alias) {
            self.aliases.insert(alias.to_owned(), type_name.to_owned());
        }
    }

    pub(super) fn require(&self, type_name: &str) -> Result<&TypeInfo, ValidationError> {
        self.get_type_info(type_name)
            .ok_or_else(|| ValidationError::UnknownType { type_name: type_name.to_owned() })
    }
}

impl TypeInfo {
    /// Overwrites the first [`ALIGNMENT`] bytes of `message` with a label that identifies this type and version.
    pub(super) fn write_label(&self, message: &mut [u8]) {
        let label = label(label_id(&self.name, self.version), message.len());
        message[..ALIGNMENT].copy_from_slice(&label);
    }

    /// Returns `false` if `message` starts with a label for another type or version. Unlabelled messages are accepted.
    pub(super) fn admits(&self, message: &[u8]) -> bool {
        may_have_id(message, label_id(&self.name, self.version))
    }
}

fn label_id(name: &str, version: u32) -> u32 {
    // Multiplying by an odd number is a bijection on `u32`, so two versions of one name never get the same id.
    type_id(name) ^ version.wrapping_mul(0x9e37_79b9)
}

fn label(id: u32, message_len: usize) -> [u8; ALIGNMENT] {
    let mut label = [0; ALIGNMENT];
    label[..8].copy_from_slice(&LABEL_MAGIC);
    label[8..12].copy_from_slice(&id.to_le_bytes());
    label[12..].copy_from_slice(&u32::try_from(message_len).unwrap_or(u32::MAX).to_le_bytes());
    label
}

/// Returns `false` if `message` starts with a type label whose id is not `id`. Unlabelled messages are accepted.
fn may_have_id(message: &[u8], id: u32) -> bool {
    let Some(found) = message.first_chunk::<ALIGNMENT>() else { return true };
    let wanted = label(id, message.len());
    let is_label = found[..8] == wanted[..8] && found[12..] == wanted[12..];
    !is_label || *found == wanted
}
