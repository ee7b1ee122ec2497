//! Cargo's sparse registries.
mod lock;
mod paths;
pub(crate) mod preset;
pub(crate) mod record;
mod rules;
mod select;
mod table;
#[cfg(test)]
mod tests;
