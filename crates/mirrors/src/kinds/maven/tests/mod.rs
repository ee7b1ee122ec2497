//! Tests of Maven repositories.
mod preset;
