//! Tests of the rules for apt.
mod indexes;
mod lock;
mod preset;
