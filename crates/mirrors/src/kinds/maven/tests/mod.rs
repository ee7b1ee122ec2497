//! Tests of Maven repositories.
mod locks;
mod preset;
mod written;
