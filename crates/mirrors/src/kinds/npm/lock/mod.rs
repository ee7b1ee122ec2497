//! The lock files of npm, pnpm and Yarn.
mod entry;
mod optional;
pub(crate) mod package_lock;
pub(crate) mod pnpm;
#[cfg(test)]
mod tests;
pub(crate) mod yarn;
