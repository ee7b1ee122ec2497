//! conda: channels, each with one index of all its packages for a platform.
mod codec;
pub(crate) mod preset;
pub(crate) mod repodata;
#[cfg(test)]
mod tests;
