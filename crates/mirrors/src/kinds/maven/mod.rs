//! Maven repositories, which Gradle uses too.
mod lock;
mod metadata;
mod packaging;
mod paths;
mod plan;
pub(crate) mod preset;
mod rules;
#[cfg(test)]
mod tests;
mod version;
