//! The requests with which uv, twine and Poetry publish a file.
pub(crate) mod distribution;
pub(crate) mod form;
