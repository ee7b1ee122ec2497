//! Types by name, and the validation of their archives.
use std::any::{self, TypeId};
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};

use super::archive::{self, Archivable};
use super::error::{RegistryError, ValidationError};
use super::label::TypeLabel;
use crate::name::TypeNames;

/// Maximum number of types in a registry. The same limit applies to aliases.
const MAX_NAMES: usize = 1 << 16;

static NEXT_REGISTRATION_ID: AtomicU64 = AtomicU64::new(1);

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
    names: TypeNames<Registration>,
}

/// A registered name, with the Rust type that it stands for.
#[derive(Debug, Clone)]
pub(super) struct Registration {
    /// Not zero, and unique in the process, so that it stands for the name even if a system's registry is replaced.
    pub(super) id: u64,
    pub(super) info: TypeInfo,
    pub(super) label: TypeLabel,
    /// The id of the archived type, because types that share it are interchangeable on the wire.
    pub(super) archived: TypeId,
    rust_name: &'static str,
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
        if self.names.types.len() >= MAX_NAMES && !self.names.types.contains_key(name) {
            return Err(RegistryError::Full { limit: MAX_NAMES });
        }
        let label = TypeLabel::new(name, version);
        let validate = move |data: &[u8]| {
            let is_valid = label.open(data, archive::is_valid::<T>) == Ok(true);
            if is_valid { Ok(()) } else { Err(ValidationError::InvalidData) }
        };
        let info = TypeInfo {
            name: name.to_owned(),
            version,
            size_hint: None,
            validation_fn: Some(Box::new(validate)),
        };
        let archived = typeid::of::<T::Archived>();
        let id = NEXT_REGISTRATION_ID.fetch_add(1, Ordering::Relaxed);
        let registration =
            Registration { id, info, label, archived, rust_name: any::type_name::<T>() };
        self.names.types.insert(name.to_owned(), registration);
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
        let info = &self.require(type_name)?.info;
        info.validation_fn.as_ref().map_or(Ok(()), |validate| validate(data))
    }

    /// Returns a type, by its name or an alias.
    pub fn get_type_info(&self, type_name: &str) -> Option<&TypeInfo> {
        self.names.find(type_name).map(|registration| &registration.info)
    }

    /// Makes `alias` another name for `type_name`, which is a type or another alias and need not be registered yet. In lookups, a type wins
    /// over an alias of the same name. A new alias is ignored if the registry is full.
    pub fn add_alias(&mut self, alias: &str, type_name: &str) {
        if self.names.aliases.len() < MAX_NAMES || self.names.aliases.contains_key(alias) {
            self.names.aliases.insert(alias.to_owned(), type_name.to_owned());
        }
    }

    #[inline]
    pub(super) fn require(&self, type_name: &str) -> Result<&Registration, ValidationError> {
        self.names
            .find(type_name)
            .ok_or_else(|| ValidationError::UnknownType { type_name: type_name.to_owned() })
    }
}

impl Registration {
    /// Checks that `T` is archived as the registered type is.
    pub(super) fn check<T: Archivable>(&self) -> Result<(), String> {
        if typeid::of::<T::Archived>() == self.archived {
            return Ok(());
        }
        Err(format!(
            "type {} is registered as {}; register {} under a name of its own",
            self.info.name,
            self.rust_name,
            any::type_name::<T>()
        ))
    }
}
