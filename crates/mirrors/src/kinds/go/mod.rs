//! Go's module proxies.
mod checksum_database;
pub(crate) mod preset;
#[cfg(test)]
mod tests;
