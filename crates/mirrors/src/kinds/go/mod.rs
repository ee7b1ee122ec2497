//! Go's module proxies.
pub(crate) mod preset;
#[cfg(test)]
mod tests;
