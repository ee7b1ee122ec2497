//! conda's paths, indexes and locks.
mod lock;
mod plain;
mod preset;
mod repodata;
