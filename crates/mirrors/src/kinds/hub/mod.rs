//! A hub of models, datasets and spaces, whose versions are commits.
mod access;
pub(crate) mod api;
pub(crate) mod card;
pub(crate) mod entries;
pub(crate) mod lfs;
pub(crate) mod paths;
pub(crate) mod preset;
pub(crate) mod record;
#[cfg(test)]
mod tests;
mod writes;
pub(crate) mod xet;
