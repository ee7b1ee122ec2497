//! conda's paths and indexes.
mod preset;
mod repodata;
