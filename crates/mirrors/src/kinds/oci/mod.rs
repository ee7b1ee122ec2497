//! A registry of images and other OCI artifacts, whose versions are manifests.
pub(crate) mod description;
pub(crate) mod manifest;
pub(crate) mod preset;
pub mod record;
#[cfg(test)]
mod tests;
