//! GitHub: the assets and source archives of releases.
mod addresses;
mod latest;
mod lock;
mod paths;
pub(crate) mod preset;
#[cfg(test)]
mod tests;
