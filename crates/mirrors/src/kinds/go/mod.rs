//! Go's module proxies.
mod checksum_database;
mod files;
mod hash;
mod lock;
mod paths;
pub(crate) mod preset;
mod resolve;
mod rules;
#[cfg(test)]
mod tests;
mod versions;
