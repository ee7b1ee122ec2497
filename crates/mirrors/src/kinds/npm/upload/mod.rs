//! The requests with which npm, pnpm and Yarn publish a version and log in.
pub(crate) mod account;
pub(crate) mod document;
pub(crate) mod tarball;
