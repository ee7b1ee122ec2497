//! Large responses that are fetched and stored in slices.
pub(crate) mod fetch;
pub(crate) mod read;
