//! conda: channels, each with one index of all its packages for a platform.
mod codec;
mod lock;
mod paths;
mod plain;
pub(crate) mod preset;
pub(crate) mod repodata;
mod rows;
#[cfg(test)]
mod tests;
mod version;
