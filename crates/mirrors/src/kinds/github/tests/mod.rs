//! Tests of GitHub's releases.
mod carry;
mod preset;
