//! npm: one document for each package, which lists its versions and their tarballs.
pub(crate) mod audit;
mod description;
mod installs;
mod lock;
pub(crate) mod paths;
pub(crate) mod preset;
pub(crate) mod record;
mod rules;
mod select;
pub(crate) mod table;
#[cfg(test)]
mod tests;
pub(crate) mod upload;
