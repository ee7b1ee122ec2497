//! The lock files of pip, uv and Poetry.
mod marker;
mod names;
mod pip_options;
pub(crate) mod poetry;
pub(crate) mod pylock;
pub(crate) mod requirements;
#[cfg(test)]
mod tests;
pub(crate) mod uv;
