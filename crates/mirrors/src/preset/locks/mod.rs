//! What the readers of lock files share, whatever their kind.
pub(crate) mod gaps;
pub(crate) mod hash;
pub(crate) mod location;
pub(crate) mod machine;
pub(crate) mod package;
pub(crate) mod reader;
pub(crate) mod text;
pub(crate) mod toml_parts;
pub(crate) mod tree;
