//! Lists of objects: all of them, or those with a prefix or a tag.
pub(crate) mod iter;
pub(crate) mod names;
