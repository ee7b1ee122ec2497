//! GitHub: the assets and source archives of releases.
pub(crate) mod preset;
#[cfg(test)]
mod tests;
