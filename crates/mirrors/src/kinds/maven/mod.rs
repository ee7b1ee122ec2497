//! Maven repositories, which Gradle uses too.
pub(crate) mod preset;
#[cfg(test)]
mod tests;
