//! The errors of [`compat`](super).
use thiserror::Error;

/// Why a value could not be encoded or decoded.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum CodecError {
    /// The value could not be encoded, for this reason.
    #[error("the value could not be serialised: {0}")]
    SerializationFailed(String),
    /// The bytes are not a valid value, for this reason.
    #[error("the bytes could not be deserialised: {0}")]
    DeserializationFailed(String),
}

/// Why an operation on a [`ZeroCopyBuffer`](super::ZeroCopyBuffer) failed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ZeroCopyError {
    /// A position is after the end of the buffer.
    #[error("position {position} is behind the end of a buffer of {max} bytes")]
    InvalidPosition {
        /// The requested position.
        position: usize,
        /// The length of the buffer.
        max: usize,
    },
}

/// Why bytes were refused as a value of a type.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ValidationError {
    /// The bytes are not a valid archive of the type.
    #[error(
        "the bytes are not a valid value; they were damaged, nest too deeply, or have another type"
    )]
    InvalidData,
    /// No type or alias has this name.
    #[error("type {type_name} is not registered; register it first")]
    UnknownType {
        /// The requested name.
        type_name: String,
    },
}

/// Why a type could not be registered.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum RegistryError {
    /// The registry holds as many types as it can.
    #[error("the registry already holds {limit} types; use another one")]
    Full {
        /// Maximum number of types in a registry.
        limit: usize,
    },
}

impl CodecError {
    #[cold]
    pub(super) fn serialization(reason: impl std::fmt::Display) -> Self {
        Self::SerializationFailed(reason.to_string())
    }

    pub(super) fn deserialization(reason: impl std::fmt::Display) -> Self {
        Self::DeserializationFailed(reason.to_string())
    }
}
